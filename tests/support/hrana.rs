//! A test client for the pipeline endpoint of Hrana, the libSQL protocol for sessions over HTTP.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::client::{Client, Reply};

/// A Hrana session, identified by its baton (the token that each response returns for the next
/// request). Each request uses a new TCP connection.
pub(crate) struct Stream {
    pub(crate) address: SocketAddr,
    pub(crate) baton: Value,
    pub(crate) token: Option<String>,
    /// Whether to declare that each session stands for one SQLite connection, as Quorlite's own
    /// clients do.
    pub(crate) keeps_sessions: bool,
}

pub(crate) fn execute(sql: &str) -> Value {
    json!({ "type": "execute", "stmt": { "sql": sql } })
}

/// Converts the rows of a statement's result to plain JSON values, as in rqlite's API.
pub(crate) fn rows_of(result: &Value) -> Value {
    let value = |cell: &Value| match (cell["type"].as_str(), cell["value"].as_str()) {
        (Some("integer"), Some(digits)) => json!(digits.parse::<i64>().expect("it is decimal")),
        _ => cell["value"].clone(),
    };
    let row =
        |cells: &Value| -> Value { cells.as_array().into_iter().flatten().map(value).collect() };
    result["rows"].as_array().into_iter().flatten().map(row).collect()
}

impl Stream {
    pub(crate) fn to(address: SocketAddr) -> Self {
        Self { address, baton: Value::Null, token: None, keeps_sessions: false }
    }

    /// Returns another client that has the same baton.
    pub(crate) fn copy(&self) -> Self {
        Self { baton: self.baton.clone(), token: self.token.clone(), ..*self }
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Reply {
        let login = self.token.as_ref().map(|token| format!("Bearer {token}"));
        let mut headers: Vec<_> =
            login.iter().map(|value| ("Authorization", value.as_str())).collect();
        headers.extend(self.keeps_sessions.then_some(("X-QUORLITE-FOREIGN-KEYS", "on")));
        let sent = Client::connect(self.address).and_then(|mut client| {
            client.request("POST", path, &headers, body.to_string().as_bytes())
        });
        sent.unwrap_or_else(|error| panic!("{body}: {error}"))
    }

    /// Returns the results, or the status and the code of a request that fails as a whole.
    pub(crate) fn send(&mut self, requests: &[Value]) -> Result<Vec<Value>, String> {
        let reply = self.post("/v3/pipeline", &json!({"baton": self.baton, "requests": requests}));
        assert_eq!(reply.header("Content-Type"), "application/json", "{}", reply.text());
        let mut body = reply.json();
        if reply.status() != 200 {
            assert!(body["message"].is_string() && body["error"] == body["message"], "{body}");
            return Err(format!("{} {}", reply.status(), body["code"].as_str().expect("a code")));
        }
        self.baton = body["baton"].take();
        Ok(serde_json::from_value(body["results"].take()).expect("it is an array"))
    }

    /// Returns the rows, or the code of the error.
    pub(crate) fn run(&mut self, sql: &str) -> Result<Value, String> {
        let result = self.send(&[execute(sql)])?.remove(0);
        match result["error"]["code"].as_str() {
            Some(code) => Err(code.to_owned()),
            None => Ok(rows_of(&result["response"]["result"])),
        }
    }

    /// Runs each statement in a separate request, and returns the rows of the last one.
    pub(crate) fn all(&mut self, statements: &[&str]) -> Value {
        let run = |sql: &&str| self.run(sql).unwrap_or_else(|code| panic!("{sql}: {code}"));
        statements.iter().map(run).collect::<Vec<_>>().pop().unwrap_or_default()
    }

    /// Returns the code of a statement that must fail.
    pub(crate) fn fail(&mut self, sql: &str) -> String {
        self.run(sql).expect_err(sql)
    }
}
