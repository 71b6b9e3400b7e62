//! Tests of `quorlite settings`. Any second node is a read replica, so the first node always leads.

use std::fs;

use serde_json::{Value, json};

use crate::client::program::{RunOutput, quorlite};
use crate::support::eventually;
use crate::support::hrana::{Stream, execute};
use crate::support::server::{Options, START_MAX, Server};

fn settings(server: &Server, words: &str) -> RunOutput {
    let words: Vec<_> = ["settings"].into_iter().chain(words.split_whitespace()).collect();
    quorlite(server, &words).run()
}

/// Returns a setting's value and its source, as a JSON pair.
fn shown(server: &Server, name: &str) -> Value {
    let all: Value = serde_json::from_str(&settings(server, "--json").expect()).unwrap();
    let row = all["settings"].as_array().unwrap().iter().find(|row| row["name"] == name).unwrap();
    json!([row["value"], row["source"]])
}

#[test]
fn a_setting_overrides_its_flag_and_survives_restore_and_crash() {
    let mut server = Options::default().flags(&["-recursive-triggers"]).start();
    server.execute(&["CREATE TABLE t(n); CREATE TRIGGER more AFTER INSERT ON t WHEN new.n < 5 \
                      BEGIN INSERT INTO t VALUES(new.n + 1); END"]);
    let rows = |server: &Server| {
        server.execute(&["DELETE FROM t", "INSERT INTO t VALUES(1)"]);
        json!([server.value("SELECT count(*) FROM t"), server.value("PRAGMA recursive_triggers")])
    };
    assert_eq!(rows(&server), json!([5, 1]));
    let backup = server.get("/db/backup").body;
    settings(&server, "set recursive-triggers off").expect();
    assert_eq!(rows(&server), json!([2, 0]));
    assert!(server.post_bytes("/db/load", &backup).is_success());
    server.kill9();
    server.start();
    assert_eq!(rows(&server), json!([2, 0]));
    assert!(settings(&server, "").stderr.contains("overrides -recursive-triggers"));
    assert!(settings(&server, "unset recursive-triggers").stderr.contains("uses its flag"));
    assert_eq!(shown(&server, "recursive-triggers"), json!([true, "flag"]));
    assert_eq!(rows(&server), json!([5, 1]));
}

#[test]
fn limits_and_schedules_follow_without_a_restart() {
    let server = Server::fresh();
    let set = |words: &str| settings(&server, &format!("set {words}")).expect();
    set("history-no-parameters true");
    server.post("/db/execute", &json!(["CREATE TABLE t(a)", ["INSERT INTO t VALUES(?)", "priv8"]]));
    let history = server.get("/db/history").text();
    assert!(history.contains("INSERT") && !history.contains("priv8"), "{history}");
    set("auto-vacuum-int 1s");
    eventually("a VACUUM", START_MAX, || server.get("/db/history").text().find("VACUUM"));
    set("db-max-result 1K");
    quorlite(&server, &["query", "SELECT zeroblob(9999) FROM t"]).run().fails(1, "1024 bytes");
    let endless = "SELECT count(*) FROM generate_series(1, 1000000000000)";
    set("db-query-timeout 10ms");
    quorlite(&server, &["query", endless]).run().fails(1, "timeout");
    set("db-write-timeout 10ms");
    quorlite(&server, &["execute", &format!("INSERT INTO t {endless}")]).run().fails(1, "timeout");
    set("tx-idle-timeout 77s");
    assert!(server.get("/status?key=sessions").text().contains("1m17s"));

    let join = ["-node-id", "gone", "-raft-non-voter", "-join", &server.raft().to_string()];
    Options::default().flags(&join).start().kill9();
    set("raft-reap-read-only-node-timeout 1s");
    eventually("the replica is removed", START_MAX, || {
        server.log().find("unreachable for too long")
    });
}

#[test]
fn invalid_values_and_access_to_the_host_are_refused() {
    let server = Server::fresh();
    let before = settings(&server, "").expect();
    for (words, status, reason) in [
        ("set memory-max 1G", 1, "no setting has that name"),
        ("set fk sometimes", 1, "true or false"),
        ("set tx-idle-timeout 5", 1, "a duration"),
        ("set recursive-triggers", 2, "set NAME VALUE"),
        ("set cdc-config absent.json", 8, "absent.json"),
    ] {
        settings(&server, words).fails(status, reason);
    }
    let url = format!("https://{}/", server.http());
    for value in [
        json!({ "endpoint": "exec", "Command": "true" }),
        json!({ "endpoint": "stdout" }),
        json!({ "endpoint": url, "TLS": { "ca_cert_file": "ca.pem" } }),
        json!({ "endpoint": url, "tls": { "cert_file": "a.pem", "key_file": "a.pem" } }),
    ] {
        let reply = server.post("/settings", &json!({ "name": "cdc-config", "value": value }));
        assert!(reply.status() == 400 && reply.text().contains("node's own"), "{}", reply.text());
    }
    assert_eq!(settings(&server, "").expect(), before);
}

#[test]
fn copying_an_old_orphan_suggests_the_setting_that_allows_it() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE old(p REFERENCES p); \
                      CREATE TABLE new(p REFERENCES p); INSERT INTO old VALUES(9)"]);
    let (session, copy) = (|| Stream::to(server.http()), "INSERT INTO new SELECT p FROM old");
    let error = |mut stream: Stream, sql: &str| {
        stream.send(&[execute(sql)]).unwrap()[0]["error"]["message"].as_str().unwrap().to_owned()
    };
    assert!(!error(session(), "INSERT INTO new VALUES(9)").contains("quorlite"));
    let advice = "set session-foreign-keys false";
    assert!(error(session(), copy).contains(advice));
    settings(&server, advice).expect();
    session().all(&[copy]);
    let mut strict = session();
    strict.all(&["PRAGMA foreign_keys=ON"]);
    assert!(!error(strict, copy).contains("quorlite"));
}

#[test]
fn an_import_shows_the_differences_and_uses_the_chosen_node() {
    let leader = Options::default().flags(&["-recursive-triggers"]).start();
    let file = |name: &str, value: Value| {
        let path = leader.temp_dir().join(name);
        fs::write(&path, value.to_string()).unwrap();
        path.display().to_string()
    };
    let app = json!({ "username": "app", "password": "plain-one", "perms": ["query"] });
    let hash = quorlite(&leader, &["hash-password"]).input("hashed-one\n").run().expect();
    let boss = json!({ "username": "boss", "password": hash.trim(), "perms": ["all"] });
    let users = file("users.json", json!([app, boss, { "username": "*", "perms": ["all"] }]));
    let sub = json!({ "dir": leader.temp_dir().join("copies"), "name": "b.gz" });
    let target = file(
        "b.json",
        json!({ "type": "file", "same_disk": true, "interval": "1h", "min_free": 0, "sub": sub }),
    );
    let replica = Options::default()
        .flags(&["-raft-non-voter", "-join", &leader.raft().to_string(), "-tx-idle-timeout", "1m"])
        .flags(&["-auth", &users, "-auto-backup", &target])
        .start();
    let plan = eventually("both know their releases", START_MAX, || {
        Some(settings(&replica, "import --dry-run"))
            .filter(|ran| ran.stderr.contains("users differ"))
    });
    assert!(plan.status == Some(1) && plan.stderr.contains("add --yes"), "{plan:?}");
    assert!(!settings(&replica, "import --dry-run --yes").expect().contains("plain-one"));
    assert!(settings(&replica, "import").stderr.contains("add --yes"));
    assert_eq!(replica.post("/settings/import", &json!({})).status(), 409);
    assert_eq!(shown(&leader, "tx-idle-timeout"), json!(["10m0s", "default"]));

    settings(&replica, "import --yes").expect();
    assert_eq!(shown(&leader, "tx-idle-timeout"), json!(["1m0s", "cluster"]));
    assert_eq!(shown(&leader, "recursive-triggers"), json!([false, "cluster"]));
    assert!(leader.get("/users").text().contains("app"));
    eventually("the target", START_MAX, || leader.get("/backups/targets").text().find("copies"));
    settings(&replica, "set tx-idle-timeout 2m").expect();
    quorlite(&replica, &["users", "remove", "app"]).run().expect();
    eventually("the replica has both", START_MAX, || {
        (replica.get("/users").json()["removed"] == json!(["app"])).then_some(())
    });
    let plan = settings(&replica, "import --yes --dry-run");
    assert!(plan.status == Some(1) && plan.stderr.contains("would be incomplete"), "{plan:?}");
    settings(&replica, "import --yes --json").fails(1, "settings set tx-idle-timeout 1m0s");
    assert_eq!(leader.get("/users").json()["removed"], json!(["app"]));
    assert_eq!(shown(&leader, "tx-idle-timeout"), json!(["2m0s", "cluster"]));
    quorlite(&leader, &["users", "remove", "*"]).run().expect();
    settings(&leader, "-u boss:hashed-one").expect();
}

#[test]
fn an_import_asks_about_uncompared_passwords_and_fails_if_it_keeps_what_differs() {
    let temp_dir = tempfile::tempdir().unwrap();
    let start = |password: &str, interval: &str, more: &[&str]| {
        let [users, target] = [password, interval].map(|name| temp_dir.path().join(name));
        let app = json!({ "username": "app", "password": password, "perms": ["all"] });
        fs::write(&users, json!([app, { "username": "*", "perms": ["all"] }]).to_string()).unwrap();
        let sub = json!({ "dir": temp_dir.path().join("copies"), "name": "b.gz" });
        let plan = json!({ "type": "file", "same_disk": true, "interval": interval, "min_free": 0, "sub": sub });
        fs::write(&target, plan.to_string()).unwrap();
        let files = ["-auth", users.to_str().unwrap(), "-auto-backup", target.to_str().unwrap()];
        Options::default().flags(&files).flags(more).start()
    };
    let leader = start("new", "1h", &[]);
    let replica = start("old", "2h", &["-raft-non-voter", "-join", &leader.raft().to_string()]);
    let refusal = eventually("both know their releases", START_MAX, || {
        Some(settings(&replica, "import").stderr).filter(|stderr| stderr.contains("not compared"))
    });
    assert!(refusal.contains("add --yes"), "{refusal}");
    for _ in 0..2 {
        settings(&leader, "import --yes").expect();
    }
    eventually("the replica has it", START_MAX, || replica.get("/users").text().find("both"));
    let second = settings(&replica, "import --yes --json");
    assert!(second.stderr.contains("user app, which differs"), "{}", second.stderr);
    second.fails(1, "backups add FILE");
}

#[test]
fn a_lock_fails_under_a_tiny_limit_and_units_may_be_days_or_megabytes() {
    let server = Server::fresh();
    settings(&server, "set db-max-result 1").expect();
    quorlite(&server, &["lock", "z", "--", "echo", "ran"]).run().fails(1, "more than 1 bytes");
    settings(&server, "set auto-vacuum-int 7d").expect();
    settings(&server, "set db-max-result 10MB").expect();
    assert_eq!(shown(&server, "auto-vacuum-int")[0], "168h0m0s");
    assert_eq!(shown(&server, "db-max-result")[0], 10 << 20);
    assert_eq!(quorlite(&server, &["locks", "--json"]).run().expect().trim(), "[]");
}
