//! Tests that responses which exceed the buffer are streamed while SQLite produces the rows.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::client::{Client, Framing, Reply, exchange};
use crate::support::server::{Options, Server};

/// Rows for a response of about 4 MB: well above the buffer, yet fast in a debug build.
const ROWS: u64 = 40_000;

/// Builds a query for `count` rows of about 100 bytes.
fn rows(count: u64) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n LIMIT {count}) \
         SELECT i AS number, 'row-' || i || '-{}' AS words, NULL AS missing, x'00ff' AS bytes FROM n",
        "x".repeat(60)
    )
}

fn post_ok(server: &Server, target: &str, statements: &[&str]) -> Reply {
    let reply = server.post(target, &json!(statements));
    assert_eq!(reply.status(), 200, "{target}: {}", reply.text());
    assert!(!reply.json().is_null(), "{target}: the answer is JSON");
    reply
}

#[test]
fn memory_does_not_grow_with_the_rows() {
    let server = Server::fresh();
    let mut client = server.client();
    let mut bytes_of = |count: u64| {
        let body = json!([rows(count)]).to_string();
        client.send("POST", "/db/query", &[], Some(body.as_bytes())).unwrap();
        let head = client.head("POST").unwrap();
        assert_eq!(head.framing, Framing::Chunked);
        client.body(&head, &mut std::io::sink()).unwrap()
    };
    assert!(bytes_of(ROWS) > 3 << 20);
    let before = server.resident_peak();
    let long = bytes_of(10 * ROWS);
    assert!(long > 32 << 20, "{long} bytes");
    let grown = server.resident_peak().saturating_sub(before);
    assert!(grown < 4 << 20, "{grown} bytes more for an answer of {long}");
    let last = client.request("GET", "/db/query?q=SELECT%207", &[], b"").unwrap();
    assert_eq!(last.json()["results"][0]["values"], json!([[7]]), "the connection goes on");
    assert_eq!(last.head.framing, Framing::Length(last.body.len() as u64), "a short one is whole");
}

#[test]
fn streamed_responses_match_buffered_ones_in_every_format() {
    let server = Server::fresh();
    for form in ["", "?associative", "?blob_array", "?timings", "?transaction", "?level=strong"] {
        let long =
            post_ok(&server, &format!("/db/query{form}"), &["SELECT 1", &rows(ROWS), "SELECT 2"]);
        assert_eq!(long.head.framing, Framing::Chunked, "{form}");
        let long = long.json();
        let short =
            post_ok(&server, &format!("/db/query{form}"), &["SELECT 1", &rows(2), "SELECT 2"]);
        assert_eq!(short.head.framing, Framing::Length(short.body.len() as u64), "{form}");
        let short = short.json();
        let name = if form == "?associative" { "rows" } else { "values" };
        for (long, short) in long["results"]
            .as_array()
            .into_iter()
            .flatten()
            .zip(short["results"].as_array().into_iter().flatten())
        {
            assert_eq!(long["types"], short["types"], "{form}");
            assert_eq!(long[name][0], short[name][0], "{form}");
            assert_eq!(long["time"].is_number(), form == "?timings");
        }
        let rows = long["results"][1][name].as_array().expect("rows");
        assert_eq!(rows.len() as u64, ROWS, "{form}");
        let last = rows.last().expect("rows");
        let number = if name == "rows" { &last["number"] } else { &last[0] };
        assert_eq!(*number, json!(ROWS), "{form}");
        assert_eq!(long["results"].as_array().map(Vec::len), Some(3), "{form}");
    }
}

#[test]
fn pretty_output_differs_only_in_whitespace() {
    let server = Server::fresh();
    let plain = post_ok(&server, "/db/query", &[&rows(ROWS)]).text();
    let pretty = post_ok(&server, "/db/query?pretty", &[&rows(ROWS)]).text();
    let bare: String = pretty.chars().filter(|letter| !matches!(letter, ' ' | '\n')).collect();
    assert!(bare == plain, "{} and {} bytes", bare.len(), plain.len());
    assert!(pretty.starts_with("{\n    \"results\": [\n        {\n            \"columns\": ["));
    assert!(pretty.ends_with("]\n        }\n    ]\n}"), "{}", &pretty[pretty.len() - 60..]);
}

#[test]
fn read_only_requests_to_db_request_are_streamed_too() {
    let server = Server::fresh();
    let reply = post_ok(&server, "/db/request", &[&rows(ROWS)]);
    assert_eq!(reply.head.framing, Framing::Chunked);
    assert_eq!(reply.json()["results"][0]["values"].as_array().map(Vec::len), Some(40_000));
}

/// Builds a query that fails with an integer overflow at row `at`.
fn failing(at: u64, count: u64) -> String {
    rows(count).replace(
        "SELECT i AS number",
        &format!("SELECT abs(CASE i WHEN {at} THEN -9223372036854775807-1 ELSE i END) AS number"),
    )
}

#[test]
fn an_error_during_streaming_is_reported_after_the_rows() {
    let server = Server::fresh();
    let wanted = "integer overflow";
    for (form, name) in [("", "values"), ("?associative", "rows"), ("?pretty", "values")] {
        let target = format!("/db/query{form}");
        let statements = ["SELECT 1", &failing(30_000, ROWS), "SELECT 2"];
        let long = post_ok(&server, &target, &statements).json();
        let failed = &long["results"][1];
        assert_eq!(failed["error"], wanted, "{form}");
        assert_eq!(failed[name].as_array().map(Vec::len), Some(29_999), "{form}");
        assert!(long["results"][2].get("error").is_none(), "{form}");
        assert!(long.get("error").is_none(), "the others are complete");

        let short = post_ok(&server, &target, &["SELECT 1", &failing(3, 5), "SELECT 2"]);
        let short = short.json();
        let failed = &short["results"][1];
        assert_eq!(failed["error"], wanted, "{form}");
        assert!(failed.get("values").is_none(), "a short answer has the error alone: {failed}");
        assert!(short["results"][2].get("error").is_none(), "{form}");
    }
    let late =
        post_ok(&server, "/db/query?db_timeout=300ms", &[&rows(100_000_000), "SELECT 2"]).json();
    assert_eq!(late["results"][0]["error"], "query timeout");
    assert!(late["results"][0]["values"].as_array().is_some_and(|rows| rows.len() > 1000));
    assert!(late["results"][1].get("error").is_none());
}

#[test]
fn many_short_results_are_streamed() {
    let server = Server::fresh();
    let statements: Vec<Value> = (0..20_000).map(|n| json!(format!("SELECT {n}"))).collect();
    let reply = server.post("/db/query", &Value::Array(statements));
    assert_eq!(reply.head.framing, Framing::Chunked);
    let results = reply.json()["results"].as_array().cloned().expect("results");
    assert_eq!(results.len(), 20_000);
    assert_eq!(results[19_999]["values"], json!([[19_999]]));
}

#[test]
fn http_1_0_clients_get_a_body_that_ends_with_the_connection() {
    let server = Server::fresh();
    let body = json!([rows(ROWS)]).to_string();
    let request =
        format!("POST /db/query HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let answer = exchange(server.http(), request.as_bytes()).unwrap();
    let text = String::from_utf8(answer).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    assert!(head.contains("Connection: close") && !head.contains("chunked"), "{head}");
    let json: Value = serde_json::from_str(body).expect("all of it");
    assert_eq!(json["results"][0]["values"].as_array().map(Vec::len), Some(40_000));
}

/// Requests more than the socket buffers hold and does not read the body.
fn stalled(server: &Server) -> Client {
    let mut client = server.client();
    let body = json!([rows(100_000_000)]).to_string();
    client.send("POST", "/db/query", &[], Some(body.as_bytes())).expect("sent");
    client.head("POST").expect("a head");
    client
}

#[test]
fn a_client_that_disconnects_or_stalls_blocks_no_other_reader() {
    let server = Options::default().flags(&["-db-max-ro-conns", "1"]).start();
    drop(stalled(&server));
    assert_eq!(server.value("SELECT 1"), json!(1), "after one that left");

    let mut stalled = stalled(&server);
    let begin = Instant::now();
    assert_eq!(server.value("SELECT 2"), json!(2), "while one does not read");
    assert!(begin.elapsed() < Duration::from_secs(20), "{:?}", begin.elapsed());
    let mut rest = Vec::new();
    let ended = stalled.raw().read_to_end(&mut rest);
    assert!(ended.is_err() || !rest.ends_with(b"0\r\n\r\n"), "what was cut never looks complete");
    server.assert_responsive("a stalled client");
}

#[test]
fn a_stopping_server_ends_streamed_responses_in_time() {
    let mut server = Server::fresh();
    let mut stalled = stalled(&server);
    let status = server.terminate(rustix::process::Signal::TERM);
    assert!(status.success(), "{status}");
    // Whether this write succeeds depends on the kernel.
    stalled.raw().write_all(b"x").ok();
}
