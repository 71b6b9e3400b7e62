//! End-to-end tests with the mock of Google Cloud Storage: one server backs up to a bucket, and a
//! new server restores from it.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use super::Mock;
use crate::backups::restore::{self, digest};
use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server};
use crate::support::eventually;
use crate::support::server::{Options, Server};

fn restored(sub: &Value) -> Server {
    let dir = tempfile::tempdir().expect("a folder can be made");
    let config = json!({"version": 1, "type": "gcs", "sub": sub});
    let [flag, path] = restore::flags(dir.path(), &config);
    Options::default().flags(&[&flag, &path]).start()
}

/// The contents of the backups whose names have a timestamp.
fn timestamped_backups(mock: &Mock) -> Vec<Vec<u8>> {
    let google = mock.google();
    let copies = google.objects.iter().filter(|(name, _)| name.ends_with("_db.gz"));
    copies.map(|(_, object)| object.bytes.clone()).collect()
}

#[test]
fn the_newest_backup_is_restored_and_old_ones_are_removed() {
    let (mock, target) = (Mock::start(), TestTarget::new());
    mock.google().lacks_bucket = true;
    let sub = mock.sub("a b+c/%?#\u{e4}/db.gz");
    let config = json!({"type": "gcs", "sub": sub, "timestamp": true, "keep": 2});
    let source = server(&target.config(&config));
    for round in 0..3 {
        source.execute(&[&format!("CREATE TABLE t{round}(a)")]);
        assert_eq!(await_backup(&source)["last_verified"], true);
    }
    eventually("two copies are kept", WAIT_MAX, || {
        (timestamped_backups(&mock).len() == 2).then_some(())
    });
    assert_eq!(digest(&restored(&sub)), digest(&source));
}

#[test]
fn an_object_of_rqlite_is_restored_and_then_kept() {
    let (mock, target, dir) = (Mock::start(), TestTarget::new(), tempfile::tempdir().unwrap());
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(&restore::database(dir.path())).unwrap();
    let packed = packer.finish().unwrap();
    let resource = json!({"name": "/a/db.gz", "metadata": {"rqlite-auto-backup-id": "7"}});
    mock.google().insert(resource, packed.clone());
    let mut sub = mock.sub("/a/db.gz");
    sub["project_id"] = json!("project");
    assert_eq!(restored(&sub).value("SELECT count(*) FROM t"), json!(2000));
    let source = server(&target.config(&json!({"type": "gcs", "sub": sub})));
    for round in 0..2 {
        source.execute(&[&format!("CREATE TABLE t{round}(a)")]);
        assert_eq!(await_backup(&source)["upload_destination"], "gs://copies//a/db.gz");
    }
    assert!(
        timestamped_backups(&mock) == [packed],
        "only the copy of the other cluster is set aside"
    );
}
