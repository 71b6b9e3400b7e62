//! Tests that after the total loss of a cluster, `history` and `--at` on the new cluster lead the
//! user to the archive of the lost one.

use std::time::Duration;

use super::message::advised;
use crate::promises::site::{ROWS, SYNC, Site};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::server::{Options, Server};

const HISTORY: &str = "quorlite history --grep delete";

/// Creates a cluster that deletes its row `a` and is then lost. Returns its backup site, and a time
/// before the deletion.
fn lose_cluster() -> (Site, String) {
    let site = Site::new("");
    let mut lost = site.new_cluster("a");
    enter(&lost, SYNC).expect();
    let time = jiff::Timestamp::now();
    eventually("the clock advances", Duration::from_secs(60), || {
        (jiff::Timestamp::now().as_millisecond() > time.as_millisecond() + 1).then_some(())
    });
    lost.execute(&["DELETE FROM t"]);
    enter(&lost, SYNC).expect();
    lost.kill9();
    (site, format!("{time:.3}"))
}

/// Asserts that the advice leads to the lost writes. `prefix` sets environment variables for each
/// command. The advice may leave the target's URL for the user to fill in only if `knows_url` is
/// false.
fn assert_finds_lost_writes(
    server: &Server,
    (site, time): &(Site, String),
    prefix: &str,
    knows_url: bool,
) {
    let follow = |message: &str, start: &str| {
        let command = advised(message, start);
        assert_eq!(command.contains(" URL"), !knows_url, "{message}");
        let command = command.replace(" URL", &format!(" '{}'", site.source));
        enter(server, &format!("{prefix} {command}")).expect()
    };
    let listed = enter(server, &format!("{prefix} {HISTORY}"));
    assert_eq!((listed.status, listed.stdout.as_str()), (Some(0), ""), "{listed:?}");
    assert!(follow(&listed.stderr, HISTORY).contains("DELETE FROM t"));

    let read =
        enter(server, &format!("{prefix} quorlite query -f list --at {time} 'SELECT v FROM t'"));
    let rows = if knows_url { read.expect() } else { follow(&read.stderr, "quorlite query") };
    assert_eq!(rows, "a\n");
}

fn with_variable(site: &Site) -> String {
    format!("QUORLITE_ARCHIVE='{}'", site.source)
}

#[test]
fn client_history_of_an_empty_cluster() {
    let lost = lose_cluster();
    let server = Server::fresh();
    assert_eq!(enter(&server, HISTORY).stderr, "");
    assert_finds_lost_writes(&server, &lost, &with_variable(&lost.0), true);
    let unread = enter(&server, &format!("QUORLITE_ARCHIVE=missing.json {HISTORY}"));
    assert!(unread.status == Some(0) && unread.stderr.contains("not searched"), "{unread:?}");
}

#[test]
fn client_history_of_a_restored_cluster() {
    for (is_automatic, has_target) in [(false, false), (false, true), (true, false), (true, true)] {
        let lost @ (site, _) = &lose_cluster();
        let options = if has_target { site.node() } else { Options::default() };
        let flags = if is_automatic { vec!["-auto-restore", &site.source] } else { Vec::new() };
        let server = options.flags(&flags).start();
        if !is_automatic {
            enter(&server, &format!("quorlite restore -y --at latest --from '{}'", site.source))
                .expect();
        }
        if has_target {
            enter(&server, SYNC).expect();
        }
        server.execute(&["INSERT INTO t VALUES('b')"]);
        assert_finds_lost_writes(&server, lost, "", has_target);
        assert_finds_lost_writes(&server, lost, &with_variable(site), true);
        assert!(!enter(&server, "quorlite history -n 1").stderr.contains("quorlite history"));
        // Finding the old timeline must not let a restore overwrite the new cluster without an
        // explicit choice.
        let restore = enter(&server, &format!("quorlite restore -y --at {}", lost.1));
        assert_ne!(restore.status, Some(0), "{restore:?}");
        assert_eq!(server.value(ROWS), "b");
    }
}

#[test]
fn client_history_of_a_cluster_without_a_predecessor() {
    let site = Site::new("");
    let server = site.new_cluster("a");
    enter(&server, SYNC).expect();
    enter(&server, "quorlite backup a.db && quorlite restore -y a.db").expect();
    enter(&server, SYNC).expect();
    for prefix in [String::new(), with_variable(&site)] {
        assert_eq!(enter(&server, &format!("{prefix} {HISTORY}")).stderr, "");
    }
}
