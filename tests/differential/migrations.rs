//! Compares migrations that rebuild tables with plain SQLite, with `PRAGMA foreign_keys` at every
//! position and on every route.
//!
//! Where the server adds no transaction, the remaining rows must be those of plain SQLite. Where it
//! adds a transaction, there are two references: SQLite running the text as written, and running it
//! between BEGIN and COMMIT. No row may be lost that either reference keeps. In all references, the
//! cluster's setting does not apply to DROP and ALTER. Under that setting, a rebuild outside a
//! transaction is refused.

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use serde_json::json;

use crate::client::program::quorlite;
use crate::support::hrana::execute;
use crate::support::server::{Options, Server};

const ON: &str = "PRAGMA foreign_keys=ON";
const OFF: &str = "PRAGMA foreign_keys=OFF";

/// `a` and `b` are rebuilt, and `c` loses its row.
const TABLES: [&str; 3] = ["a", "b", "c"];
const DELETE: &str = "DELETE FROM c";

const CHILDREN: &str = "SELECT (SELECT count(up) FROM under_a), (SELECT count(up) FROM under_b),
                               (SELECT count(up) FROM under_c)";

/// For each of `TABLES`, 1 if the row in its child table still refers to it, and otherwise 0.
type Children = [i64; 3];

#[derive(Clone, Copy, Debug)]
enum Route {
    /// Each statement is an element of the array.
    Array(&'static str),
    Text(&'static str),
    Session,
    Client(&'static [&'static str]),
}

/// The transaction that the server adds.
#[derive(Clone, Copy, PartialEq)]
enum AddedTx {
    None,
    ForLoad,
    OnRequest,
}

fn schema() -> String {
    let pair = |(name, action)| {
        format!(
            "DROP TABLE IF EXISTS under_{name}; DROP TABLE IF EXISTS {name};
             CREATE TABLE {name}(id INTEGER PRIMARY KEY); INSERT INTO {name} VALUES(1);
             CREATE TABLE under_{name}(up REFERENCES {name} ON DELETE {action});
             INSERT INTO under_{name} VALUES(1);"
        )
    };
    let pairs = TABLES.into_iter().zip(["SET NULL", "CASCADE", "CASCADE"]).map(pair);
    pairs.chain(["DROP TABLE IF EXISTS next;".to_owned()]).collect()
}

/// Expands a migration into statements. The name of a table stands for the rebuild of that table.
fn statements(migration: &[&str]) -> Vec<String> {
    let expand = |step: &&str| {
        if !TABLES.contains(step) {
            return vec![format!("{step};")];
        }
        vec![
            "CREATE TABLE next(id INTEGER PRIMARY KEY);".to_owned(),
            format!("INSERT INTO next SELECT * FROM {step};"),
            format!("DROP TABLE {step};"),
            format!("ALTER TABLE next RENAME TO {step};"),
        ]
    };
    migration.iter().flat_map(expand).collect()
}

/// Returns the steps with the pragma inserted at each position, and also without the pragma.
fn with_pragma(steps: &[&'static str], pragma: &'static str) -> Vec<Vec<&'static str>> {
    let at = |position| [&steps[..position], &[pragma], &steps[position..]].concat();
    (0..steps.len()).map(at).chain([steps.to_vec()]).collect()
}

fn plain(migration: &[&str], setting: &str) -> Children {
    let connection = Connection::open_in_memory().unwrap();
    connection.execute_batch(&schema()).unwrap();
    let mut own_setting = None;
    for sql in statements(migration) {
        if sql.starts_with("PRAGMA") && connection.is_autocommit() {
            own_setting = Some(sql.starts_with(ON));
        }
        let reshapes = sql.starts_with("DROP") || sql.starts_with("ALTER");
        let is_on = own_setting.unwrap_or(setting == ON && !reshapes);
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on).unwrap();
        connection.execute_batch(&sql).unwrap();
    }
    connection.query_row(CHILDREN, [], |row| Ok([0, 1, 2].map(|at| row.get_unwrap(at)))).unwrap()
}

/// Returns the position in `TABLES` of the first table that is dropped outside a transaction
/// before any pragma has taken effect.
fn first_unprotected_drop(migration: &[&str]) -> Option<usize> {
    let mut is_open = false;
    for step in migration {
        match *step {
            "BEGIN" | "COMMIT" => is_open = *step == "BEGIN",
            ON | OFF if !is_open => return None,
            table if !is_open && TABLES.contains(&table) => {
                return TABLES.iter().position(|name| *name == table);
            }
            _ => {}
        }
    }
    None
}

/// Whether OFF is the last of the pragmas before `step`.
fn is_turned_off(migration: &[&str], step: &str) -> bool {
    let before = migration.iter().take_while(|item| **item != step);
    before.filter(|item| [ON, OFF].contains(item)).last() == Some(&OFF)
}

/// Returns the fewest and the most child rows that may remain.
fn bounds(migration: &[&str], setting: &str, added: AddedTx) -> [Children; 2] {
    let mut fewest = plain(migration, setting);
    if added == AddedTx::None {
        return [fewest; 2];
    }
    if added == AddedTx::OnRequest {
        let mut wrapped = migration.to_vec();
        wrapped.retain(|item| !["BEGIN", "COMMIT"].contains(item));
        let begun_at = |position| {
            let (before, inside) = wrapped.split_at(position);
            plain(&[before, &["BEGIN"], inside, &["COMMIT"]].concat(), setting)
        };
        // For a DELETE, an ON at the start counts as if it came before BEGIN.
        let first = migration.iter().take_while(|item| [ON, OFF].contains(item)).count();
        let ([a, b, c], later) = (begun_at(0), begun_at(first));
        let kept = [a.max(later[0]), b.max(later[1]), c.min(later[2])];
        fewest = [0, 1, 2].map(|at| fewest[at].max(kept[at]));
    }
    let mut most = fewest;
    for (at, step) in ["a", "b", DELETE].into_iter().enumerate() {
        let follows_off =
            migration.iter().take_while(|item| **item != step).any(|item| *item == OFF);
        if is_turned_off(migration, step) {
            (fewest[at], most[at]) = (1, 1);
        } else if follows_off && step != DELETE {
            most[at] = 1;
        }
    }
    [fewest, most]
}

/// Returns the response if it reports an error.
fn send(server: &Server, route: Route, statements: &[String]) -> Option<String> {
    let text = statements.join("\n");
    let reply = match route {
        Route::Array(target) => server.post(target, &json!(statements)),
        Route::Text(target) => {
            server.request("POST", target, &[("Content-Type", "text/plain")], text.as_bytes())
        }
        Route::Session => {
            let requests: Vec<_> = statements.iter().map(|sql| execute(sql)).collect();
            let body = json!({ "requests": requests }).to_string();
            let headers = [("X-QUORLITE-FOREIGN-KEYS", "cluster")];
            server.request("POST", "/v3/pipeline", &headers, body.as_bytes())
        }
        Route::Client(arguments) => {
            let ran = quorlite(server, arguments).input(text).run();
            return (ran.status != Some(0)).then_some(ran.stderr);
        }
    };
    (reply.status() != 200 || reply.text().contains(r#""error""#)).then(|| reply.text())
}

fn compare(routes: &[Route], added: AddedTx, frames: &[&[&'static str]]) {
    let migrations = frames.iter().flat_map(|steps| with_pragma(steps, OFF));
    let migrations: Vec<_> = migrations.flat_map(|steps| with_pragma(&steps, ON)).collect();
    for (flag, setting) in [("-fk=false", OFF), ("-fk", ON)] {
        let queue = format!("-write-queue-tx={}", added == AddedTx::OnRequest);
        let server = Options::default().flags(&[flag, &queue, "-write-queue-timeout=1ms"]).start();
        for migration in &migrations {
            let [fewest, most] = bounds(migration, setting, added);
            for route in routes {
                server.execute(&[&schema()]);
                let error = send(&server, *route, &statements(migration));
                let actual: Children =
                    serde_json::from_value(server.query(CHILDREN)[0].take()).unwrap();
                if setting == ON
                    && added == AddedTx::None
                    && let Some(at) = first_unprotected_drop(migration)
                {
                    let words = format!("cannot drop table {}", TABLES[at]);
                    let is_refused = error.is_some_and(|error| error.contains(&words));
                    assert!(is_refused && actual[at] == 1, "{route:?} {migration:?}: {actual:?}");
                    continue;
                }
                assert_eq!(error, None, "{route:?} {flag} {migration:?}");
                assert!(
                    (0..3).all(|at| (fewest[at]..=most[at]).contains(&actual[at])),
                    "{route:?} {flag} {migration:?} leaves {actual:?}, not {fewest:?} to {most:?}"
                );
            }
        }
    }
}

const BARE: &[&str] = &["a", "b", DELETE];
const IN_BEGIN: &[&str] = &["BEGIN", "a", DELETE, "COMMIT", "b"];
const IN_SAVEPOINT: &[&str] = &["SAVEPOINT s", "a", "RELEASE s", DELETE, "b"];

#[test]
fn requests_sessions_and_scripts_migrate_as_plain_sqlite_does() {
    let routes = [
        Route::Array("/db/execute"),
        Route::Array("/db/request"),
        Route::Array("/db/execute?queue&wait"),
        Route::Session,
        Route::Client(&["script", "-"]),
        Route::Client(&["--batch"]),
    ];
    compare(&routes, AddedTx::None, &[BARE, IN_BEGIN]);
}

#[test]
fn a_load_keeps_the_rows_that_plain_sqlite_keeps() {
    compare(&[Route::Text("/db/load")], AddedTx::ForLoad, &[BARE, IN_BEGIN, IN_SAVEPOINT]);
}

#[test]
fn a_request_with_transaction_keeps_the_rows_that_plain_sqlite_keeps() {
    let routes = [
        Route::Array("/db/execute?transaction"),
        Route::Text("/db/execute?transaction"),
        Route::Array("/db/request?transaction"),
        Route::Array("/db/execute?queue&wait"),
    ];
    compare(&routes, AddedTx::OnRequest, &[BARE, IN_SAVEPOINT]);
}

#[test]
fn a_script_with_transaction_keeps_the_rows_that_plain_sqlite_keeps() {
    let routes = [
        Route::Client(&["script", "--transaction", "-"]),
        Route::Client(&["script", "--transaction", "--once", "-"]),
    ];
    compare(&routes, AddedTx::OnRequest, &[BARE, IN_BEGIN, IN_SAVEPOINT]);
}
