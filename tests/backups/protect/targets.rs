//! Tests that the target of a protected file works like that of a cluster.
//!
//! These are quick tests.

use std::fs;
use std::io::Read as _;

use flate2::read::MultiGzDecoder;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{Machine, SCHEMA};
use crate::client::program::quorlite;
use crate::support::server::Server;

#[test]
fn every_reader_of_targets_works() {
    let tables = "CREATE TABLE u(a PRIMARY KEY) WITHOUT ROWID; CREATE TABLE other(a)";
    let machine = Machine::new(&format!("{SCHEMA} {tables}"));
    machine.once(&[]).expect();
    machine.write("UPDATE t SET v = 1 WHERE id = 700; INSERT INTO u VALUES(1)");
    machine.once(&[]).expect();
    let good = machine.contents();
    machine.write("DELETE FROM t");
    machine.once(&[]).expect();
    machine.once(&[]).expect();

    let history = machine.history();
    let texts: Vec<_> = history.iter().map(|entry| entry["sql"].as_str().unwrap()).collect();
    assert_eq!(texts, ["-- changed: t", "-- changed: t, u"]);
    assert_eq!(machine.read(&["history", "--json", "--table", "u"]).expect().lines().count(), 1);
    let (mistake, time) = (history[0]["entry"].to_string(), history[1]["time"].as_str().unwrap());
    assert_eq!(machine.restored(&["--at", time]), good);
    let count = machine.read(&["query", "--before", &mistake, "SELECT count(*) FROM t"]).expect();
    assert!(count.contains("1000"), "{count}");
    let difference = machine.run(&["diff", "out.db", "app.db"]).expect();
    assert!(difference.contains("1000") || difference.contains("1,000"), "{difference}");
    assert!(machine.read(&["backups"]).expect().contains("_quorlite.db.gz"));
    machine.read(&["verify", "--max-age", "1h"]).expect();
}

#[test]
fn the_catalogue_has_the_checksum_of_the_unpacked_backup() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    let backup = machine.path("nas").join(&machine.backups()[0]);
    let mut database = Vec::new();
    MultiGzDecoder::new(fs::File::open(backup).unwrap()).read_to_end(&mut database).unwrap();
    let sha256: String = Sha256::digest(database).iter().map(|b| format!("{b:02x}")).collect();
    let catalogue = fs::read_to_string(machine.path("nas/quorlite.db.gz.catalogue.json")).unwrap();
    assert!(catalogue.contains(&sha256), "{sha256} in {catalogue}");
}

#[test]
fn an_application_moves_into_a_cluster() {
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    machine.once(&[]).expect();
    machine.write("DELETE FROM t WHERE id > 7");
    machine.once(&[]).expect();
    let server = Server::fresh();
    quorlite(&server, &["restore", "--from", &machine.url, "--allow-anonymous"]).run().expect();
    server.execute(&["INSERT INTO t VALUES(8, 8)"]);
    assert_eq!(server.value("SELECT count(*) FROM t"), 8);
}

#[test]
fn a_scheduled_backup_equals_the_log_and_retention_removes_old_ones() {
    let mut machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let config = json!({
        "type": "file", "interval": "100ms", "log": "50ms", "timestamp": true, "keep": 2,
        "same_disk": true, "sub": {"dir": machine.path("nas"), "name": "quorlite.db.gz"},
    });
    fs::write(machine.path("target.json"), config.to_string()).unwrap();
    machine.url = "target.json".to_owned();
    let (service, application) = (machine.start(&[]), machine.connect());
    machine.await_protected();
    let first = machine.backups().into_iter().min().unwrap();
    crate::support::eventually("the first backup is removed", super::WAIT_MAX, || {
        application.execute_batch("INSERT INTO t(v) VALUES(random())").unwrap();
        (!machine.backups().contains(&first)).then_some(())
    });
    assert_eq!(service.stop(), Some(0));
    assert_eq!(machine.restored(&[]), machine.contents());
    let report = machine.read(&["verify"]).expect();
    assert!(report.contains("give the same pages"), "{report}");
}

#[test]
fn an_encrypted_append_only_target_needs_no_secret_key_on_the_machine() {
    let mut machine = Machine::new(SCHEMA);
    let public = machine.run(&["keygen", "-o", "key"]).expect();
    let public = public.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    let plain = machine.url.clone();
    machine.url += &format!("&append_only=true&recipient={public}");
    for id in 1..=3 {
        machine.write(&format!("DELETE FROM t WHERE id = {id}"));
        machine.once(&[]).expect();
    }
    assert!(machine.try_restore(&[]).is_err(), "it is not encrypted");
    assert_eq!(machine.restored(&["--identity", "key"]), machine.contents());
    assert!(machine.path("nas/quorlite.db.gz.lists").is_dir(), "it is not append-only");
    machine.url = plain;
    machine.write("DELETE FROM t");
    machine.once(&[]).fails(3, "encrypt");
}

#[test]
fn an_emptied_target_gets_a_new_archive() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    fs::remove_dir_all(machine.path("disk")).unwrap();
    fs::create_dir(machine.path("disk")).unwrap();
    machine.once(&[]).expect();
    assert_eq!(machine.restored(&[]), machine.contents());
}
