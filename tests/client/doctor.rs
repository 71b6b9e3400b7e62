//! Tests of `quorlite doctor`: the commands that it advises fix the problems that it reports, and
//! it detects members whose configuration files differ.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::client::program::{RunOutput, quorlite};
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Timeout for all waits. Only a failing test waits this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) fn run(node: &Server, arguments: &[&str]) -> RunOutput {
    quorlite(node, arguments).environment("QUORLITE_USER", "root:root").run()
}

/// Waits until `doctor` reports a problem that contains `words`. Returns the arguments of the
/// command that it advises.
fn advice(node: &Server, words: &str) -> String {
    eventually(words, PATIENCE, || {
        let said = run(node, &["doctor", "-q"]);
        let fix = said.stdout.lines().skip_while(|line| !line.contains(words)).nth(1)?;
        assert_eq!(said.status, Some(4));
        Some(fix.rsplit_once(": quorlite ").unwrap().1.to_owned())
    })
}

/// Runs a client command, and retries until it succeeds because the leader may change.
pub(super) fn follow(node: &Server, command: &str) {
    let arguments: Vec<_> = command.split(' ').collect();
    eventually(command, PATIENCE, || (run(node, &arguments).status == Some(0)).then_some(()));
}

/// Waits until `doctor -q` succeeds, and asserts that it prints nothing.
pub(super) fn await_silence(node: &Server) {
    let said = eventually("doctor finds nothing", PATIENCE, || {
        let said = run(node, &["doctor", "-q"]);
        println!("{}", said.stdout);
        (said.status == Some(0)).then_some(said)
    });
    assert_eq!(said.stdout + &said.stderr, "");
}

/// Atomically writes a JSON file in the node's temporary directory, and returns its path.
fn write(node: &Server, name: &str, content: &Value) -> String {
    let path = node.scratch().join(name);
    let draft = path.with_extension("draft");
    fs::write(&draft, content.to_string()).unwrap();
    fs::rename(draft, &path).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Creates the directory `nas`, and returns the configuration of a backup target in it.
fn target(node: &Server) -> Value {
    let folder = node.scratch().join("nas");
    fs::create_dir(&folder).unwrap();
    let sub = json!({"dir": folder, "name": "db.gz"});
    json!({"type": "file", "interval": "1h", "timestamp": true, "log": "1s", "sub": sub})
}

#[test]
fn its_advice_leads_to_silence_alone_and_in_a_cluster() {
    let mut first = Server::fresh();
    first.execute(&["CREATE TABLE t (a)"]);
    let url = format!("file://{}?name=db.gz&log=1s", first.scratch().join("nas").display());
    follow(&first, &advice(&first, "Backups: none are taken").replace("URL", &url));
    await_silence(&first);

    let [nas, away] = ["nas", "away"].map(|name| first.scratch().join(name));
    fs::rename(&nas, &away).unwrap();
    fs::write(&nas, "no folder").unwrap();
    let command = advice(&first, "Backups: ");
    fs::remove_file(&nas).unwrap();
    fs::rename(&away, &nas).unwrap();
    follow(&first, &command);
    await_silence(&first);

    let join = first.raft().to_string();
    let [mut second, third] =
        ["2", "3"].map(|id| Options::default().flags(&["-node-id", id, "-join", &join]).start());
    eventually("all vote", PATIENCE, || {
        (third.get("/nodes").text().matches("\"voter\":true").count() == 3).then_some(())
    });
    await_silence(&third);
    first.kill9();
    second.kill9();
    assert_eq!(advice(&third, "too few voters answer"), "takeover");
    let said = run(&third, &["doctor", "--json"]);
    let verdict: Value = serde_json::from_str(&said.stdout).unwrap();
    assert_eq!((said.status, &verdict["members"]["2"]["state"]), (Some(4), &json!("unreachable")));
}

#[test]
fn files_that_differ_are_reported_everywhere_until_they_are_mended() {
    const PROBE: &str = "/readyz?backup_max_age=1h";
    let [mut first, mut second] =
        [(); 2].map(|()| Options::default().login("root", "root").build());
    let users = |password: &str| {
        json!([
            {"username": "root", "password": "root", "perms": ["all"]},
            {"username": "fiona", "password": password, "perms": ["query"]},
        ])
    };
    let (target, join) = (target(&first), first.raft().to_string());
    let secret = write(&first, "secret", &json!("the secret that both of these nodes share"));
    let start = |node: &mut Server, more: &[&str]| {
        let (auth, backup) = (write(node, "users", &users("old")), write(node, "backup", &target));
        let flags = ["-auth", &auth, "-auto-backup", &backup, "-cluster-secret", &secret];
        node.change_flags(&[&flags, more].concat());
        node.start();
    };
    start(&mut first, &["-node-id=1"]);
    first.execute(&["CREATE TABLE t (a)"]);
    start(&mut second, &["-node-id=2", "-join", &join, "-join-as=root"]);
    let until = |what: &str, holds: &dyn Fn() -> bool| {
        eventually(what, PATIENCE, || holds().then_some(()));
    };
    until("the probe passes", &|| first.get(PROBE).status() == 200);

    let mut weaker = target.clone();
    weaker.as_object_mut().unwrap().remove("log");
    write(&second, "backup", &weaker);
    write(&second, "users", &users("new"));
    let shown = || first.get("/status?key=settings_differ").text();
    let all = ["the users differ", "node 2 keeps no archive"];
    for words in all {
        until(words, &|| first.log().contains(words) && second.log().contains(words));
        until(words, &|| shown().contains(words) && run(&first, &["nodes"]).stderr.contains(words));
    }
    until("the probe fails", &|| first.get(PROBE).text().contains("node 2 keeps no archive"));
    assert!(!first.get("/overview").text().contains("fiona"));

    write(&second, "backup", &target);
    follow(&second, &(advice(&first, "the users differ") + " --yes"));
    until("all is equal", &|| first.get("/doctor").text().contains(r#""state":"equal""#));
    until("the alarms end", &|| shown() == "[]" && first.get(PROBE).status() == 200);
    assert_eq!(all.map(|words| first.log().matches(words).count()), [1, 1]);
}

#[test]
fn a_pair_passes_beside_the_copies_of_a_cluster_until_that_writes_again() {
    let old = Server::fresh();
    let target =
        json!({"type": "file", "interval": "1h", "timestamp": true, "sub": target(&old)["sub"]});
    let back_up = |node: &Server| {
        node.execute(&["CREATE TABLE IF NOT EXISTS t (a)", "INSERT INTO t VALUES (1)"]);
        follow(node, "backups now");
    };
    let add = |node: &Server| {
        write(node, "FILE", &target);
        node.execute(&["CREATE TABLE t (a)"]);
        follow(node, "backups add FILE");
        back_up(node);
    };
    add(&old);
    let new = Server::fresh();
    add(&new);
    advice(&new, "a restore would ask");
    follow(&new, "backups claim --yes");
    let flags = ["-node-id=2", "-raft-non-voter", "-join", &new.raft().to_string()];
    await_silence(&Options::default().flags(&flags).start());
    back_up(&old);
    back_up(&new);
    advice(&new, "another cluster has written");
}

#[test]
fn a_voter_that_cannot_write_to_its_folder_is_a_problem_until_it_can() {
    let [mut first, mut second] = [(); 2].map(|()| Options::default().build());
    let [its, own] = [&first, &second].map(|node| write(node, "backup", &target(node)));
    let folder = second.scratch().join("nas");
    fs::remove_dir(&folder).unwrap();
    fs::write(&folder, "no folder").unwrap();
    first.change_flags(&["-node-id=1", "-auto-backup", &its]);
    first.start();
    let join = first.raft().to_string();
    second.change_flags(&["-node-id=2", "-raft-priority=0", "-join", &join, "-auto-backup", &own]);
    second.start();
    let words = "node 2 takes no backups";
    assert_eq!(advice(&second, words), "doctor");
    eventually(words, PATIENCE, || first.get("/status?key=settings_differ").text().find(words));
    fs::remove_file(&folder).unwrap();
    eventually("it is mended", PATIENCE, || first.get("/doctor").text().find(r#""state":"equal""#));
}

#[test]
fn a_user_that_the_file_no_longer_decides_is_a_problem_until_a_command_follows() {
    let mut node = Options::default().login("root", "root").build();
    let [root, joiner, fiona] = ["root", "node", "fiona"]
        .map(|it| json!({"username": it, "password": it, "perms": ["all"]}));
    let file = write(&node, "users", &json!([root, joiner, fiona]));
    node.change_flags(&["-auth", &file, "-join-as=node"]);
    node.start();
    follow(&node, "users perms fiona query");
    write(&node, "users", &json!([root, joiner]));
    follow(&node, &advice(&node, "has no effect").replace("NAME", "fiona"));
    follow(&node, "users remove node --force");
    fs::write(node.scratch().join("password"), "node").unwrap();
    follow(&node, &advice(&node, "-join-as").replace("NAME", "node").replace(" - ", " password "));
    let said = node.get("/doctor").text();
    assert!(!said.contains("has no effect") && !said.contains("-join-as"), "{said}");
}
