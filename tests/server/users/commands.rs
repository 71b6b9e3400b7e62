//! Tests the command `quorlite users`. The second node is a read replica, so the first node always
//! leads.
//!
//! These are quick tests.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{ROOT, SOON, from_new_address, prepared, root, user, write};
use crate::client::guides::{blocks, start_as, succeed};
use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server, basic};

const READ: &str = "/db/query?level=none&q=SELECT+1";

/// Runs `quorlite users`. An empty `login` stands for none.
pub(super) fn users(server: &Server, login: &str, words: &str) -> RunOutput {
    let words: Vec<_> = ["users"].into_iter().chain(words.split_whitespace()).collect();
    quorlite(server, &words).environment("QUORLITE_USER", login).input("chosen one\n").run()
}

pub(super) fn secret(ran: RunOutput) -> String {
    let line = ran.expect();
    assert_eq!((line.len(), line.lines().count()), (33, 1), "{line}");
    line.trim().to_owned()
}

/// Waits until a local read with `token` gets `status`. An empty token counts as no login.
pub(super) fn await_read_status(server: &Server, token: &str, status: u16) {
    let header = format!("Bearer {token}");
    eventually(&format!("{status} for {token:?}"), SOON, || {
        let reply = from_new_address(server.http()).request(
            "GET",
            READ,
            &[("Authorization", &header)],
            b"",
        );
        (reply.expect("a reply").status() == status).then_some(())
    });
}

fn start_closed(server: &mut Server) {
    server.spawn();
    eventually("it listens", SOON, || std::net::TcpStream::connect(server.http()).ok());
}

pub(super) fn replica_of(leader: &Server, id: &str) -> Options {
    let join = leader.raft().to_string();
    Options::default().flags(&["-node-id", id, "-raft-non-voter", "-join", &join])
}

#[test]
fn user_changes_also_reach_nodes_that_are_offline_or_new() {
    let mut leader = Server::fresh();
    let mut replica = replica_of(&leader, "2").start();
    let boss = format!("boss:{}", secret(users(&replica, "", "add boss --perms settings")));
    let app = format!("app:{}", secret(users(&replica, &boss, "add app --perms query")));
    await_read_status(&replica, "", 401);
    await_read_status(&replica, &app, 200);
    users(&replica, &app, "perms app all").fails(5, "401");

    replica.kill9();
    let renewed = format!("app:{}", secret(users(&leader, &boss, "password app")));
    users(&leader, &boss, "perms * join").expect();
    let mut late = replica_of(&leader, "3").build();
    replica.change_http();
    for node in [&mut replica, &mut late] {
        start_closed(node);
        for (login, status) in [(&*app, 401), (&renewed, 200), ("", 401)] {
            await_read_status(node, login, status);
        }
    }
    leader.kill9();
    replica.kill9();
    start_closed(&mut replica);
    await_read_status(&replica, &app, 401);
    users(&replica, &boss, "remove app").fails(4, "nothing was changed");
}

#[test]
fn each_user_is_changed_only_by_its_source() {
    // The password is U*U.
    let hash = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let mut file = vec![root(), user("gone", "pw", &["query"]), user("hashed", hash, &["query"])];
    let (mut server, path) = prepared(&file, &[]);
    server.start();
    let login = format!("{}:{}", ROOT.0, ROOT.1);
    let run = |words: &str| users(&server, &login, words);
    await_read_status(&server, "gone:pw", 200);
    let backup = server.get("/db/backup").body;
    for words in ["remove gone --force", "perms gone all", "password gone", "token gone"] {
        run(words).fails(1, "defined by the -auth file of node");
    }
    assert_eq!(run("add own --perms query --new-password-file -").expect(), "");
    let [old, new] = [(); 2].map(|()| secret(run("token own")));
    await_read_status(&server, &old, 200);
    run("token own --revoke old").expect();
    assert_eq!(server.post_bytes("/db/load", &backup).status(), 200);
    file[1] = user("own", "again", &["all"]);
    file.push(user("edited", "pw", &["query"]));
    write(&path, &file);
    server.signal(Signal::HUP);
    for token in ["edited:pw", "hashed:U*U", "own:chosen one", &new] {
        await_read_status(&server, token, 200);
    }
    for token in ["gone:pw", "own:again", &old] {
        await_read_status(&server, token, 401);
    }
    server.await_line("the edit of user \"own\" has no effect");
    let listed: Value = serde_json::from_str(&run("--json").expect()).unwrap();
    let expected = json!({"username": "own", "perms": ["query"], "tokens": 1, "source": "both"});
    assert_eq!(listed["users"][2], expected);
    let shown = server.log() + &server.get("/status").text() + &run("").expect();
    let stored = std::fs::read_to_string(server.directory().join("db/mark")).unwrap();
    assert!(stored.contains("$2b$") && !shown.contains("$2b$"));
    assert!(
        ["chosen one", &new]
            .iter()
            .all(|secret_text| !stored.contains(secret_text) && !shown.contains(secret_text))
    );

    for (words, status, error) in [
        ("remove nobody", 1, "there is no user"),
        ("password gone", 1, "there is no user"),
        ("add edited --perms query", 1, "-auth file"),
        ("add own --perms query", 1, "exists"),
        ("add x --perms qurey", 1, "no permission \"qurey\""),
        ("add a:b --perms query", 1, "no colon"),
        ("token *", 1, "everybody"),
        ("add x", 2, "--perms"),
        ("remove own --revoke all", 2, "is for token"),
    ] {
        run(words).fails(status, error);
    }
    for body in [json!("hunter2"), json!({"username": "own", "hash": "hunter2"})] {
        let reply = server.post("/users/password", &body);
        assert!(reply.status() == 400 && !reply.text().contains("hunter2"), "{}", reply.text());
    }

    // A removal must not bring the file's entry into effect, unless it asks for that.
    run("remove own").expect();
    await_read_status(&server, "own:again", 401);
    run("remove own --use-file").expect();
    await_read_status(&server, "own:again", 200);
    run("perms own query").fails(1, "-auth file");
    file.remove(1);
    write(&path, &file);
    await_read_status(&server, "own:again", 401);
}

#[test]
fn without_a_login_only_the_local_host_changes_users() {
    let leader = Server::fresh();
    let replica = replica_of(&leader, "2").start();
    let body = br#"{"username": "x", "perms": ["all"]}"#;
    let (relayed, ticket) = (("X-Forwarded-For", "127.0.0.9"), ("X-QUORLITE-TICKET", "1 32"));
    for (address, path, headers) in [
        (leader.http(), "/users", &[relayed][..]),
        (replica.http(), "/users", &[relayed, ticket]),
        (leader.raft(), "/forward/users", &[]),
        (leader.raft(), "/forward/users", &[ticket]),
    ] {
        let reply = from_new_address(address).request("POST", path, headers, body).unwrap();
        assert!(reply.status() == 403 && reply.text().contains("own machine"), "{}", reply.text());
    }
    let made = replica.post_bytes("/users", body).json();
    let login = basic("x", made["password"].as_str().unwrap());
    let headers = [relayed, ("Authorization", &login)];
    assert_eq!(leader.request("POST", "/users/perms", &headers, body).status(), 200);
}

#[test]
fn concurrent_removals_keep_an_administrator_and_access_can_be_recovered() {
    let mut server = Server::fresh();
    users(&server, "", "perms * all").expect();
    let logins = ["a", "b"].map(|name| {
        format!("{name}:{}", secret(users(&server, "", &format!("add {name} --perms all"))))
    });
    users(&server, "", "add admin --perms query").expect();
    users(&server, "", "perms * ready").expect();
    let leave = |login: &str| users(&server, login, &format!("remove {}", &login[..1])).status;
    let mut statuses = std::thread::scope(|scope| {
        logins
            .each_ref()
            .map(|login| scope.spawn(|| leave(login)))
            .map(|thread| thread.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [Some(0), Some(1)]);

    let advice =
        blocks("users", "sh").into_iter().find(|block| block.contains("rescue.json")).unwrap();
    let file = server.temp_dir().join("rescue.json");
    let advice = advice.replace("rescue.json", file.to_str().unwrap());
    let [make, start, renew] = advice.lines().collect::<Vec<_>>()[..] else { panic!("{advice}") };
    succeed(&server, make);
    server.kill9();
    start_as(&mut server, start);
    let admin = format!("admin:{}", succeed(&server, renew).trim());
    server.kill9();
    let socket = server.temp_dir().join("api.sock").display().to_string();
    server.change_flags(&["-http-socket", &socket, "-http-socket-user", "admin"]);
    server.start();
    await_read_status(&server, &admin, 200);
    quorlite_alone(server.temp_dir(), &["-H", &socket, "query", "SELECT 1"]).run().expect();
}

#[test]
fn a_removal_without_a_checkpoint_survives_a_restart_without_a_leader() {
    for knows_commit in [true, false] {
        restart_after_a_removal(knows_commit);
    }
}

fn restart_after_a_removal(knows_commit: bool) {
    let mut leader = Server::fresh();
    // An empty member that has applied its whole log waits for data, and answers no read.
    leader.execute(&["CREATE TABLE t(a)"]);
    let mut replica = replica_of(&leader, "2").start();
    users(&leader, "", "perms * all").expect();
    let [boss, bob] = ["boss", "bob"].map(|name| {
        format!("{name}:{}", secret(users(&leader, "", &format!("add {name} --perms all"))))
    });
    users(&leader, "", "remove *").expect();
    await_read_status(&replica, "", 401);
    // Prevent the checkpoint record from being written, as a full disk would.
    let obstacle = replica.directory().join("db/mark.tmp");
    eventually("no checkpoint runs", SOON, || std::fs::create_dir(&obstacle).ok());
    users(&leader, &boss, "remove bob").expect();
    await_read_status(&replica, &bob, 401);
    replica.await_line("the checkpoint for the new settings failed");
    leader.kill9();
    replica.kill9();
    std::fs::remove_dir(obstacle).expect("it is empty");
    if !knows_commit {
        std::fs::remove_file(replica.directory().join("raft/watermark")).expect("it is there");
    }
    start_closed(&mut replica);
    await_read_status(&replica, &boss, 200);
    await_read_status(&replica, &bob, 401);
}

#[test]
fn a_rejoin_names_the_changes_that_the_survivor_has_missed() {
    let mut old = Server::fresh();
    let mut survivor = replica_of(&old, "2").start();
    users(&old, "", "perms * all").expect();
    for name in ["boss", "eve"] {
        users(&old, "", &format!("add {name} --perms all")).expect();
    }
    quorlite(&old, &["settings", "set", "tx-idle-timeout", "77s"]).run().expect();
    eventually("it has all", SOON, || survivor.get("/settings").text().find("1m17s"));
    survivor.kill9();
    users(&old, "", "remove eve").expect();
    quorlite(&old, &["settings", "unset", "tx-idle-timeout"]).run().expect();
    old.kill9();
    let recover = |node: &mut Server, words: &[&str]| {
        node.spawn();
        eventually(words[0], START_MAX, || {
            let ran = quorlite(node, words).run();
            (ran.status == Some(0)).then_some(ran.stderr)
        })
    };
    assert!(recover(&mut survivor, &["takeover", "--yes"]).contains("removed user may be back"));
    let (stderr, lost) =
        (recover(&mut old, &["rejoin", "-q"]), "in: setting tx-idle-timeout, user eve.");
    assert!(stderr.contains(lost) && old.log().contains(lost), "{stderr}");
}
