//! A single-node cluster for the archive simulation: a real node with its real archiver. Only the
//! schedule of its backups follows the simulated clock.

use std::cell::Cell;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::common::os::simulated::{self, Machine};
use crate::engine::files::lineage::Lineage;
use crate::node::{
    Accept, Allowance, Handle, Node, Patience, Statements, UploadOptions, WriteKind, test_settings,
};
use crate::recovery::archive::{self, ArchiveProgress, ArchiverHandle, NoPeers};
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::jobs::performer::BackupPerformer;
use crate::recovery::backup::settings::config;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::BackupRequest;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::driver::{CoreRunner, Driver};
use crate::recovery::source::Source;

/// The timeout of all waits. Reaching it means that something has failed.
const WAIT_MAX: Duration = Duration::from_mins(2);

#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) zero: Instant,
    /// Milliseconds since 1970.
    pub(super) now: u64,
}

impl Clock {
    fn run<T>(self, work: impl FnOnce() -> T) -> T {
        let wall_clock = Duration::from_millis(self.now);
        simulated::set(Some(Machine {
            now: self.zero + wall_clock,
            wall_clock,
            free_bytes: u64::MAX,
        }));
        let result = work();
        simulated::set(None);
        result
    }
}

pub(super) struct Cluster {
    node: Option<Node>,
    handle: Handle,
    archiver: Option<ArchiverHandle>,
    scheduler: CoreRunner<BackupPerformer>,
    status: TargetStatus,
    /// How often the archive's alarm has been seen. `None` while an alarm would fail the test.
    pub(super) alarms: Cell<Option<u64>>,
    _dir: TempDir,
}

impl Cluster {
    /// Starts a new cluster, with a restored file or an empty table.
    pub(super) fn start(plan: &Value, from: Option<(&Path, &Lineage)>, clock: Clock) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = test_settings(dir.path());
        settings.backup_limits.wal_bytes_max = u64::MAX;
        settings.checkpoint_entries = 100;
        let node = Node::start(&settings).unwrap();
        let handle = node.handle();
        handle.entries().recover_unarchived(usize::from(plan["log"].is_string()));
        handle.entries().keep_log_after(0);
        wait("the node leads", || handle.may_write());
        match from {
            Some((file, origin)) => load(&handle, file, origin),
            None => execute(&handle, "CREATE TABLE t(version)"),
        }
        let (plan, target) =
            config::parse(&plan.to_string(), &|_| None, dir.path()).unwrap().remove(0);
        target.backend.probe().unwrap();
        let status = TargetStatus::new(target.describe(), &plan, &Driver::start().unwrap());
        let progress = ArchiveProgress::new(1);
        let (peers, (_, probed)) = (Arc::new(NoPeers), crate::common::os::Gate::closed());
        let log: Arc<dyn Source> = Arc::new(handle.clone());
        let archiver =
            archive::start(&status.archive, dir.path(), &log, peers, &progress, probed).unwrap();
        let link = TargetLink { target, host: log, status: status.clone() };
        let scheduler = clock.run(|| BackupPerformer::runner(link, None));
        let mut cluster = Self {
            node: Some(node),
            handle,
            archiver,
            scheduler,
            status,
            alarms: Cell::default(),
            _dir: dir,
        };
        cluster.tick(clock);
        cluster
    }

    pub(super) fn write(&self, version: u64) {
        self.execute(&format!("INSERT INTO t VALUES({version})"));
    }

    pub(super) fn execute(&self, sql: &str) {
        execute(&self.handle, sql);
    }

    pub(super) fn load(&mut self, file: &Path, origin: &Lineage, clock: Clock) {
        load(&self.handle, file, origin);
        self.tick(clock);
    }

    /// Archives the log, and takes a backup if one is due.
    pub(super) fn tick(&mut self, clock: Clock) {
        self.await_archive();
        clock.run(|| self.scheduler.tick());
        assert_eq!(self.status.gauges().failures, 0, "a backup fails without a fault");
        self.await_archive();
    }

    pub(super) fn backups_now(&mut self, clock: Clock) {
        self.await_archive();
        let reply = self.status.requests.send(BackupRequest::BackUp);
        clock.run(|| self.scheduler.tick());
        reply.wait(&|| false).expect("a leader replies").unwrap();
        self.await_archive();
    }

    fn await_archive(&self) {
        self.handle.raft().wait_applied(WAIT_MAX).unwrap();
        let Some(reply) = self.status.archive.request(UploadRequest::Flush) else { return };
        wait("the log is sent", || reply.wait(&|| false).is_some());
        let alarm = self.status.archive.alarm();
        match self.alarms.get() {
            Some(seen) => self.alarms.set(Some(seen + u64::from(alarm.is_some()))),
            None => assert_eq!(alarm, None, "the archive has no fault"),
        }
    }

    pub(super) fn timeline(&self) -> Option<String> {
        self.status.archive(ArchiveState::timeline)
    }

    pub(super) fn archived(&self) -> u64 {
        self.status.archive(|log| log.progress.archived)
    }

    pub(super) fn backups(&self) -> usize {
        self.status.gauges().kept
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        drop(self.archiver.take());
        self.node.take().into_iter().for_each(Node::stop);
    }
}

fn execute(node: &Handle, sql: &str) {
    let (kind, patience) = (WriteKind::internal(Statements::plain(&[sql])), Patience::default());
    node.writes().execute(node.request(), &kind, WAIT_MAX, Allowance::Usual, &patience).unwrap();
}

fn load(node: &Handle, file: &Path, origin: &Lineage) {
    let (mut file, options) = (File::open(file).unwrap(), UploadOptions::default());
    node.loads()
        .load_from(node.request(), &mut file, (Accept::File, Some(origin)), WAIT_MAX, &options)
        .unwrap();
}

fn wait(condition: &str, is_done: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < WAIT_MAX, "it does not happen that {condition}");
        std::thread::sleep(Duration::from_micros(200));
    }
}
