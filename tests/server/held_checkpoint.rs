//! Blocks the sync of a checkpoint and checks that writes, backups and scrubs still finish. Any
//! request that waited for the checkpoint would hang.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use crate::support::faults::{Fault, Faults};
use crate::support::server::Options;
use crate::support::{corrupt, eventually, raise_priority};

const ROWS: &str = "SELECT count(*) FROM e";

#[test]
fn nothing_waits_for_the_checkpoint_of_an_idle_node() {
    let faults = Faults::prepare();
    // With these flags, only a pause in the writes starts a checkpoint.
    let flags = ["-raft-snap-int", "2s", "-raft-snap-wal-size", "0"];
    let mut server =
        Options::default().flags(&flags).environment(faults.environment("one")).start();
    server.execute(&["CREATE TABLE e(v)", "CREATE TABLE t(a)"]);
    assert_eq!(server.post_bytes("/snapshot", b"").status(), 200);
    let main = fs::metadata(corrupt::database_in(server.directory())).unwrap();
    faults.begin("one", Fault::Held(main.ino()));
    server.execute(&["INSERT INTO t VALUES(zeroblob(5000000))"]);
    eventually("a checkpoint", Duration::from_mins(1), || faults.is_holding("one").then_some(()));

    for sql in [
        "INSERT INTO e VALUES(1)",
        "CREATE TABLE new(a)",
        "CREATE INDEX ev ON e(v)",
        "ALTER TABLE e ADD COLUMN w",
        "INSERT INTO new VALUES(randomblob(5000000))",
        "DROP TABLE t",
        "DELETE FROM new",
        "VACUUM",
    ] {
        server.execute(&[sql]);
    }
    for target in ["/db/digest", "/db/backup?fmt=sql", "/db/backup?vacuum"] {
        assert_eq!(server.get(target).status(), 200, "{target}");
        server.execute(&["INSERT INTO e VALUES(1, 2)"]);
    }
    raise_priority(server.pid());
    assert_eq!(server.post_bytes("/scrub?wait", b"").status(), 200);
    let backup = server.temp_dir().join("backup");
    fs::write(&backup, server.get("/db/backup").body).unwrap();
    let sql = format!("SELECT integrity_check, ({ROWS}) FROM pragma_integrity_check");
    let result =
        rusqlite::Connection::open(backup).unwrap().query_row(&sql, [], |row| row.try_into());
    assert_eq!(result, Ok(("ok".to_owned(), 4)));

    server.kill9();
    faults.end("one");
    server.start();
    assert_eq!(server.value(ROWS), 4);
}
