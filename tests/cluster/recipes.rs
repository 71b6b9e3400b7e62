//! Tests client features on three nodes while leaders are killed and isolated: idempotency keys
//! (`--once`), mirrors, `import --follow` and locks. Also tests a Unix socket's user on a follower.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::client::program::{Call, quorlite_alone};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, NetworkKind, Plan};
use crate::cluster::links::Rule;
use crate::support::{Random, environment_number, eventually};

/// Returns a function that builds a client command, which tries the given node first and knows the
/// others.
fn clients(cluster: &Cluster) -> impl Fn(usize, &[&str]) -> Call + Sync + use<> {
    let all: Vec<_> = cluster.nodes.iter().map(|node| node.http.to_string()).collect();
    let home = cluster.temp_dir().to_owned();
    move |first, words| {
        let known = ["-q", "-H", &all[first % all.len()], "-a", &all.join(",")];
        quorlite_alone(&home, &[&known, words].concat())
    }
}

/// Runs `work` on several threads while the leader is killed or cut off in turn.
fn during_failures(
    cluster: &mut Cluster,
    threads: usize,
    work: impl Fn(usize, &AtomicBool) + Sync,
) {
    let (is_over, work) = (&AtomicBool::new(false), &work);
    std::thread::scope(|scope| {
        for number in 0..threads {
            scope.spawn(move || work(number, is_over));
        }
        for round in 0..4 {
            std::thread::sleep(Duration::from_millis(700));
            let leader = cluster.leader();
            if round % 2 == 0 {
                cluster.kill9(leader);
                cluster.leader_instead_of(leader);
                cluster.spawn(leader);
                continue;
            }
            for other in cluster.others(leader) {
                for (from, to) in [(leader, other), (other, leader)] {
                    cluster.links().set(from, to, Rule { is_cut: true, ..Rule::default() });
                }
            }
            cluster.other_leader(leader);
            cluster.heal_network();
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
fn payments_happen_once_and_a_mirror_shows_only_whole_ones() {
    let mut cluster = Cluster::start(Plan::default()).expect("proxies need no rights");
    let client = clients(&cluster);
    let schema = "CREATE TABLE accounts AS SELECT value id, 100 due, zeroblob(2000) note \
                  FROM generate_series(0, 9); CREATE TABLE paid(payer)";
    client(0, &["execute", "--once", "--transaction", schema]).run().expect();
    let path = cluster.temp_dir().join("mirror.db");
    client(1, &["mirror", "--once", "mirror.db"]).run().expect();
    let _mirror = client(1, &["mirror", "mirror.db"]).start();
    let number = |reader: &rusqlite::Connection, sql: &str| {
        reader.busy_timeout(CONVERGE_MAX).unwrap();
        reader.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap()
    };
    let sent = std::sync::atomic::AtomicI64::new(0);
    during_failures(&mut cluster, 5, |payer, is_over| {
        let reader = rusqlite::Connection::open(&path).unwrap();
        let pay = format!(
            "UPDATE accounts SET due = due - 1 WHERE id = {payer}; INSERT INTO paid VALUES({payer}); \
             UPDATE accounts SET due = due + 1 WHERE id = 9"
        );
        while !is_over.load(Ordering::Relaxed) {
            client(payer, &["execute", "--once", "--once-for", "5m", &pay]).run().expect();
            sent.fetch_add(1, Ordering::Relaxed);
            assert_eq!(number(&reader, "SELECT sum(due) FROM accounts"), 1000);
        }
    });
    let (sent, reader) = (sent.into_inner(), rusqlite::Connection::open(&path).unwrap());
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(1).rows("SELECT count(*) FROM paid"), json!([[sent]]));
    let has_all = || number(&reader, "SELECT count(*) FROM paid") == sent;
    eventually("the mirror has all", CONVERGE_MAX, || has_all().then_some(()));
}

#[test]
fn piped_lines_are_stored_once_and_in_order() {
    let mut cluster = Cluster::start(Plan::default()).expect("proxies need no rights");
    let client = clients(&cluster);
    client(0, &["execute", "--once", "CREATE TABLE t(n INTEGER)"]).run().expect();
    let sent = std::sync::atomic::AtomicI64::new(0);
    during_failures(&mut cluster, 1, |_, is_over| {
        let mut logger = client(0, &["import", "--follow", "--batch=5", "-", "t"]).start_piped();
        while !is_over.load(Ordering::Relaxed) && sent.load(Ordering::Relaxed) < 1000 {
            logger.feed(&format!("{{\"n\":{}}}\n", sent.fetch_add(1, Ordering::Relaxed) + 1));
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(logger.status(), Some(0));
    });
    cluster.converge(CONVERGE_MAX);
    let sent = sent.into_inner();
    assert_eq!(
        cluster.node(1).rows("SELECT count(*), sum(n = rowid) FROM t"),
        json!([[sent, sent]])
    );
}

/// Shell scripts that rotate the file `m`, after the older rotations have been renumbered.
const ROTATIONS: [&str; 3] =
    ["mv m m.1; echo n,note >m", "cp m m.1; : >m", "mv m m.1; : >m; gzip m.1"];

#[test]
fn a_followed_file_is_stored_once_through_kills_and_rotations() {
    let (kills, seed) =
        (environment_number("FOLLOW_KILLS", 2), environment_number("CLUSTER_SEED", 1));
    let mut cluster = Cluster::start(Plan::default()).expect("proxies need no rights");
    let (client, home, mut random) =
        (clients(&cluster), cluster.temp_dir().to_owned(), Random(seed));
    let shell = |script: &str| {
        let output =
            std::process::Command::new("sh").args(["-ec", script]).current_dir(&home).status();
        assert!(output.unwrap().success(), "{script}");
    };
    let await_line = |line: u64| {
        let sql = format!("SELECT max(n) >= {line} FROM t");
        let has = || client(0, &["query", "-f", "list", &sql]).run().stdout == "1\n";
        eventually(&sql, CONVERGE_MAX, || has().then_some(()));
    };
    let start = |node| client(node, &["import", "--follow", "--batch=7", "m", "t"]).start();
    client(0, &["execute", "--once", "CREATE TABLE t(n INTEGER, note TEXT)"]).run().expect();
    shell("echo n,note >m; echo 1,x >>m");
    let (mut importer, mut lines, mut rotations) = (Some(start(0)), 1, 0);
    await_line(1);
    let mut write = |random: &mut Random| {
        let (first, last) = (lines + 1, lines + 1 + random.below(100));
        shell(&format!("seq -f %.0f,x {first} {last} >>m"));
        if random.below(2) == 0 {
            for (age, end) in (1..=rotations).rev().flat_map(|age| [(age, ""), (age, ".gz")]) {
                let [from, to] = [age, age + 1].map(|age| home.join(format!("m.{age}{end}")));
                fs::rename(from, to).ok();
            }
            shell(ROTATIONS[random.index(ROTATIONS.len())]);
            rotations += 1;
        }
        lines = last;
        first
    };
    for round in 0..2 * kills {
        let leader = cluster.leader();
        // Wait only for the first line, so that the kill comes while the others are being stored.
        await_line(write(&mut random));
        if round % 2 == 0 {
            importer = None;
        } else {
            cluster.kill9(leader);
            cluster.spawn(leader);
        }
        for _ in 0..random.below(4) {
            write(&mut random);
        }
        importer.get_or_insert_with(|| start(random.index(3)));
    }
    await_line(lines);
    cluster.converge(CONVERGE_MAX);
    let errors = fs::read_to_string(home.join("errors")).unwrap();
    println!("{errors}seed {seed}: {kills} kills of each, {rotations} rotations, {lines} lines");
    let counts = cluster.node(1).rows("SELECT count(*), sum(n = rowid) FROM t");
    assert_eq!(counts, json!([[lines, lines]]));
}

#[test]
fn commands_under_one_lock_never_overlap() {
    let mut cluster = Cluster::start(Plan::default()).expect("proxies need no rights");
    let client = clients(&cluster);
    let job = "for step in 1 2 3 4 5; do echo $QUORLITE_FENCE >> steps; sleep 0.05; done";
    during_failures(&mut cluster, 3, |number, is_over| {
        while !is_over.load(Ordering::Relaxed) {
            let output =
                client(number, &["lock", "x", "--lease", "4s", "--", "sh", "-c", job]).run();
            assert!(matches!(output.status, Some(0 | 12)), "{output:?}");
        }
    });
    let steps = fs::read_to_string(cluster.temp_dir().join("steps")).unwrap();
    assert!(steps.lines().count() > 5 && steps.lines().is_sorted(), "{steps}");
}

#[test]
fn a_follower_vouches_for_the_user_of_its_socket() {
    let plan = Plan { network: NetworkKind::Loopback, ..Plan::steady() };
    let mut cluster = Cluster::start(plan).expect("it needs nothing");
    let (users, home) = (cluster.temp_dir().join("users.json"), cluster.temp_dir().to_owned());
    let hash =
        quorlite::common::auth::hash("secret", quorlite::common::auth::Scheme::Argon2id).unwrap();
    let everybody = json!({"username": "*", "perms": ["status", "ready", "join", "query"]});
    let app = json!({"username": "app", "password": hash, "perms": ["execute", "backup"]});
    fs::write(&users, json!([everybody, app]).to_string()).unwrap();
    let socket = |number: usize| format!("{}/{number}.sock", home.display());
    for number in 1..=3 {
        cluster.kill9(number);
        let flags = [
            "-auth",
            users.to_str().unwrap(),
            "-http-socket-user",
            "app",
            "-http-socket",
            &socket(number),
        ];
        cluster.node_mut(number).launch_options.flags.extend(flags.map(str::to_owned));
        cluster.spawn(number);
    }
    cluster.await_all_ready(CONVERGE_MAX);
    let follower = cluster.others(cluster.leader())[0];
    let run =
        |host: &str, words: &[&str]| quorlite_alone(&home, &[&["-H", host], words].concat()).run();
    let write = ["execute", "--once=k", "CREATE TABLE t(a)"];
    run(&socket(follower), &write).expect();
    let owner = run(&socket(follower), &["query", "-f", "list", "SELECT user FROM quorlite_keys"]);
    assert_eq!(owner.expect(), "app\n");
    run(&socket(follower), &["snapshot"]).fails(5, "401");
    run(&socket(follower), &[&["-u", "app:wrong"][..], &write].concat()).fails(5, "401");
    run(&cluster.node(follower).http.to_string(), &write).fails(5, "401");
}
