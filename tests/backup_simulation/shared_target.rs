//! Tests backups into a directory in which another cluster uses the same file names.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::single_runs::{link, run};
use super::source::{NodeModel, WithoutLog};
use crate::engine::export::snapshot::{self, Content, Limits, OpenSnapshots};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::jobs::stored_backups::BackupInspector;
use crate::recovery::backup::settings::config;
use crate::recovery::restore::format::catalogue::{
    BackupDigests, BackupRecord, Catalogue, ClusterStanding,
};
use crate::recovery::source::{BackupSource, NotLeading};
use crate::replication::raft::EntryId;

/// A leader whose backups lose a race. As soon as it has recorded an upload as begun, another
/// cluster creates a file with that name.
struct Overtaken(PathBuf);

impl NodeModel for Overtaken {
    fn is_leader(&self) -> bool {
        true
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        for path in files(&self.0).filter(|path| path.to_string_lossy().contains(".upload-")) {
            let catalogue = Catalogue::parse(&fs::read(path).unwrap()).unwrap_or_default();
            for entry in catalogue
                .for_timeline(&DataVersion::from_tag(&self.content_tag(), &self.lineage()).unwrap())
                .records
                .iter()
                .filter(|entry| !entry.is_taken)
            {
                fs::write(self.0.join(&entry.name), "theirs").unwrap();
            }
        }
        Ok(1)
    }

    fn content_tag(&self) -> String {
        "we-1-1".to_owned()
    }

    fn lineage(&self) -> Lineage {
        Lineage::default()
    }

    fn pin(&self) -> Result<BackupSource, BackupError> {
        let path = self.0.join("live");
        rusqlite::Connection::open(&path).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
        let limits = Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let at = EntryId { term: 1, index: 1 };
        let snapshot =
            snapshot::connect(&path).unwrap().pin(at, &OpenSnapshots::new(limits)).unwrap();
        Ok(BackupSource::Snapshot(Content { snapshot, tag: self.content_tag() }))
    }
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path())
}

fn new_link(dir: &Path, timestamp: bool) -> TargetLink {
    let plan = json!({
        "type": "file", "interval": "1h", "timestamp": timestamp, "min_free": 0,
        "sub": {"dir": dir, "name": "b"},
    });
    let (plan, target) = config::parse(&plan.to_string(), &|_| None, dir).unwrap().remove(0);
    link(&plan, target, Arc::new(WithoutLog(Overtaken(dir.to_owned()))))
}

#[test]
fn another_clusters_backup_that_arrives_after_the_check_is_not_overwritten() {
    for timestamp in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let error = run(&new_link(dir.path(), timestamp)).unwrap_err().to_string();
        assert!(error.contains("another backup has taken the name"), "{error}");
        assert!(files(dir.path()).any(|path| fs::read(path).unwrap() == b"theirs"));
    }
}

#[test]
fn a_backup_is_not_reused_if_renamed_or_if_it_replaces_other_clusters() {
    let dir = tempfile::tempdir().unwrap();
    let link = new_link(dir.path(), false);
    let is_usable = |name: &str, replaces| {
        fs::write(dir.path().join(name), "ours").unwrap();
        let backup = BackupRecord {
            name: name.into(),
            file: BackupDigests { stored_bytes: 4, ..BackupDigests::default() },
            standing: ClusterStanding { replaces, ..ClusterStanding::default() },
            ..BackupRecord::default()
        };
        BackupInspector::default()
            .is_usable(link.job(), &BackupRecord { is_verified: true, ..backup })
            .unwrap()
    };
    assert!(is_usable("b", Vec::new()));
    assert!(!is_usable("1_b", Vec::new()));
    assert!(!is_usable("b", vec!["they".to_owned()]));
}

#[test]
fn recovery_neither_removes_nor_adopts_the_file_of_another_cluster() {
    for is_taken in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let link = new_link(dir.path(), true);
        fs::write(dir.path().join("1_b"), "theirs").unwrap();
        let version = link.target.version("1_b").unwrap();
        let version = if is_taken { version } else { None };
        let entry = |tag: &str| BackupRecord {
            name: "1_b".into(),
            tag: tag.into(),
            ..BackupRecord::default()
        };
        let mut catalogue = Catalogue::default();
        let file = BackupDigests { version, ..BackupDigests::default() };
        catalogue.begin(BackupRecord { sequence: 1, is_taken, file, ..entry("they-1-1") });
        catalogue.begin(BackupRecord { sequence: 2, ..entry("we-1-1") });
        link.target.save_catalogue(catalogue.summed(), &mut || Ok(())).unwrap();
        let loaded = CatalogueKeeper::new(None).load(link.job()).unwrap();
        assert_eq!((loaded.records.len(), loaded.others.len()), (0, 1));
        assert!(dir.path().join("1_b").exists());
    }
}
