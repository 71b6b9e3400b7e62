//! Tests clock jumps of years. The time in SQL follows the clock unless the clock is evidently
//! unset, backups continue, and retention keeps the latest backup.

use serde_json::json;

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup};
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

const YEAR: i32 = 365 * 24 * 3600;

#[test]
fn clock_jumps_of_years_lose_no_write_and_no_backup() {
    let (target, faults) = (TestTarget::new(), Faults::prepare());
    let config = target.config(&json!({ "timestamp": true, "keep": 2 }));
    let mut server = Options::default()
        .flags(&["-auto-backup", &config])
        .environment(faults.environment("one"))
        .start();
    server.execute(&["CREATE TABLE t(at DEFAULT CURRENT_TIMESTAMP, turn INTEGER)"]);
    for (turn, years) in [0, 20, -20, 1, -50, 0].into_iter().enumerate() {
        faults.begin("one", Fault::Clock(years * YEAR));
        server.execute(&[&format!("INSERT INTO t(turn) VALUES({turn})")]);
        await_backup(&server);
        let catalogue = target.catalogue();
        let copies = catalogue["copies"].as_array().expect("a list");
        let newest = copies.iter().max_by_key(|copy| copy["sequence"].as_u64());
        let name = newest.expect("there is one")["name"].as_str().expect("it has a name");
        let copy = database::open(&target.unpack(name));
        assert_eq!(database::rows(&copy, "SELECT turn FROM t").len(), turn + 1, "{years} years");
        assert!(target.backups().len() <= 2, "{:?}", target.backups());
        if turn % 2 == 1 {
            server.restart();
        }
    }
    let years = "SELECT group_concat(CAST(round((unixepoch(at) - unixepoch()) / 31536e3) AS INT))
                 FROM t";
    assert_eq!(server.value(years), json!("0,20,20,1,1,0"), "it goes on where no clock was set");
}

#[test]
fn reads_and_writes_see_one_time() {
    let faults = Faults::prepare();
    let mut server = Options::default().environment(faults.environment("one")).start();
    server.execute(&["CREATE TABLE t(at)"]);
    let now = "CAST(unixepoch('subsec') * 1000 AS INT)";
    // Returns the time of a write between two reads, and the warning.
    let write_time = |server: &Server| {
        let number = |sql: &str| server.value(sql).as_i64().expect("a number");
        let before = number(&format!("SELECT {now}"));
        server.execute(&[&format!("REPLACE INTO t(rowid, at) VALUES(1, {now})")]);
        let (written, after) = (number("SELECT at FROM t"), number(&format!("SELECT {now}")));
        assert!(before <= written && written <= after, "{before}, {written}, {after}");
        (written, server.get("/status?key=store.quorlite.clock").json()["warning"].take())
    };
    faults.begin("one", Fault::Clock(YEAR));
    let (ahead, _) = write_time(&server);

    faults.begin("one", Fault::Clock(YEAR - 59));
    assert!(write_time(&server).0 >= ahead, "a small step is smoothed");

    faults.begin("one", Fault::Clock(0));
    server.restart();
    let (right, warning) = write_time(&server);
    assert!(right < ahead - i64::from(YEAR) * 999 && warning.is_null(), "{right}: {warning}");
    server.await_line("time in SQL follows it");

    faults.begin("one", Fault::Clock(-50 * YEAR));
    server.restart();
    let (unset, warning) = write_time(&server);
    assert!(unset >= right && warning.to_string().contains("ahead of the clock"), "{warning}");
    eventually("time goes on", WAIT_MAX, || (write_time(&server).0 > unset).then_some(()));
}
