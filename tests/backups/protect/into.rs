//! Tests `revert --into` and `restore --table --into`, and how a mistake is found for them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use serde_json::json;

use super::Machine;
use crate::client::program::{RunOutput, command};
use crate::client::pty::Pty;

const TRACKER: &str = "CREATE TABLE repo(id INTEGER PRIMARY KEY, name, issues);
    CREATE TABLE issue(id INTEGER PRIMARY KEY AUTOINCREMENT, repo REFERENCES repo, title);
    CREATE TABLE note(text);
    CREATE TRIGGER uncount AFTER DELETE ON issue
        BEGIN UPDATE repo SET issues = issues - 1 WHERE id = old.repo; END;
    INSERT INTO repo VALUES(1, 'a', 2), (2, 'b', 1), (3, 'c', 0);
    INSERT INTO issue VALUES(1, 1, 'one'), (2, 1, 'two'), (3, 2, 'three');";

impl RunOutput {
    /// Like `fails`, for a command that may have printed its preview.
    fn ends_with(&self, status: i32, words: &str) {
        assert!(
            self.status == Some(status) && self.stderr.contains(words),
            "{:?} {}",
            self.status,
            self.stderr
        );
    }
}

impl Machine {
    /// Archives the state before and after a mistake, and returns its entry.
    pub(super) fn archive(&self, mistake: impl FnOnce()) -> String {
        self.once(&[]).expect();
        mistake();
        self.once(&[]).expect();
        self.newest_entry()
    }

    fn newest_entry(&self) -> String {
        let line = self.read(&["history", "--json", "--quick", "-n", "1"]).expect();
        serde_json::from_str::<serde_json::Value>(&line).expect("it is JSON")["entry"].to_string()
    }

    fn mistake(&self, sql: &str) -> String {
        self.archive(|| self.write(sql))
    }

    fn revert(&self, entry: &str, options: &[&str]) -> RunOutput {
        self.read(&[&["revert", entry, "--into", "app.db"], options].concat())
    }

    fn text(&self, sql: &str) -> String {
        self.connect().query_row(sql, [], |row| row.get(0)).expect("it gives a text")
    }
}

#[test]
fn a_mistake_is_found_and_reverted_while_the_application_runs() {
    for mode in ["wal", "delete"] {
        let machine = Machine::new(&format!("PRAGMA journal_mode={mode}; {TRACKER}"));
        let (application, service) = (machine.connect(), machine.start(&[]));
        let write = |sql| application.execute_batch(sql).unwrap();
        let sync = || machine.run(&["backups", "sync", "-H", "./app.db"]).expect();
        service.await_line("the file is protected");
        let before = machine.contents();
        write("DELETE FROM issue WHERE repo = 1");
        sync();
        let newest = &machine.history()[0];
        let counts = |added, changed, removed| json!({ "added": added, "changed": changed, "removed": removed });
        assert_eq!(newest["tables"], json!({ "issue": counts(0, 0, 2), "repo": counts(0, 1, 0) }));
        let listed = machine.read(&["history", "--table", "issue", "-n", "1"]).expect();
        assert!(listed.contains(" 3  -- changed: issue (2 removed), repo (1 changed)"), "{listed}");

        let entry = newest["entry"].to_string();
        write("INSERT INTO note VALUES('later')");
        let diff = machine.read(&["diff", &format!("before:{entry}"), "app.db"]).expect();
        assert!(diff.contains("2 rows removed: 1, 2") && diff.contains("1 row added"), "{diff}");
        let wrong = machine.contents();
        machine.revert(&entry, &["--dry-run"]).expect();
        assert_eq!(machine.contents(), wrong);
        let reverted = machine.revert(&entry, &[]);
        assert_eq!(reverted.stderr.matches("later reads are unknown").count(), 1);
        assert!(reverted.expect().contains("2 rows added: 1, 2"));
        machine.revert(&entry, &[]).ends_with(1, "already as they were before it");

        sync();
        let right = machine.contents();
        machine.revert(&machine.newest_entry(), &[]).expect();
        assert_eq!(machine.contents(), wrong);
        sync();
        machine.revert(&machine.newest_entry(), &[]).expect();
        assert_eq!(machine.contents(), right);
        write("DELETE FROM note");
        assert_eq!(
            (machine.contents(), machine.text("PRAGMA journal_mode")),
            (before, mode.into())
        );
    }
}

#[test]
fn any_later_change_of_a_row_is_a_conflict() {
    let machine = Machine::new(TRACKER);
    let entry = machine.mistake("UPDATE issue SET title = 'expired'");
    machine.write("UPDATE issue SET repo = 3 WHERE id = 1; DELETE FROM issue WHERE id = 2");
    let refused = machine.revert(&entry, &[]);
    assert!(refused.stderr.contains("row 2: it has been deleted since"), "{}", refused.stderr);
    assert!(refused.stderr.contains("app.db --keep-later"), "{}", refused.stderr);
    refused.ends_with(1, "row 1: a later write has changed its other columns");
    let advice = machine.revert(&entry, &["--dry-run", "-H", "127.0.0.1"]).stderr;
    assert!(advice.contains("app.db --dry-run --keep-later") && !advice.contains("-H"), "{advice}");
    let issues = || machine.text("SELECT group_concat(id || title || repo) FROM issue");
    machine.revert(&entry, &["--conflicts"]).ends_with(14, "2 conflicting");
    assert_eq!(issues(), "1expired3,3three2");
    machine.revert(&entry, &["--keep-later"]).expect();
    assert_eq!(issues(), "1one3,3three2");
    machine.revert(&entry, &["--overwrite"]).expect();
    assert_eq!(issues(), "1one3,2two1,3three2");
}

#[test]
fn a_child_does_not_go_to_the_row_that_has_taken_the_id_of_its_parent() {
    let machine = Machine::new(
        "CREATE TABLE user(id INTEGER PRIMARY KEY, name); CREATE TABLE mail(user REFERENCES user);
         INSERT INTO user VALUES(1, 'ann'), (2, 'bob'); INSERT INTO mail VALUES(1), (2)",
    );
    let entry = machine.mistake("DELETE FROM mail");
    machine.write("DELETE FROM user WHERE id = 2; INSERT INTO user(name) VALUES('eve')");
    machine.revert(&entry, &[]).ends_with(1, "the same key (table user)");
    machine.revert(&entry, &["--conflicts"]).ends_with(14, "1 conflicting");
    assert_eq!(machine.text("SELECT group_concat(user) FROM mail"), "1");
}

#[test]
fn a_revert_is_narrowed_to_tables_unless_a_trigger_ties_them_to_others() {
    let machine = Machine::new(TRACKER);
    let entry = machine.mistake("DELETE FROM issue; INSERT INTO note VALUES('same round')");
    machine
        .revert(&entry, &["--table", "issue"])
        .ends_with(1, "repo: it may no longer match issue");
    machine.revert(&entry, &["--table", "isue"]).ends_with(1, "there is no table isue");
    let preview = machine.revert(&entry, &["--table", "issue", "--table", "repo"]).expect();
    assert!(preview.contains("note (1 added)"), "{preview}");
    let all =
        "SELECT (SELECT count(*) FROM issue) || (SELECT sum(issues) FROM repo) || text FROM note";
    assert_eq!(machine.text(all), "33same round");
}

#[test]
fn the_tables_that_a_revert_leaves_out_cannot_make_it_wrong() {
    let machine = Machine::new(TRACKER);
    machine.write("DROP TRIGGER uncount; DELETE FROM repo WHERE id = 3");
    let entry =
        machine.mistake("INSERT INTO issue VALUES(7, 2, 'x'); ALTER TABLE note RENAME TO memo");
    machine.revert(&entry, &["--table", "memo"]).ends_with(1, "may be the renamed table note");
    let entry = machine.mistake("DELETE FROM issue WHERE repo = 2; DELETE FROM repo WHERE id = 2");
    machine.write("INSERT INTO repo(name) VALUES('other')");
    machine.revert(&entry, &["--table", "issue"]).ends_with(1, "the same key (table repo)");
}

#[test]
fn a_change_that_was_stored_as_a_full_backup_is_counted_and_reverted() {
    let machine = Machine::new(TRACKER);
    let before = machine.contents();
    let entry = machine.mistake("DROP TABLE issue; PRAGMA page_size=8192; VACUUM");
    assert_eq!(machine.history()[0]["tables"]["issue"]["table"], "dropped");
    machine.revert(&entry, &[]).expect();
    let sorted = |mut lines: Vec<String>| {
        lines.sort();
        lines
    };
    assert_eq!(sorted(machine.contents()), sorted(before));
    machine.mistake("ALTER TABLE repo DROP name");
    assert_eq!(machine.history()[0]["tables"]["repo"]["changed"], 3);
}

#[test]
fn only_a_descendant_of_the_backups_is_changed() {
    let machine = Machine::new(TRACKER);
    fs::copy(machine.path("app.db"), machine.path("early.db")).unwrap();
    let entry = machine.mistake("DELETE FROM issue WHERE id = 3");
    let revert = |file| machine.read(&["revert", &entry, "--into", file, "--dry-run"]);
    let write = |file| {
        Connection::open(machine.path(file))
            .unwrap()
            .execute_batch("DELETE FROM repo WHERE id = 3")
            .unwrap();
    };
    fs::copy(machine.path("app.db"), machine.path("copy.db")).unwrap();
    revert("copy.db").expect();
    write("copy.db");
    revert("copy.db").ends_with(1, "not known to descend");
    let restore = ["restore", "--table", "issue", "--into", "copy.db"];
    machine.read(&restore).ends_with(1, "not known to descend");
    machine.read(&[&restore[..], &["--as", "old"]].concat()).expect();

    machine.read(&["restore", "-o", "restored.db"]).expect();
    machine.read(&["restore", "-o", "earlier.db", "--before", &entry]).expect();
    ["restored.db", "earlier.db"].into_iter().for_each(write);
    revert("restored.db").expect();
    revert("earlier.db").ends_with(1, "not known to descend");
    fs::copy(machine.path("early.db"), machine.path("app.db")).unwrap();
    revert("app.db").ends_with(1, "not known to descend");

    machine.run(&["backup", "--in", "copy.db", "-o", "backup.db"]).expect();
    revert("backup.db").ends_with(2, "only Quorlite may change");
    revert("missing.db").ends_with(8, "needs an existing database");
    machine.read(&["revert", &entry]).ends_with(2, "--into FILE");
    machine.run(&["revert", &entry, "--into", "app.db"]).ends_with(2, "--from URL");
    machine.revert("last", &[]).ends_with(2, "no sender");
}

/// A database whose largest table is the same for all tenants.
pub(super) fn tenant(name: &str) -> String {
    format!(
        "PRAGMA journal_mode=WAL; CREATE TABLE country(id INTEGER PRIMARY KEY, name);
         CREATE TABLE user(id INTEGER PRIMARY KEY, name); CREATE TABLE post(id INTEGER PRIMARY KEY, text);
         INSERT INTO country WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
            SELECT i, 'country ' || i FROM n;
         INSERT INTO user SELECT id, '{name}' || id FROM country WHERE id <= 80;
         INSERT INTO post SELECT id, 'by ' || name FROM user"
    )
}

#[test]
fn another_database_that_was_copied_over_the_file_is_not_changed() {
    let (machine, other) = (Machine::new(&tenant("ann")), Machine::new(&tenant("bob")));
    let entry = machine.mistake("DELETE FROM post WHERE id > 60");
    other.write("DELETE FROM post WHERE id > 50");
    let own = machine.contents();
    fs::copy(other.path("app.db"), machine.path("app.db")).unwrap();
    let restore = ["restore", "--before", &entry, "--table", "post", "--into", "app.db"];
    machine.revert(&entry, &[]).ends_with(1, "lacks most rows of the newest state");
    machine.read(&restore).ends_with(1, "lacks most rows of the newest state");

    machine.once(&["--supersede"]).expect();
    machine.revert(&entry, &[]).ends_with(1, "have been replaced since that state");
    machine.read(&restore).ends_with(1, "have been replaced since that state");
    assert_eq!(machine.contents(), other.contents());
    machine.revert(&machine.newest_entry(), &[]).expect();
    assert_eq!(machine.contents(), own);
}

#[test]
fn a_file_whose_own_rows_have_changed_a_lot_still_descends() {
    let machine = Machine::new(&tenant("ann"));
    let posts = || machine.text("SELECT group_concat(text) FROM post");
    let (before, entry) = (posts(), machine.mistake("DELETE FROM post"));
    machine
        .write("DELETE FROM country WHERE id % 3; INSERT INTO user SELECT id + 80, name FROM user");
    machine.revert(&entry, &[]).expect();

    let restore = ["restore", "--before", &entry, "--table", "post", "--into", "app.db"];
    machine.once(&[]).expect();
    machine.write("DELETE FROM post");
    machine.read(&restore).expect();
    machine.write("UPDATE post SET text = hex(randomblob(8))");
    machine.read(&restore).ends_with(1, "once protect has uploaded the file");
    machine.once(&[]).expect();
    machine.read(&restore).expect();
    assert_eq!(posts(), before);
}

#[test]
fn a_file_that_is_swapped_after_the_preview_is_not_changed() {
    let machine = Machine::new(TRACKER);
    let entry = machine.mistake("DELETE FROM issue WHERE id = 3");
    let (wrong, file) = (machine.contents(), machine.path("app.db").display().to_string());
    let arguments = ["revert", &entry, "--from", &machine.url, "--into", &file];
    let mut terminal = Pty::start(&machine.path(""), &arguments);
    terminal.expect("[y/N]");
    fs::copy(&file, machine.path("new.db")).unwrap();
    fs::rename(machine.path("new.db"), &file).unwrap();
    terminal.press("y\n");
    terminal.expect("has been replaced since the preview");
    terminal.assert_exits(1);
    assert_eq!(machine.contents(), wrong);
}

#[test]
fn rows_without_a_key_do_not_return_twice() {
    let machine = Machine::new("CREATE TABLE t(v); INSERT INTO t VALUES('a'), ('b'), ('c'), ('d')");
    let entry = machine.mistake("DELETE FROM t WHERE v = 'b'");
    machine.revert(&entry, &[]).expect();
    assert_eq!(machine.revert(&entry, &[]).status, Some(1));
    machine.write("DELETE FROM t WHERE v = 'b'; INSERT INTO t VALUES('b')");
    assert_eq!(machine.revert(&entry, &[]).status, Some(1));
    let restore = ["restore", "--table", "t", "--only-missing", "--into", "app.db"];
    machine.read(&[&restore[..], &["--before", &entry]].concat()).expect();
    assert_eq!(machine.text("SELECT group_concat(v ORDER BY v) FROM t"), "a,b,c,d");
}

#[test]
fn text_that_is_not_unicode_returns_exactly() {
    for encoding in ["UTF-8", "UTF-16le", "UTF-16be"] {
        let [lone, last, nul] = ["D8D86161", "6161DCDC", "616100006262"];
        let [lone, last, nul] = [lone, last, nul].map(|hex| format!("CAST(X'{hex}' AS TEXT)"));
        let machine = Machine::new(&format!(
            "PRAGMA encoding='{encoding}'; CREATE TABLE t(k PRIMARY KEY, v, n);
             INSERT INTO t VALUES({lone}, {last}, 1), ({last}, {lone}, 2), ({nul}, {nul}, 3), (X'01', X'', 4)"
        ));
        let stored =
            || machine.text("SELECT group_concat(hex(k) || typeof(v) || hex(v) ORDER BY n) FROM t");
        let (before, mistake) = (stored(), "DELETE FROM t WHERE n > 1; UPDATE t SET v = 'x'");
        let entry = machine.mistake(mistake);
        machine.revert(&entry, &[]).expect();
        assert_eq!(stored(), before);
        machine.write(mistake);
        machine.read(&["restore", "--before", &entry, "--table", "t", "--into", "app.db"]).expect();
        assert_eq!(stored(), before);
    }
}

#[test]
fn a_table_that_needs_its_application_is_not_written() {
    for (definition, reason) in [
        ("(name COLLATE reverse PRIMARY KEY)", "no such collation sequence: reverse"),
        ("(name COLLATE reverse UNIQUE, id INTEGER PRIMARY KEY)", "no such collation sequence"),
        ("(name, folded AS (lower(name)) STORED)", "column \"folded\""),
        ("(name COLLATE NOCASE UNIQUE)", "an index ignores the case"),
        ("(name CHECK(length(twice(name))))", "twice"),
        ("(name); CREATE INDEX i ON person(lower(name))", "another collation or function"),
    ] {
        let machine = Machine::new("CREATE TABLE plain(v); INSERT INTO plain VALUES('kept')");
        let (application, flags) = (machine.connect(), FunctionFlags::SQLITE_DETERMINISTIC);
        application.create_collation("reverse", |a, b| b.cmp(a)).unwrap();
        application
            .create_scalar_function("twice", 1, flags, |call| Ok(call.get::<String>(0)?.repeat(2)))
            .unwrap();
        application
            .create_scalar_function("lower", 1, flags, |call| {
                Ok(call.get::<String>(0)?.to_lowercase())
            })
            .unwrap();
        let write = |sql: &str| application.execute_batch(sql).unwrap();
        write(&format!(
            "CREATE TABLE person{definition}; INSERT INTO person(name) VALUES('\u{c9}mile'), ('Zoe')"
        ));
        let entry =
            machine.archive(|| write("DELETE FROM person WHERE rowid = 1; DELETE FROM plain"));
        machine.revert(&entry, &[]).ends_with(1, reason);
        let restore = ["restore", "--before", &entry, "--table", "person", "--into", "app.db"];
        machine.read(&restore).ends_with(1, reason);
        machine.read(&[&restore[..], &["--only-missing"]].concat()).ends_with(1, reason);
        machine.read(&[&restore[..], &["--as", "old"]].concat()).expect();
        machine.revert(&entry, &["--conflicts"]).ends_with(14, "1 conflicting");
        let found = "SELECT (SELECT v FROM plain) || (SELECT count(*) FROM old) || (SELECT count(*) FROM person)
            || integrity_check FROM pragma_integrity_check";
        assert_eq!(application.query_row(found, [], |row| row.get(0)), Ok("kept21ok".to_owned()));
    }
}

#[test]
fn tables_are_restored_from_a_target_and_from_a_backup_file() {
    let machine = Machine::new(&format!("PRAGMA journal_mode=WAL; {TRACKER}"));
    let before = machine.contents();
    machine.run(&["backup", "--in", "app.db", "--compress", "-o", "app.gz"]).expect();
    let entry =
        machine.mistake("DELETE FROM issue WHERE id = 3; UPDATE repo SET issues = 1 WHERE id = 2");
    machine.write("UPDATE issue SET title = 'later' WHERE id = 1");
    let (restore, inode) = (["restore", "--table", "issue", "--into", "app.db"], || {
        fs::metadata(machine.path("app.db")).unwrap().ino()
    });
    let first = inode();
    machine.read(&[&restore[..], &["--before", &entry, "--only-missing"]].concat()).expect();
    assert_eq!(machine.text("SELECT group_concat(title) FROM issue"), "later,two,three");
    machine.run(&[&restore[..], &["app.gz"]].concat()).expect();
    assert!(!machine.path("app.db-wal").exists() && !machine.path("app.db-shm").exists());
    assert_eq!((machine.contents(), inode()), (before, first));
}

#[test]
fn a_state_is_written_to_standard_output() {
    let machine = Machine::new(&format!("PRAGMA journal_mode=WAL; {TRACKER}"));
    machine.once(&[]).expect();
    let output = command(&machine.path(""))
        .args(["restore", "--from", &machine.url, "-o", "-"])
        .output()
        .unwrap();
    assert!(output.status.success() && output.stdout == fs::read(machine.path("app.db")).unwrap());
    machine
        .read(&["restore", "-o", "-", "--replace"])
        .ends_with(2, "--replace cannot be used with -o -");
}
