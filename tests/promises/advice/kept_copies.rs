//! Tests advice about writes that the cluster no longer has. When a cluster was rolled back to a
//! disk image, the next backup keeps the older file and prints a warning. `undo` likewise warns
//! about the writes that it discards. The command in each warning must recover those rows.

use rustix::process::Signal;
use serde_json::json;

use super::message::advised;
use crate::promises::images::{self, LOST, WITH_KEEP, ahead_of_its_image, cron, set_back, write};
use crate::promises::terminal::{enter, output, shell};
use crate::support::server::Server;

/// Runs the backup command `line` before and after a rollback of the cluster, follows the advice
/// that it prints, and checks that the lost row is back.
fn check_advice(line: &str) {
    let mut server = ahead_of_its_image(Server::fresh());
    enter(&server, "quorlite -q keygen -o key >recipient").expect();
    cron(&server, line);
    set_back(&mut server, 5);
    let message = cron(&server, line);
    // Skip `quorlite backups`, because this cluster has no target to list.
    for command in message
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|command| !command.starts_with("quorlite backups"))
    {
        // The user who reads the warning does not have the environment variables of the cron job.
        let command = command.replace("--identity FILE", "--identity key");
        output(&mut shell(server.temp_dir(), &command)).expect();
    }
    assert_eq!(server.value(LOST), 1, "{message}");
    assert!(!cron(&server, line).contains("lost"));
}

#[test]
fn client_backup_with_lost_writes() {
    check_advice("quorlite -q backup -o app.db.age --recipient $(cat ../recipient)");
}

#[test]
fn client_backup_with_keep() {
    check_advice(WITH_KEEP);
}

#[test]
fn client_dump() {
    check_advice("quorlite -q dump -o app.sql");
}

#[test]
fn client_dump_with_tables() {
    check_advice("quorlite -q backup --fmt sql --tables t -o app.sql");
}

#[test]
fn client_dump_with_encryption() {
    check_advice("quorlite -q backup --fmt sql -o app.sql.age --recipient $(cat ../recipient)");
}

#[test]
fn client_backups_with_an_image_from_within_a_term() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)"]);
    let add = "quorlite backups add file://$HOME/nas?same_disk=true && \
               quorlite backups add file://$HOME/usb'?log=off&same_disk=true'";
    enter(&server, add).expect();
    server.signal(Signal::STOP);
    images::take(server.directory(), &server.temp_dir().join("image"));
    server.signal(Signal::CONT);
    server.execute(&["INSERT INTO t VALUES('lost')"]);
    enter(&server, "quorlite backups sync && mv nas away").expect();
    // A single node would recover the lost writes from its archive, which is why the target was
    // moved away.
    set_back(&mut server, 2);
    let message =
        enter(&server, "rm -rf nas; mv away nas; quorlite backups now; quorlite backups").expect();
    enter(&server, &advised(&message, "quorlite restore --newest-copy")).expect();
    assert_eq!(server.value(LOST), 1, "{message}");
}

#[test]
fn client_mirror() {
    check_advice("quorlite -q mirror --once app.db");
}

#[test]
fn shell_backup() {
    check_advice("echo .backup app.db | quorlite --batch");
}

#[test]
fn shell_dump() {
    check_advice("echo .dump app.sql | quorlite --batch");
}

#[test]
fn script_backup() {
    check_advice("echo .backup app.db | quorlite script -");
}

#[test]
fn sqlite3_backup() {
    check_advice(
        "echo text >~/live.db; QUORLITE_PLACEHOLDER=~/live.db \
         quorlite sqlite3 ~/live.db '.backup app.db'",
    );
}

fn with_three_writes_since_a_restore() -> Server {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)"]);
    enter(&server, "quorlite backup -o a.db && quorlite restore a.db").expect();
    (0..2).for_each(|_| write(&server));
    server.restart();
    server.execute(&["DELETE FROM t WHERE 0"]);
    server.execute(&["INSERT INTO t VALUES('lost')", "INSERT INTO t VALUES(2)"]);
    server
}

#[test]
fn client_undo_with_later_writes() {
    let server = with_three_writes_since_a_restore();
    let planned = enter(&server, "quorlite undo --dry-run").expect();
    let refusal = enter(&server, "quorlite -q undo").stderr;
    assert_eq!(server.value(LOST), 1);
    let stderr = enter(&server, &advised(&refusal, "quorlite undo")).stderr;
    assert!(
        planned.contains("discards 3 later") && stderr.contains(" 3 later"),
        "{planned}{stderr}"
    );
    assert_eq!(server.value(LOST), 0);
    enter(&server, &advised(&stderr, "quorlite undo")).expect();
    assert_eq!(server.value(LOST), 1);
}

#[test]
fn post_db_undo() {
    let server = with_three_writes_since_a_restore();
    for (count, rows) in [(3, 0), (0, 1)] {
        let planned = server.get("/db/undo").json();
        assert_eq!(planned["later_writes"], json!({ "count": count, "exact": true }));
        let done = server.post_bytes(&format!("/db/undo?index={}", planned["entry"]), b"");
        assert_eq!(done.json()["later_writes"]["count"], count);
        assert_eq!(server.value(LOST), rows);
    }
}
