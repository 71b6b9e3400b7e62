//! Tests opening data directories after a crash, a database install or manual changes.

use std::path::Path;
use std::time::Duration;

use super::DataDirectory;
use crate::engine::export::snapshot::Limits;
use crate::engine::files::mark::Mark;
use crate::node::settings::{ClusterSettings, DiskLimits, Settings};
use crate::replication::raft::{EntryId, EntryKind, HardState};
use crate::replication::storage::Entry;

pub(crate) fn settings(directory: &Path) -> Settings {
    let never = Duration::MAX;
    Settings {
        directory: directory.to_owned(),
        id: Some("1".to_owned()),
        raft_address: "a:2".to_owned(),
        http_address: "a:1".to_owned(),
        foreign_keys: false,
        readers_max: 0,
        checkpoint_entries: 1,
        checkpoint_wal_bytes: 0,
        checkpoint_interval: never,
        election_timeout: Duration::from_secs(1),
        vacuum_interval: Duration::ZERO,
        optimize_interval: Duration::ZERO,
        backups_max: 16,
        scrub: crate::node::ScrubSettings::default(),
        restores: false,
        backup_limits: Limits { wal_bytes_max: 0, age_max: never, free_bytes_min: 0 },
        disk: DiskLimits::default(),
        cluster: ClusterSettings { is_voter: true, ..ClusterSettings::default() },
    }
}

fn try_open(directory: &Path) -> Result<DataDirectory, String> {
    DataDirectory::open(&settings(directory)).map_err(|error| error.to_string())
}

/// Creates a data directory with a single-node cluster.
fn bootstrapped_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut directory = try_open(dir.path()).unwrap();
    assert!(directory.membership().is_none() && directory.identity.cluster().is_none(), "new");
    let own = settings(dir.path()).local_member(&directory.identity);
    directory.bootstrap(own).unwrap();
    dir
}

#[test]
fn a_database_from_a_leader_resets_the_log_and_any_other_must_match_it() {
    let dir = bootstrapped_dir();
    let applied = EntryId { term: 5, index: 100 };
    let mut mark = Mark::read(&dir.path().join("db")).unwrap();
    mark.applied_state.applied = applied;
    mark.applied_state.membership = try_open(dir.path()).unwrap().membership().unwrap().1.encode();
    for (begins_log, should_open) in [(false, false), (true, true), (false, true)] {
        mark.applied_state.begins_log = begins_log;
        mark.write(&dir.path().join("db")).unwrap();
        match try_open(dir.path()) {
            Err(error) => {
                assert!(
                    !should_open && error.contains("does not hold entry 100 of term 5"),
                    "{error}"
                );
            }
            Ok(directory) => {
                assert!(should_open, "taken without a word");
                assert_eq!((directory.log.start(), directory.log.last()), (applied, applied));
                assert_eq!(*directory.log.hard_state(), HardState { term: 5, vote: None });
                let first = &directory.configurations()[0];
                assert_eq!((first.0, first.1.voters().len()), (100, 1), "as the mark says");
                assert!(!directory.machine.applied_state().begins_log, "once");
            }
        }
    }
    // The same index in another term is another entry.
    mark.applied_state.applied.term = 6;
    mark.write(&dir.path().join("db")).unwrap();
    assert!(try_open(dir.path()).is_err(), "another entry");
}

#[test]
fn a_missing_log_or_identity_is_detected() {
    let dir = bootstrapped_dir();
    let incarnation = try_open(dir.path()).unwrap().identity.incarnation;
    assert_eq!(try_open(dir.path()).unwrap().identity.incarnation, incarnation, "kept");
    std::fs::remove_dir_all(dir.path().join("db")).unwrap();
    std::fs::rename(dir.path().join("raft"), dir.path().join("away")).unwrap();
    let error = try_open(dir.path()).err().unwrap();
    assert!(error.contains("holds no log"), "{error}");
    std::fs::rename(dir.path().join("away"), dir.path().join("raft")).unwrap();
    for name in ["identity", "identity.copy", "identity"] {
        std::fs::remove_file(dir.path().join(name)).unwrap();
        assert_eq!(try_open(dir.path()).unwrap().identity.incarnation, incarnation, "{name}");
    }
    std::fs::remove_file(dir.path().join("identity")).unwrap();
    std::fs::remove_file(dir.path().join("identity.copy")).unwrap();
    let error = try_open(dir.path()).err().unwrap();
    assert!(error.contains("has lost its file identity"), "{error}");
}

#[test]
fn a_recovery_with_peers_json_takes_effect_and_survives_a_crash() {
    let dir = bootstrapped_dir();
    let file = dir.path().join("raft/peers.json");
    for text in ["nonsense", "[]", r#"[{"id":"2","address":"b:2"}]"#] {
        std::fs::write(&file, text).unwrap();
        let error = try_open(dir.path()).err().unwrap();
        assert!(error.contains("nothing was changed") && file.exists(), "{text}: {error}");
    }
    let text = r#"[{"id":"1","address":"new:2"}]"#;
    for since in [1 << 20, 1 << 20, 1 << 20] {
        // As if the last rename had not reached the disk.
        std::fs::write(&file, text).unwrap();
        let directory = try_open(dir.path()).unwrap();
        let (_, membership) = directory.membership().unwrap();
        assert_eq!(membership.since, since, "the same for all survivors");
        assert_eq!(membership.members["1"].raft_address, "new:2");
        assert_eq!(directory.log.hard_state().term, since);
        assert_eq!(directory.configurations().len(), 1, "none that is superseded");
        assert!(!file.exists() && file.with_extension("info").exists(), "set aside");
    }
    let mut directory = try_open(dir.path()).unwrap();
    let forced = directory.membership().unwrap().1.clone();
    // Once the leader has appended the forced membership, it is an ordinary entry.
    let id = EntryId { term: forced.since + 1, index: 2 };
    let body = forced.encode().into_bytes().into();
    directory.log.append(&Entry { id, kind: EntryKind::Membership, body });
    directory.log.sync().unwrap();
    drop(directory);
    assert_eq!(try_open(dir.path()).unwrap().membership(), Some(&(2, forced)));
}
