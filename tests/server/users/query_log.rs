//! Tests the log of slow statements (`-query-log`).

use serde_json::{Value, json};

use super::{SOON, prepared, root, user};
use crate::support::hrana::execute;
use crate::support::server::{Server, basic};

fn started(users: &[Value], flags: &[&str]) -> Server {
    let (mut server, _) = prepared(users, flags);
    server.start();
    server
}

fn post_as(server: &Server, name: &str, target: &str, body: &Value) {
    let headers = [("Authorization", &*basic(name, "secret"))];
    let reply = server.request("POST", target, &headers, body.to_string().as_bytes());
    assert_eq!(reply.status(), 200, "{}", reply.text());
}

fn assert_once(server: &Server, name: &str, sql: &str) {
    server.await_line(&format!("user={name:?} sql={sql:?}"));
    assert_eq!(server.log().matches(&format!("sql={sql:?}")).count(), 1, "{sql}");
}

#[test]
fn sql_is_logged_once_with_its_user_however_it_arrives() {
    let users = [root(), user("app", "secret", &["all"])];
    let leader = started(&users, &["-query-log", "stderr"]);
    let join = leader.raft().to_string();
    let follower =
        started(&users, &["-query-log=0s", "-node-id=2", "-join-as=app", "-join", &join]);
    leader.execute(&["CREATE TABLE t (a)"]);
    for (node, server) in [&leader, &follower].into_iter().enumerate() {
        let (read, write) = ("SELECT a FROM t", "DELETE FROM t");
        let ways = [
            ("execute", write),
            ("execute?queue", write),
            ("request", write),
            ("request", read),
            ("query", read),
            ("query?level=strong", read),
            ("execute", "DELETE FROM absent"),
        ];
        for (way, (path, start)) in ways.into_iter().enumerate() {
            let sql = format!("{start} WHERE a IN (?, {node}, {way})");
            post_as(server, "app", &format!("/db/{path}"), &json!([[sql, "secret"]]));
            assert_once(&leader, "app", &sql);
        }
        let steps = [
            format!("SELECT {node}"),
            format!("SAVEPOINT s{node}"),
            format!("INSERT INTO t VALUES ({node})"),
            format!("RELEASE s{node}"),
        ];
        let requests = steps.each_ref().map(|sql| execute(sql));
        post_as(server, "app", "/v2/pipeline", &json!({ "requests": requests }));
        [0, 2, 3].into_iter().for_each(|step| assert_once(&leader, "app", &steps[step]));
        server.post_bytes("/db/load", format!("CREATE TABLE u{node} (a)").as_bytes());
        assert_once(&leader, "root", &format!("CREATE TABLE u{node} (a)"));
    }
    post_as(&follower, "app", "/db/query?level=none", &json!(["SELECT 9"]));
    assert_once(&follower, "app", "SELECT 9");
    assert_eq!(follower.log().matches("[query]").count(), 1);
    assert!(
        !leader.log().lines().any(|line| line.starts_with("[query]") && line.contains("secret"))
    );
}

#[test]
fn writes_that_share_a_transaction_keep_their_users() {
    let names = ["a", "b", "c", "d", "e", "f"];
    let users = [&[root()], &names.map(|name| user(name, "secret", &["execute"]))[..]].concat();
    let server = &started(&users, &["-query-log", "stderr"]);
    server.execute(&["CREATE TABLE t (n CHECK (n % 3))"]);
    let all = |name| (0..20).map(move |number| format!("INSERT INTO t SELECT {number} AS {name}"));
    std::thread::scope(|scope| {
        for name in names {
            scope.spawn(move || {
                all(name).for_each(|sql| post_as(server, name, "/db/execute", &json!([sql])));
            });
        }
    });
    for name in names {
        all(name).for_each(|sql| assert_once(server, name, &sql));
    }
}

#[test]
fn a_line_has_no_literals_and_no_line_breaks() {
    let server = started(&[root(), user("*", "", &["query"])], &["-query-log", "stderr"]);
    let long = format!("SELECT {}", "\u{e9}".repeat(9000));
    for (sql, logged) in [
        ("SELECT 'it''s',\r\n x'01' -- pin", "SELECT '?', x'?'"),
        (r#"SELECT "t"."a", "pin" FROM "t""#, r#"SELECT "t"."a", "?" FROM "t""#),
        (r#"SELECT 1 IS DISTINCT FROM "pin""#, r#"SELECT 1 IS DISTINCT FROM "?""#),
        ("SELECT 'open", "SELECT '?'"),
        ("SELECT `a\n\u{2028}\x1b`", "SELECT `a\n\u{2028}\x1b`"),
        (&long, &format!("{}...", &long[..2047])),
    ] {
        server.post("/db/query", &json!([sql]));
        assert_once(&server, "root", logged);
    }
    assert!(!server.log().contains(['\r', '\u{2028}', '\x1b']));
}

#[test]
fn a_config_file_sets_the_threshold_and_enables_values() {
    let (mut server, path) = prepared(&[], &[]);
    server.change_flags(&["-query-log", path.to_str().unwrap()]);
    std::fs::write(&path, r#"{"min_duration": "1h"}"#).unwrap();
    server.start();
    server.execute(&["CREATE TABLE t (a)"]);
    assert!(!server.log().contains("[query]"));

    std::fs::write(&path, r#"{"min_duration": 50000000, "no_expanded_sql": false}"#).unwrap();
    server.restart();
    let endless = "WITH n(i) AS (SELECT 'a' UNION ALL SELECT ? || ? FROM n) SELECT count(*) FROM n";
    server.post("/db/query?db_timeout=100ms", &json!([[endless, "it's\n", [1]]]));
    server.await_line(&format!(r#"sql="{endless}" values="'it''s\n', x'01'""#));

    server.kill9();
    std::fs::write(&path, r#"{"min_duration": -1}"#).unwrap();
    server.spawn();
    assert!(!server.wait(SOON).success());
    server.await_line("min_duration in the file must be");
}
