//! Tests that the commands which are suggested after a mistaken SQL statement recover the rows.

use serde_json::json;

use super::message::advised;
use crate::promises::terminal::enter;
use crate::support::server::Server;

/// The table's name needs quotes in a shell.
const CREATE: &str = "CREATE TABLE [Order Details](id INTEGER PRIMARY KEY, v)";
const DELETE: &str = "DELETE FROM [Order Details]";

fn shop() -> Server {
    let server = Server::fresh();
    server.execute(&[CREATE, "INSERT INTO [Order Details] VALUES(1, 'a')", "CREATE TABLE log(v)"]);
    server
}

/// Writes through the HTTP API, as an application does, and returns the entry.
fn write(server: &Server, sql: &str) -> String {
    server.post("/db/execute?raft_index", &json!([sql])).json()["raft_index"].to_string()
}

fn assert_rows(server: &Server, rows: &str) {
    assert_eq!(server.value("SELECT concat(group_concat(v)) FROM [Order Details]"), rows);
}

/// Deletes all rows and inserts a new row 1, so that only the old row 2 can be restored. `revert`
/// must try to revert the given entry, and follow the advice in the refusal.
fn key_was_taken(revert: impl Fn(&Server, &str)) {
    let server = shop();
    server.execute(&["INSERT INTO [Order Details] VALUES(2, 'b')"]);
    let entry = write(&server, DELETE);
    server.execute(&["INSERT INTO [Order Details] VALUES(1, 'c')"]);
    revert(&server, &entry);
    assert_rows(&server, "c,b");
}

fn post(server: &Server, route: &str, entry: &str) {
    let post = |route: &str| server.post_bytes(&format!("/db/archive/{route}index={entry}"), b"");
    assert!(post(&format!("{route}?")).text().contains("With the parameter conflicts"));
    assert!(post("revert?conflicts&").text().starts_with("SQLite format 3"));
}

#[test]
fn client_revert() {
    for command in ["revert ENTRY", "restore --before ENTRY --table 'Order Details' --only-missing"]
    {
        key_was_taken(|node, entry| {
            let stderr =
                enter(node, &format!("quorlite {}", command.replace("ENTRY", entry))).stderr;
            let stderr = enter(node, stderr.lines().last().unwrap()).stderr;
            assert!(enter(node, stderr.lines().last().unwrap()).expect().contains("Order Details"));
        });
    }
}

#[test]
fn client_revert_with_the_table_created_again() {
    let server = shop();
    let entry = write(&server, "DROP TABLE [Order Details]");
    server.execute(&[CREATE, "INSERT INTO [Order Details] VALUES(1, 'c')"]);
    let stderr = enter(&server, &format!("quorlite revert {entry}")).stderr;
    enter(&server, &advised(&stderr, "quorlite restore")).expect();
    assert_rows(&server, "c");
    assert_eq!(server.value("SELECT v FROM [Order Details_old]"), "a");
}

#[test]
fn post_db_archive_revert() {
    key_was_taken(|server, entry| post(server, "revert", entry));
}

#[test]
fn post_db_archive_preview() {
    key_was_taken(|server, entry| post(server, "preview", entry));
}

#[test]
fn client_revert_with_another_cluster_as_the_default() {
    let [explicit, default] = [shop(), shop()];
    for server in [&explicit, &default] {
        enter(server, &format!("quorlite execute '{DELETE}'")).expect();
        write(server, "INSERT INTO log VALUES(1)");
    }
    let stderr = enter(&default, &format!("quorlite -H {} revert last", explicit.http())).stderr;
    let (_, below) = stderr.split_once(": DELETE").expect(&stderr);
    enter(&default, &advised(below, "quorlite revert")).expect();
    assert_rows(&explicit, "a");
    assert_rows(&default, "");
}

#[test]
fn client_revert_with_a_restore_since() {
    let server = shop();
    let entry = write(&server, DELETE);
    enter(&server, "quorlite backup a.db").expect();
    write(&server, "INSERT INTO log VALUES(1)");
    enter(&server, "quorlite restore a.db").expect();
    let stderr = enter(&server, &format!("quorlite revert {entry}")).stderr;
    let restore = advised(&stderr, "quorlite restore").replace("NAME", "'Order Details'");
    enter(&server, &restore).expect();
    assert_rows(&server, "a");
}

#[test]
fn client_revert_with_a_revert_since() {
    let server = shop();
    enter(
        &server,
        &format!("export QUORLITE_CALLER=a; quorlite execute '{DELETE}' && quorlite revert last"),
    )
    .expect();
    let stderr = enter(&server, "QUORLITE_CALLER=a quorlite revert last").stderr;
    enter(&server, &advised(&stderr, "quorlite revert")).expect();
    assert_rows(&server, "");
}

#[test]
fn client_undo_with_no_restore() {
    let server = shop();
    let stderr = enter(&server, &format!("quorlite execute '{DELETE}'; quorlite undo")).stderr;
    // In a script, `revert last` lists the newest writes, each with its command.
    let stderr = enter(&server, &advised(&stderr, "quorlite revert")).stderr;
    let (_, stderr) = stderr.split_once(": DELETE").expect(&stderr);
    enter(&server, &advised(stderr, "quorlite revert")).expect();
    assert_rows(&server, "a");
}
