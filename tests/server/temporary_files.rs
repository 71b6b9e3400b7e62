//! Tests that a bit that flips in a temporary file fails the request, and never reaches a row, a
//! result or a backup.

use serde_json::json;

use crate::support::faults::{Fault, Faults};
use crate::support::server::Options;

const ROWS: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v);
    INSERT INTO t SELECT value, printf('%.1000c', 'x') FROM generate_series(1, 12000)";

#[test]
fn damage_is_refused_and_a_second_attempt_works() {
    let faults = Faults::prepare();
    let options = Options::default().flags(&["-memory-max", "128M"]);
    let server = options.environment(faults.environment("node")).start();
    server.execute(&[ROWS]);
    for request in [
        "VACUUM",
        "CREATE INDEX i ON t(v)",
        "UPDATE t SET v = v || 'x'",
        "SELECT count(DISTINCT v || (id * 7919 % 12007)) FROM t",
    ] {
        let send = || server.post("/db/request", &json!([request]));
        faults.begin("node", Fault::FlipTemporary);
        let response = send().text();
        assert!(response.contains("damaged a temporary file"), "{request}: {response:.300}");
        faults.end("node");
        assert!(send().is_success(), "{request}");
    }
    // If the damage is found only while the backup is sent, the download breaks off.
    faults.begin("node", Fault::FlipTemporary);
    if let Ok(reply) = server.client().request("GET", "/db/backup?vacuum", &[], b"") {
        assert!(reply.text().contains("damaged a temporary file"), "{:.300}", reply.text());
    }
    faults.end("node");
    assert!(server.get("/db/backup?vacuum").body.starts_with(b"SQLite format 3"));
    let intact = "SELECT count(*) FROM t WHERE v = printf('%.1001c', 'x')";
    assert_eq!(server.value(intact), 12000);
    assert_eq!(server.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn half_a_rollback_is_not_committed() {
    let faults = Faults::prepare();
    let options = Options::default().flags(&["-memory-max", "128M"]);
    let server = options.environment(faults.environment("node")).start();
    server.execute(&[ROWS]);
    let update = "UPDATE t SET v = upper(v)";
    let failing = "UPDATE t SET v = iif(id < 12000, upper(v), json(v))";
    for request in [json!(["BEGIN", update, "ROLLBACK"]), json!([failing])] {
        faults.begin("node", Fault::FlipJournal);
        let response = server.post("/db/execute", &request).text();
        faults.end("node");
        assert_eq!(server.value("SELECT count(*) FROM t WHERE v GLOB 'x*'"), 12000, "{request}");
        assert!(response.contains("damaged a temporary file"), "{request}: {response}");
        server.execute(&["INSERT INTO t(v) VALUES(1)"]);
    }
}
