//! Tests that a write is never reported as successful if its own request rolls it back implicitly,
//! for example by closing the session inside a transaction.

use serde_json::{Value, json};

use super::{orders, start_shop};
use crate::support::hrana::execute;

const ADD: &str = "INSERT INTO orders DEFAULT VALUES";

/// Returns one character for each result: `x` for an error, and `.` for success.
fn error_pattern(results: &[Value]) -> String {
    results.iter().map(|result| if result["error"].is_null() { '.' } else { 'x' }).collect()
}

#[test]
fn a_close_fails_exactly_the_writes_that_it_rolls_back() {
    let (server, mut stream) = start_shop(&[]);
    for (before, closing, expected, added) in [
        (&["BEGIN"][..], &[ADD][..], "x", 0),
        (&["BEGIN", ADD], &["SELECT 1", ADD, "PRAGMA user_version=1"], ".xx", 0),
        (&["BEGIN", "SAVEPOINT a", ADD], &["RELEASE a"], "x", 0),
        (&["BEGIN", ADD], &[ADD, "COMMIT"], "..", 2),
        (&["BEGIN", ADD], &[ADD, "ROLLBACK"], "..", 0),
        (&["BEGIN"], &[ADD, "COMMIT", ADD, "BEGIN", ADD], "....x", 2),
        (&[], &[ADD, "SAVEPOINT a", ADD, "RELEASE a", "SAVEPOINT a", ADD], ".....x", 2),
        (&[], &[ADD, "BEGIN", "SELECT * FROM orders"], "...", 1),
    ] {
        for is_batch in [false, true] {
            server.execute(&["DELETE FROM orders"]);
            stream.all(before);
            let mut requests: Vec<_> = closing.iter().map(|sql| execute(sql)).collect();
            if is_batch {
                requests = vec![json!({"type": "batch", "batch": {"steps": requests}})];
            }
            requests.extend([json!({"type": "get_autocommit"}), json!({"type": "close"})]);
            let mut results = stream.send(&requests).unwrap();
            if is_batch {
                let errors = results[0]["response"]["result"]["step_errors"].as_array().unwrap();
                results = errors.iter().map(|error| json!({ "error": error })).collect();
            }
            assert_eq!(error_pattern(&results[..closing.len()]), expected, "{closing:?}");
            assert_eq!(orders(&server), added, "{closing:?}");
        }
    }
}

#[test]
fn a_script_or_a_stateless_batch_without_commit_fails() {
    let (server, mut stream) = start_shop(&[]);
    for (end, code) in [("", "SESSION_CLOSES"), ("nonsense; COMMIT", "SQLITE_ERROR")] {
        let script = json!({"type": "sequence", "sql": format!("BEGIN; {ADD}; {end}")});
        let results = stream.send(&[script, json!({"type": "close"})]).unwrap();
        assert_eq!(results[0]["error"]["code"], code);
    }
    let batch = json!({"batch": {"steps": [execute("BEGIN"), execute(ADD)]}});
    let answer = stream.post("/v1/batch", &batch).json();
    assert_eq!(answer["result"]["step_errors"][1]["code"], "SESSION_CLOSES");
    assert_eq!(orders(&server), 3);
}

#[test]
fn a_request_without_a_session_fails_exactly_the_writes_that_the_node_rolls_back() {
    let (server, _) = start_shop(&[]);
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
                   INSERT INTO orders(item) SELECT max(i) FROM n";
    let explicit_rollback = "INSERT OR ROLLBACK INTO orders SELECT * FROM orders";
    for (statements, expected, added) in [
        (&[ADD, "BEGIN", ADD, "SELECT 1", ADD, "SELECT 1"][..], "..x.xx", 1),
        (&["BEGIN", ADD, "COMMIT; BEGIN", ADD, ADD], "...xx", 1),
        (&[ADD, "BEGIN", ADD, endless, ADD, "COMMIT"], "..xxxx", 1),
        (&[ADD, endless, ADD], ".x.", 2),
        (&["BEGIN", ADD, explicit_rollback, ADD], ".xxx", 0),
        (&[ADD, "BEGIN", ADD, "nonsense", ADD, "COMMIT", ADD], "..xxxxx", 1),
        (&["SAVEPOINT a", ADD, "nonsense", "SAVEPOINT b", "RELEASE b", ADD], ".xxxxx", 0),
        (&["BEGIN; nonsense; COMMIT", ADD], "xx", 0),
        (&["nonsense; BEGIN", ADD, "COMMIT"], "xxx", 0),
        (&["BEGIN TRANSACTON", ADD, "COMMIT"], "xxx", 0),
        (&["BEGIN", ADD, "COMMIT", "nonsense", ADD], "...x.", 2),
    ] {
        for route in ["execute", "request"] {
            server.execute(&["DELETE FROM orders"]);
            let target = format!("/db/{route}?db_timeout=20ms");
            let answer = server.post(&target, &json!(statements)).json();
            assert_eq!(error_pattern(answer["results"].as_array().unwrap()), expected, "{answer}");
            assert_eq!(orders(&server), added, "{answer}");
        }
    }
}

#[test]
fn a_write_with_too_many_returned_rows_is_undone_and_its_transaction_continues() {
    let (server, mut stream) = start_shop(&[]);
    let large = "DELETE FROM orders RETURNING zeroblob(135000000)";
    assert_eq!(stream.fail(large), "SQLITE_TOOBIG");
    assert_eq!(orders(&server), 3);
    stream.all(&["BEGIN", ADD]);
    assert_eq!(stream.fail(large), "SQLITE_TOOBIG");
    assert_eq!(stream.all(&["SELECT changes()"]), json!([[0]]));
    stream.all(&[&format!("{ADD} RETURNING id"), "COMMIT"]);
    assert_eq!(orders(&server), 5);
}
