//! Tests that after a takeover (a manual failover to a surviving node), a restore does not silently
//! drop writes that the surviving node had missed.

use crate::promises::site::{ROWS, SYNC, Site};
use crate::promises::terminal::enter;

/// Runs the scenario with and without a new write after the takeover. `rows` must return what an
/// entry point reads from the target, or its error message.
fn check_entry_point(rows: impl Fn(&Site) -> String) {
    for (new_rows, expected) in [(&[][..], "missed"), (&["workshop"], "Choose a timeline")] {
        let site = Site::new("");
        site.take_over_from_voter(&["missed"], new_rows);
        let result = rows(&site);
        assert!(result.contains(expected) && !result.contains("workshop"), "{result}");
    }
}

fn command(line: &str) {
    check_entry_point(|site| {
        let output = site.enter(line);
        output.stdout + &output.stderr
    });
}

#[test]
fn client_restore() {
    check_entry_point(|site| site.restore("").unwrap_or_else(|refusal| refusal));
}

#[test]
fn client_query() {
    command("quorlite query --from $URL --at latest 'SELECT v FROM t'");
}

#[test]
fn client_history() {
    command("quorlite history --from $URL");
}

#[test]
fn client_diff() {
    check_entry_point(|site| {
        crate::support::database::create(&site.dir.path().join("empty.db"), "CREATE TABLE t(v)");
        let output = site.enter("quorlite diff --from $URL empty.db at:latest --sql");
        output.stdout + &output.stderr
    });
}

#[test]
fn server_start() {
    check_entry_point(|site| {
        let mut server = site.boot("").build();
        if server.start_or_exit() { server.value(ROWS).to_string() } else { server.log() }
    });
}

#[test]
fn client_restore_with_sizes_in_its_question() {
    for bytes in [50_000, 20_000_000] {
        let site = Site::new("&interval=1000h");
        let old = site.new_cluster("a");
        enter(&old, SYNC).expect();
        old.execute(&[&format!("INSERT INTO t VALUES(randomblob({bytes}))")]);
        enter(&old, SYNC).expect();
        let size =
            old.value("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size");
        drop(old);
        enter(&site.new_cluster("seed"), SYNC).fails(1, &format!("a database of {size} bytes"));
        let question = site.restore("").unwrap_err();
        assert!(question.contains(&format!("a database of {size} bytes\n")), "{question}");
    }
}
