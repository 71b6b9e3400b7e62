//! Tests that a single node repairs a corrupt database page from its own backups and archive,
//! without losing any write.

use super::{archive_fields, await_archived, client, contents, start_archiving};
use crate::backups::test_target::{TestTarget, WAIT_MAX};
use crate::support::server::Server;
use crate::support::{corrupt, eventually, raise_priority};

const NEEDLE: &str = "a row that no copy has, but only the log";

/// Writes a row, stops the node, and corrupts the page that holds the row. Returns the database's
/// contents from before the corruption.
fn write_and_corrupt(server: &mut Server) -> Vec<String> {
    server.execute(&[&format!("INSERT INTO t(v) VALUES('{NEEDLE}')")]);
    await_archived(server);
    server.execute(&["CREATE TABLE later AS SELECT 1 AS a"]);
    let before = contents(server);
    server.terminate(rustix::process::Signal::TERM);
    assert_eq!(corrupt::flip_text(&corrupt::database_in(server.directory()), NEEDLE), 1);
    before
}

#[test]
fn the_node_heals_by_itself() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    let before = write_and_corrupt(&mut server);
    server.spawn();
    eventually("the row can be read again", WAIT_MAX, || {
        raise_priority(server.pid());
        let body = server.try_get("/db/query?q=SELECT%20v%20FROM%20t")?;
        assert!(body.contains(NEEDLE) || !body.contains("a row that"), "{body}");
        (body.contains(NEEDLE) && server.is_ready()).then_some(())
    });
    assert_eq!(contents(&server), before);
    server.await_line("is healed from a backup");
}

#[test]
fn the_client_repairs_the_page_from_an_archive_that_the_node_cannot_read() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let mut server = start_archiving(&config);
    let before = write_and_corrupt(&mut server);
    server.change_flags(&[]);
    server.start();
    let port = server.http().port().to_string();
    let (status, _, stderr) =
        client(&target, &["-H", "127.0.0.1", "-p", &port, "repair", "--from", &config]);
    assert_eq!(status, 0, "{stderr}");
    assert_eq!(contents(&server), before);
}
