//! Tests Hrana sessions under the smallest memory budget.

use serde_json::json;

use super::{orders, sessions, start_shop};
use crate::support::client::Client;
use crate::support::hrana::{Stream, execute};

/// The budget of an unoptimised program, whose code alone takes half of it.
const BUDGET: (&str, u64) = ("96M", 96 << 20);

fn insert(megabytes: u32) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n LIMIT {megabytes} * 100)
         INSERT INTO large SELECT randomblob(10000) FROM n"
    )
}

#[test]
fn ten_thousand_sessions_evict_only_the_oldest() {
    let (server, mut writing) = start_shop(&["-memory-max", BUDGET.0]);
    let mut oldest = Stream::to(server.http());
    oldest.all(&["BEGIN", "SELECT * FROM orders"]);
    writing.all(&["BEGIN", "DELETE FROM orders WHERE id=1"]);
    let mut client = Client::connect(server.http()).unwrap();
    for number in 0..10_000 {
        let sql = if number % 10 == 0 { "SELECT * FROM orders" } else { "SAVEPOINT a" };
        let body = json!({ "requests": [execute("BEGIN"), execute(sql)] }).to_string();
        let reply = client.request("POST", "/v2/pipeline", &[], body.as_bytes()).unwrap();
        assert!(reply.status() == 200 && !reply.text().contains(r#""error""#), "{}", reply.text());
    }
    assert!(sessions(&server)["kept"].as_u64() < Some(5_000), "{}", sessions(&server));
    assert!(server.resident_peak() < BUDGET.1, "{}", server.resident_peak());
    assert_eq!(oldest.fail("DELETE FROM orders"), "TRANSACTION_LOST");
    writing.all(&["COMMIT"]);
    assert_eq!(orders(&server), 2);
}

#[test]
fn a_transaction_may_be_larger_than_memory() {
    let (server, mut stream) = start_shop(&["-memory-max", BUDGET.0]);
    stream.all(&["CREATE TABLE large(b)"]);
    let part = insert(10);
    for (end, rows) in [("ROLLBACK", 0), ("COMMIT", 12_000)] {
        stream.all(&["BEGIN"]);
        stream.all(&[part.as_str(); 12]);
        assert_eq!(stream.fail("SELECT * FROM large"), "SQLITE_TOOBIG");
        assert_eq!(stream.all(&[end, "SELECT count(*) FROM large"]), json!([[rows]]));
    }
    assert!(server.resident_peak() < BUDGET.1, "{}", server.resident_peak());
}
