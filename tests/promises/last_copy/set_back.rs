//! Tests backups of a cluster that has lost writes, for example because it was rolled back to a
//! disk image. An older backup that holds the lost writes must be kept instead of overwritten.
//! Ordinary events, such as a failover or a deliberate restore, must not leave such an extra file.

use std::fs;
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::backups::test_target::await_backup;
use crate::client::program::{RunOutput, quorlite_alone};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::promises::images::{LOST, WITH_KEEP, ahead_of_its_image, cron, set_back, write};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::server::{Options, Server};

const BACKUP: &str = "quorlite -q backup -o app.db";

fn copies(dir: &Path) -> Vec<PathBuf> {
    let is_copy = |name: &str| {
        name.contains("app")
            && !name.starts_with('.')
            && ![".json", "-wal", "-shm", "-mirror"].iter().any(|part| name.contains(part))
    };
    let files = fs::read_dir(dir).unwrap().flatten();
    let files =
        files.filter(|file| file.path().is_file() && is_copy(file.file_name().to_str().unwrap()));
    files.map(|file| file.path()).collect()
}

fn has_lost_row(file: &Path) -> bool {
    let bytes = fs::read(file).unwrap();
    let is_dump = bytes.starts_with(b"PRAGMA");
    let database = Connection::open(if is_dump { Path::new(":memory:") } else { file }).unwrap();
    if is_dump {
        database.execute_batch(str::from_utf8(&bytes).unwrap()).unwrap();
    }
    database.query_row(LOST, [], |row| row.get(0)) == Ok(1)
}

/// Returns the number of backups, and how many of them contain the lost row.
fn counts(server: &Server) -> (usize, usize) {
    let all = copies(&server.temp_dir().join("my copies"));
    let has_row = |file: &&PathBuf| {
        let mut bytes = fs::read(file).unwrap();
        if bytes.starts_with(b"age") {
            let keys = fs::read_to_string(server.temp_dir().join("key")).unwrap();
            let key: age::x25519::Identity = keys.lines().last().unwrap().parse().unwrap();
            bytes = age::decrypt(&key, &bytes).unwrap();
        }
        fs::write(server.temp_dir().join("clear"), bytes).unwrap();
        enter(server, "gzip -cdf clear >plain").expect();
        has_lost_row(&server.temp_dir().join("plain"))
    };
    (all.len(), all.iter().filter(has_row).count())
}

/// Runs `first` before the node is rolled back to its image, and the backup command `line` several
/// times afterwards. Asserts that exactly one extra backup is kept, which has the lost row.
fn check_rollback_after(first: impl Fn(&Server), line: &str, writes: usize) {
    let mut server = ahead_of_its_image(Server::fresh());
    enter(&server, "quorlite -q keygen -o key >recipient").expect();
    first(&server);
    set_back(&mut server, writes);
    cron(&server, line);
    for _ in 0..2 {
        write(&server);
        assert!(!cron(&server, line).contains("quorlite diff"), "it warns only once");
    }
    assert_eq!(counts(&server), (2, 1));
}

fn check_rollback(line: &str) {
    check_rollback_after(|server| drop(cron(server, line)), line, 5);
}

/// Runs `line`, and removes the lineage from the sidecars (`FILE.json`), so that they look as if
/// release 0.5.0 had written them.
fn without_lineage(server: &Server, line: &str) {
    cron(server, line);
    for copy in copies(&server.temp_dir().join("my copies")) {
        let path = format!("{}.json", copy.display());
        let mut sidecar: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        sidecar.as_object_mut().unwrap().remove("lineage");
        fs::write(path, sidecar.to_string()).unwrap();
    }
}

#[test]
fn client_backup() {
    check_rollback(BACKUP);
}

#[test]
fn client_backup_with_an_idle_image() {
    let line = "quorlite -q backup -o app.db --from any --if-changed";
    check_rollback_after(|server| drop(cron(server, line)), line, 0);
}

#[test]
fn client_backup_with_vacuum_and_gzip() {
    check_rollback("quorlite -q backup -o app.db.gz --vacuum --compress");
}

#[test]
fn client_backup_with_delta() {
    check_rollback("quorlite -q backup -o app.db --fmt delete --delta");
}

#[test]
fn client_backup_with_encryption() {
    check_rollback("quorlite -q backup -o app.db.age --recipient $(cat ../recipient)");
}

#[test]
fn client_backup_with_keep() {
    check_rollback(WITH_KEEP);
}

#[test]
fn client_backup_with_an_old_sidecar() {
    for writes in [2, 5] {
        check_rollback_after(|server| without_lineage(server, BACKUP), BACKUP, writes);
    }
}

#[test]
fn client_backup_with_keep_and_old_sidecars() {
    let night = |server: &Server| {
        write(server);
        without_lineage(server, &WITH_KEEP.replace("--keep 1", ""));
    };
    check_rollback_after(|server| (0..3).for_each(|_| night(server)), WITH_KEEP, 9);
}

/// Runs `line` and a backup on a new cluster, next to the backup `app.db` and the target `nas` of a
/// lost cluster. Returns the result of `counts`.
fn backups_after(line: &str) -> (usize, usize) {
    let mut server = ahead_of_its_image(Server::fresh());
    cron(&server, &format!("{BACKUP} && quorlite backups add file://$HOME/nas?same_disk=true"));
    server.kill9();
    fs::remove_dir_all(server.directory()).unwrap();
    server.start();
    cron(&server, &format!("{line} && {BACKUP}"));
    counts(&server)
}

#[test]
fn client_backup_with_an_undone_restore() {
    let line = "quorlite execute 'CREATE TABLE t(v)' && quorlite restore app.db && quorlite undo";
    assert_eq!(backups_after(line), (2, 1));
}

#[test]
fn client_backup_with_a_restore_of_a_later_moment() {
    let line = "quorlite restore app.db && quorlite restore --at now";
    assert_eq!(backups_after(line), (1, 1));
}

#[test]
fn client_backup_with_a_restore_of_an_edited_file() {
    for copy in [
        "quorlite restore --from file://$HOME/nas -o a.db",
        "cp app.db a.db; cp app.db.json a.db.json",
    ] {
        let edit = "sed s/lost/gone/ a.db >b.db && cat b.db >a.db && rm -f a.db.json";
        let line = format!("{copy} && {edit} && quorlite restore a.db");
        assert_eq!(backups_after(&line), (2, 1), "{copy}");
    }
}

#[test]
fn client_prune_with_minutes() {
    let server = ahead_of_its_image(Server::fresh());
    let sub = json!({"dir": server.temp_dir().join("nas"), "name": "app.gz"});
    let target = json!({"type": "file", "timestamp": true, "log": "10s", "keep": "6m", "sub": sub});
    fs::write(server.temp_dir().join("nas.json"), target.to_string()).unwrap();
    enter(&server, "quorlite backups add file://$HOME/nas/app.gz?same_disk=true").expect();
    enter(&server, "quorlite prune --from nas.json").fails(2, "minutes");
}

#[test]
fn client_dump() {
    check_rollback("quorlite -q dump -o app.sql");
}

#[test]
fn client_mirror() {
    check_rollback("quorlite -q mirror --once app.db");
}

#[test]
fn shell_backup() {
    check_rollback("echo .backup app.db | quorlite --batch");
}

#[test]
fn shell_dump() {
    check_rollback("echo .dump app.sql | quorlite --batch");
}

#[test]
fn script_backup() {
    check_rollback("echo .backup app.db | quorlite script -");
}

#[test]
fn sqlite3_backup() {
    check_rollback(
        "echo text >~/live.db; QUORLITE_PLACEHOLDER=~/live.db \
         quorlite sqlite3 ~/live.db '.backup app.db'",
    );
}

#[test]
fn client_backup_with_deliberate_restores() {
    let mut server = ahead_of_its_image(Server::fresh());
    let both = &format!("{BACKUP} && quorlite -q mirror --once app.copy");
    cron(&server, &format!("{both} && quorlite backup -o ../old.db"));
    set_back(&mut server, 0);
    for _ in 0..2 {
        cron(&server, "quorlite restore ../old.db");
        write(&server);
        cron(&server, both);
    }
    assert_eq!(counts(&server), (2, 2));
}

/// Checks that a target with these configuration `fields` keeps the lost row. `back_up` must bring
/// the target up to date.
fn check_target(fields: &str, back_up: fn(&Server)) {
    let mut server = Options::default().build();
    let (dir, config) = (server.temp_dir().join("my copies"), server.temp_dir().join("target"));
    let sub = serde_json::json!({ "dir": dir, "name": "app.gz" });
    let text = format!(r#"{{"version":1, "type":"file", "min_free":0, "sub":{sub}, {fields}}}"#);
    fs::write(&config, text).unwrap();
    server.change_flags(&["-auto-backup", config.to_str().unwrap()]);
    server.start();
    let mut server = ahead_of_its_image(server);
    back_up(&server);
    set_back(&mut server, 5);
    for _ in 0..3 {
        write(&server);
        back_up(&server);
    }
    server.kill9();
    assert_eq!(counts(&server).1, 1);
}

#[test]
fn server_start_with_scheduled_backups() {
    check_target(r#""interval":"100ms", "timestamp":true, "keep":{"count":1}"#, |server| {
        await_backup(server);
    });
}

#[test]
fn client_backups() {
    check_target(r#""interval":"1h""#, |server| drop(cron(server, "quorlite backups now")));
}

#[test]
fn post_backups() {
    check_target(r#""interval":"1h""#, |server| {
        assert_eq!(server.post_bytes("/backups", b"").status(), 200);
    });
}

#[test]
fn client_prune() {
    let fields = r#""interval":"100ms", "timestamp":true, "keep":{"count":1}, "append_only":true"#;
    check_target(fields, |server| {
        await_backup(server);
        cron(server, "quorlite prune --from ../target");
    });
}

fn run_on_node(cluster: &Cluster, number: usize, line: &str) -> RunOutput {
    let line = format!("-H {} {line}", cluster.node(number).http);
    quorlite_alone(cluster.temp_dir(), &Vec::from_iter(line.split(' '))).run()
}

fn retry_until_success(cluster: &Cluster, number: usize, line: &str) -> RunOutput {
    let succeeded =
        || Some(run_on_node(cluster, number, line)).filter(|output| output.status == Some(0));
    eventually(line, CONVERGE_MAX, succeeded)
}

/// Returns a cluster whose third node is stopped and does not have the row that the others have.
fn with_a_node_behind() -> Cluster {
    let mut cluster = Cluster::start(Plan { nodes: 3, ..Plan::default() }).unwrap();
    let write = |cluster: &Cluster, sql| {
        eventually(sql, CONVERGE_MAX, || cluster.try_write(1, sql).then_some(()));
    };
    write(&cluster, "CREATE TABLE IF NOT EXISTS t(v UNIQUE)");
    cluster.converge(CONVERGE_MAX);
    cluster.node_mut(3).terminate();
    write(&cluster, "REPLACE INTO t VALUES('lost')");
    cluster
}

fn leave_only_that_node(cluster: &mut Cluster) {
    cluster.kill9(1);
    cluster.kill9(2);
    cluster.spawn(3);
}

#[test]
fn client_backup_with_a_lagging_follower_and_a_failover() {
    let mut cluster = with_a_node_behind();
    let back_up = |cluster: &Cluster, options: &str, number| {
        let stderr =
            retry_until_success(cluster, number, &format!("-q backup -o app.db{options}")).stderr;
        let all = copies(cluster.temp_dir());
        assert!(
            all.len() == 1 && has_lost_row(&all[0]) && !stderr.contains("lost"),
            "{all:?} {stderr}"
        );
    };
    back_up(&cluster, "", 1);
    leave_only_that_node(&mut cluster);
    back_up(&cluster, " --from any --incomplete", 3);
    cluster.spawn(2);
    retry_until_success(&cluster, 3, "execute REPLACE\tINTO\tt\tVALUES(1)");
    back_up(&cluster, "", 3);
}

/// Checks that a rejoin saves the rows that it discards. `rejoin` must make node 1 follow the node
/// that has taken over, and return the path of the file with node 1's old data.
fn check_rejoin(rejoin: impl Fn(&Cluster) -> String) {
    let mut cluster = with_a_node_behind();
    leave_only_that_node(&mut cluster);
    retry_until_success(&cluster, 3, "takeover --yes");
    cluster.spawn(1);
    let file = rejoin(&cluster);
    retry_until_success(&cluster, 1, "ready");
    assert!(has_lost_row(Path::new(file.trim_end())));
}

#[test]
fn client_rejoin() {
    check_rejoin(|cluster| retry_until_success(cluster, 1, "rejoin").stdout);
}

#[test]
fn post_rejoin() {
    check_rejoin(|cluster| {
        eventually("the node accepts", CONVERGE_MAX, || {
            let reply = cluster.node(1).try_request("POST", "/rejoin", b"").ok()?;
            Some(reply.json()["file"].as_str()?.to_owned())
        })
    });
}
