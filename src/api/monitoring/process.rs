//! The facts about this process that the monitoring routes report, apart from those of the node.
//!
//! The components above the API, which it cannot import, register their parts of those reports
//! here.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::common::findings::Finding;
use crate::common::http::Tally;
use crate::common::os;
use crate::common::stats::{self, Stat};

/// Produces one section of `/status`. It must not block.
type StatusSection = Box<dyn Fn() -> Value + Send>;

/// Lists the current problems with those files and flags that only the `server` module knows about.
pub(crate) type FindingSource = Box<dyn Fn() -> Vec<Finding> + Send + Sync>;

/// Collects what the parts of this process report about themselves.
pub(crate) struct ProcessStatus {
    started: Instant,
    /// The start time, since the Unix epoch.
    started_wall: Duration,
    /// The time of the last backup in milliseconds since the Unix epoch, or 0 before the first.
    last_backup: AtomicU64,
    http_listener: Arc<Tally>,
    raft_listener: OnceLock<Arc<Tally>>,
    /// The sections of `/status` that optional components have added, by key.
    sections: Mutex<Vec<(&'static str, StatusSection)>>,
    finding_source: OnceLock<FindingSource>,
}

impl ProcessStatus {
    pub(in crate::api) fn new(http_listener: Arc<Tally>) -> Self {
        Self {
            started: Instant::now(),
            started_wall: os::wall_clock(),
            last_backup: AtomicU64::new(0),
            http_listener,
            raft_listener: OnceLock::new(),
            sections: Mutex::default(),
            finding_source: OnceLock::new(),
        }
    }

    pub(super) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the start time, since the Unix epoch.
    pub(super) fn start_time(&self) -> Duration {
        self.started_wall
    }

    /// Records a backup for `/status` and `/metrics`.
    pub(in crate::api) fn record_backup(&self) {
        stats::add(Stat::NumBackups, 1);
        let now = u64::try_from(os::wall_clock().as_millis()).unwrap_or(u64::MAX);
        self.last_backup.store(now, Ordering::Relaxed);
    }

    /// Returns the time of the last backup, since the Unix epoch.
    pub(super) fn last_backup(&self) -> Option<Duration> {
        let millis = self.last_backup.load(Ordering::Relaxed);
        (millis != 0).then(|| Duration::from_millis(millis))
    }

    /// Registers the counters of the listener on the Raft address.
    pub(crate) fn count_nodes(&self, listener: Arc<Tally>) {
        self.raft_listener.get_or_init(|| listener);
    }

    /// Returns the counters of the HTTP listener and of the Raft listener.
    pub(super) fn listeners(&self) -> (&Tally, Arc<Tally>) {
        (&self.http_listener, self.raft_listener.get().cloned().unwrap_or_default())
    }

    /// Adds a top-level section to `/status`. The function must not block.
    pub(crate) fn show(&self, key: &'static str, section: impl Fn() -> Value + Send + 'static) {
        os::lock(&self.sections).push((key, Box::new(section)));
    }

    /// Returns the section that was added under `key`, or null.
    pub(super) fn section(&self, key: &str) -> Value {
        let sections = os::lock(&self.sections);
        sections.iter().find(|section| section.0 == key).map_or_default(|section| section.1())
    }

    /// Returns the added sections that are not null.
    pub(super) fn sections(&self) -> Vec<(&'static str, Value)> {
        let sections = os::lock(&self.sections);
        let all = sections.iter().map(|(key, section)| (*key, section()));
        all.filter(|(_, section)| !section.is_null()).collect()
    }

    /// Registers a source of findings (diagnosed problems) for `doctor`.
    pub(crate) fn set_finding_source(&self, source: FindingSource) {
        self.finding_source.get_or_init(|| source);
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        self.finding_source.get().map_or_default(|find| find())
    }
}
