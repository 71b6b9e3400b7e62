//! Tests the archiver's last job with a real node. This is a test module of `archive::jobs`.

use super::super::NoPeers;
use super::*;
use crate::common::fields::Fields;
use crate::node::{Node, test_settings};
use crate::recovery::core::state::TargetState;
use crate::recovery::core::state::stored::{CatalogueSummary, StoredEvent};
use crate::recovery::driver::{Driver, StateHandle};
use crate::recovery::restore::format::index::ArchiveIndex;

#[test]
fn a_stop_right_after_retention_leaves_no_deleted_backup_in_the_index() {
    let (data, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = Node::start(&test_settings(data.path())).unwrap();
    let sub = Fields::new("in sub", json!({ "dir": target.path(), "name": "b" })).unwrap();
    let settings = ArchiveSettings {
        every: Duration::ZERO,
        alive_every: None,
        verifies: false,
        expires: true,
        min_free: os::FreeMargin::new(0, None),
        address: crate::recovery::backends::BackendConfig::new("file", sub),
        keys: crate::common::encrypt::EncryptionKeys::default(),
        number: 0,
    };
    let state = TargetState { archive: Some(settings.initial_state()), ..TargetState::default() };
    let state = StateHandle::new(&Driver::start().unwrap(), state);
    let parts = TargetArchive::new(Some(settings), "", "", &state).0.unwrap();
    let archiver = Archiver::new(
        &parts,
        data.path(),
        &(Arc::new(node.handle()) as Arc<dyn Source>),
        Arc::new(NoPeers),
        ArchiveProgress::new(1),
    )
    .unwrap();
    while !node.handle().may_write() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut runner = archiver.into_runner(parts.requests.clone());
    runner.tick();
    let timeline = runner.performer.writer.as_ref().unwrap().index.timeline.clone();
    let catalogue = |backups: &[BaseBackup]| {
        let backups = backups.iter().map(|backup| (Arc::new(timeline.clone()), backup.clone()));
        let summary = CatalogueSummary { bases: Some(backups.collect()), ..Default::default() };
        let summary = Box::new(summary);
        state.report(StoredEvent::Summarised { summary, pins: [].into(), gone: Vec::new() });
    };
    let store = runner.performer.store.clone();
    let stored = || store.index(&timeline).unwrap().unwrap().bases;
    let backups = ArchiveIndex::parse(
        "t",
        include_bytes!("../../src/recovery/restore/format/index.golden.json"),
    )
    .unwrap()
    .bases;
    catalogue(&backups);
    runner.tick();
    assert_eq!(stored(), backups);

    catalogue(&backups[1..]);
    runner.performer.finish();
    assert_eq!(stored(), backups[1..]);
    node.stop();
}
