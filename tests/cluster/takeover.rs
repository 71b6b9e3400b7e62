//! Tests `quorlite takeover` and `quorlite rejoin`. After the majority is lost, a takeover makes
//! one surviving node a cluster of its own. The other nodes must stop serving once they learn of
//! it, until `rejoin` saves their data and adds them to the new cluster.

mod backups;

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::backups::test_target::TestTarget;
use crate::client::program::{RunOutput, quorlite_alone};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::links::Rule;
use crate::support::eventually;

const ALL: &str = "SELECT name FROM t ORDER BY name";

fn quorlite(cluster: &Cluster, number: usize, words: &[&str]) -> RunOutput {
    let address = cluster.node(number).http.to_string();
    quorlite_alone(cluster.temp_dir(), &[&["-H", &address], words].concat()).run()
}

fn insert(cluster: &Cluster, number: usize, name: &str) {
    let sql = format!("INSERT OR IGNORE INTO t VALUES ('{name}')");
    eventually("a write is accepted", CONVERGE_MAX, || {
        cluster.try_write(number, &sql).then_some(())
    });
}

/// Writes the row `both`, and waits until every node has it.
fn fill(mut cluster: Cluster) -> Cluster {
    let sql = "CREATE TABLE IF NOT EXISTS t (name TEXT PRIMARY KEY)";
    eventually("there is a table", CONVERGE_MAX, || cluster.try_write(1, sql).then_some(()));
    insert(&cluster, 1, "both");
    cluster.converge(CONVERGE_MAX);
    cluster
}

fn voters(nodes: usize) -> Cluster {
    fill(Cluster::start(Plan { nodes, ..Plan::default() }).expect("proxies need no rights"))
}

fn cut(cluster: &Cluster) {
    cluster.links().set_all(cluster.nodes.len(), Rule { is_cut: true, ..Rule::default() });
}

/// Runs `takeover`, retrying while the node still believes that a majority answers. Returns its
/// stderr.
fn take_over(cluster: &Cluster, number: usize) -> String {
    eventually("the node takes over", CONVERGE_MAX, || {
        let output = quorlite(cluster, number, &["takeover", "--yes"]);
        assert!(output.status == Some(0) || output.stderr.contains("a majority"), "{output:?}");
        (output.status == Some(0)).then_some(output.stderr)
    })
}

/// Waits until the node reports `reason` for not being ready, and checks that it refuses reads and
/// writes.
fn await_stopped(cluster: &Cluster, number: usize, reason: &str) {
    let node = cluster.node(number);
    eventually("the node knows of the takeover", CONVERGE_MAX, || {
        let reply = node.try_request("GET", "/readyz", b"").ok()?;
        (reply.status() == 503 && reply.text().contains(reason)).then_some(())
    });
    node.await_line(reason);
    let listed = quorlite(cluster, number, &["nodes"]);
    assert!(listed.status == Some(0) && listed.stderr.contains(reason), "{listed:?}");
    assert_eq!(listed.stderr.lines().count(), 1, "{listed:?}");
    let overview = node.get_json("/overview");
    for field in [&overview["superseded"], &overview["members"][&node.id()]["not_ready"]] {
        assert!(field.as_str().is_some_and(|text| text.contains(reason)), "{overview}");
    }
    quorlite(cluster, number, &["execute", "INSERT INTO t VALUES ('refused')"]).fails(4, reason);
    let levels = ["weak", "linearizable", "strong", "none&freshness=1h"];
    let reads = levels.map(|level| format!("/db/query?level={level}"));
    for target in reads.iter().map(String::as_str).chain(["/db/execute?queue&noleader"]) {
        let reply = node.request("POST", target, json!([ALL]).to_string().as_bytes());
        assert!(
            reply.status() == 503 && reply.text().contains(reason),
            "{target}: {}",
            reply.text()
        );
    }
}

/// Runs `rejoin`, and returns the rows in the file to which the node saved its old data.
fn rejoin(cluster: &Cluster, number: usize) -> Vec<String> {
    names_in(Path::new(quorlite(cluster, number, &["rejoin"]).expect().trim_end()))
}

fn names_in(file: &Path) -> Vec<String> {
    let database = rusqlite::Connection::open(file).expect("it is a database");
    let mut query = database.prepare(ALL).expect("it has the table");
    query.query_map([], |row| row.get(0)).and_then(Iterator::collect).expect("it can be read")
}

fn assert_all_have(cluster: &mut Cluster, names: &[&str]) {
    cluster.converge(CONVERGE_MAX);
    let rows: Value = names.iter().map(|name| json!([name])).collect();
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        assert_eq!(node.rows(ALL), rows, "{}", node.id());
    }
}

#[test]
fn no_lock_runs_its_command_within_a_lease_after_a_takeover() {
    let mut cluster = voters(2);
    cluster.kill9(1);
    take_over(&cluster, 2);
    quorlite(&cluster, 2, &["lock", "x", "--lease", "6s", "--", "true"]).expect();
    let reply = cluster.node(2).request("GET", "/db/query?watch=1s&q=SELECT+1", b"");
    assert!(reply.header("X-QUORLITE-REPLACED").parse::<u64>().unwrap() >= 5900);
}

#[test]
fn a_founder_with_a_new_disk_rejoins_after_a_takeover() {
    let mut cluster = voters(2);
    cluster.kill9(1);
    take_over(&cluster, 2);
    cluster.kill9(2);
    cluster.node_mut(1).wipe();
    cluster.spawn(1);
    eventually("it is a cluster of its own", CONVERGE_MAX, || {
        cluster.node(1).is_ready().then_some(())
    });
    cluster.spawn(2);
    insert(&cluster, 2, "later");
    eventually("it is called back", CONVERGE_MAX, || {
        let rows = cluster.node(1).get_json("/db/query?level=none&q=SELECT+count(*)+FROM+t");
        (rows["results"][0]["values"] == json!([[2]])).then_some(())
    });
    assert_all_have(&mut cluster, &["both", "later"]);
}

#[test]
fn one_of_two_is_lost_and_regained() {
    let mut cluster = voters(2);
    let listed = quorlite(&cluster, 2, &["nodes"]);
    assert!(listed.status == Some(0) && listed.stderr.contains("warning: this"), "{listed:?}");
    quorlite(&cluster, 2, &["takeover", "--yes"]).fails(1, "a majority of the voters answers");
    quorlite(&cluster, 2, &["rejoin"]).fails(1, "nothing to rejoin");

    cluster.kill9(1);
    quorlite(&cluster, 2, &["takeover"]).fails(2, "It has every committed write");
    assert!(!cluster.node(2).is_ready(), "nothing was changed");
    take_over(&cluster, 2);
    assert!(cluster.node_mut(2).exit_status().is_none(), "it is the same process");
    cluster.kill9(2);
    cluster.spawn(2);
    insert(&cluster, 2, "later");
    assert_eq!(quorlite(&cluster, 2, &["nodes"]).stderr, "", "one node gets no warning");
    quorlite(&cluster, 2, &["takeover", "--yes"]).fails(1, "a cluster of its own already");

    let term = cluster.role(2);
    cluster.spawn(1);
    await_stopped(&cluster, 1, "node n2 has taken over");
    quorlite(&cluster, 1, &["takeover", "--yes"]).fails(1, "run `quorlite rejoin` here");
    // The first node has no -join.
    assert_eq!(rejoin(&cluster, 1), ["both"]);
    assert_eq!(cluster.role(2), term, "the survivor was not disturbed");
    for number in [1, 2] {
        cluster.kill9(number);
        cluster.spawn(number);
    }
    insert(&cluster, 1, "together");
    assert_all_have(&mut cluster, &["both", "later", "together"]);
}

#[test]
fn a_kill_only_delays_an_accepted_takeover_or_rejoin() {
    let mut cluster = voters(2);
    let request_and_kill = |cluster: &mut Cluster, number, target| {
        eventually("the order is accepted", CONVERGE_MAX, || {
            (cluster.node(number).request("POST", target, b"").status() == 202).then_some(())
        });
        cluster.kill9(number);
        cluster.spawn(number);
    };
    cluster.kill9(2);
    request_and_kill(&mut cluster, 1, "/takeover");
    insert(&cluster, 1, "later");
    cluster.spawn(2);
    await_stopped(&cluster, 2, "node n1 has taken over");
    request_and_kill(&mut cluster, 2, "/rejoin");
    assert_all_have(&mut cluster, &["both", "later"]);
    assert_eq!(names_in(&cluster.node(2).directory().join("before-rejoin-1.sqlite")), ["both"]);
}

#[test]
fn a_partitioned_voter_stops_and_the_timelines_stay_separate() {
    let mut cluster = Cluster::prepare(Plan::default()).expect("proxies need no rights");
    let path = |name: &str| cluster.temp_dir().join(name).display().to_string();
    let (backups, archive) = (path("backups"), path("backups.json"));
    let sub = json!({ "dir": backups, "name": "db" });
    let plan =
        json!({ "type": "file", "sub": sub, "interval": "24h", "timestamp": true, "log": "1s" });
    fs::write(&archive, plan.to_string()).unwrap();
    for number in [1, 2] {
        cluster.add_node();
        let flags = ["-auto-backup", &archive].map(str::to_owned);
        cluster.node_mut(number).launch_options.flags.extend(flags);
    }
    cluster.node_mut(2).launch_options.flags.push("-raft-non-voter".to_owned());
    cluster.node_mut(2).join = vec![cluster.node(1).advertised];
    cluster.spawn(1);
    cluster.spawn(2);
    let mut cluster = fill(cluster);
    let await_archived = |cluster: &Cluster, position: usize, rows: &str| {
        eventually("the timeline has its own rows", CONVERGE_MAX, || {
            let list = fs::read_to_string(format!("{backups}/db.log/timelines")).ok()?;
            let timeline = format!("--timeline={}", list.lines().nth(position)?);
            let words = ["query", "-f", "csv", "--from", &archive, &timeline, "--exact", ALL];
            (quorlite_alone(cluster.temp_dir(), &words).run().stdout == rows).then_some(())
        });
    };
    await_archived(&cluster, 0, "name\nboth\n");

    cut(&cluster);
    assert!(take_over(&cluster, 2).contains("the other side accepts writes until"));
    insert(&cluster, 1, "old");
    insert(&cluster, 2, "new");
    await_archived(&cluster, 0, "name\nboth\nold\n");
    await_archived(&cluster, 1, "name\nboth\nnew\n");

    cluster.heal_network();
    await_stopped(&cluster, 1, "node n2 has taken over");
    // After a restart node 1 still remembers the takeover, although it is a majority by itself and
    // no peer answers.
    cluster.node_mut(2).terminate();
    cluster.kill9(1);
    cluster.spawn(1);
    await_stopped(&cluster, 1, "node n2 has taken over");
    quorlite(&cluster, 1, &["rejoin"]).fails(1, "no leader answers at");
    cluster.spawn(2);
    insert(&cluster, 2, "new");
    assert_eq!(rejoin(&cluster, 1), ["both", "old"]);
    assert_all_have(&mut cluster, &["both", "new"]);
}

#[test]
fn two_takeovers_stop_both_nodes_until_one_is_chosen() {
    let mut cluster = voters(2);
    let (cdc, events) = (cluster.temp_dir().join("cdc.json"), cluster.temp_dir().join("events"));
    let endpoint = json!({ "endpoint": "exec", "command": format!("cat >> {}", events.display()) });
    fs::write(&cdc, endpoint.to_string()).unwrap();
    for number in [1, 2] {
        cluster.kill9(number);
        let flags = ["-cdc-config".to_owned(), cdc.display().to_string()];
        cluster.node_mut(number).launch_options.flags.extend(flags);
        cluster.spawn(number);
    }
    cluster.converge(CONVERGE_MAX);
    cut(&cluster);
    for (number, name) in [(1, "first"), (2, "second")] {
        take_over(&cluster, number);
        insert(&cluster, number, name);
    }
    let histories = ["first", "second"].map(|name| {
        eventually("the event is delivered with a history", CONVERGE_MAX, || {
            let all = fs::read_to_string(&events).ok()?;
            let batch: Value = all.lines().find(|line| line.contains(name))?.parse().ok()?;
            batch["history"].as_str().map(str::to_owned)
        })
    });
    assert_ne!(histories[0], histories[1]);
    cluster.heal_network();
    for number in [1, 2] {
        await_stopped(&cluster, number, "have both taken over");
    }
    quorlite(&cluster, 2, &["rejoin"]).fails(1, "first run `quorlite takeover` again");
    take_over(&cluster, 1);
    assert_eq!(rejoin(&cluster, 2), ["both", "second"]);
    assert_all_have(&mut cluster, &["both", "first"]);
}

#[test]
fn a_mistaken_takeover_is_outranked_by_one_that_knows_of_it() {
    let mut cluster = voters(2);
    cut(&cluster);
    take_over(&cluster, 2);
    insert(&cluster, 2, "mistake");
    cluster.heal_network();
    await_stopped(&cluster, 1, "node n2 has taken over");
    cluster.kill9(2);
    assert!(take_over(&cluster, 1).contains("is missing all writes that node n2"));
    cluster.spawn(2);
    await_stopped(&cluster, 2, "node n1 has taken over");
    assert_eq!(rejoin(&cluster, 2), ["both", "mistake"]);
    assert_all_have(&mut cluster, &["both"]);
}

#[test]
fn the_rest_of_a_minority_follows_the_survivor() {
    let mut cluster = voters(4);
    cluster.kill9(1);
    quorlite(&cluster, 4, &["takeover", "--yes"]).fails(1, "a majority of the voters answers");
    cluster.kill9(2);
    let (survivor, other) = eventually("the longer log takes over", CONVERGE_MAX, || {
        let takes_over = |number| quorlite(&cluster, number, &["takeover", "-y"]).status == Some(0);
        [(3, 4), (4, 3)].into_iter().find(|(number, _)| takes_over(*number))
    });
    insert(&cluster, survivor, "later");
    await_stopped(&cluster, other, "has taken over");
    assert_eq!(rejoin(&cluster, other), ["both"]);
    assert_all_have(&mut cluster, &["both", "later"]);
}

#[test]
fn a_moved_survivor_notifies_the_other_node_and_clients_skip_that_node() {
    let mut cluster = voters(2);
    // Only node 2 has `-join`, and that flag holds node 1's old address.
    cluster.kill9(2);
    take_over(&cluster, 1);
    cluster.kill9(1);
    cluster.move_node(1);
    cluster.spawn(1);
    insert(&cluster, 1, "later");
    cluster.spawn(2);
    await_stopped(&cluster, 2, "node n1 has taken over");
    let survivor = cluster.node(1).http.to_string();
    quorlite(&cluster, 2, &["-a", &survivor, "execute", "INSERT INTO t VALUES ('past')"]).expect();
    assert_eq!(rejoin(&cluster, 2), ["both"]);
    assert_all_have(&mut cluster, &["both", "later", "past"]);
}

#[test]
fn a_removed_node_that_took_over_stops_and_the_members_continue() {
    let mut cluster = voters(3);
    cluster.kill9(2);
    cluster.kill9(3);
    take_over(&cluster, 1);
    insert(&cluster, 1, "alone");
    cluster.kill9(1);
    cluster.spawn(2);
    cluster.spawn(3);
    eventually("it is removed", CONVERGE_MAX, || {
        (quorlite(&cluster, 2, &["remove", "n1"]).status == Some(0)).then_some(())
    });
    cluster.spawn(1);
    await_stopped(&cluster, 1, "has removed the node that took over");
    insert(&cluster, 2, "later");
    assert_eq!(rejoin(&cluster, 1), ["alone", "both"]);
    assert_all_have(&mut cluster, &["both", "later"]);
}

#[test]
fn takeover_keeps_queued_writes_and_refuses_a_restart_that_would_fail() {
    let mut cluster = voters(2);
    let users = cluster.temp_dir().join("users.json");
    let all = r#"[{"username": "*", "perms": ["all"]}]"#;
    fs::write(&users, all).unwrap();
    cluster.kill9(1);
    cluster.kill9(2);
    cluster
        .node_mut(2)
        .launch_options
        .flags
        .extend(["-auth".to_owned(), users.display().to_string()]);
    cluster.spawn(2);
    let queued = br#"["INSERT INTO t VALUES ('a')", "INSERT INTO t VALUES ('b')"]"#;
    eventually("writes are queued", CONVERGE_MAX, || {
        cluster.node(2).try_request("POST", "/db/execute?queue&noleader", queued).ok()
    });
    let unconfirmed = quorlite(&cluster, 2, &["takeover"]);
    assert!(unconfirmed.stderr.contains("without -auto-backup and -cdc-config"), "{unconfirmed:?}");
    unconfirmed.fails(2, "in its queue are written then: 2");
    fs::write(&users, "[{").unwrap();
    quorlite(&cluster, 2, &["takeover", "--yes"]).fails(1, "would not start again");
    fs::write(&users, all).unwrap();
    let later = br#"["UPDATE t SET name = name || '!' WHERE name IN ('a', 'b')"]"#;
    cluster.node(2).request("POST", "/db/execute?queue&noleader", later);
    take_over(&cluster, 2);
    cluster.node(2).request("POST", "/db/execute?queue&wait", b"[]");
    let rows = cluster
        .node(2)
        .rows("SELECT name FROM t WHERE name GLOB '[ab]' OR name GLOB '*!' ORDER BY 1");
    assert_eq!(rows, json!([["a!"], ["b!"]]), "once each, and in order");
}

#[test]
fn backups_from_before_two_takeovers_are_listed_and_kept_without_a_warning() {
    let mut cluster = voters(2);
    let test_target = TestTarget::new();
    let config = test_target.config(&json!({ "timestamp": true, "keep": 1 }));
    for number in [1, 2] {
        cluster.kill9(number);
        cluster
            .node_mut(number)
            .launch_options
            .flags
            .extend(["-auto-backup".to_owned(), config.clone()]);
        cluster.spawn(number);
    }
    // Waits until the leader lists one current backup and `earlier` backups from before a takeover.
    // Returns the names of the earlier ones.
    let await_list = |cluster: &Cluster, earlier: usize| -> Vec<String> {
        eventually("the leader lists the copies", CONVERGE_MAX, || {
            let all = cluster.node(2).get_json("/overview");
            let target = &all["members"][all["leader"].as_str()?]["backups"][0];
            let backups = target["copies"].as_array().filter(|_| target["kept"] == 1)?;
            assert_eq!((&target["warning"], &target["others"]), (&Value::Null, &json!(0)));
            let before = backups.iter().filter(|backup| backup["before_takeover"] == true);
            let names: Vec<_> = before.filter_map(|backup| backup["name"].as_str()).collect();
            (names.len() == earlier).then(|| names.into_iter().map(str::to_owned).collect())
        })
    };
    for round in 0..2 {
        await_list(&cluster, round);
        cluster.kill9(1);
        take_over(&cluster, 2);
        cluster.spawn(1);
        await_stopped(&cluster, 1, "node n2 has taken over");
        rejoin(&cluster, 1);
        insert(&cluster, 2, &format!("round {round}"));
    }
    let earlier = await_list(&cluster, 2);
    fs::remove_file(test_target.dir().join(&earlier[0])).expect("keep has left it");
    assert_eq!(await_list(&cluster, 1), earlier[1..]);
    assert!(test_target.backups().contains(&earlier[1]));
}

#[test]
fn a_single_voter_that_has_reaped_the_survivor_still_stops() {
    let mut cluster = voters(2);
    quorlite(&cluster, 1, &["demote", "n2"]).expect();
    cluster.converge(CONVERGE_MAX);
    cluster.kill9(1);
    take_over(&cluster, 2);
    cluster.kill9(2);
    cluster
        .node_mut(1)
        .launch_options
        .flags
        .push("-raft-reap-read-only-node-timeout=1s".to_owned());
    cluster.spawn(1);
    eventually("the replica is reaped", CONVERGE_MAX, || {
        let listed = quorlite(&cluster, 1, &["nodes", "--all"]);
        (listed.status == Some(0) && !listed.stdout.contains("n2")).then_some(())
    });
    cluster.spawn(2);
    await_stopped(&cluster, 1, "node n2 has taken over");
    insert(&cluster, 2, "later");
}
