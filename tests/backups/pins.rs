//! Tests pinned backups: named backups that retention never removes. A pin stays until it is
//! unpinned, and is listed and restored by its name.

use std::fs;

use serde_json::{Value, json};

use crate::backups::bucket::{BUCKET, Bucket};
use crate::backups::clusters::{cluster, new_leader};
use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server};
use crate::backups::urls::client;
use crate::client::program::quorlite;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};
use crate::support::{environment_number, eventually};

const FILE: &str = "pin-before-upgrade.b.gz";

fn run(node: &Server, line: &str, status: i32) -> String {
    client(node, &[], line, status)
}

fn pins(node: &Server) -> Value {
    node.get("/backups").json()["targets"][0]["pins"].take()
}

/// Pins a database with one row, and then changes that row.
fn pin_one_row(node: &Server) {
    node.execute(&["INSERT INTO t(v) VALUES('old')"]);
    let output = run(node, "backups now --pin before-upgrade", 0);
    assert!(output.contains("pinned, before-upgrade"), "{output}");
    node.execute(&["UPDATE t SET v = 'new'"]);
}

fn assert_restores(node: &Server, options: &str) {
    run(node, format!("restore --pin before-upgrade {options}").trim_end(), 0);
    assert_eq!(node.value("SELECT group_concat(v) FROM t"), "old", "{options}");
}

#[test]
fn the_command_that_a_refused_table_restore_offers_uses_the_same_pin() {
    let target = TestTarget::new();
    let config = target.config(&json!({}));
    let node = Options::default().flags(&["-fk", "-auto-backup", &config]).start();
    node.execute(&[
        "CREATE TABLE customer(id INTEGER PRIMARY KEY)",
        "CREATE TABLE sale(id INTEGER PRIMARY KEY, customer REFERENCES customer)",
        "INSERT INTO customer VALUES(1), (2)",
        "INSERT INTO sale VALUES(1, 1), (2, 2)",
    ]);
    run(&node, "backups now --pin before-upgrade", 0);
    node.execute(&["DELETE FROM sale", "DELETE FROM customer WHERE id = 2"]);
    let refusal = run(&node, "restore --pin before-upgrade --table sale", 1);
    let offered = refusal.lines().last().unwrap().trim();
    assert!(offered.starts_with("quorlite restore --pin before-upgrade "), "{refusal}");
    assert!(offered.ends_with("--table sale --conflicts conflicts.db"), "{refusal}");
}

#[test]
fn a_pin_is_listed_restored_and_deleted_by_its_name() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true, "keep": 1, "log": "100ms" }));
    let node = server(&config);
    pin_one_row(&node);
    let listed = run(&node, "backups", 0);
    assert!(listed.contains("1 row   verified      before-upgrade"), "{listed}");
    target.unpack(FILE);

    let stored = fs::read(target.dir().join(FILE)).unwrap();
    assert!(run(&node, "backups now --pin before-upgrade", 1).contains("backups unpin"));
    assert_eq!(fs::read(target.dir().join(FILE)).unwrap(), stored);
    for name in ["../x", "Upper", "a_b", &"a".repeat(65)] {
        run(&node, &format!("backups now --pin {name}"), 2);
        assert_eq!(node.post("/backups/pins", &json!({ "name": name })).status(), 400);
    }
    assert!(run(&node, "restore --pin other", 2).contains("no target has a pin named other"));

    // A plain restore does not choose the pin, although its file may be the newest.
    run(&node, "backups sync", 0);
    run(&node, &format!("restore --from {config}"), 0);
    assert_eq!(node.value("SELECT v FROM t"), "new");
    assert_restores(&node, "");
    run(&node, "backups sync", 0);

    assert!(run(&node, "backups unpin before-upgrade", 0).contains("deleted, before-upgrade"));
    assert!(!target.names().iter().any(|name| name.contains("pin-")), "{:?}", target.names());
    run(&node, "backups unpin before-upgrade", 1);
    assert!(pins(&node).is_null());
}

/// The clock advances 15 days for each backup. Set `PIN_STEP_DAYS=1` to take a backup on every day.
#[test]
fn a_pin_survives_a_year_of_retention() {
    let (target, faults) = (TestTarget::new(), Faults::prepare());
    let keep = json!({ "within": "3d", "weekly": 2, "monthly": 2 });
    let config = target.config(&json!({ "timestamp": true, "keep": keep }));
    let options = Options::default().flags(&["-auto-backup", &config]);
    let node = options.environment(faults.environment("one")).start();
    node.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]);
    pin_one_row(&node);
    await_backup(&node);
    let first = target.backups();
    let step = usize::try_from(environment_number("PIN_STEP_DAYS", 15)).unwrap();
    for day in (1..=366).step_by(step) {
        faults.begin("one", Fault::Clock(day * 24 * 3600));
        node.execute(&[&format!("UPDATE t SET v = {day}")]);
        await_backup(&node);
    }
    let survivors: Vec<_> =
        target.backups().into_iter().filter(|name| first.contains(name)).collect();
    assert_eq!(survivors, [FILE]);
    assert_restores(&node, "");
}

#[test]
fn a_pin_survives_a_failover_and_the_loss_of_the_cluster_and_the_catalogue() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true, "keep": 1 }));
    let mut nodes = cluster(&config);
    pin_one_row(&nodes[1]);
    nodes[0].kill9();
    let leader = new_leader(&nodes[1..]);
    for value in 0..3 {
        leader.execute(&[&format!("UPDATE t SET v = {value}")]);
        await_backup(leader);
    }
    assert_eq!(target.backups().len(), 2, "{:?}", target.backups());
    assert_eq!(pins(leader)[0]["name"], "before-upgrade");
    drop(nodes);
    fs::remove_file(target.dir().join("b.gz.catalogue.json")).unwrap();
    assert_restores(&Server::fresh(), &format!("--from {config}"));
}

#[test]
fn an_encrypted_pin_at_an_append_only_target_survives_prune() {
    let (target, fresh) = (TestTarget::new(), Server::fresh());
    let key = target.sibling("key").display().to_string();
    let recipient = run(&fresh, &format!("keygen -q -o {key}"), 0);
    let config = target.config(&json!({
        "timestamp": true, "keep": 1, "append_only": true,
        "encrypt": { "recipients": [recipient.trim()] },
    }));
    let node = server(&config);
    pin_one_row(&node);
    await_backup(&node);
    node.execute(&["UPDATE t SET v = 'newer'"]);
    await_backup(&node);
    assert!(!run(&node, &format!("prune --from {config}"), 0).contains("backups 0"));
    assert!(run(&node, "backups unpin before-upgrade", 1).contains("--from"));
    run(&fresh, &format!("restore --pin before-upgrade --from {config}"), 2);
    assert_restores(&fresh, &format!("--from {config} --identity {key}"));
    run(&node, &format!("backups unpin before-upgrade --from {config}"), 0);
    assert!(pins(&node).is_null());
    assert!(run(&node, "backups unpin before-upgrade", 0).contains("forgotten"));
}

#[test]
fn a_pin_can_be_given_up_after_its_server_is_gone() {
    for is_lost in [false, true] {
        let (target, fresh) = (TestTarget::new(), Server::fresh());
        let config = target.config(&json!({ "timestamp": true }));
        let (mut node, verify) = (server(&config), format!("verify --from {config}"));
        pin_one_row(&node);
        run(&node, "backups now", 0);
        node.kill9();
        if is_lost {
            for name in target.names().into_iter().filter(|name| name.contains("pin-")) {
                fs::remove_file(target.dir().join(name)).unwrap();
            }
            assert!(run(&fresh, &verify, 7).contains("Add --from"));
        }
        let unpin = format!("backups unpin before-upgrade --from {config}");
        assert!(run(&fresh, &unpin, 0).contains(if is_lost { "forgotten" } else { "deleted" }));
        run(&fresh, &verify, 0);
        assert!(run(&fresh, &unpin, 1).contains("no target has a pin"));
    }
}

#[test]
fn a_changed_or_missing_pin_is_reported_and_never_restored() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "compress": "none" }));
    let (node, verify) = (server(&config), format!("verify --from {config}"));
    pin_one_row(&node);
    await_backup(&node);
    assert!(run(&node, &verify, 0).contains("intact pinned backups: 1"));
    let path = target.dir().join(FILE);
    let mut stored = fs::read(&path).unwrap();
    let value = memchr::memmem::rfind(&stored, b"old").unwrap();
    stored[value] = b'O';
    fs::write(&path, &stored).unwrap();
    assert!(run(&node, "restore --pin before-upgrade", 7).contains("has changed"));
    assert!(run(&node, &verify, 7).contains(FILE));
    fs::write(&path, &stored[..100]).unwrap();
    assert_eq!(pins(&node)[0]["health"], "broken");
    fs::remove_file(&path).unwrap();
    assert_eq!(pins(&node)[0]["health"], "missing");
    run(&node, "restore --pin before-upgrade", 7);
    assert_eq!(node.value("SELECT v FROM t"), "new");
}

#[test]
fn a_pin_has_the_writes_that_are_still_queued() {
    let target = TestTarget::new();
    // No scheduled backup is due, so only the pin shows the client that it has the right directory.
    let config = target.config(&json!({ "interval": "1h" }));
    let flags = ["-auto-backup", &config, "-write-queue-timeout", "1h"];
    let node = Options::default().flags(&flags).start();
    node.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]);
    assert!(
        node.post("/db/execute?queue", &json!(["INSERT INTO t(v) VALUES('old')"])).is_success()
    );
    run(&node, "backups now --pin before-upgrade", 0);
    node.execute(&["DELETE FROM t"]);
    assert_restores(&node, "");
}

#[test]
fn a_missing_directory_is_not_taken_for_a_missing_pin() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "interval": "1h" }));
    let node = server(&config);
    pin_one_row(&node);
    fs::rename(target.dir(), target.sibling("away")).unwrap();
    assert!(run(&node, "backups unpin before-upgrade", 1).contains("mount"));
    assert!(
        run(&node, &format!("restore --pin before-upgrade --from {config}"), 3).contains("mount")
    );
}

#[test]
fn a_command_gets_a_pin_only_if_it_stores_each_name_separately() {
    for timestamp in [true, false] {
        let target = TestTarget::new();
        fs::create_dir(target.dir()).unwrap();
        let file = format!("f={}/$QUORLITE_BACKUP_NAME", target.dir().display());
        let sub = json!({
            "command": format!("{file}; cat > $f.part && mv $f.part $f"),
            "fetch": format!("{file}; cat $f 2>/dev/null || [ ! -e $f ]"),
            "remove": format!("{file}; rm -f $f"),
            "list": "exit 1",
        });
        let config = target.exec_config(&sub, &json!({ "timestamp": timestamp }));
        let node = server(&config);
        if timestamp {
            pin_one_row(&node);
            assert_restores(&node, &format!("--from {config}"));
            run(&node, "backups unpin before-upgrade", 0);
        } else {
            assert!(run(&node, "backups now --pin a", 1).contains("timestamp"));
            await_backup(&node);
            // A listing that fails must not fail the check of the other backups.
            run(&node, &format!("verify --from {config}"), 0);
        }
        assert!(!target.names().iter().any(|name| name.contains("pin-")), "{:?}", target.names());
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_bucket_keeps_a_pin() {
    let (bucket, node) = (Bucket::start(), Server::fresh());
    node.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]);
    run(
        &node,
        &format!("backups add s3://{BUCKET}/app --endpoint http://{}", bucket.proxy.address),
        0,
    );
    pin_one_row(&node);
    assert_eq!(pins(&node)[0]["health"], "verified");
    assert_restores(&node, "");
    run(&node, "backups unpin before-upgrade", 0);
    assert!(!bucket.names().iter().any(|name| name.contains("pin-")), "{:?}", bucket.names());
}

#[test]
fn a_pin_whose_files_are_deleted_is_reported_until_it_is_back_or_unpinned() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true }));
    let (mut node, verify) = (server(&config), format!("verify --from {config}"));
    pin_one_row(&node);
    let names = Vec::from_iter(target.names().into_iter().filter(|name| name.contains("pin-")));
    assert_eq!(names.len(), 2, "the backup and its record");
    let set_away = |is_away| {
        for name in &names {
            let (here, away) = (target.dir().join(name), target.sibling(name));
            if is_away { fs::rename(here, away) } else { fs::rename(away, here) }.unwrap();
        }
    };
    let is_reported = |node: &Server| {
        let doctor = quorlite(node, &["doctor"]).run().stdout;
        doctor.contains("pinned backups are missing") && doctor.contains("unpin before-upgrade")
    };
    for is_away in [true, false, true] {
        set_away(is_away);
        run(&node, "backups now", 0);
        assert_eq!(is_reported(&node), is_away);
        assert_eq!(pins(&node)[0]["health"], if is_away { "missing" } else { "verified" });
        let verified = run(&node, &verify, if is_away { 7 } else { 0 });
        assert_eq!(verified.contains("backups unpin before-upgrade"), is_away, "{verified}");
    }
    node.restart();
    eventually("a new leader reports it", WAIT_MAX, || is_reported(&node).then_some(()));
    assert!(run(&node, "backups unpin before-upgrade", 0).contains("forgotten"));
    run(&node, "backups now", 0);
    assert!(!is_reported(&node) && target.catalogue()["pins"].is_null());
    run(&node, &verify, 0);
}
