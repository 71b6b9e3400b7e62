//! Tests statements with as many parameters as the bundled SQLite allows.

use serde_json::{Map, Value, json};

use crate::support::server::Server;

const PARAMETERS_MAX: usize = 250_000;

/// An INSERT with one parameter in each row.
fn insert(count: usize, parameter: impl Fn(usize) -> String) -> Value {
    let rows: Vec<_> = (1..=count).map(|number| format!("({})", parameter(number))).collect();
    json!(format!("INSERT INTO t(a) VALUES{}", rows.join(",")))
}

#[test]
fn each_kind_of_parameter_gets_its_value_up_to_the_limit() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(id INTEGER PRIMARY KEY, a)"]);
    let values: Vec<_> = (1..=PARAMETERS_MAX).map(Value::from).collect();
    let reversed: Vec<_> = values.iter().rev().cloned().collect();
    let names: Map<_, _> =
        values.iter().map(|value| (format!("v{value}"), value.clone())).collect();
    let descending = |number| format!("?{}", PARAMETERS_MAX + 1 - number);
    for (sql, values) in [
        (insert(PARAMETERS_MAX, |_| "?".to_owned()), values),
        (insert(PARAMETERS_MAX, descending), reversed),
        (insert(PARAMETERS_MAX, |number| format!(":v{number}")), vec![json!(names)]),
    ] {
        let statement = [vec![sql], values].concat();
        let request = json!(["DELETE FROM t", statement]);
        let reply = server.post("/db/execute", &request);
        assert_eq!(reply.json()["results"][1]["rows_affected"], PARAMETERS_MAX, "{}", reply.text());
        assert_eq!(server.value("SELECT count(*) FROM t WHERE a = id"), PARAMETERS_MAX);
    }
    let reply = server.post("/db/execute", &json!([insert(PARAMETERS_MAX + 1, |_| "?".into())]));
    assert!(reply.text().contains("too many SQL variables"), "{}", reply.text());
}

/// There are enough names that the index of parameter names in `scripts/sqlite.c` is rebuilt
/// several times.
#[test]
fn a_repeated_name_or_number_is_the_same_parameter() {
    let server = Server::fresh();
    let terms: Vec<_> =
        (1..=500).map(|number| format!(":v{number}, :v{}, ?{number}", number / 2 + 1)).collect();
    let names: Map<_, _> = (1..=500).map(|number| (format!("v{number}"), json!(number))).collect();
    let request = json!([[format!("SELECT {}", terms.join(",")), names]]);
    let expected: Vec<_> = (1..=500).flat_map(|number| [number, number / 2 + 1, number]).collect();
    assert_eq!(
        server.post("/db/query", &request).json()["results"][0]["values"][0],
        json!(expected)
    );
}
