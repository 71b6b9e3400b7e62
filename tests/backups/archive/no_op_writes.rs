//! Tests later writes that changed nothing only because a mistake had already made the same change.
//! Such a write appears in the history, and a `revert` of the mistake reports it as a conflict.

use serde_json::{Value, json};

use super::{applied_index, archive_fields, await_archived, await_backup_at, client};
use crate::backups::test_target::TestTarget;
use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

const LOCK_ALL: &str = "UPDATE users SET active = 0";
const LOCK: &str = "UPDATE users SET active = 0 WHERE id = ?";

/// A node on which a mistake has happened.
struct Incident {
    server: Server,
    target: TestTarget,
    entry: String,
}

impl Incident {
    fn new(mistake: &str, flags: &[&str]) -> Self {
        let target = TestTarget::new();
        let config = target.config(&archive_fields());
        let server =
            Options::default().flags(&[flags, &["-auto-backup", &config]].concat()).start();
        server.execute(&[
            "CREATE TABLE users(id INTEGER PRIMARY KEY, active)",
            "INSERT INTO users SELECT value, 1 FROM generate_series(1, 9)",
        ]);
        await_backup_at(&server, 0);
        server.execute(&[mistake]);
        Self { entry: applied_index(&server).to_string(), server, target }
    }

    fn run(&self, words: &[&str]) -> (i32, String) {
        let host = self.server.http().to_string();
        let (code, stdout, stderr) = client(&self.target, &[&["-H", &host], words].concat());
        (code, stdout + &stderr)
    }

    #[track_caller]
    fn revert(&self, options: &[&str], status: i32, text: &str) {
        let (code, output) = self.run(&[&["revert", &self.entry], options].concat());
        assert!(code == status && output.contains(text), "{code}: {output}");
    }

    fn active(&self) -> Value {
        self.server.value("SELECT coalesce(group_concat(id, ''), '') FROM users WHERE active")
    }
}

#[test]
fn the_intended_update_is_noticed_whichever_api_sent_it() {
    let incident = Incident::new(LOCK_ALL, &[]);
    let (server, lock) = (&incident.server, |id: &str| LOCK.replace('?', id));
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
    let config = incident.target.sibling("backup.json");
    for words in [&["history"][..], &["history", "--from", config.to_str().unwrap()]] {
        let (_, listed) = incident.run(words);
        assert!(listed.contains("WHERE id = 1  -- changed nothing"), "{listed}");
    }
    incident.revert(&[], 1, "3 rows conflict-free, 6 conflicting");
    incident.revert(&["--keep-later"], 0, "3 rows changed");
    assert_eq!(incident.active(), "789");
    assert_eq!(incident.run(&["revert", &applied_index(server).to_string()]).0, 0);
    incident.revert(&["--overwrite"], 0, "");
    assert_eq!(incident.active(), "123456789");
}

#[test]
fn the_intended_delete_is_reported_and_the_advice_leads_to_the_right_rows() {
    let (incident, meant) =
        (Incident::new("DELETE FROM users", &[]), "DELETE FROM users WHERE id = 7");
    (0..3).for_each(|_| incident.server.execute(&[meant]));
    assert_eq!(incident.run(&["history"]).1.matches("WHERE id = ?").count(), 1);
    incident.revert(&[], 1, "DELETE FROM users WHERE id = ?\nIf you have checked what is listed:");
    assert_eq!(incident.active(), "");
    incident.revert(&["--assume-unaffected"], 0, "DELETE FROM users WHERE id = ?");
    incident.server.execute(&[meant]);
    assert_eq!(incident.active(), "12345689");
}

#[test]
fn the_routes_report_the_statements_whose_values_are_not_logged() {
    let incident = Incident::new(LOCK_ALL, &["-history-no-parameters"]);
    let Incident { server, entry, .. } = &incident;
    server.post("/db/execute", &json!([LOCK.replace('?', "1"), [LOCK, 2]]));
    let long = format!("/* {} */ {}", "x".repeat(5000), LOCK.replace('?', "3"));
    server.post_bytes("/db/load", long.as_bytes());
    await_archived(server);
    let post = |route: &str| server.post_bytes(&format!("/db/archive/{route}index={entry}"), b"");
    let preview = post("preview?").json();
    assert_eq!(preview["doubtful_statements"].as_array().unwrap().len(), 2, "{preview}");
    assert_eq!(preview["remedies"][0], json!(["keep_later", "assume_unaffected"]), "{preview}");
    assert_eq!((post("revert?").status(), incident.active()), (409, json!("")));
    assert_eq!(
        (post("revert?keep_later&assume_unaffected&").status(), incident.active()),
        (200, json!("23456789"))
    );
}

#[test]
fn a_write_to_a_renamed_table_or_column_is_reported() {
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
        let incident = Incident::new(LOCK_ALL, &[]);
        incident.server.execute(&[rename]);
        incident.server.execute(&[write]);
        incident.revert(&[], 1, "rename it back");
        incident.server.execute(&[back]);
        incident.revert(&[], 1, "a later migration may have given its name");
        incident.revert(&["--assume-unaffected"], 0, "RENAME");
        incident.server.execute(&[rename, write, back]);
        assert_eq!(incident.active(), "13456789");
    }
}

#[test]
fn a_wrong_value_that_was_saved_again_can_be_reset_after_the_revert() {
    let incident = Incident::new(LOCK_ALL, &[]);
    incident.server.post("/db/execute", &json!([[LOCK, 2]]));
    incident.revert(&["--keep-later"], 0, "8 rows changed");
    assert_eq!(incident.active(), "13456789");
    let revert_entry = applied_index(&incident.server).to_string();
    let (_, listed) = incident.run(&["history", "--grep", "revert"]);
    assert!(
        listed.contains("revert of entry")
            && listed.split_whitespace().any(|word| word == revert_entry),
        "{listed}"
    );
    assert_eq!(incident.run(&["revert", &revert_entry]).0, 0);
    incident.revert(&["--overwrite"], 0, "");
    assert_eq!(incident.active(), "123456789");
}

#[test]
fn only_the_statements_that_may_have_missed_a_deleted_row_are_reported() {
    let incident = Incident::new("DELETE FROM users WHERE id = 2", &[]);
    incident.server.execute(&[
        "ALTER TABLE users ADD z",
        "UPDATE users SET z = 1 WHERE id = 3",
        "UPDATE users SET active = active - 10 WHERE id = 4",
        "UPDATE users SET active = 5 WHERE id < 3",
    ]);
    for (option, status) in [("-y", 1), ("--assume-unaffected", 0)] {
        let (code, output) = incident.run(&["revert", &incident.entry, option]);
        assert!(code == status && output.contains("active = 5"), "{output}");
        assert!(!output.contains("active - 10") && !output.contains("z = 1"), "{output}");
    }
}

#[test]
fn an_incremented_row_is_corrected_even_if_another_was_overwritten() {
    for (option, expected) in [("--keep-later", "1,9,50,100"), ("--overwrite", "1,9,1,1")] {
        let incident = Incident::new("UPDATE users SET active = 100 WHERE id < 5", &[]);
        for (value, id) in [("active + 8", 2), ("50", 3), ("100", 4)] {
            incident
                .server
                .execute(&[&format!("UPDATE users SET active = {value} WHERE id = {id}")]);
        }
        let conflicts = "2 conflicting:\n  users, row 3: a later write has set \"active\" again\n";
        incident.revert(&[], 1, conflicts);
        incident.revert(&[option], 0, "");
        let values = incident.server.value("SELECT group_concat(active) FROM users WHERE id < 5");
        assert_eq!(values, expected);
    }
}
