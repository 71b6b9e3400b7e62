//! Clock jumps of years: database time never goes back, backups continue, and the latest is kept.

use serde_json::json;

use crate::backups::shelf::{Shelf, await_backup};
use crate::support::database;
use crate::support::faults::{Fault, Faults};
use crate::support::server::Options;

const YEAR: i32 = 365 * 24 * 3600;

#[test]
fn years_forth_and_back_cost_no_write_and_no_backup() {
    let (shelf, faults) = (Shelf::new(), Faults::prepare());
    let config = shelf.config(&json!({ "timestamp": true, "keep": 2 }));
    let mut server = Options::default()
        .flags(&["-auto-backup", &config])
        .environment(faults.environment("one"))
        .start();
    server.execute(&["CREATE TABLE t(at DEFAULT CURRENT_TIMESTAMP, turn INTEGER)"]);
    for (turn, years) in [0, 20, -20, 1, -50, 0].into_iter().enumerate() {
        faults.begin("one", Fault::Clock(years * YEAR));
        server.execute(&[&format!("INSERT INTO t(turn) VALUES({turn})")]);
        await_backup(&server);
        let catalogue = shelf.catalogue();
        let copies = catalogue["copies"].as_array().expect("a list");
        let newest = copies.iter().max_by_key(|copy| copy["sequence"].as_u64());
        let name = newest.expect("there is one")["name"].as_str().expect("it has a name");
        let copy = database::open(&shelf.unpack(name));
        assert_eq!(database::rows(&copy, "SELECT turn FROM t").len(), turn + 1, "{years} years");
        assert!(shelf.copies().len() <= 2, "{:?}", shelf.copies());
        if turn % 2 == 1 {
            server.restart();
        }
    }
    let jumps = "SELECT count(*) FROM t AS a JOIN t AS b ON a.turn < b.turn AND a.at > b.at";
    assert_eq!(server.value(jumps), json!(0), "time goes on in the database");
    let years = server.value("SELECT max(at) > datetime(min(at), '+19 years') FROM t");
    assert_eq!(years, json!(1), "the clock was ahead for a while");
}
