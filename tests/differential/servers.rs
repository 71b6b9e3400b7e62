//! Runs the differential test on a cluster of real processes. Requests go to each node in turn.

use quorlite::engine::run::outcome::{Rows, StatementResult};
use quorlite::replication::command::{Parameters, Statement, Value};
use serde_json::{Value as Json, json};

use super::generator::Request;
use super::plain::{Answer, has_failed};
use super::runner::Subject;
use crate::cluster::harness::{CONVERGE_MAX, Cluster, NetworkKind, Plan};
use crate::cluster::node::{ANSWER_MAX, Node};
use crate::support::client::Client;

/// Each write request begins with this statement, whose result is the request's position in the
/// log. It also sets both counters, so that later statements of the request may read them.
const TAKE_TURN: &str = "REPLACE INTO turn(rowid, n) SELECT rowid, n + 1 FROM turn RETURNING n";

pub(super) struct Servers {
    cluster: Cluster,
    reads: usize,
}

impl Servers {
    pub(super) fn start(nodes: usize) -> Option<Self> {
        let cluster =
            Cluster::start(Plan { nodes, network: NetworkKind::Loopback, ..Plan::steady() })?;
        Some(Self { cluster, reads: 0 })
    }

    fn load(&self, body: &[u8]) {
        let reply = self.cluster.nodes.last().unwrap().request("POST", "/db/load", body);
        assert!(reply.is_success(), "{}", reply.text());
    }
}

impl Subject for Servers {
    fn refuses_counters(&self) -> bool {
        true
    }

    fn restore(&mut self, file: &[u8]) {
        self.load(file);
        self.set_foreign_keys(false);
    }

    fn set_foreign_keys(&mut self, is_on: bool) {
        let body = json!({"name": "fk", "value": is_on}).to_string();
        let reply = self.cluster.node(1).request("POST", "/settings", body.as_bytes());
        assert_eq!(reply.status(), 200, "{}", reply.text());
    }

    fn write(&mut self, requests: Vec<Request>) -> Vec<(Request, Answer)> {
        let mut done: Vec<(Request, Answer)> = std::thread::scope(|scope| {
            let start = |(mut request, node): (Request, _)| {
                request.statements.insert(0, Statement::plain(TAKE_TURN));
                scope.spawn(move || {
                    let answer = send(node, "request", &request);
                    (request, answer)
                })
            };
            let nodes = self.cluster.nodes.iter().cycle();
            let clients: Vec<_> = requests.into_iter().zip(nodes).map(start).collect();
            clients.into_iter().map(|client| client.join().unwrap()).collect()
        });
        done.sort_by_key(|(request, answer)| {
            let StatementResult::Rows(rows) = &answer[0] else { panic!("{request:?}: {answer:?}") };
            let Value::Integer(turn) = rows.values[0] else { panic!("{rows:?}") };
            // A transaction that was rolled back has the same number as the request after it.
            (turn, !(request.transaction && has_failed(answer)))
        });
        done
    }

    fn read(&mut self, request: &Request) -> Answer {
        self.reads += 1;
        send(&self.cluster.nodes[self.reads % self.cluster.nodes.len()], "query", request)
    }

    fn backups(&mut self) -> Vec<Vec<u8>> {
        self.cluster.converge(CONVERGE_MAX);
        let backup = |node: &Node| node.get("/db/backup?fmt=delete&noleader").body;
        self.cluster.nodes.iter().map(backup).collect()
    }

    fn dump(&mut self) -> String {
        self.cluster.node(1).get("/db/backup?fmt=sql").text()
    }

    fn load_sql(&mut self, sql: &str) {
        self.load(sql.as_bytes());
    }
}

fn send(node: &Node, route: &str, request: &Request) -> Answer {
    let transaction = if request.transaction { "&transaction" } else { "" };
    let target = format!("/db/{route}?exact&blob_array&timeout=2m{transaction}");
    let body: Json = request.statements.iter().map(encode).collect();
    let headers = [("Content-Type", "application/json")];
    let mut client = Client::connect_within(node.http, ANSWER_MAX).unwrap();
    let reply = client.request("POST", &target, &headers, body.to_string().as_bytes()).unwrap();
    let json = reply.json();
    assert!(reply.status() == 200 && json["error"].is_null(), "{body}: {}", reply.text());
    json["results"].as_array().unwrap().iter().map(decode).collect()
}

fn encode(statement: &Statement) -> Json {
    let Parameters::Positional(values) = &statement.parameters else { unreachable!() };
    let values = values.iter().map(|value| match value {
        Value::Null => Json::Null,
        Value::Integer(integer) => json!(integer),
        Value::Real(real) => json!(real),
        Value::Text(text) => json!(text),
        Value::Blob(bytes) => json!(bytes),
    });
    [json!(statement.sql)].into_iter().chain(values).collect()
}

fn decode(result: &Json) -> StatementResult {
    if let Some(error) = result["error"].as_str() {
        return StatementResult::Failed(error.to_owned());
    }
    if result["columns"].is_null() {
        return StatementResult::Written {
            last_insert_id: result["last_insert_id"].as_i64().unwrap_or(0),
            rows_affected: result["rows_affected"].as_u64().unwrap_or(0),
        };
    }
    let rows = result["values"].as_array().into_iter().flatten();
    let values = rows.flat_map(|row| row.as_array().unwrap()).map(|value| match value {
        Json::Null => Value::Null,
        Json::String(text) => Value::Text(text.clone()),
        Json::Array(_) => Value::Blob(serde_json::from_value(value.clone()).unwrap()),
        _ => value.as_i64().map_or_else(|| Value::Real(value.as_f64().unwrap()), Value::Integer),
    });
    let columns = serde_json::from_value(result["columns"].clone()).unwrap();
    StatementResult::Rows(Rows { columns, values: values.collect(), ..Rows::default() })
}
