//! Tests that unauthorized requests have no effect on any node, and that password guesses are
//! throttled.

use std::io::Write as _;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{FREE_FAILURES, SOON, from_new_address, prepared, reload, root, server, user};
use crate::support::client::{Client, Reply};
use crate::support::eventually;
use crate::support::server::{Server, basic};

fn as_user(server: &Server, login: (&str, &str), method: &str, target: &str, body: &str) -> Reply {
    let login = basic(login.0, login.1);
    let headers = [("Authorization", login.as_str()), ("Content-Type", "application/json")];
    server.request(method, target, &headers, body.as_bytes())
}

/// Concurrent wrong passwords: several times the number that the server lets wait.
const GUESSES: u64 = 60;

const READER: (&str, &str) = ("reader", "r");
const WRITER: (&str, &str) = ("writer", "w");

fn users() -> Vec<serde_json::Value> {
    vec![root(), user("reader", "r", &["query"]), user("writer", "w", &["execute", "load"])]
}

/// Starts a leader and a follower, each with its own users.
fn leader_and_follower(
    leaders: &[serde_json::Value],
    followers: &[serde_json::Value],
) -> (Server, Server) {
    let (mut leader, _) = prepared(leaders, &["-node-id", "1"]);
    leader.start();
    let join = leader.raft().to_string();
    let flags = ["-node-id", "2", "-join", &join, "-join-as", "root"];
    let (mut follower, _) = prepared(followers, &flags);
    follower.start();
    (leader, follower)
}

#[test]
fn a_follower_forwards_optimize_and_the_leader_limits_what_is_forwarded() {
    let users = [root(), user("tuner", "t", &["optimize"])];
    let limit = ["-node-max-request-size", "1000"];
    let (mut leader, _) = prepared(&users, &[&["-node-id", "1"][..], &limit].concat());
    leader.start();
    let join = leader.raft().to_string();
    let (mut follower, _) =
        prepared(&users, &["-node-id", "2", "-join", &join, "-join-as", "root"]);
    follower.start();
    follower.execute(&["CREATE TABLE t (a UNIQUE)", "INSERT INTO t VALUES (1)"]);
    let optimized = as_user(&follower, ("tuner", "t"), "POST", "/db/optimize", "");
    assert_eq!(optimized.json(), json!({ "tables_optimized": 1 }));
    let large = json!([format!("INSERT INTO t VALUES ('{}')", "x".repeat(1000))]);
    for (node, target) in [(&follower, "/db/execute"), (&leader, "/db/execute?queue")] {
        let reply = node.post(target, &large);
        assert_eq!(reply.status(), 413, "{target}");
        assert!(reply.text().contains("-node-max-request-size"), "{}", reply.text());
    }
    assert_eq!(leader.post("/db/execute", &large).json()["results"][0]["last_insert_id"], 2);
}

#[test]
fn an_unauthorized_request_has_no_effect() {
    let (server, _) = server(&users());
    let insert = r#"["INSERT INTO t VALUES(1)"]"#;
    server.execute(&["CREATE TABLE t (a)"]);
    for (method, target, body) in [
        ("POST", "/db/execute", insert),
        ("POST", "/db/execute?queue&wait", insert),
        ("POST", "/db/request", insert),
        ("POST", "/db/load", "DROP TABLE t;"),
        ("POST", "/boot", "SQLite format 3\0"),
        ("DELETE", "/remove", r#"{"id":"1"}"#),
        ("PUT", "/db/execute", insert),
        ("GET", "/db/execute", ""),
        ("GET", "/status", ""),
    ] {
        let reply = as_user(&server, READER, method, target, body);
        assert_eq!((reply.status(), reply.text()), (401, String::new()), "{method} {target}");
    }
    // `/db/request` can return rows, so it also needs the query permission.
    let reply = as_user(&server, WRITER, "POST", "/db/request", insert);
    assert_eq!(reply.status(), 401);
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(0));
    assert!(as_user(&server, WRITER, "POST", "/db/execute", insert).is_success());
    let reply = as_user(&server, READER, "GET", "/db/query?q=SELECT%20a%20FROM%20t", "");
    assert_eq!(reply.json()["results"][0]["values"], json!([[1]]));
}

#[test]
fn only_public_routes_work_without_a_login_and_all_announce_auth() {
    let (server, _) = server(&users());
    for (method, target, status) in [
        ("OPTIONS", "/db/execute", 200),
        ("GET", "/", 302),
        ("GET", "/no/such/path", 404),
        ("POST", "/boot/", 404),
        ("GET", "/db/query?q=SELECT%201", 401),
        ("HEAD", "/db/backup", 401),
        ("HEAD", "/readyz", 401),
    ] {
        let reply =
            from_new_address(server.http()).request(method, target, &[], b"").expect("answered");
        assert_eq!(reply.status(), status, "{method} {target}");
        assert_eq!(reply.header("WWW-Authenticate"), "Basic realm=\"rqlite\"");
        assert_eq!(reply.header("Access-Control-Allow-Headers"), "Content-Type, Authorization");
        assert_eq!(reply.header("Access-Control-Allow-Credentials"), "true");
        assert_eq!(reply.header("X-Rqlite-Version"), "10");
        let is_json = target.starts_with("/db/query");
        assert_eq!(reply.header("Content-Type") == "application/json; charset=utf-8", is_json);
    }
    assert_eq!(server.get("/readyz").status(), 200, "a balancer with a password");
}

#[test]
fn continue_is_sent_only_after_authorization() {
    let (server, _) = server(&users());
    let key = super::member_proof(&server);
    for target in ["/db/load", "/boot", "/db/execute", "/forward/db/load"] {
        let address = if target.starts_with("/forward") { server.raft() } else { server.http() };
        for (login, wanted) in [(READER, "401"), (WRITER, "100")] {
            let mut client = from_new_address(address);
            let login = basic(login.0, login.1);
            let head = format!(
                "POST {target} HTTP/1.1\r\nHost: a\r\nAuthorization: {login}\r\n\
                 x-quorlite-proof: {key}\r\nExpect: 100-continue\r\nContent-Length: 1000000\r\n\r\n"
            );
            client.raw().write_all(head.as_bytes()).expect("it is sent");
            let mut first = [0; 12];
            std::io::Read::read_exact(client.raw(), &mut first).expect("it is answered");
            let boots = target == "/boot" && wanted == "100";
            let line = String::from_utf8_lossy(&first);
            assert_eq!(&line[9..], if boots { "100" } else { wanted }, "{target}");
        }
    }
}

#[test]
fn the_leader_checks_what_a_follower_lets_through() {
    let everybody = user("*", "", &["execute", "query", "backup", "load", "remove", "leader-ops"]);
    let (leader, follower) = leader_and_follower(&users(), &[users(), vec![everybody]].concat());
    leader.execute(&["CREATE TABLE t (a)"]);
    let insert = r#"["INSERT INTO t VALUES(1)"]"#;
    for (login, method, target, body, expected) in [
        (READER, "POST", "/db/execute", insert, "remote Execute not authorized\n"),
        (WRITER, "POST", "/db/query", "[\"SELECT 1\"]", "remote query not authorized\n"),
        (READER, "POST", "/db/request", insert, "remote Request not authorized\n"),
        (READER, "GET", "/db/backup", "", "remote backup not authorized\n"),
        (READER, "POST", "/db/load", "DROP TABLE t;", "remote load not authorized\n"),
        (READER, "DELETE", "/remove", r#"{"id":"2"}"#, "remote remove not authorized\n"),
        (READER, "POST", "/leader", "", "remote stepdown not authorized\n"),
    ] {
        let reply = as_user(&follower, login, method, target, body);
        assert_eq!((reply.status(), reply.text()), (401, expected.to_owned()), "{method} {target}");
        let challenges = reply.head.headers.iter().filter(|(name, _)| name == "WWW-Authenticate");
        assert_eq!(challenges.count(), 1);
    }
    // Authorized writes also work through the follower, including queued ones.
    assert!(as_user(&follower, WRITER, "POST", "/db/execute", insert).is_success());
    let reply = as_user(&follower, WRITER, "POST", "/db/execute?queue&wait", insert);
    assert!(reply.status() == 200 && reply.json().get("error").is_none(), "{}", reply.text());
    let reply = as_user(&follower, READER, "POST", "/db/execute?queue&wait", insert);
    assert!(reply.json()["error"].as_str().is_some_and(|error| error.contains("not authorized")));
    let nobody = from_new_address(follower.http()).request(
        "POST",
        "/db/execute?queue",
        &[],
        insert.as_bytes(),
    );
    assert_eq!(nobody.expect("answered").status(), 200, "queued, and refused by the leader");
    eventually("the leader refuses it", SOON, || {
        follower.log().matches("lost: remote Execute not authorized").nth(1).map(drop)
    });
    assert_eq!(leader.value("SELECT count(*) FROM t"), json!(2));
}

#[test]
fn a_follower_refuses_by_itself_and_queues_nothing_unauthorized() {
    let (leader, follower) = leader_and_follower(&users(), &users());
    leader.execute(&["CREATE TABLE t (a)"]);
    let insert = r#"["INSERT INTO t VALUES(1)"]"#;
    for target in ["/db/execute", "/db/execute?queue", "/db/execute?queue&wait&noleader"] {
        let reply = as_user(&follower, READER, "POST", target, insert);
        assert_eq!((reply.status(), reply.text()), (401, String::new()), "{target}");
        assert!(as_user(&follower, WRITER, "POST", target, insert).status() == 200, "{target}");
    }
    eventually("what was allowed is written", SOON, || {
        (leader.value("SELECT count(*) FROM t") == json!(3)).then_some(())
    });
    let metrics = follower.get("/debug/vars").json();
    assert!(metrics["http"]["auth_fail"].as_u64() >= Some(3), "{metrics}");
    assert!(metrics["http"]["auth_ok"].as_u64() >= Some(3), "{metrics}");
}

#[test]
fn wrong_passwords_get_growing_delays_and_the_right_one_gets_none() {
    let (server, path) = server(&users());
    // Use a different source address from the test's other requests.
    let mut guesser = from_new_address(server.http());
    let guess = |client: &mut Client, password: &str| {
        let login = basic("reader", password);
        let begin = Instant::now();
        let headers = [("Authorization", login.as_str())];
        let reply = client.request("GET", "/db/query?q=SELECT%201", &headers, b"");
        (reply.expect("answered").status(), begin.elapsed())
    };
    for number in 0..FREE_FAILURES {
        assert_eq!(guess(&mut guesser, &format!("guess {number}")).0, 401);
    }
    let (mut waited, mut longest) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..4 {
        let (status, took) = guess(&mut guesser, "again");
        assert_eq!(status, 401);
        waited += took;
        longest = longest.max(took);
    }
    // The delays are 100 + 200 + 400 + 800 ms, minus their decay in the meantime.
    assert!(waited >= Duration::from_millis(700), "{waited:?}");
    assert_eq!(guess(&mut guesser, "r").0, 200, "the right password is not held up");
    let took = (0..3).map(|_| guess(&mut guesser, "r").1).min().unwrap();
    assert!(took < longest, "{took:?} and {longest:?}");
    // Reloading the users does not reset the throttle.
    reload(&server, &path, &users(), 0);
    assert!(guess(&mut guesser, "again").1 >= Duration::from_millis(300));
}

#[test]
fn concurrent_guesses_are_throttled_and_lock_out_no_known_user() {
    let (server, _) = server(&users());
    assert_eq!(server.get("/readyz").status(), 200, "the password is known from here on");
    let (address, begin) = (server.http(), Instant::now());
    let (sender, answers) = std::sync::mpsc::channel();
    for number in 0..GUESSES {
        let sender = sender.clone();
        // The threads are detached, so the test does not wait for throttled requests.
        let guess = std::thread::Builder::new().spawn(move || {
            let login = basic("reader", &format!("guess {number}"));
            let headers = [("Authorization", login.as_str())];
            let mut client = Client::connect(address).expect("the server takes connections");
            let reply = client.request("GET", "/db/query?q=SELECT%201", &headers, b"");
            // The test may be over.
            sender.send(reply.ok()).ok();
        });
        guess.expect("there is a thread");
    }
    let mut refused = 0;
    while refused < GUESSES / 2 {
        let reply = answers.recv_timeout(SOON).expect("an answer").expect("not cut off");
        if reply.status() == 429 {
            let seconds: u64 = reply.header("Retry-After").parse().expect("a number");
            assert!((1..=10).contains(&seconds), "{seconds}");
            refused += 1;
        } else {
            assert_eq!(reply.status(), 401);
        }
    }
    assert_eq!(server.get("/readyz").status(), 200, "after {:?}", begin.elapsed());
}

#[test]
fn a_time_travel_query_also_needs_the_backup_permission() {
    let cases: [(&str, &[&str], u16); 3] =
        [("q", &["query"], 401), ("b", &["backup"], 401), ("qb", &["query", "backup"], 200)];
    let mut users = cases.map(|(name, permissions, _)| user(name, name, permissions)).to_vec();
    users.push(root());
    let (server, _) = server(&users);
    server.execute(&["CREATE TABLE t (v)"]);
    for (name, _, status) in cases {
        for (address, prefix) in [(server.http(), ""), (server.raft(), "/forward")] {
            let (target, login) =
                (format!("{prefix}/db/query?at=now&q=SELECT+1"), basic(name, name));
            let reply = from_new_address(address).request(
                "GET",
                &target,
                &[("Authorization", &login), ("x-quorlite-proof", &super::member_proof(&server))],
                b"",
            );
            assert_eq!(reply.unwrap().status(), status, "{name} {target}");
        }
    }
}
