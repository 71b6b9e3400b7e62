//! Tests the commands for fleets with files that `quorlite protect` backs up.

use std::fs;

use super::mirrors::{await_number, number, spoil};
use super::verify_all::{DAY, backdate};
use super::{Fleet, results};
use crate::backups::test_target::WAIT_MAX;
use crate::client::program::Call;
use crate::support::faults::{Fault, Faults};
use crate::support::{database, eventually};

impl Fleet {
    /// Prepares `protect` with `options`, for the file `NAME.db` and the target `name`.
    fn protect(&self, options: &str, name: &str, more: &str) -> Call {
        self.call(&format!("protect {options} {name}.db {}", self.writer_url(name, more)))
    }

    /// Runs SQL on `a.db` as a short-lived application would, and then `protect --once`.
    fn change(&self, sql: &str) {
        rusqlite::Connection::open(self.path("a.db")).unwrap().execute_batch(sql).unwrap();
        self.protect("--once", "a", "interval=1000h").run().expect();
    }
}

#[test]
fn max_age_tells_an_idle_file_from_a_dead_or_corrupt_one() {
    let (fleet, faults) = (Fleet::new(), Faults::prepare());
    let recipient = fleet.run("keygen -q -o key").expect();
    let more = format!("alive=100ms&append_only=true&recipient={}", recipient.trim());
    let [library, folder] = faults.environment("yesterday");
    faults.begin("yesterday", Fault::Clock(-DAY));
    for name in ["corrupt", "cron", "dead", "running"] {
        database::create(&fleet.path(&format!("{name}.db")), "CREATE TABLE t AS SELECT 1 AS v");
        let call = fleet.protect("--once", name, &more).environment(&library.0, &library.1);
        call.environment(&folder.0, &folder.1).run().expect();
        backdate(&fleet, name);
    }
    spoil(fleet.path("corrupt.db"));
    assert_ne!(fleet.protect("--once", "corrupt", &more).run().status, Some(0));
    fleet.protect("--once", "cron", &more).run().expect();
    let _running = fleet.protect("-q", "running", &more).start();
    for (options, good) in [("--quick", "listed"), ("--identity key", "restorable")] {
        let expected = format!("corrupt overdue, cron {good}, dead overdue, running {good}");
        let (status, databases) = eventually("the running one is seen", WAIT_MAX, || {
            let report = fleet.verify(&format!("--max-age 12h {options}"));
            (report.1[3]["ok"] == true).then_some(report)
        });
        assert_eq!((status, results(&databases).join(", ")), (4, expected));
    }
}

#[test]
fn a_mirror_follows_a_file_through_a_restore_and_onto_a_new_machine() {
    let fleet = Fleet::new();
    fleet.change("CREATE TABLE t AS SELECT 1 AS v");
    let (_mirror, reader) = fleet.start_mirror("");
    let backup = fleet.backups("a").pop().unwrap();
    let bytes = fs::read(&backup).unwrap();
    spoil(&backup);
    let mut sum = 1;
    for sql in ["CREATE TABLE u (a)", "PRAGMA journal_mode=WAL", "VACUUM"] {
        fleet.change(&format!("{sql}; INSERT INTO t VALUES (1)"));
        sum += 1;
        await_number(&reader, "SELECT sum(v) FROM t", sum);
    }
    fs::write(backup, bytes).unwrap();

    let restore = format!("restore --from {} -o a.db --replace", fleet.url("a"));
    database::open(&fleet.path("a.db")).execute("DELETE FROM t", []).unwrap();
    fleet.run(&restore).expect();
    fleet.change("INSERT INTO t VALUES (10)");
    await_number(&reader, "SELECT sum(v) FROM t", 14);

    fs::remove_dir_all(fleet.path(".a.db.quorlite")).unwrap();
    fs::remove_file(fleet.path("a.db")).unwrap();
    fleet.run(&restore).expect();
    fleet.change("INSERT INTO t VALUES (100)");
    await_number(&reader, "SELECT sum(v) FROM t", 114);
    assert!(fleet.saved().is_empty(), "{:?}", fs::read_to_string(fleet.path("errors")));
    assert_eq!(results(&fleet.verify("").1), ["a restorable"]);
}

#[test]
fn a_mirror_follows_a_new_page_size() {
    let fleet = Fleet::new();
    fleet.change("CREATE TABLE t AS SELECT 1 AS v");
    fleet.mirror_once().expect();
    fleet.change("PRAGMA page_size=1024; VACUUM; INSERT INTO t VALUES (2)");
    fleet.mirror_once().expect();
    let sql = "SELECT page_size + sum(v) FROM t, pragma_page_size";
    assert_eq!(number(&fleet.reader(), sql), Some(1027));
}
