//! Tests of idempotency keys (`Idempotency-Key` and `--once`), which make a repeated write run only
//! once, and of writes whose client has disconnected.

use serde_json::json;

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::client::Reply;
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server, basic};

const PAY: &str = "INSERT INTO t VALUES(random()) RETURNING a";

fn server() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    server
}

fn post_with_key(server: &Server, target: &str, key: &str, sql: &[&str]) -> Reply {
    server.request("POST", target, &[("Idempotency-Key", key)], json!(sql).to_string().as_bytes())
}

fn rows(server: &Server) -> serde_json::Value {
    server.value("SELECT count(*) FROM t")
}

#[test]
fn one_key_writes_once_for_ten_clients_and_after_a_kill() {
    let mut server = server();
    let answers: Vec<Reply> = std::thread::scope(|scope| {
        let all =
            [(); 10].map(|()| scope.spawn(|| post_with_key(&server, "/db/execute", "k", &[PAY])));
        all.map(|thread| thread.join().unwrap()).into()
    });
    let repeats =
        answers.iter().filter(|reply| reply.header("Idempotent-Replayed") == "true").count();
    assert!(repeats == 9 && answers.iter().all(|reply| reply.text() == answers[0].text()));
    server.kill9();
    server.start();
    assert_eq!(
        post_with_key(&server, "/db/once/execute", "\"k\"", &[PAY]).text(),
        answers[0].text()
    );
    assert_eq!(
        answers[0].json()["results"][0]["values"],
        json!([[server.value("SELECT a FROM t")]])
    );
    for (target, sql) in
        [("/db/execute", "DELETE FROM t"), ("/db/execute?transaction", PAY), ("/db/request", PAY)]
    {
        assert_eq!(post_with_key(&server, target, "k", &[sql]).status(), 422, "{target}");
    }
    assert_eq!(rows(&server), 1);
    assert_eq!(quorlite(&server, &["history"]).run().expect().matches("INSERT").count(), 1);
}

#[test]
fn failures_are_replayed_and_a_restore_forgets_later_keys() {
    let server = server();
    let both = [PAY, "INSERT INTO later VALUES(1)"];
    let first = post_with_key(&server, "/db/execute?transaction", "early", &both).text();
    let backup = server.get("/db/backup");
    server.execute(&["CREATE TABLE later(a)"]);
    assert_eq!(post_with_key(&server, "/db/execute?transaction", "early", &both).text(), first);
    post_with_key(&server, "/db/execute", "late", &[PAY]);
    assert!(server.post_bytes("/db/load", &backup.body).is_success());
    for (key, target, sql, is_known) in [
        ("early", "/db/execute?transaction", &both[..], "true"),
        ("late", "/db/execute", &[PAY], ""),
    ] {
        assert_eq!(
            post_with_key(&server, target, key, sql).header("Idempotent-Replayed"),
            is_known
        );
    }
    assert_eq!(rows(&server), 1);
}

#[test]
fn invalid_uses_of_a_key_are_refused_and_write_nothing() {
    let server = server();
    for key in ["", "\"\"", &"k".repeat(256), "gr\u{f6}\u{df}e"] {
        assert_eq!(post_with_key(&server, "/db/execute", key, &[PAY]).status(), 400, "{key}");
    }
    for target in ["/db/execute?queue", "/db/load", "/v2/pipeline"] {
        assert_eq!(post_with_key(&server, target, "k", &[PAY]).status(), 400, "{target}");
    }
    assert_eq!(server.post("/db/once/execute", &json!([PAY])).status(), 400);
    let large = "INSERT INTO t VALUES(1) RETURNING zeroblob(900000)";
    assert_eq!(post_with_key(&server, "/db/execute", "k", &[PAY, large]).status(), 413);
    post_with_key(&server, "/db/execute", "k", &[PAY]);
    server.execute(&["DELETE FROM t", "UPDATE quorlite_keys SET answer = 'changed'"]);
    assert_eq!(post_with_key(&server, "/db/execute", "k", &[PAY]).status(), 409);
    assert_eq!(rows(&server), 0);
    quorlite(&server, &["execute", "--once=", PAY]).run().fails(2, "cannot be empty");
    for words in [["--once", "k", PAY], ["INSERT INTO t VALUES(?)", "--once", "k"]] {
        quorlite(&server, &[&["execute"][..], &words].concat()).run().fails(2, "--once=KEY");
    }
    quorlite(&server, &["script", "--once", "-"]).run().fails(2, "--transaction");
}

#[test]
fn a_full_table_refuses_new_keys_until_old_ones_are_deleted() {
    let server = server();
    for key in ["a", "b"] {
        post_with_key(&server, "/db/execute", key, &[PAY]);
    }
    server.execute(&["UPDATE quorlite_keys SET place = 1000001 WHERE key = 'b'"]);
    let refusal = post_with_key(&server, "/db/execute", "c", &[PAY]);
    assert_eq!(
        (refusal.status(), post_with_key(&server, "/db/execute", "a", &[PAY]).status()),
        (507, 200)
    );
    server.execute(&["UPDATE quorlite_keys SET at = at - 7200 WHERE key = 'a'"]);
    let advice = refusal.text();
    server.execute(&[&advice[advice.find("DELETE").unwrap()..]]);
    assert_eq!(post_with_key(&server, "/db/execute", "c", &[PAY]).status(), 200);
    server.execute(&[
        "UPDATE quorlite_keys SET at = at - 90000",
        "UPDATE quorlite_keys SET place = 1 WHERE key = 'b'",
    ]);
    assert_eq!(post_with_key(&server, "/db/execute", "d", &[PAY]).status(), 200);
    assert_eq!(server.value("SELECT group_concat(key ORDER BY key) FROM quorlite_keys"), "c,d");
}

#[test]
fn keys_belong_to_their_user() {
    let mut server = Options::default().login("a", "secret").build();
    let users =
        ["a", "b"].map(|name| json!({"username": name, "password": "secret", "perms": ["all"]}));
    let file = server.temp_dir().join("users.json");
    std::fs::write(&file, json!(users).to_string()).unwrap();
    server.change_flags(&["-auth", file.to_str().unwrap()]);
    server.start();
    server.execute(&["CREATE TABLE t(a)"]);
    for name in ["a", "b", "a", "b"] {
        let headers = [("Idempotency-Key", "k"), ("Authorization", &basic(name, "secret"))];
        let body = json!([PAY]).to_string();
        let reply = server.client().request("POST", "/db/execute", &headers, body.as_bytes());
        assert_eq!(reply.unwrap().status(), 200);
    }
    assert_eq!(rows(&server), 2);
}

#[test]
fn a_script_runs_once_for_its_key() {
    let server = server();
    let run = || {
        let call = quorlite(&server, &["script", "--transaction", "--once=s", "-f", "list", "-"]);
        call.input(format!("PRAGMA foreign_keys=ON; BEGIN; {PAY}; {PAY}; COMMIT;")).run().expect()
    };
    let first = run();
    assert_eq!((first.lines().count(), run(), rows(&server)), (2, first.clone(), json!(2)));
}

#[test]
fn a_request_that_stops_at_an_error_reports_no_rolled_back_write_as_applied() {
    let server = server();
    let insert = "INSERT INTO t VALUES(1)";
    let texts = [insert, "BEGIN", insert, "INSERT INTO nope VALUES(1)", "COMMIT"];
    for (route, count) in [("execute", 1), ("request", 2)] {
        let reply = server.post(&format!("/db/{route}?stop_on_error&codes"), &json!(texts)).json();
        let results = reply["results"].as_array().unwrap();
        let causes: Vec<_> = results.iter().map(|result| result["cause"].as_str()).collect();
        assert_eq!(causes, [None, None, Some("rolled-back"), Some("no-table")], "{reply}");
        assert_eq!(rows(&server), count);
    }
    let output = quorlite(&server, &["execute", "--once", &texts.join(";")]).run();
    assert!(output.stderr.contains("statement 4: no such table: nope"), "{output:?}");
    assert_eq!((output.status, output.stdout.matches("affected").count()), (Some(1), 1));
    assert_eq!(rows(&server), 3);
}

#[test]
fn the_client_retries_with_one_key() {
    let home = tempfile::tempdir().unwrap();
    let run = |fake: &Fake| {
        let words = ["-H", &fake.address.to_string(), "execute", "--once", "--once-for", "3s", PAY];
        quorlite_alone(home.path(), &words).run()
    };
    let lost = Fake::start(|_| reply("502 Bad Gateway", &[], b""));
    let ran = run(&lost);
    ran.fails(6, "--once=");
    let key = ran.stderr.rsplit_once('=').unwrap().1.trim();
    assert!(lost.heads().iter().all(|head| head.contains(key)));
    let (dir, host) = (tempfile::tempdir().unwrap(), lost.address.to_string());
    let words = ["-H", &host, "execute", "--once=my $file", "--once-for=0s", PAY];
    quorlite_alone(dir.path(), &words).run().fails(6, "--once='my $file'");
}

#[test]
fn a_write_whose_client_has_gone_is_dropped_and_a_strong_read_is_final() {
    let mut server = server();
    server.kill9();
    server.change_flags(&["-tx-blocking-idle-timeout", "0", "-tx-blocking-timeout", "0"]);
    server.start();
    let step = |baton: &serde_json::Value, sql: &str| {
        let request =
            json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
        server.post("/v2/pipeline", &request).json()["baton"].clone()
    };
    let baton = step(&json!(null), "BEGIN IMMEDIATE");
    quorlite(&server, &["-t", "1s", "execute", PAY]).run().fails(6, "--level strong");
    let strong_read = || server.get("/db/query?level=strong&q=SELECT+count(*)+FROM+t").json();
    assert_eq!(strong_read()["results"][0]["values"], json!([[0]]));
    step(&baton, "COMMIT");
    let long = "INSERT INTO t SELECT sum(value) FROM generate_series(1, 30000000)";
    let mut client = server.client();
    client.send("POST", "/db/execute", &[], Some(json!([long]).to_string().as_bytes())).unwrap();
    let counted = || server.get("/debug/vars?key=http").json()["http"]["execute_stmts_rx"].clone();
    eventually("it has arrived", START_MAX, || (counted() == 2).then_some(()));
    drop(client);
    let seen = strong_read()["results"][0]["values"][0][0].clone();
    server.execute(&["SELECT 1"]);
    assert_eq!(rows(&server), seen);
}
