//! An end-to-end test of the advice: all disks of a cluster are rolled back to old images, and by
//! following the printed commands the user loses no row.

use std::fs;
use std::path::Path;

use super::message::advised;
use crate::client::program::RunOutput;
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::promises::images;
use crate::promises::terminal::{output, shell};
use crate::support::{database, eventually};

const ROWS: &str = "SELECT v FROM t ORDER BY v";

/// Runs `line` in a shell and asserts that it succeeds. No environment variable specifies the
/// cluster or the target, so each printed command must be complete.
fn run(cluster: &Cluster, line: &str) -> RunOutput {
    let result = output(&mut shell(cluster.temp_dir(), line));
    assert_eq!(result.status, Some(0), "{line}: {result:?}");
    result
}

fn while_all_are_off(cluster: &mut Cluster, work: fn(&Path, &Path)) {
    for number in 1..=3 {
        cluster.kill9(number);
    }
    for node in &cluster.nodes {
        work(node.directory(), &cluster.temp_dir().join(format!("image-{}", node.number)));
    }
    cluster.heal();
    cluster.converge(CONVERGE_MAX);
}

fn write(cluster: &Cluster, values: impl Iterator<Item = u32>) {
    for value in values {
        cluster.node(1).execute(&[&format!("INSERT INTO t VALUES({value})")]);
    }
}

fn check_rollback(writes_after_rollback: u32) {
    let mut cluster = Cluster::start(Plan { nodes: 3, ..Plan::steady() }).unwrap();
    let (client, nas) =
        (format!("quorlite -H {}", cluster.node(2).http), cluster.temp_dir().join("nas"));
    let (cron, sync) = (format!("{client} -q backup -o app.db"), format!("{client} backups sync"));
    fs::create_dir(&nas).unwrap();
    cluster.node(1).execute(&["CREATE TABLE t(v)"]);
    run(&cluster, &format!("{client} backups add file://{}?same_disk=true", nas.display()));
    write(&cluster, 0..3);
    run(&cluster, &cron);
    while_all_are_off(&mut cluster, images::take);
    write(&cluster, 3..6);
    assert_eq!(run(&cluster, &cron).stderr, "");
    write(&cluster, 6..9);
    run(&cluster, &sync);
    let all = cluster.node(cluster.leader()).rows(ROWS);

    // A cluster that reaches its archive would refuse these writes.
    let away = nas.with_extension("away");
    fs::rename(&nas, &away).unwrap();
    fs::write(&nas, "").unwrap();
    while_all_are_off(&mut cluster, images::put_back);
    write(&cluster, 100..100 + writes_after_rollback);
    let rolled_back_rows = cluster.node(cluster.leader()).rows(ROWS);
    let mail = run(&cluster, &cron).stderr;
    assert_eq!(run(&cluster, &cron).stderr, "");
    fs::remove_file(&nas).unwrap();
    fs::rename(&away, &nas).unwrap();
    eventually("the archive stops the cluster", CONVERGE_MAX, || {
        output(&mut shell(cluster.temp_dir(), &format!("{client} backups now")));
        cluster.nodes.iter().all(|node| !node.is_ready()).then_some(())
    });
    assert!(!cluster.try_write(1, "DELETE FROM t"));
    for node in &cluster.nodes {
        let answer = node.get("/db/query?level=linearizable&q=SELECT+*+FROM+t").text();
        assert!(answer.contains("was rolled back"), "{answer}");
    }

    let list = advised(&mail, "quorlite backups");
    run(&cluster, &advised(&run(&cluster, &list).stdout, "quorlite restore"));
    cluster.converge(CONVERGE_MAX);
    for node in &cluster.nodes {
        assert_eq!(node.rows(ROWS), all);
    }

    run(&cluster, &sync);
    let listed = run(&cluster, &list).stdout;
    assert!(!listed.contains("has lost") && !listed.contains("diverged"), "{listed}");
    assert_eq!(run(&cluster, &cron).stderr, "");
    assert_eq!(database::rows(&database::open(&cluster.temp_dir().join("app.db")), ROWS).len(), 9);
    run(&cluster, &format!("{client} undo"));
    assert_eq!(cluster.node(cluster.leader()).rows(ROWS), rolled_back_rows);
}

#[test]
fn client_backup_with_old_images_of_all_disks() {
    check_rollback(0);
}

#[test]
fn client_backups_with_old_images_that_have_written_since() {
    check_rollback(12);
}
