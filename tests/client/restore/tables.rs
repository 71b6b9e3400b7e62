//! Tests that `restore --table` makes exactly the changes that its preview showed, or none.

use super::{digest, put_database, restore};
use crate::client::program::quorlite;
use crate::client::pty::Pty;
use crate::support::server::Server;

const SHOP: &str = "
    CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE);
    CREATE TABLE orders (user REFERENCES Users ON DELETE CASCADE);
    CREATE TABLE log (what);
    CREATE INDEX by_length ON users(length(name));
    CREATE VIRTUAL TABLE search USING fts5(name, content=users);
    CREATE TRIGGER noted AFTER INSERT ON users BEGIN INSERT INTO log VALUES(new.name); END;
    INSERT INTO users(name) VALUES('ann'), ('bob'), ('cy');
    INSERT INTO search(search) VALUES('rebuild');
    INSERT INTO orders VALUES(1), (2), (99);";

const NAMES: &str = "SELECT group_concat(id || name ORDER BY id) FROM users";

fn shop() -> Server {
    let server = Server::fresh();
    put_database(&server, "file", SHOP);
    restore(&server, &["file"]).expect();
    server
}

/// Starts the client on a terminal, and waits until it asks for confirmation.
pub(super) fn start_until_prompt(server: &Server, words: &[&str]) -> Pty {
    let node = server.http().to_string();
    let mut terminal = Pty::start(server.temp_dir(), &[&["-H", &node], words].concat());
    terminal.expect("Continue? [y/N]");
    terminal
}

#[test]
fn an_autoincrement_id_is_never_used_twice() {
    const JOBS: &str = "CREATE TABLE jobs (id INTEGER PRIMARY KEY AUTOINCREMENT, v)";
    let server = Server::fresh();
    put_database(
        &server,
        "file",
        &format!("{JOBS}; INSERT INTO jobs VALUES(40, 0); DELETE FROM jobs"),
    );
    let next_id = || {
        server.execute(&["INSERT INTO jobs(v) VALUES(1)"]);
        server.value("SELECT max(id) FROM jobs")
    };
    for (live, expected) in [
        (&[][..], 41),
        (&[JOBS], 41),
        (&[JOBS, "INSERT INTO jobs VALUES(2, 0)"], 41),
        (&[JOBS, "INSERT INTO jobs VALUES(50, 0)", "DELETE FROM jobs"], 51),
    ] {
        for mode in [&[][..], &["--only-missing"]] {
            server.execute(&[&["DROP TABLE IF EXISTS jobs"], live].concat());
            restore(&server, &[&["file", "--table", "jobs"], mode].concat()).expect();
            assert_eq!(next_id(), expected, "{live:?} {mode:?}");
        }
    }
    let rename = serde_json::json!(["ALTER TABLE jobs RENAME TO tasks"]);
    let entry = server.post("/db/execute?raft_index", &rename).json()["raft_index"].to_string();
    server.execute(&["INSERT INTO tasks VALUES(60, 0)", "DELETE FROM tasks WHERE id = 60"]);
    quorlite(&server, &["revert", &entry, "--assume-unaffected"]).run().expect();
    assert_eq!(next_id(), 61);
}

#[test]
fn a_table_is_restored_without_firing_triggers_or_cascades() {
    let server = shop();
    for damage in [
        &["DELETE FROM users"][..],
        &["DROP TABLE users"],
        &["UPDATE users SET name = name || '!'"],
        &["ALTER TABLE users RENAME name TO called"],
    ] {
        server.execute(damage);
        // The first two restores run without foreign keys, and the others with them.
        if damage[0].starts_with("UPDATE") {
            server.execute(&["PRAGMA foreign_keys=ON"]);
        }
        let preview = restore(&server, &["--table", "USERS", "--dry-run", "file"]).expect();
        assert!(preview.starts_with("table users: "), "{preview}");
        assert_eq!(restore(&server, &["--table", "users", "file"]).expect(), preview);
        quorlite(&server, &["diff", "file", "live"]).run().fails(0, "no differences");
        assert_eq!(server.value("SELECT rowid FROM search('bob')"), 2);
    }
    assert_eq!(server.value("PRAGMA foreign_keys"), 1);
    server.execute(&["CREATE TABLE newer(a)"]);
    restore(&server, &["--table", "newer", "file"]).fails(1, "there is no table newer in file");
}

#[test]
fn no_row_becomes_an_orphan() {
    let server = shop();
    server.execute(&[
        "INSERT INTO users(name) VALUES('di')",
        "UPDATE orders SET user = 4 WHERE user = 1",
        "DELETE FROM users WHERE id = 1",
    ]);
    let before = digest(&server);
    let has_children = "users, row 4: other rows refer to it";
    for (table, way, reason) in [
        ("users", "--yes", has_children),
        ("orders", "--yes", "orders, row 1: it would have no parent"),
        ("users", "--dry-run", has_children),
    ] {
        restore(&server, &["--table", table, way, "file"]).fails(1, reason);
    }
    assert_eq!(digest(&server), before);
    restore(&server, &["--table", "users", "--table", "orders", "file"]).expect();
    restore(&server, &["--table", "users", "file"]).fails(0, "no differences");
    server.execute(&["INSERT INTO users(name) VALUES('ed')"]);
    assert_eq!(server.value(NAMES), "1ann,2bob,3cy,5ed");
}

#[test]
fn writes_after_the_preview_stay_or_stop_the_restore() {
    let server = shop();
    let (delete, alter) = ("DELETE FROM users WHERE id = 3", "ALTER TABLE users ADD c");
    let (rename, update) =
        ("ALTER TABLE users RENAME id TO Id", "UPDATE users SET name = 'cyd' WHERE id = 3");
    let insert = "INSERT INTO users(name) VALUES('di')";
    let changed = "changed since the preview";
    for (damage, meanwhile, typed, status, words, names) in [
        (delete, insert, "y\n", 0, "restored users", "1ann,2bob,3cy,4di"),
        (delete, insert, "n\n", 9, "nothing was changed", "1ann,2bob,4di"),
        (delete, "INSERT INTO users VALUES(3, 'di')", "y\n", 1, changed, "1ann,2bob,3di"),
        (delete, alter, "y\n", 1, changed, "1ann,2bob"),
        (rename, insert, "y\n", 1, changed, "1ann,2bob,3cy,4di"),
        (delete, "CREATE VIEW v AS SELECT 1", "y\n", 1, changed, "1ann,2bob"),
        (update, "REPLACE INTO users VALUES(3, 'di')", "y\n", 1, changed, "1ann,2bob,3di"),
        (update, "INSERT INTO orders VALUES(3)", "y\n", 0, "restored users", "1ann,2bob,3cy"),
        (insert, "INSERT INTO orders VALUES(4)", "y\n", 1, "refer to it", "1ann,2bob,3cy,4di"),
    ] {
        restore(&server, &["file"]).expect();
        server.execute(&[damage]);
        let mut terminal = start_until_prompt(&server, &["restore", "--table", "users", "file"]);
        server.execute(&[meanwhile]);
        terminal.press(typed);
        terminal.expect(words);
        terminal.assert_exits(status);
        assert_eq!(server.value(NAMES), names);
    }
}

#[test]
fn a_row_that_is_inserted_after_the_preview_does_not_stop_missing_rows() {
    let server = shop();
    server.execute(&["DELETE FROM users WHERE id = 3"]);
    let words = ["restore", "--table", "users", "--only-missing", "file"];
    let mut terminal = start_until_prompt(&server, &words);
    server.execute(&["INSERT INTO users(name) VALUES('di')"]);
    terminal.press("y\n");
    terminal.expect("restored users");
    terminal.assert_exits(0);
    assert_eq!(server.value(NAMES), "1ann,2bob,3cy,4di");
}

#[test]
fn missing_rows_are_restored_and_newer_ones_are_kept() {
    let server = shop();
    server.execute(&["PRAGMA foreign_keys=ON"]);
    server.execute(&[
        "DELETE FROM users WHERE id = 1",
        "UPDATE users SET name = 'rob' WHERE id = 2",
        "INSERT INTO users(name) VALUES('di')",
        "INSERT INTO orders VALUES(4)",
    ]);
    let words = ["--table", "users", "--table", "orders", "--only-missing", "file"];
    restore(&server, &words).expect();
    assert_eq!(server.value(NAMES), "1ann,2rob,3cy,4di");
    assert_eq!(server.value("SELECT group_concat(user) FROM orders"), "1,2,99,4");
    restore(&server, &words).fails(0, "their key: 1");
    server.execute(&["ALTER TABLE users ADD c"]);
    restore(&server, &words).fails(0, "no differences");
}
