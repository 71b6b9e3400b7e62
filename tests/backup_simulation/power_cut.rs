//! Cuts the power at each step of a backup that replaces the previous one. The next run must accept
//! the interrupted backup only if its file was uploaded intact, and must otherwise take a new one.

use std::fs::{self, File};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use serde_json::json;

use super::cluster::{SimulatedCluster, SimulatedNode};
use super::disks::{DiskFaults, FaultyBackend};
use super::single_runs::{link, run};
use super::source::WithoutLog;
use crate::common::os;
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::settings::config;
use crate::recovery::core::backup_jobs::BackupOutcome;

fn new_link(dir: &Path, site: &Arc<Mutex<SimulatedCluster>>, power: Option<u32>) -> TargetLink {
    let sub = json!({ "dir": dir, "name": "b" });
    let plan =
        json!({ "type": "file", "interval": "1h", "timestamp": false, "min_free": 0, "sub": sub });
    let (plan, mut target) = config::parse(&plan.to_string(), &|_| None, dir).unwrap().remove(0);
    let shared = Arc::new(Mutex::new(DiskFaults { power, ..DiskFaults::default() }));
    target.backend = Box::new(FaultyBackend { inner: target.backend, shared });
    let node = SimulatedNode { number: 0, site: Arc::clone(site) };
    link(&plan, target, Arc::new(WithoutLog(node)))
}

/// Cuts the power after `steps` operations of a backup, and checks the next run. Returns whether
/// the backup had finished before the cut.
fn cut_and_recover(steps: u32, is_damaged: bool) -> bool {
    let home = tempfile::tempdir().unwrap();
    let (dir, path) = (home.path(), home.path().join("b"));
    let site =
        SimulatedCluster::create(("c".to_owned(), dir.join("live"), 1), Arc::default(), None);
    let site = Arc::new(Mutex::new(site));
    run(&new_link(dir, &site, None)).unwrap();
    let old = fs::read(&path).unwrap();
    os::lock(&site).write(1, 100);
    let has_ended = run(&new_link(dir, &site, Some(steps))).is_ok();
    let mut stored = fs::read(&path).unwrap();
    let is_current = stored != old && !is_damaged;
    if is_damaged {
        *stored.last_mut().unwrap() ^= 1;
        fs::write(&path, stored).unwrap();
    }
    File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let expected = if is_current { BackupOutcome::Unchanged } else { BackupOutcome::Taken };
    let outcome = run(&new_link(dir, &site, None)).unwrap();
    assert_eq!(outcome, expected, "after {steps} steps, damaged: {is_damaged}");
    has_ended
}

#[test]
fn only_the_uploaded_file_completes_an_interrupted_backup() {
    for is_damaged in [false, true] {
        assert!((0..100).any(|steps| cut_and_recover(steps, is_damaged)));
    }
}
