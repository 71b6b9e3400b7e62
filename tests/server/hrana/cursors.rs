//! Tests Hrana cursors, which stream results that have more rows than fit into memory.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{WAIT_MAX, start_shop};
use crate::support::hrana::Stream;

fn body(stream: &Stream, sql: &str) -> Value {
    json!({"baton": stream.baton, "batch": {"steps": [{"stmt": {"sql": sql}}]}})
}

fn entries(stream: &mut Stream, sql: &str) -> Vec<Value> {
    let text = stream.post("/v3/cursor", &body(stream, sql)).text();
    let mut lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    stream.baton = lines.next().unwrap()["baton"].take();
    lines.collect()
}

#[test]
fn all_values_come_back_in_and_outside_of_transactions() {
    let (_server, mut stream) = start_shop(&["-memory-max", "96M"]);
    let sql = "SELECT -value, value + 0.5, NULL, CAST(x'ff' AS TEXT), last_insert_rowid(), \
               zeroblob(15000) FROM generate_series(1, 1000)";
    let zeros = "A".repeat(20_000);
    for before in ["INSERT INTO orders(id) VALUES(9)", "BEGIN", "DELETE FROM orders"] {
        stream.all(&[before]);
        assert_eq!(stream.fail(sql), "SQLITE_TOOBIG");
        let all = entries(&mut stream, sql);
        assert_eq!(
            (all.len(), &all[all.len() - 1]["type"]),
            (1002, &json!("step_end")),
            "{before}"
        );
        for (number, entry) in (1..=1000).zip(&all[1..]) {
            let values: Value =
                (0..5).map(|column| entry["row"][column]["value"].clone()).collect();
            assert_eq!(
                values,
                json!([format!("-{number}"), f64::from(number) + 0.5, null, "\u{fffd}", "9"])
            );
            assert_eq!(entry["stored_texts"], json!([[3, "/w=="]]));
            assert!(entry["row"][5]["base64"] == zeros);
        }
    }
    stream.all(&["COMMIT"]);
}

#[test]
fn an_error_follows_the_rows_and_the_session_continues() {
    let (_server, mut stream) = start_shop(&[]);
    let all =
        entries(&mut stream, "SELECT json(iif(value < 5000, 1, '{')) FROM generate_series(1)");
    assert_eq!((all.len(), &all[5000]["error"]["message"]), (5001, &json!("malformed JSON")));
    assert_eq!(
        entries(&mut stream, "SELECT * FROM orders WHERE 0")[0]["cols"][1]["decltype"],
        "TEXT"
    );
}

#[test]
fn an_endless_query_keeps_streaming_while_its_session_writes() {
    let (server, mut stream) = start_shop(&[]);
    let body = body(&stream, "SELECT * FROM orders, generate_series(1)").to_string();
    let mut socket = TcpStream::connect(server.http()).unwrap();
    socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let head = "POST /v3/cursor HTTP/1.1\r\nHost: localhost\r\nContent-Length";
    write!(socket, "{head}: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    let first = lines.find(|line| line.starts_with('{')).unwrap();
    stream.baton = serde_json::from_str::<Value>(&first).unwrap()["baton"].take();
    stream.all(&["DELETE FROM orders"]);
    assert!(lines.nth(10_000).is_some());
}
