//! Builds the requests of Hrana as libSQL's clients send them.

use serde_json::{Value, json};

use super::http;
use super::url::BenchUrl;

/// A request that ends a session.
pub(super) const CLOSE: &[u8] = br#"[{"type":"close"}]"#;

/// A statement with texts and integers as its arguments.
pub(super) fn statement(sql: &str, arguments: &[Value]) -> Value {
    let typed = |value: &Value| match value {
        Value::String(text) => json!({"type": "text", "value": text}),
        integer => json!({"type": "integer", "value": integer.to_string()}),
    };
    json!({"sql": sql, "args": arguments.iter().map(typed).collect::<Value>()})
}

/// One statement in a session of its own.
pub(super) fn single(url: &BenchUrl, statement: &Value) -> Vec<u8> {
    let requests = json!([execute(statement), {"type": "close"}]);
    request(url, b"null", requests.to_string().as_bytes())
}

/// A whole transaction in one request, which stops at the first error.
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

/// The field `requests` of each request of a transaction, one on a line. The batons come later.
pub(super) fn transaction([read, write]: [Value; 2]) -> Vec<u8> {
    let [begin, commit] = ["BEGIN IMMEDIATE", "COMMIT"].map(|sql| execute(&json!({"sql": sql})));
    let (read, write) = (execute(&read), execute(&write));
    format!("[{begin}]\n[{read}]\n[{write}]\n{}", json!([commit, {"type": "close"}])).into_bytes()
}

/// The HTTP request for the JSON of a baton and of the field `requests`.
pub(super) fn request(url: &BenchUrl, baton: &[u8], requests: &[u8]) -> Vec<u8> {
    let body = [br#"{"baton":"#, baton, br#","requests":"#, requests, b"}"].concat();
    http::request(url, "POST", "/v3/pipeline", &body)
}

/// The JSON of the baton in a reply.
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
