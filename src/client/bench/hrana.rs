//! Builds the benchmark's requests in Hrana, libSQL's HTTP protocol, as libSQL's clients send them.
//!
//! Each reply contains a *baton*: a token that the next request sends to continue the same session.

use serde_json::{Value, json};

use super::http;
use super::url::BenchUrl;

/// The `requests` field that closes a session.
pub(super) const CLOSE: &[u8] = br#"[{"type":"close"}]"#;

/// Builds a statement whose arguments are strings or integers.
pub(super) fn statement(sql: &str, arguments: &[Value]) -> Value {
    let typed = |value: &Value| match value {
        Value::String(text) => json!({"type": "text", "value": text}),
        integer => json!({"type": "integer", "value": integer.to_string()}),
    };
    json!({"sql": sql, "args": arguments.iter().map(typed).collect::<Value>()})
}

/// Builds an HTTP request that opens a session, runs one statement and closes the session.
pub(super) fn single(url: &BenchUrl, statement: &Value) -> Vec<u8> {
    let requests = json!([execute(statement), {"type": "close"}]);
    request(url, b"null", requests.to_string().as_bytes())
}

/// Builds one HTTP request for a whole transaction, which rolls back at the first error.
pub(super) fn batch(url: &BenchUrl, statements: impl Iterator<Item = Value>) -> Vec<u8> {
    let ok = |step: usize| json!({"type": "ok", "step": step});
    let mut steps = vec![json!({"stmt": {"sql": "BEGIN IMMEDIATE"}})];
    for statement in statements.chain([json!({"sql": "COMMIT"})]) {
        steps.push(json!({"stmt": statement, "condition": ok(steps.len() - 1)}));
    }
    let failed = json!({"type": "not", "cond": ok(steps.len() - 1)});
    steps.push(json!({"stmt": {"sql": "ROLLBACK"}, "condition": failed}));
    let requests = json!([{"type": "batch", "batch": {"steps": steps}}, {"type": "close"}]);
    request(url, b"null", requests.to_string().as_bytes())
}

/// Returns the `requests` fields of the four HTTP requests of a transaction, one per line. The
/// caller adds each baton when it sends the request.
pub(super) fn transaction([read, write]: [Value; 2]) -> Vec<u8> {
    let [begin, commit] = ["BEGIN IMMEDIATE", "COMMIT"].map(|sql| execute(&json!({"sql": sql})));
    let (read, write) = (execute(&read), execute(&write));
    format!("[{begin}]\n[{read}]\n[{write}]\n{}", json!([commit, {"type": "close"}])).into_bytes()
}

/// Builds an HTTP request from a baton and a `requests` field, both already encoded as JSON.
pub(super) fn request(url: &BenchUrl, baton: &[u8], requests: &[u8]) -> Vec<u8> {
    let body = [br#"{"baton":"#, baton, br#","requests":"#, requests, b"}"].concat();
    http::request(url, "POST", "/v3/pipeline", &body)
}

/// Extracts the baton from a reply, as raw JSON.
pub(super) fn baton(reply: &[u8]) -> Option<Vec<u8>> {
    #[derive(serde::Deserialize)]
    struct Reply<'a> {
        #[serde(borrow)]
        baton: &'a serde_json::value::RawValue,
    }
    serde_json::from_slice(reply).ok().map(|reply: Reply<'_>| reply.baton.get().into())
}

fn execute(statement: &Value) -> Value {
    json!({"type": "execute", "stmt": statement})
}
