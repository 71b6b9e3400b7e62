//! Tests that nodes which started alone, lost their disks or were restored from disk images end up
//! in one cluster with all the data.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::cluster::harness::{Cluster, NetworkKind, Plan};
use crate::support::eventually;

const WAIT_MAX: Duration = Duration::from_secs(120);

const WRITE: [&str; 2] = ["CREATE TABLE t (n)", "INSERT INTO t VALUES(1)"];

fn plan(nodes: usize) -> Plan {
    Plan { nodes, network: NetworkKind::Loopback, ..Plan::default() }
}

/// Starts nodes without `-join`, so that each forms a single-node cluster.
fn lone_nodes(count: usize) -> Cluster {
    let mut cluster = Cluster::prepare(plan(count)).expect("it needs nothing");
    for _ in 0..count {
        let number = cluster.add_node();
        cluster.spawn(number);
    }
    cluster.await_all_ready(WAIT_MAX);
    cluster
}

/// Waits until these nodes are ready and hold the row.
fn await_row(cluster: &mut Cluster, numbers: &[usize]) {
    for &number in numbers {
        let node = cluster.node_mut(number);
        eventually("the node has the row", WAIT_MAX, || {
            assert_eq!(node.exit_status(), None, "node {number}");
            let response = node.get_json("/db/query?level=none&q=SELECT+n+FROM+t");
            (response["results"][0]["values"] == json!([[1]]) && node.is_ready()).then_some(())
        });
    }
}

/// Restarts a node with all nodes in `-join`, and with `-bootstrap-expect 3`.
fn restart_with_list(cluster: &mut Cluster, number: usize) {
    let all = cluster.nodes.iter().map(|node| node.advertised).collect();
    let node = cluster.node_mut(number);
    node.kill9();
    node.join = all;
    node.launch_options.flags.extend(["-bootstrap-expect", "3"].map(str::to_owned));
    cluster.spawn(number);
    let started = "node HTTP API available";
    eventually("it has started again", WAIT_MAX, || {
        assert_eq!(cluster.node_mut(number).exit_status(), None, "node {number}");
        (cluster.node(number).log_text().matches(started).count() == 2).then_some(())
    });
}

#[test]
fn empty_nodes_join_the_node_with_data_in_any_restart_order() {
    for order in [[3, 1, 2], [1, 3, 2], [1, 2, 3]] {
        let mut cluster = lone_nodes(3);
        cluster.node(3).execute(&WRITE);
        order.into_iter().for_each(|number| restart_with_list(&mut cluster, number));
        await_row(&mut cluster, &[1, 2, 3]);
    }
}

#[test]
fn empty_nodes_wait_for_a_stopped_node_that_may_have_data() {
    let mut cluster = lone_nodes(3);
    cluster.node(3).execute(&WRITE);
    cluster.kill9(3);
    restart_with_list(&mut cluster, 1);
    cluster.node(1).await_line("may have data");
    restart_with_list(&mut cluster, 2);
    restart_with_list(&mut cluster, 3);
    await_row(&mut cluster, &[1, 2, 3]);
}

#[test]
fn a_cluster_that_answers_late_is_joined_or_reported() {
    let mut cluster = lone_nodes(3);
    cluster.node(1).execute(&WRITE);
    cluster.node(3).execute(&["CREATE TABLE own (n)"]);
    cluster.kill9(1);
    for number in [2, 3] {
        cluster.kill9(number);
        cluster.node_mut(number).join = vec![cluster.node(1).advertised];
        cluster.spawn(number);
    }
    cluster.await_all_ready(WAIT_MAX);
    cluster.spawn(1);
    await_row(&mut cluster, &[2]);
    cluster.node(3).await_line("there are two clusters");
    assert_eq!(cluster.node(3).rows("SELECT count(*) FROM own"), json!([[0]]));
}

/// Replaces the disk of the first node, which has no `-join`.
fn lose_first_disk(nodes: usize) -> Cluster {
    let mut cluster = Cluster::start(plan(nodes)).expect("it needs nothing");
    cluster.node(1).execute(&WRITE);
    cluster.converge(WAIT_MAX);
    cluster.kill9(1);
    cluster.node_mut(1).wipe();
    cluster.spawn(1);
    cluster
}

#[test]
fn a_founder_with_a_new_disk_rejoins_as_a_learner() {
    let mut cluster = lose_first_disk(3);
    await_row(&mut cluster, &[1]);
    cluster.node(1).await_line("it restarts to join");
    cluster.converge(WAIT_MAX);
    assert!(cluster.node_mut(1).terminate().success(), "it is the same process");
    cluster.spawn(1);
    await_row(&mut cluster, &[1]);
    assert!(!cluster.node(1).directory().join("forgotten-2").exists(), "it begins anew once");
}

#[test]
fn a_founder_with_a_new_disk_serves_nobody_while_its_peer_has_no_majority() {
    let cluster = lose_first_disk(2);
    let (node, advice) = (cluster.node(1), "restart it with -join");
    eventually("it is not ready", WAIT_MAX, || {
        let reply = node.try_request("GET", "/readyz", b"").ok()?;
        (reply.status() == 503 && reply.text().contains(advice)).then_some(())
    });
    for (method, target, body) in [
        ("POST", "/db/execute", r#"["CREATE TABLE t (n)"]"#),
        ("POST", "/db/execute?queue", r#"["CREATE TABLE t (n)"]"#),
        ("POST", "/db/request", r#"["SELECT 1"]"#),
        ("POST", "/db/query", r#"["SELECT 1"]"#),
        ("POST", "/db/query?level=none", r#"["SELECT 1"]"#),
        ("POST", "/db/load", "CREATE TABLE t (n);"),
        ("GET", "/db/backup", ""),
    ] {
        let reply = node.request(method, target, body.as_bytes());
        let (status, text) = (reply.status(), reply.text());
        assert!(status >= 500 && text.contains(advice), "{target}: {status} {text}");
    }
}

/// Stops all nodes, and starts the founder alone with an empty disk. It then accepts a write.
fn boot_wiped_founder_first(nodes: usize) -> Cluster {
    let mut cluster = Cluster::start(plan(nodes)).expect("it needs nothing");
    cluster.node(1).execute(&WRITE);
    cluster.converge(WAIT_MAX);
    (1..=nodes).for_each(|number| _ = cluster.kill9(number));
    cluster.node_mut(1).wipe();
    cluster.spawn(1);
    eventually("it is ready", WAIT_MAX, || cluster.node(1).is_ready().then_some(()));
    cluster.node(1).execute(&["CREATE TABLE apart AS SELECT 7 AS n"]);
    cluster
}

fn await_finding(cluster: &Cluster, number: usize, words: &str) {
    eventually(words, WAIT_MAX, || {
        let reply = cluster.node(number).try_request("GET", "/doctor", b"").ok()?;
        reply.text().contains(words).then_some(())
    });
}

#[test]
fn a_wiped_founder_that_has_accepted_writes_stops_saves_them_and_rejoins() {
    let mut cluster = boot_wiped_founder_first(3);
    cluster.spawn(2);
    await_finding(&cluster, 1, "has founded a second cluster");
    let refused = cluster.node(1).request("POST", "/db/execute", br#"["DELETE FROM apart"]"#);
    assert_eq!(refused.status(), 503);
    await_finding(&cluster, 2, "a node of another cluster answers there");
    cluster.spawn(3);
    await_row(&mut cluster, &[1]);
    await_finding(&cluster, 2, "accepted them in a second cluster");
    let saved =
        rusqlite::Connection::open(cluster.node(1).directory().join("lost-writes-1.sqlite"));
    assert_eq!(saved.unwrap().query_row("SELECT n FROM apart", [], |row| row.get(0)), Ok(7));
}

#[test]
fn a_claimed_node_with_a_restore_or_a_login_keeps_serving_and_reports_it() {
    for has_login in [false, true] {
        let mut cluster = boot_wiped_founder_first(2);
        let node = cluster.node(1);
        if has_login {
            // Anonymous clients may use the data, but need a login for everything else.
            let users = cluster.temp_dir().join("users.json");
            let entry =
                json!([{ "username": "*", "perms": ["execute", "query", "status", "ready"] }]);
            std::fs::write(&users, entry.to_string()).unwrap();
            cluster.kill9(1);
            let flags = ["-auth".to_owned(), users.display().to_string()];
            cluster.node_mut(1).launch_options.flags.extend(flags);
            cluster.spawn(1);
        } else {
            let backup = node.request("GET", "/db/backup", b"").body;
            assert_eq!(node.request("POST", "/db/load", &backup).status(), 200);
        }
        cluster.spawn(2);
        await_finding(&cluster, 1, "second-cluster");
        cluster.node(1).execute(&["DELETE FROM apart"]);
    }
}

#[test]
fn an_old_copy_does_not_replace_its_stopped_original() {
    let plan = Plan { nodes: 3, network: NetworkKind::Loopback, ..Plan::steady() };
    let mut cluster = Cluster::start(plan).expect("it needs nothing");
    let leader = cluster.leader();
    let [original, third] = cluster.others(leader)[..] else { panic!("there are three") };
    let (directory, old) = (cluster.node(original).directory(), cluster.temp_dir().join("old"));
    let directory = directory.to_owned();
    cluster.kill9(original);
    assert!(Command::new("cp").arg("-a").args([&directory, &old]).status().unwrap().success());
    cluster.spawn(original);
    cluster.await_all_ready(WAIT_MAX);
    // With the third node down, the write is acknowledged only once the original has it.
    cluster.kill9(third);
    cluster.node(leader).execute(&WRITE);
    cluster.spawn(third);
    cluster.converge(WAIT_MAX);
    cluster.kill9(original);

    let spare = cluster.add_node();
    let elsewhere = cluster.node(spare).raft;
    cluster.node_mut(spare).retire();
    let node = cluster.node_mut(original);
    let home = node.raft;
    (node.raft, node.advertised) = (elsewhere, elsewhere);
    node.set_directory(&old);
    node.spawn();
    assert!(!node.await_exit(WAIT_MAX).success());
    node.await_line("it is an old copy");
    (node.raft, node.advertised) = (home, home);
    node.set_directory(&directory);
    node.spawn();
    await_row(&mut cluster, &[original]);
}

/// Writes an `-auto-restore` file whose backup has the table but no row. Returns its path.
fn restore_file(cluster: &Cluster) -> String {
    let dir = cluster.temp_dir();
    let backup = rusqlite::Connection::open(dir.join("copy.db")).expect("it opens");
    backup.execute_batch(WRITE[0]).expect("it is SQL");
    let file = dir.join("restore.json");
    let config = json!({ "type": "file", "sub": { "dir": dir, "name": "copy.db" } });
    std::fs::write(&file, config.to_string()).expect("it is written");
    file.display().to_string()
}

#[test]
fn a_founder_that_restored_a_backup_yields_to_its_cluster() {
    let mut cluster = Cluster::start(plan(3)).expect("it needs nothing");
    cluster.node(1).execute(&WRITE);
    cluster.converge(WAIT_MAX);
    let file = restore_file(&cluster);
    (1..=3).for_each(|number| _ = cluster.kill9(number));
    cluster.node_mut(1).wipe();
    cluster.node_mut(1).launch_options.flags.extend(["-auto-restore".to_owned(), file]);
    cluster.spawn(1);
    cluster.node(1).await_line("the database was restored");
    // Even after a restart, the node must remember that its data is only a restored backup.
    assert!(cluster.node_mut(1).terminate().success());
    cluster.spawn(1);
    cluster.spawn(2);
    eventually("it serves nobody", WAIT_MAX, || {
        let reply = cluster.node(1).try_request("GET", "/db/query?q=SELECT+1", b"").ok()?;
        (reply.status() == 503 && reply.text().contains("only a restored backup")).then_some(())
    });
    cluster.spawn(3);
    await_row(&mut cluster, &[1]);
    assert!(cluster.node(1).directory().join("forgotten-1/db").exists());
}

#[test]
fn a_replica_with_the_last_copy_stops_its_empty_voter_and_takes_over() {
    let mut cluster = lone_nodes(1);
    cluster.node(1).execute(&WRITE);
    let replica = cluster.add_node();
    cluster.node_mut(replica).join = vec![cluster.node(1).advertised];
    cluster.node_mut(replica).launch_options.flags.push("-raft-non-voter".to_owned());
    cluster.spawn(replica);
    await_row(&mut cluster, &[replica]);
    cluster.kill9(1);
    cluster.node_mut(1).wipe();
    cluster.spawn(1);
    eventually("it names the way out", WAIT_MAX, || {
        let reply = cluster.node(1).try_request("GET", "/readyz", b"").ok()?;
        (reply.status() == 503 && reply.text().contains("quorlite takeover")).then_some(())
    });
    cluster.node(replica).await_line("quorlite takeover");
    assert!(!cluster.node(replica).log_text().contains("was removed"));
    cluster.node(replica).request("POST", "/takeover", b"");
    await_row(&mut cluster, &[1, replica]);
}

#[test]
fn a_node_that_waits_for_its_cluster_answers_no_read() {
    let mut cluster = Cluster::prepare(plan(2)).expect("it needs nothing");
    let (away, number) = (cluster.add_node(), cluster.add_node());
    cluster.node_mut(number).join = vec![cluster.node(away).advertised];
    cluster
        .node_mut(number)
        .launch_options
        .flags
        .extend(["-bootstrap-expect", "2"].map(str::to_owned));
    cluster.spawn(number);
    cluster.node(number).await_line("node HTTP API available");
    for target in ["/db/query?level=none&q=SELECT+n+FROM+t", "/db/backup?noleader"] {
        let reply = cluster.node(number).request("GET", target, b"");
        let (status, text) = (reply.status(), reply.text());
        assert!(status >= 500 && text.contains("cluster's data yet"), "{target}: {status} {text}");
    }
}

#[test]
fn two_wiped_nodes_that_formed_a_cluster_yield_even_after_a_restart() {
    let mut cluster = Cluster::start(plan(3)).expect("it needs nothing");
    cluster.node(1).execute(&WRITE);
    cluster.converge(WAIT_MAX);
    (1..=3).for_each(|number| _ = cluster.kill9(number));
    for number in [1, 2] {
        cluster.node_mut(number).wipe();
        cluster.spawn(number);
        eventually("it is ready", WAIT_MAX, || cluster.node(number).is_ready().then_some(()));
    }
    cluster.spawn(3);
    for number in [1, 2] {
        let claim = cluster.node(number).directory().join("claimed");
        eventually("it remembers the claim", WAIT_MAX, || claim.exists().then_some(()));
        let reply = cluster.node(number).request("GET", "/db/query?level=none&q=SELECT+1", b"");
        assert!(reply.status() == 503 && reply.text().contains("is empty"), "{}", reply.text());
    }
    cluster.node(3).request("POST", "/takeover", b"");
    await_row(&mut cluster, &[1, 2, 3]);
}

#[test]
fn a_node_of_another_cluster_takes_no_forwarded_write() {
    let cluster = lone_nodes(1);
    let mut peer = std::net::TcpStream::connect(cluster.node(1).raft).unwrap();
    let body = json!(WRITE).to_string();
    let request = format!(
        "POST /forward/db/execute HTTP/1.0\r\nX-QUORLITE-CLUSTER: other\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    std::io::Write::write_all(&mut peer, request.as_bytes()).unwrap();
    let answer = std::io::read_to_string(peer).unwrap();
    assert!(answer.contains(" 421 "), "{answer}");
    assert_eq!(cluster.node(1).rows("SELECT count(*) FROM sqlite_schema"), json!([[0]]));
}

#[test]
fn a_node_notices_that_the_others_were_restored_from_images() {
    restore_two_from_images(0);
}

#[test]
fn two_restored_nodes_continue_even_if_the_third_wins_an_election() {
    // Each start raises the term and adds entries, so the node's log is both newer and longer.
    restore_two_from_images(5);
}

/// Restores nodes 1 and 2 from disk images and writes to them. Node 3 has seen `restarts` more
/// starts of the cluster, and must save the write that the other two have lost.
fn restore_two_from_images(restarts: usize) {
    let mut cluster = Cluster::start(plan(3)).expect("it needs nothing");
    cluster.node(1).execute(&WRITE[..1]);
    cluster.converge(WAIT_MAX);
    let images = [1, 2].map(|number| cluster.temp_dir().join(format!("image-{number}")));
    (1..=3).for_each(|number| _ = cluster.kill9(number));
    for (number, image) in (1..).zip(&images) {
        let directory = cluster.node(number).directory();
        let copied = Command::new("cp").arg("-a").args([directory, image]).status();
        assert!(copied.unwrap().success(), "the image is taken");
    }
    for round in 0..=restarts {
        (1..=3).for_each(|number| cluster.spawn(number));
        cluster.await_all_ready(WAIT_MAX);
        cluster.node(1).execute(&["DELETE FROM t", "INSERT INTO t VALUES(2)"]);
        cluster.node(1).execute(&[&format!("PRAGMA user_version = {round}")]);
        cluster.converge(WAIT_MAX);
        (1..=3).for_each(|number| _ = cluster.kill9(number));
    }
    for (number, image) in (1..).zip(&images) {
        cluster.node_mut(number).set_directory(image);
        // With priority 0 on the others, node 3 campaigns first, even after each election that it
        // wins.
        let flags = &mut cluster.node_mut(number).launch_options.flags;
        flags.extend(["-raft-priority", "0"].map(str::to_owned));
        cluster.spawn(number);
    }
    eventually("they have a leader", WAIT_MAX, || cluster.node(1).is_ready().then_some(()));
    cluster.node(1).execute(&["INSERT INTO t VALUES(3)"]);
    cluster.node(1).execute(&["UPDATE t SET n = 1"]);
    await_row(&mut cluster, &[1, 2]);
    cluster.spawn(3);
    await_row(&mut cluster, &[3]);
    assert_eq!(lost_value(&cluster, 3), 2, "node 3 has kept the lost write");
}

/// Takes a disk image of node 1, and restarts the node.
fn take_image(cluster: &mut Cluster) -> PathBuf {
    let image = cluster.temp_dir().join("image");
    cluster.node_mut(1).terminate();
    let directory = cluster.node(1).directory();
    let copied = Command::new("cp").arg("-a").args([directory, &image]).status();
    assert!(copied.unwrap().success(), "the image is taken");
    cluster.spawn(1);
    cluster.await_all_ready(WAIT_MAX);
    image
}

/// Kills all nodes, and starts only node 1, from the image.
fn restart_from_image(cluster: &mut Cluster, image: &Path) {
    (1..=cluster.nodes.len()).for_each(|number| _ = cluster.kill9(number));
    cluster.node_mut(1).set_directory(image);
    cluster.spawn(1);
    eventually("it leads", WAIT_MAX, || cluster.node(1).is_ready().then_some(()));
}

fn join_first(cluster: &mut Cluster, flags: &[&str]) {
    let number = cluster.add_node();
    cluster.node_mut(number).join = vec![cluster.node(1).advertised];
    cluster.node_mut(number).launch_options.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    cluster.spawn(number);
    cluster.await_all_ready(WAIT_MAX);
}

fn lost_value(cluster: &Cluster, number: usize) -> i64 {
    let file = cluster.node(number).directory().join("lost-writes-1.sqlite");
    let kept = rusqlite::Connection::open(file).unwrap();
    kept.query_row("SELECT n FROM t", [], |row| row.get(0)).unwrap()
}

#[test]
fn a_replica_notices_that_its_voter_was_restored_and_overtook_it() {
    let mut cluster = lone_nodes(1);
    cluster.node(1).execute(&WRITE[..1]);
    join_first(&mut cluster, &["-raft-non-voter"]);
    let image = take_image(&mut cluster);
    cluster.node(1).execute(&["INSERT INTO t VALUES(2)"]);
    cluster.converge(WAIT_MAX);
    let lost_term = cluster.role(1).unwrap().1;
    restart_from_image(&mut cluster, &image);
    assert_eq!(cluster.role(1).unwrap().1, lost_term, "the term is used twice");
    cluster.node(1).execute(&["INSERT INTO t VALUES(3)"]);
    cluster.node(1).execute(&["UPDATE t SET n = 1"]);
    cluster.spawn(2);
    await_row(&mut cluster, &[1, 2]);
    assert_eq!(lost_value(&cluster, 2), 2);
}

#[test]
fn an_image_from_before_the_others_joined_does_not_stay_a_second_leader() {
    let mut cluster = lone_nodes(1);
    cluster.node(1).execute(&WRITE[..1]);
    let image = take_image(&mut cluster);
    // The write that will be lost gets the same term and index as this write.
    cluster.node(1).execute(&WRITE[1..]);
    (0..2).for_each(|_| join_first(&mut cluster, &[]));
    for node in &cluster.nodes {
        eventually("it knows that all vote", WAIT_MAX, || {
            let listed = node.get_json("/nodes?ver=2");
            let voters = listed["nodes"].as_array()?.iter().filter(|node| node["voter"] == true);
            (voters.count() == 3).then_some(())
        });
    }
    restart_from_image(&mut cluster, &image);
    cluster.node(1).execute(&["INSERT INTO t VALUES(2)"]);
    (2..=3).for_each(|number| cluster.spawn(number));
    await_row(&mut cluster, &[1, 2, 3]);
    assert_eq!(lost_value(&cluster, 1), 2);
}
