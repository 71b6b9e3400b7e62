//! Tests that each kind of running or waiting request can be killed over HTTP, without harm to
//! other requests.

use std::io::Write as _;

use serde_json::json;

use super::{
    ENDLESS, KILLED, RUNAWAY, SCHEMA, assert_killed, assert_rows, find, id, kill, list, node,
    options, replica, runaway, send,
};
use crate::promises::site::{Site, WAIT_MAX};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::hrana::{Stream, execute};
use crate::support::server::basic;

#[test]
fn post_db_execute_spares_the_requests_that_share_its_transaction() {
    let server = node();
    let mut holder = Stream::to(server.http());
    holder.all(&["BEGIN IMMEDIATE"]);
    let all =
        ["INSERT INTO t VALUES(1)", RUNAWAY, "INSERT INTO t VALUES(2)", "INSERT INTO t VALUES(3)"];
    let [before, long, waiting, after] = all.map(|sql| {
        let client = send(&server, "/db/execute", &json!([sql]));
        find(&server, "waiting", &sql[..23]);
        client
    });
    holder.all(&["ROLLBACK"]);
    let work = runaway(&server);
    // The short write may have overtaken the long one on the way to the writer thread.
    let second = list(&server).into_iter().find(|listed| listed["sql"] == all[2]);
    let is_killed = second.is_some_and(|listed| kill(&server, &listed) == 200);
    assert_eq!(kill(&server, &work), 200);
    assert_killed(long);
    let done =
        [before, waiting, after].map(|mut client| client.reply("POST").unwrap().is_success());
    assert_eq!(done, [true, !is_killed, true]);
    assert_eq!(server.value("SELECT sum(v) FROM t"), if is_killed { 4 } else { 6 });
}

#[test]
fn post_db_execute_with_queue_loses_only_the_killed_request() {
    let queue = ["-write-queue-batch-size=4", "-write-queue-timeout=1h"];
    let leader = options().flags(&queue).start();
    leader.execute(&SCHEMA);
    let follower = replica(&leader, "2").flags(&queue).start();
    for server in [&leader, &follower] {
        server.post("/db/execute?queue", &json!(["INSERT INTO t VALUES(1)"]));
        server.post("/db/execute?queue", &json!(["INSERT INTO t VALUES(2)", RUNAWAY]));
        let mut last =
            send(server, "/db/execute?queue&wait&timeout=1m", &json!(["INSERT INTO t VALUES(3)"]));
        let work = runaway(server);
        assert_eq!(work["detail"], "queued", "a stop spares it");
        assert_eq!(kill(server, &work), 200);
        assert!(last.reply("POST").unwrap().is_success());
    }
    assert_rows(&leader, "1 3 1 3");
}

#[test]
fn post_kill_never_hits_other_work() {
    let mut server = node();
    let mut ended = Vec::new();
    for restarts in [true, true, false, false] {
        let client = send(&server, "/db/request", &json!(["INSERT INTO t VALUES(1)", RUNAWAY]));
        let work = runaway(&server);
        assert!(ended.iter().all(|old| kill(&server, old) == 410));
        assert_eq!(kill(&server, &work), 200);
        assert_killed(client);
        ended.push(work);
        if restarts {
            server.restart();
        }
    }
    for bad in ["", "?id=1", "?tag=x", "?id=00000001-1&tag=1"] {
        assert_eq!(server.post_bytes(&format!("/kill{bad}"), b"").status(), 400, "{bad}");
    }
    assert_rows(&server, "");
}

#[test]
fn post_db_once_execute_is_not_repeated_under_a_killed_tag() {
    let server = node();
    let attempt = || {
        let (mut client, headers) =
            (server.client(), [("Idempotency-Key", "k"), ("X-QUORLITE-TAG", "a1")]);
        client
            .send(
                "POST",
                "/db/once/execute",
                &headers,
                Some(json!([RUNAWAY]).to_string().as_bytes()),
            )
            .unwrap();
        client
    };
    let (first, work, second) = (attempt(), runaway(&server), attempt());
    find(&server, "waiting", "endless");
    assert_eq!(kill(&server, &work), 200);
    [first, second, attempt()].into_iter().for_each(assert_killed);
    assert_rows(&server, "");
}

#[test]
fn a_killed_repeat_is_told_that_the_first_attempt_may_write() {
    let (server, body) = (node(), json!([RUNAWAY]).to_string());
    let attempt = || {
        let headers = [("Idempotency-Key", "k")];
        server.client().request("POST", "/db/execute", &headers, body.as_bytes()).unwrap()
    };
    std::thread::scope(|scope| {
        let (_first, work, second) = (scope.spawn(attempt), runaway(&server), scope.spawn(attempt));
        assert_eq!(kill(&server, &find(&server, "waiting", "endless")), 200);
        assert_eq!(kill(&server, &work), 200);
        let reply = second.join().unwrap();
        assert!(reply.text().contains("that attempt may have written"), "{}", reply.text());
    });
}

#[test]
fn post_db_query_ends_on_any_node_and_behind_a_write() {
    let leader = node();
    let follower = replica(&leader, "2").start();
    enter(&follower, "quorlite ready --sync --wait 1m").expect();
    for (parameters, node) in
        [("level=none", "2"), ("level=strong", "1"), ("watch", "1"), ("format=csv", "1")]
    {
        let client = send(&follower, &format!("/db/query?{parameters}"), &json!([ENDLESS]));
        let work = find(&leader, "running", "endless");
        assert_eq!((&work["node"], kill(&leader, &work)), (&json!(node), 200));
        assert_killed(client);
    }
    let (_write, _) = (send(&leader, "/db/execute", &json!([RUNAWAY])), runaway(&leader));
    let strong = send(&leader, "/db/query?level=strong", &json!(["SELECT 7"]));
    assert_eq!(kill(&leader, &find(&leader, "waiting", "SELECT 7")), 200);
    assert_killed(strong);
}

#[test]
fn post_v3_pipeline_loses_its_transaction_and_keeps_its_session() {
    let server = node();
    let mut session = Stream::to(server.http());
    for sql in ["INSERT INTO t VALUES(1)", "SELECT * FROM t"] {
        session.all(&["BEGIN", sql]);
        assert_eq!(kill(&server, &find(&server, "idle", sql)), 200);
        assert_rows(&server, "");
        for sql in ["INSERT INTO t VALUES(2)", "COMMIT"] {
            assert_eq!(session.fail(sql), "TRANSACTION_KILLED");
        }
    }
    session.all(&["BEGIN", "INSERT INTO t VALUES(3)"]);
    let committed = find(&server, "idle", "transaction");
    for (first, long, code) in [
        ("COMMIT", RUNAWAY, "KILLED"),
        ("SELECT 1", ENDLESS, "KILLED"),
        ("BEGIN", ENDLESS, "TRANSACTION_KILLED"),
        ("BEGIN IMMEDIATE", RUNAWAY, "TRANSACTION_KILLED"),
    ] {
        let requests = [first, long, "INSERT INTO t VALUES(4)", "ROLLBACK"].map(execute);
        let mut client =
            send(&server, "/v3/pipeline", &json!({"baton": session.baton, "requests": requests}));
        let work = find(&server, "running", "endless");
        assert_eq!([kill(&server, &committed), kill(&server, &work)], [410, 200]);
        let mut reply = client.reply("POST").unwrap().json();
        let codes = [0, 1, 2].map(|at| reply["results"][at]["error"]["code"].as_str());
        assert_eq!(codes, [None, Some(code), Some(code)], "{reply}");
        session.baton = reply["baton"].take();
    }
    session.all(&["INSERT INTO t VALUES(5)"]);
    assert_rows(&server, "3 5");
    assert_eq!(list(&server).iter().find(|listed| listed["kind"] != "query"), None);
}

#[test]
fn post_db_load_ends_in_the_writer_and_in_a_stalled_upload() {
    let server = node();
    let script = send(&server, "/db/load", &json!(format!("INSERT INTO t VALUES(1); {RUNAWAY};")));
    assert_eq!(kill(&server, &runaway(&server)), 200);
    assert_killed(script);
    let mut stalled = server.client();
    stalled.send("POST", "/db/load", &[("Content-Length", "99999")], None).unwrap();
    stalled.raw().write_all("INSERT INTO t VALUES(2);".repeat(50).as_bytes()).unwrap();
    assert_eq!(kill(&server, &find(&server, "receiving", "restore")), 200);
    assert_killed(stalled);
    assert_rows(&server, "");
}

#[test]
fn get_db_backup_ends_while_its_client_stands_still() {
    let server = node();
    server.execute(&["INSERT INTO t SELECT zeroblob(100000) FROM endless LIMIT 80"]);
    let mut client = server.client();
    client.send("GET", "/db/backup?fmt=sql", &[], None).unwrap();
    assert_eq!(kill(&server, &find(&server, "sending", "backup")), 200);
    eventually("it ends", WAIT_MAX, || list(&server).is_empty().then_some(()));
    assert!(client.reply("GET").is_err());
}

#[test]
fn post_backups_ends_a_slow_upload() {
    let site = Site::new("&log=off&max_rate=20000");
    let server = site.new_cluster("a");
    server.execute(&["INSERT INTO t VALUES(randomblob(2000000))"]);
    let mut client = send(&server, "/backups", &json!(""));
    eventually("the upload is killed", WAIT_MAX, || {
        list(&server).iter().for_each(|work| _ = kill(&server, work));
        let has_answer = rustix::io::ioctl_fionread(client.raw()).unwrap() > 0;
        has_answer.then_some(())
    });
    let reply = client.reply("POST").unwrap();
    assert!(reply.text().contains(KILLED), "{}", reply.text());
    server.execute(&["DELETE FROM t", "VACUUM"]);
    enter(&server, "quorlite backups now").expect();
}

#[test]
fn post_db_archive_revert_leaves_no_hold_behind() {
    let server = node();
    server.execute(&["INSERT INTO t VALUES(1)"]);
    let entry =
        server.post("/db/execute?raft_index", &json!(["DELETE FROM t"])).json()["raft_index"]
            .take();
    for parameters in ["", "&conflicts"] {
        let mut holder = Stream::to(server.http());
        holder.all(&["BEGIN IMMEDIATE"]);
        let client =
            send(&server, &format!("/db/archive/revert?index={entry}{parameters}"), &json!(""));
        assert_eq!(kill(&server, &find(&server, "waiting", "revert")), 200);
        assert_killed(client);
        holder.all(&["ROLLBACK"]);
    }
    assert_rows(&server, "");
}

#[test]
fn get_ps_shows_the_work_of_others_only_with_the_permission() {
    let dir = tempfile::tempdir().unwrap();
    let users =
        [("root", "all"), ("ann", "execute"), ("bob", "execute"), ("ops", "kill"), ("*", "query")];
    let users =
        users.map(|(name, may)| json!({"username": name, "password": name, "perms": [may]}));
    let file = dir.path().join("users.json");
    std::fs::write(&file, json!(users).to_string()).unwrap();
    let auth = ["-auth", file.to_str().unwrap(), "-join-as=root"];
    let leader = options().flags(&auth[..2]).login("root", "root").start();
    let follower = replica(&leader, "2").flags(&auth).login("root", "root").start();
    leader.execute(&SCHEMA);
    for (server, killer) in [(&leader, "ann"), (&follower, "ann"), (&follower, "ops")] {
        let ask = |name, password, method, target: &str| {
            server
                .client()
                .request(method, target, &[("Authorization", &basic(name, password))], b"")
                .unwrap()
        };
        let (mut client, body) = (server.client(), json!([RUNAWAY]).to_string());
        client
            .send(
                "POST",
                "/db/execute",
                &[("Authorization", &basic("ann", "ann"))],
                Some(body.as_bytes()),
            )
            .unwrap();
        let target = format!("/kill?id={}", id(&runaway(server)));
        assert_eq!(ask("bob", "bob", "GET", "/ps").json()["work"], json!([]));
        assert_eq!(ask("bob", "bob", "POST", &target).status(), 403);
        assert_eq!(ask("ann", "wrong", "POST", &target).status(), 401);
        assert_eq!(server.client().request("POST", &target, &[], b"").unwrap().status(), 403);
        eventually("the killer sees it", WAIT_MAX, || {
            (ask(killer, killer, "GET", "/ps").json()["work"][0]["user"] == "ann").then_some(())
        });
        assert_eq!(ask(killer, killer, "POST", &target).status(), 200);
        assert_killed(client);
    }
}

#[test]
fn a_stop_writes_the_queue_behind_a_runaway() {
    let mut server = node();
    let _client = send(&server, "/db/execute", &json!([RUNAWAY]));
    runaway(&server);
    assert!(server.post("/db/execute?queue", &json!(["INSERT INTO t VALUES(1)"])).is_success());
    server.signal(rustix::process::Signal::TERM);
    assert!(server.wait(2 * WAIT_MAX).success());
    server.kill9();
    server.start();
    assert_rows(&server, "1");
}

#[test]
fn a_runaway_can_be_killed_from_an_address_whose_writes_have_piled_up() {
    for limit in ["-http-max-conns-per-addr=24", "-http-max-conns=24"] {
        let server = options().flags(&[limit]).start();
        server.execute(&SCHEMA);
        let (_client, work) = (send(&server, "/db/execute", &json!([RUNAWAY])), runaway(&server));
        let (insert, mut waiting) = (json!(["INSERT INTO t VALUES(1)"]), Vec::new());
        for listed in 2..=24 {
            waiting.push(send(&server, "/db/execute", &insert));
            eventually("it waits", WAIT_MAX, || (list(&server).len() == listed).then_some(()));
        }
        assert_eq!(server.post("/db/execute", &insert).status(), 503, "{limit}");
        assert_eq!(server.get("/status").status(), 200, "{limit}");
        assert_eq!(kill(&server, &work), 200, "{limit}");
        assert!(waiting.iter_mut().all(|client| client.reply("POST").unwrap().is_success()));
    }
}
