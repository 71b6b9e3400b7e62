//! Tests the Raft port of a cluster that requires a login: strangers get nothing, and members need
//! no further flags.

use std::net::TcpListener;

use serde_json::{Value, json};

use crate::client::program::{RunOutput, quorlite_alone};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::node::Node;
use crate::support::client::{Client, Reply};
use crate::support::eventually;
use crate::support::member::{PROOF_HEADER, key_file, proof};
use crate::support::server::{basic, run};

const MEMBERSHIP_CALLS: [&str; 5] = ["join", "notify", "claim", "recall", "leave"];

/// The other calls except `hello` and `info`. The last one stands for calls that are added later.
const OTHER_CALLS: &str = "greet rank digest page sound body state offer delta ticket work trial \
    founder backups cdc secret in-effect settings flush rollback past overview future";

const OTHER_PATHS: &str = "/raft/message /raft/body /raft/snapshot /forward/db/query?q=SELECT+1 \
    /forward/db/execute /forward/db/backup /forward/v3/pipeline /forward/users /status /";

const ADMIN: &str = "admin:a long password";

/// Runs the client against a node. `login` may be empty.
fn client(cluster: &Cluster, number: usize, login: &str, words: &[&str]) -> RunOutput {
    let host = cluster.node(number).http.to_string();
    let call = quorlite_alone(cluster.temp_dir(), &[&["-H", &host], words].concat());
    call.environment("QUORLITE_USER", login).input("a long password\n").run()
}

/// Adds an administrator, and leaves to `*` only what the harness needs.
pub(super) fn require_login(cluster: &Cluster) {
    let leader = cluster.leader();
    let add = ["users", "add", "admin", "--perms", "all", "--new-password-file", "-"];
    client(cluster, leader, "", &add).expect();
    client(cluster, leader, ADMIN, &["users", "perms", "*", "ready,status"]).expect();
}

fn ask(node: &Node, path: &str, headers: &[(&str, &str)], body: &Value) -> Reply {
    let mut client = Client::connect(node.raft).expect("it listens");
    client.request("POST", path, headers, body.to_string().as_bytes()).expect("it answers")
}

/// Whether `node` admits a caller that has the key in the data directory of `owner`.
pub(super) fn has_access(owner: &Node, node: &Node) -> bool {
    let proof = proof(owner.directory(), node.raft);
    ask(node, "/node/offer", &[(PROOF_HEADER, &proof)], &Value::Null).status() == 200
}

/// Checks that the key of `removed` lets it neither read, write nor join at `node`.
fn assert_revoked(removed: &Node, node: &Node) {
    eventually("the key is revoked", CONVERGE_MAX, || (!has_access(removed, node)).then_some(()));
    let proof = proof(removed.directory(), node.raft);
    let member = ask(node, "/node/info", &[], &Value::Null).json()["member"].clone();
    let claim = json!({ "member": member, "known": true, "left": true });
    let status = |path: &str| ask(node, path, &[(PROOF_HEADER, &proof)], &claim).status();
    assert!(OTHER_CALLS.split(' ').all(|call| status(&format!("/node/{call}")) == 403));
    assert!(OTHER_PATHS.split(' ').all(|path| status(path) == 403));
    assert!(MEMBERSHIP_CALLS.iter().all(|call| status(&format!("/node/{call}")) == 401));
}

/// Lets the node `number` join with a new login.
fn allow_join(cluster: &mut Cluster, number: usize) {
    let file = cluster.temp_dir().join("node.password");
    if !file.exists() {
        let add = ["users", "add", "node", "--perms", "join"];
        std::fs::write(&file, client(cluster, cluster.leader(), ADMIN, &add).expect()).unwrap();
    }
    let flags = ["-join-as", "node", "-join-password-file", file.to_str().unwrap()];
    cluster.node_mut(number).launch_options.flags.extend(flags.map(str::to_owned));
    cluster.node_mut(number).join_attempts = 100;
}

fn remove(cluster: &Cluster, number: usize) {
    eventually("the node is removed", CONVERGE_MAX, || {
        let words = ["remove", &cluster.node(number).id()];
        let output = client(cluster, cluster.current_leader()?, ADMIN, &words);
        (output.status == Some(0)).then_some(())
    });
}

pub(super) fn await_closed(node: &Node) {
    eventually(&format!("{} refuses strangers", node.id()), CONVERGE_MAX, || {
        let reply = Client::connect(node.raft).ok()?.request("POST", "/node/offer", &[], b"null");
        (reply.ok()?.status() == 403).then_some(())
    });
}

/// Waits until a write through this node is visible in its own database.
pub(super) fn await_working(cluster: &Cluster, number: usize) {
    let (node, (name, password)) = (cluster.node(number), ADMIN.split_once(':').unwrap());
    let login = basic(name, password);
    let succeeds = |target: &str, sql: &str| {
        let headers = [("Authorization", &*login), ("Content-Type", "application/json")];
        let body = json!([sql]).to_string();
        let reply =
            Client::connect(node.http).ok()?.request("POST", target, &headers, body.as_bytes());
        reply.ok()?.is_success().then_some(())
    };
    let table = format!("t{}", quorlite::common::os::random_name());
    eventually(&format!("{} works", node.id()), CONVERGE_MAX, || {
        succeeds("/db/execute", &format!("CREATE TABLE IF NOT EXISTS {table}(v)"))?;
        succeeds("/db/query?level=none", &format!("SELECT * FROM {table}"))
    });
}

fn await_voters(cluster: &Cluster, count: usize) {
    eventually(&format!("{count} reachable voters"), CONVERGE_MAX, || {
        let listed = cluster.node(cluster.current_leader()?).get_json("/nodes?ver=2");
        let is_good = |node: &&Value| node["voter"] == true && node["reachable"] == true;
        (listed["nodes"].as_array()?.iter().filter(is_good).count() == count).then_some(())
    });
}

fn assert_join_is_refused(cluster: &mut Cluster, number: usize) {
    cluster.node_mut(number).join = vec![cluster.node(cluster.leader()).advertised];
    cluster.node_mut(number).join_attempts = 2;
    cluster.spawn(number);
    assert!(!cluster.node_mut(number).await_exit(CONVERGE_MAX).success());
    cluster.node(number).await_line("-join-password-file FILE");
}

#[test]
fn a_stranger_gets_nothing_from_any_endpoint() {
    let cluster = Cluster::start(Plan { nodes: 2, ..Plan::steady() }).unwrap();
    require_login(&cluster);
    let trap = TcpListener::bind("127.0.0.1:0").unwrap();
    trap.set_nonblocking(true).unwrap();
    for (node, other) in [(1, 2), (2, 1)].map(|(a, b)| (cluster.node(a), cluster.node(b))) {
        await_closed(node);
        // All that a stranger can learn is enough to claim a member's id and address.
        let info = ask(other, "/node/info", &[], &Value::Null).json();
        assert!(info["member"].is_object() && info["extensions"].is_null(), "{info}");
        let name = info["cluster"].as_str().unwrap();
        let seed = key_file(other.directory())["seed"].to_string();
        assert!(!info.to_string().contains(&seed));
        let takeover =
            json!({ "cluster": name, "history": "x", "raft": trap.local_addr().unwrap() });
        assert_eq!(ask(node, "/node/info", &[], &takeover).status(), 200);

        let claim =
            json!({ "member": info["member"], "cluster": name, "known": true, "left": true });
        let (guess, login) =
            (format!("{name}:{}", "0".repeat(32)), basic("admin", "a long password"));
        // This is what a removed node learns if a member calls it.
        let replayed = proof(node.directory(), other.raft);
        let guesses =
            [("x-quorlite-key", &*guess), ("x-quorlite-secret", "x"), (PROOF_HEADER, &replayed)];
        let paths = OTHER_CALLS.split(' ').map(|call| format!("/node/{call}"));
        for path in paths.chain(OTHER_PATHS.split(' ').map(str::to_owned)) {
            for headers in [&[][..], &guesses, &[("Authorization", &login)]] {
                let reply = ask(node, &path, headers, &claim);
                assert!(reply.status() == 403 && reply.text().contains("not a member"), "{path}");
            }
        }
        for call in MEMBERSHIP_CALLS {
            for headers in [&[][..], &guesses] {
                assert_eq!(
                    ask(node, &format!("/node/{call}"), headers, &claim).status(),
                    401,
                    "{call}"
                );
            }
        }
        assert!(has_access(other, node));
    }
    await_working(&cluster, 2);
    await_voters(&cluster, 2);
    assert!(trap.accept().is_err(), "a node has called the stranger");
}

#[test]
fn members_that_were_offline_have_moved_or_lost_their_disk_need_no_login() {
    let mut cluster = Cluster::start(Plan::default()).unwrap();
    cluster.node_mut(3).terminate();
    require_login(&cluster);
    cluster.move_node(3);
    cluster.spawn(3);
    await_working(&cluster, 3);
    // Node 1 has no `-join`, so its cluster has to recall it.
    for number in [2, 1] {
        await_voters(&cluster, 3);
        cluster.kill9(number);
        cluster.node_mut(number).wipe();
        cluster.spawn(number);
        await_closed(cluster.node(number));
        await_working(&cluster, number);
    }
    await_voters(&cluster, 3);
    cluster.kill9(2);
    std::fs::write(cluster.node(2).directory().join("member.key"), "damaged").unwrap();
    cluster.spawn(2);
    await_closed(cluster.node(2));
    await_working(&cluster, 2);

    // No leader can record the new keys before the members have recognised each other.
    for node in &mut cluster.nodes {
        node.kill9();
        std::fs::remove_file(node.directory().join("member.key")).unwrap();
    }
    (1..=3).for_each(|number| cluster.spawn(number));
    (1..=3).for_each(|number| await_working(&cluster, number));
    cluster.nodes.iter().for_each(await_closed);
}

#[test]
fn a_removed_node_has_no_access_also_after_a_restart_and_a_takeover() {
    let mut cluster = Cluster::start(Plan::default()).unwrap();
    require_login(&cluster);
    await_closed(cluster.node(1));
    assert!(has_access(cluster.node(3), cluster.node(1)));
    remove(&cluster, 3);
    cluster.node(3).await_line("this node has been removed from its cluster");
    for number in [1, 2] {
        assert_revoked(cluster.node(3), cluster.node(number));
    }
    for number in [1, 2] {
        cluster.kill9(number);
    }
    cluster.spawn(2);
    await_closed(cluster.node(2));
    assert!(!has_access(cluster.node(3), cluster.node(2)));
    eventually("the node takes over", CONVERGE_MAX, || {
        (client(&cluster, 2, ADMIN, &["takeover", "--yes"]).status == Some(0)).then_some(())
    });
    await_working(&cluster, 2);
    assert_revoked(cluster.node(3), cluster.node(2));
    assert!(has_access(cluster.node(1), cluster.node(2)), "it may still rejoin");
    remove(&cluster, 1);
    assert_revoked(cluster.node(1), cluster.node(2));
}

#[test]
fn a_lagging_member_follows_a_cluster_in_which_it_knows_nobody() {
    let mut cluster = Cluster::start(Plan::default()).unwrap();
    require_login(&cluster);
    await_working(&cluster, 3);
    cluster.node_mut(3).terminate();
    for old in [1, 2] {
        let new = cluster.add_node();
        cluster.node_mut(new).join = vec![cluster.node(cluster.leader()).advertised];
        allow_join(&mut cluster, new);
        cluster.spawn(new);
        await_voters(&cluster, 3);
        remove(&cluster, old);
        cluster.kill9(old);
    }
    cluster.spawn(3);
    await_working(&cluster, 3);
    assert_revoked(cluster.node(1), cluster.node(3));
}

#[test]
fn a_node_that_leaves_at_its_shutdown_returns_until_it_is_removed() {
    let mut cluster = Cluster::start(Plan { nodes: 2, ..Plan::steady() }).unwrap();
    require_login(&cluster);
    cluster.node_mut(2).terminate();
    cluster.node_mut(2).launch_options.flags.push("-raft-cluster-remove-shutdown".to_owned());
    for _ in 0..2 {
        cluster.spawn(2);
        await_working(&cluster, 2);
        await_voters(&cluster, 2);
        cluster.node_mut(2).terminate();
        await_working(&cluster, 1);
    }
    remove(&cluster, 2);
    assert_revoked(cluster.node(2), cluster.node(1));
}

#[test]
fn a_new_or_removed_node_joins_only_with_a_login() {
    let mut cluster = Cluster::start(Plan::steady()).unwrap();
    let leader = cluster.leader();
    let removed = cluster.others(leader)[1];
    require_login(&cluster);
    cluster.node_mut(removed).terminate();
    client(&cluster, leader, ADMIN, &["remove", &cluster.node(removed).id()]).expect();
    assert_eq!(run(&["forget", cluster.node(removed).directory().to_str().unwrap()]).0, Some(0));
    let new = cluster.add_node();
    assert_join_is_refused(&mut cluster, new);
    assert_join_is_refused(&mut cluster, removed);

    allow_join(&mut cluster, new);
    cluster.spawn(new);
    await_voters(&cluster, 3);
    await_working(&cluster, new);
    await_closed(cluster.node(new));

    // Readmission must not make a copy of the removed node's disk valid again.
    let old_key = key_file(cluster.node(removed).directory())["seed"].clone();
    allow_join(&mut cluster, removed);
    cluster.spawn(removed);
    await_working(&cluster, removed);
    eventually("the node has a new key", CONVERGE_MAX, || {
        (key_file(cluster.node(removed).directory())["seed"] != old_key).then_some(())
    });

    let is_reported = || {
        let report = client(&cluster, new, ADMIN, &["doctor", "--json"]).stdout;
        assert!(report.contains("Majority"), "{report}");
        report.contains("cannot-join")
    };
    assert!(!is_reported(), "the user that the node has just joined as is reported");
    client(&cluster, new, ADMIN, &["users", "remove", "node", "--force"]).expect();
    eventually("doctor reports the removed user", CONVERGE_MAX, || is_reported().then_some(()));
}
