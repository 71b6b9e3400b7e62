//! A write that changed no byte is in the history, and `revert` keeps it or names it.

use serde_json::{Value, json};

use super::{applied, await_archived, await_copy, client, fields};
use crate::backups::shelf::Shelf;
use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

const LOCK_ALL: &str = "UPDATE users SET active = 0";
const LOCK: &str = "UPDATE users SET active = 0 WHERE id = ?";

/// A node on which a mistake has happened.
struct Mishap {
    server: Server,
    shelf: Shelf,
    entry: String,
}

impl Mishap {
    fn of(mistake: &str, flags: &[&str]) -> Self {
        let shelf = Shelf::new();
        let config = shelf.config(&fields());
        let server =
            Options::default().flags(&[flags, &["-auto-backup", &config]].concat()).start();
        server.execute(&[
            "CREATE TABLE users(id INTEGER PRIMARY KEY, active)",
            "INSERT INTO users SELECT value, 1 FROM generate_series(1, 9)",
        ]);
        await_copy(&server, 0);
        server.execute(&[mistake]);
        Self { entry: applied(&server).to_string(), server, shelf }
    }

    fn run(&self, words: &[&str]) -> (i32, String) {
        let host = self.server.http().to_string();
        let (code, shown, said) = client(&self.shelf, &[&["-H", &host], words].concat());
        (code, shown + &said)
    }

    #[track_caller]
    fn revert(&self, options: &[&str], status: i32, text: &str) {
        let (code, said) = self.run(&[&["revert", &self.entry], options].concat());
        assert!(code == status && said.contains(text), "{code}: {said}");
    }

    fn active(&self) -> Value {
        self.server.value("SELECT coalesce(group_concat(id, ''), '') FROM users WHERE active")
    }
}

#[test]
fn the_intended_update_stays_whichever_way_it_came() {
    let mishap = Mishap::of(LOCK_ALL, &[]);
    let (server, lock) = (&mishap.server, |id: &str| LOCK.replace('?', id));
    server.execute(&[&lock("1")]);
    server.post("/db/request", &json!([[LOCK, 2]]));
    server.post("/db/execute?queue&wait", &json!([[lock(":id"), { "id": 3 }]]));
    server.post_bytes("/db/load", format!("-- one; two\nBEGIN; {}; COMMIT;", lock("4")).as_bytes());
    let mut stream = Stream::to(server.http());
    for (id, end) in [("5", "COMMIT"), ("7", "ROLLBACK")] {
        let write = json!({ "sql": LOCK, "args": [{ "type": "integer", "value": id }] });
        for statement in [json!({ "sql": "BEGIN" }), write, json!({ "sql": end })] {
            stream.send(&[json!({ "type": "execute", "stmt": statement })]).unwrap();
        }
    }
    server.execute(&["INSERT INTO users VALUES(6, 0) ON CONFLICT DO UPDATE SET active = 0"]);
    server.post("/db/execute?transaction", &json!([[LOCK, 8], "nonsense"]));
    server.post("/db/execute", &json!([[LOCK, 99]]));
    await_archived(server);
    let config = mishap.shelf.beside("backup.json");
    for words in [&["history"][..], &["history", "--from", config.to_str().unwrap()]] {
        let (_, listed) = mishap.run(words);
        assert!(listed.contains("WHERE id = 1  -- changed nothing"), "{listed}");
    }
    mishap.revert(&[], 0, "WHERE id = ? [5]");
    assert_eq!(mishap.active(), "789");
    assert_eq!(mishap.run(&["revert", &applied(server).to_string()]).0, 0);
    mishap.revert(&["--reset-columns"], 0, "");
    assert_eq!(mishap.active(), "123456789");
}

#[test]
fn the_intended_delete_is_named_once_and_the_advice_leads_to_the_right_rows() {
    let (mishap, meant) = (Mishap::of("DELETE FROM users", &[]), "DELETE FROM users WHERE id = 7");
    (0..3).for_each(|_| mishap.server.execute(&[meant]));
    assert_eq!(mishap.run(&["history"]).1.matches("WHERE id = ?").count(), 1);
    mishap.revert(&[], 1, "DELETE FROM users WHERE id = ?\n--skip-statements");
    assert_eq!(mishap.active(), "");
    mishap.revert(&["--skip-statements"], 0, "DELETE FROM users WHERE id = ?");
    mishap.server.execute(&[meant]);
    assert_eq!(mishap.active(), "12345689");
}

#[test]
fn the_routes_keep_what_is_certain_and_name_what_the_log_lacks() {
    let mishap = Mishap::of(LOCK_ALL, &["-history-no-parameters"]);
    let Mishap { server, entry, .. } = &mishap;
    server.post("/db/execute", &json!([LOCK.replace('?', "1"), [LOCK, 2]]));
    let long = format!("/* {} */ {}", "x".repeat(5000), LOCK.replace('?', "3"));
    server.post_bytes("/db/load", long.as_bytes());
    await_archived(server);
    let post = |route: &str| server.post_bytes(&format!("/db/archive/{route}index={entry}"), b"");
    let preview = post("preview?").json();
    let count = |key: &str| preview[key].as_array().unwrap().len();
    assert_eq!(["kept_statements", "doubtful_statements"].map(count), [1, 2], "{preview}");
    assert_eq!((post("revert?").status(), mishap.active()), (409, json!("")));
    assert_eq!(
        (post("revert?skip_statements&").status(), mishap.active()),
        (200, json!("23456789"))
    );
}

#[test]
fn a_write_under_another_name_is_named() {
    for [rename, write, back] in [
        [
            "ALTER TABLE users RENAME active TO en",
            "UPDATE users SET en = 0 WHERE id = 2",
            "ALTER TABLE users RENAME en TO active",
        ],
        [
            "ALTER TABLE users RENAME TO f",
            "UPDATE f SET active = 0 WHERE id = 2",
            "ALTER TABLE f RENAME TO users",
        ],
        [
            "ALTER TABLE users RENAME TO f; ALTER TABLE f RENAME active TO en",
            "UPDATE f SET en = 0 WHERE id = 2",
            "ALTER TABLE f RENAME TO users; ALTER TABLE users RENAME en TO active",
        ],
    ] {
        let mishap = Mishap::of(LOCK_ALL, &[]);
        mishap.server.execute(&[rename, back]);
        mishap.revert(&["--dry-run"], 0, "");
        mishap.server.execute(&[rename]);
        mishap.server.execute(&[write]);
        mishap.revert(&[], 1, "rename it back");
        mishap.server.execute(&[back]);
        mishap.revert(&[], 1, write);
        mishap.revert(&["--skip-statements"], 0, write);
        mishap.server.execute(&[rename, write, back]);
        assert_eq!(mishap.active(), "13456789");
    }
}

#[test]
fn a_wrong_value_that_was_saved_again_can_be_reset_after_the_revert() {
    let mishap = Mishap::of(LOCK_ALL, &[]);
    mishap.server.post("/db/execute", &json!([[LOCK, 2]]));
    mishap.revert(&["-y"], 0, "own entry, which quorlite history --grep revert lists");
    assert_eq!(mishap.active(), "13456789");
    let own = applied(&mishap.server).to_string();
    let (_, listed) = mishap.run(&["history", "--grep", "revert"]);
    assert!(
        listed.contains("revert of entry") && listed.split_whitespace().any(|it| it == own),
        "{listed}"
    );
    assert_eq!(mishap.run(&["revert", &own]).0, 0);
    mishap.revert(&["--reset-columns"], 0, "");
    assert_eq!(mishap.active(), "123456789");
}

#[test]
fn a_statement_that_cannot_run_again_leaves_the_others_certain() {
    let mishap = Mishap::of("DELETE FROM users WHERE id = 2", &[]);
    mishap.server.execute(&[
        "ALTER TABLE users ADD z",
        "UPDATE users SET z = 1 WHERE id = 3",
        "UPDATE users SET active = active - 10 WHERE id = 4",
        "UPDATE users SET active = 5 WHERE id < 3",
    ]);
    for (option, status) in [("-y", 1), ("--skip-statements", 0)] {
        let (code, said) = mishap.run(&["revert", &mishap.entry, option]);
        assert!(code == status && !said.contains("active - 10"), "{said}");
        for text in ["z = 1", "active = 5", "already run on the others"] {
            assert!(said.contains(text), "{said}");
        }
    }
}
