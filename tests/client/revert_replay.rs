//! Reverts random mistakes in a schema with foreign keys, triggers and full-text search, and
//! compares the result with plain SQLite, which has run all statements except the mistake.
//!
//! No result may be wrong, and most reverts must succeed on the first attempt unless a later write
//! has *touched* the rows of the mistake. A write touches those rows if it changes one of them with
//! or without the mistake, or if the mistake decides which rows the write changes, as for a child
//! of an inserted row. The others are refused because a subquery or a cascade hides which rows a
//! later write has changed.
//!
//! `REPLAY_FIRST` and `REPLAY_SEEDS` choose other seeds, and `REPLAY_SHOW` prints each refusal.
//!
//! These are quick tests.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use serde_json::json;

use super::program::quorlite;
use crate::promises::terminal::enter;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::{Random, database, environment_number};

const LATER_WRITES: usize = 10;

const SCHEMA: &str = "
    CREATE TABLE customer(id INTEGER PRIMARY KEY, name TEXT NOT NULL, email TEXT UNIQUE,
        credit INTEGER DEFAULT 100, updated_at TEXT);
    CREATE TABLE product(sku TEXT PRIMARY KEY, price INTEGER, stock INTEGER);
    CREATE TABLE invoice(id INTEGER PRIMARY KEY AUTOINCREMENT,
        customer INTEGER REFERENCES customer ON DELETE SET NULL,
        status TEXT DEFAULT 'open', total INTEGER DEFAULT 0);
    CREATE TABLE line(id INTEGER PRIMARY KEY, invoice INTEGER REFERENCES invoice ON DELETE CASCADE,
        sku TEXT REFERENCES product ON UPDATE CASCADE, amount INTEGER);
    CREATE TABLE note(id INTEGER PRIMARY KEY,
        customer INTEGER REFERENCES customer ON DELETE CASCADE, body TEXT);
    CREATE TABLE tag(customer INTEGER REFERENCES customer ON DELETE CASCADE, name TEXT,
        PRIMARY KEY(customer, name)) WITHOUT ROWID;
    CREATE TABLE audit(id INTEGER PRIMARY KEY, invoice INTEGER, status TEXT);
    CREATE VIRTUAL TABLE search USING fts5(body, content=note, content_rowid=id);

    CREATE TRIGGER touch AFTER UPDATE ON customer BEGIN
        UPDATE customer SET updated_at = datetime() WHERE id = new.id; END;
    CREATE TRIGGER status_set AFTER UPDATE OF status ON invoice BEGIN
        INSERT INTO audit(invoice, status) VALUES(new.id, new.status); END;
    CREATE TRIGGER line_added AFTER INSERT ON line BEGIN
        UPDATE invoice SET total = total + new.amount WHERE id = new.invoice; END;
    CREATE TRIGGER line_removed AFTER DELETE ON line BEGIN
        UPDATE invoice SET total = total - old.amount WHERE id = old.invoice; END;
    CREATE TRIGGER line_changed AFTER UPDATE OF amount ON line BEGIN
        UPDATE invoice SET total = total + new.amount - old.amount WHERE id = new.invoice; END;
    CREATE TRIGGER note_added AFTER INSERT ON note BEGIN
        INSERT INTO search(rowid, body) VALUES(new.id, new.body); END;
    CREATE TRIGGER note_removed AFTER DELETE ON note BEGIN
        INSERT INTO search(search, rowid, body) VALUES('delete', old.id, old.body); END;
    CREATE TRIGGER note_changed AFTER UPDATE ON note BEGIN
        INSERT INTO search(search, rowid, body) VALUES('delete', old.id, old.body);
        INSERT INTO search(rowid, body) VALUES(new.id, new.body); END;

    CREATE VIEW n AS WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 40)
        SELECT i FROM n;
    INSERT INTO customer(name, email) SELECT 'name' || i, 'mail' || i FROM n LIMIT 20;
    INSERT INTO product SELECT 'p' || i, 10 * i, 50 FROM n LIMIT 20;
    INSERT INTO invoice(customer) SELECT 1 + i * 7 % 16 FROM n LIMIT 20;
    INSERT INTO line(invoice, sku, amount) SELECT 1 + i % 20, 'p' || (1 + i % 12), i FROM n;
    INSERT INTO note(customer, body) SELECT 1 + i * 3 % 20, 'w' || (i % 4) FROM n LIMIT 20;
    INSERT INTO tag SELECT i, 'w' || (i % 4) FROM n LIMIT 20;
    DROP VIEW n";

/// The tables, children first, each with its key expression and the values that are compared. A
/// timestamp is compared only by whether it is set. The audit rows are compared without their ids,
/// which nothing refers to.
const TABLES: [(&str, &str, &str); 7] = [
    ("audit", "", "invoice, status"),
    ("tag", "$.customer || $.name", "customer, name"),
    ("note", "$.id", "id, customer, body"),
    ("line", "$.id", "id, invoice, sku, amount"),
    ("invoice", "$.id", "id, customer, status, total"),
    ("product", "$.sku", "sku, price, stock"),
    ("customer", "$.id", "id, name, email, credit, updated_at NOTNULL"),
];

/// In these templates, `?` is a number from 1 to 20, `~` is one of four words, `#` is a number that
/// never repeats, and `@` is an id that SQLite chooses.
const MISTAKES: &[&str] = &[
    "DELETE FROM customer WHERE id = ?",
    "DELETE FROM customer WHERE id > 17",
    "DELETE FROM invoice WHERE id = ?",
    "DELETE FROM invoice WHERE customer = ?",
    "DELETE FROM line WHERE invoice = ?",
    "DELETE FROM note WHERE body = '~'",
    "DELETE FROM note WHERE id = ?",
    "DELETE FROM tag WHERE name = '~'",
    "DELETE FROM product WHERE sku = 'p?'",
    "UPDATE customer SET credit = 0 WHERE id % 7 = ? % 7",
    "UPDATE customer SET name = upper(name)",
    "UPDATE customer SET email = 'wrong#' WHERE id = ?",
    "UPDATE product SET price = price * 10 WHERE price > 150",
    "UPDATE product SET stock = 0",
    "UPDATE product SET sku = 'wrong#' WHERE sku = 'p?'",
    "UPDATE invoice SET status = 'void' WHERE customer = ?",
    "UPDATE invoice SET customer = ? WHERE id = ?",
    "UPDATE line SET amount = amount * 100 WHERE sku = 'p?'",
    "UPDATE note SET body = 'w0 wrong' WHERE id % 7 = ? % 7",
    "INSERT INTO line(invoice, sku, amount) SELECT invoice, sku, amount FROM line WHERE invoice = ?",
    "INSERT INTO note(customer, body) VALUES(?, '~ wrong'), (?, '~')",
    "INSERT INTO customer(name, email) VALUES('wrong', 'mail#')",
    "REPLACE INTO product VALUES('p?', 1, 1)",
    "DELETE FROM line WHERE invoice = ?; UPDATE invoice SET status = 'void' WHERE id = ?",
    "DROP TABLE tag",
];

const WRITES: &[&str] = &[
    "INSERT INTO customer(id, name, email) VALUES(@, 'name#', 'mail#')",
    "INSERT INTO invoice(id, customer) VALUES(@, ?)",
    "INSERT INTO line VALUES(@, ?, 'p?', #)",
    "INSERT INTO note VALUES(@, ?, '~ ~')",
    "INSERT INTO product VALUES('p#', #, 5)",
    "INSERT OR IGNORE INTO tag VALUES(?, '~')",
    "INSERT INTO product VALUES('p?', #, 5) ON CONFLICT DO UPDATE SET stock = stock + 5",
    "UPDATE customer SET credit = credit - ? WHERE id = ?",
    "UPDATE customer SET name = 'name#' WHERE id = ?",
    "UPDATE customer SET email = 'mail#' WHERE id = ?",
    "UPDATE product SET stock = stock - 1 WHERE sku = 'p?'",
    "UPDATE product SET price = # WHERE sku = 'p?'",
    "UPDATE invoice SET status = 'paid' WHERE id = ?",
    "UPDATE invoice SET status = 'late' WHERE id = ? AND status = 'open'",
    "UPDATE line SET amount = # WHERE id = ?",
    "UPDATE note SET body = '~ edited' WHERE id = ?",
    "UPDATE note SET customer = ? WHERE id = ?",
    "UPDATE invoice SET customer = ? WHERE id = ?",
    "UPDATE product SET sku = 'q#' WHERE sku = 'p?'",
    "UPDATE invoice SET status = 'sent' WHERE id IN (SELECT invoice FROM line WHERE id = ?)",
    "UPDATE customer SET credit = credit - 5 WHERE id = ?;
     UPDATE customer SET credit = credit + 5 WHERE id = ?",
    "REPLACE INTO product VALUES('p?', #, 5)",
    "REPLACE INTO tag VALUES(?, '~')",
    "DELETE FROM product WHERE sku = 'p?'",
    "DELETE FROM customer WHERE id = ?",
    "DELETE FROM invoice WHERE id = ?",
    "DELETE FROM line WHERE id = ?",
    "DELETE FROM note WHERE id = ?",
    "DELETE FROM tag WHERE customer = ?",
];

/// The result of one trial, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    RevertedUntouched,
    RevertedTouched,
    RefusedTouched,
    RefusedNeedlessly,
    Wrong,
}

/// A database in plain SQLite that records which rows each statement changes.
struct Reference(Connection);

struct Trial<'s> {
    server: &'s Server,
    random: Random,
    serial: u64,
    with_mistake: Reference,
    without_mistake: Reference,
    transcript: Vec<String>,
}

#[test]
fn no_revert_is_wrong_and_untouched_rows_are_usually_reverted() {
    let server = Options::default().flags(&["-fk"]).start();
    let (first, mut counts) = (environment_number("REPLAY_FIRST", 0), BTreeMap::new());
    for seed in first..first + environment_number("REPLAY_SEEDS", 50) {
        let mut trial = Trial::new(&server, seed);
        let outcome = trial.run(MISTAKES[usize::try_from(seed).unwrap() % MISTAKES.len()]);
        *counts.entry(outcome).or_insert(0) += 1;
        let is_shown =
            outcome >= Outcome::RefusedTouched && std::env::var_os("REPLAY_SHOW").is_some();
        if outcome == Outcome::Wrong || is_shown {
            print_stderr(&format!(
                "REPLAY_FIRST={seed}: {outcome:?}\n{}",
                trial.transcript.join("\n")
            ));
        }
    }
    print_stderr(&format!("{counts:?}"));
    let count = |outcome| counts.get(&outcome).copied().unwrap_or(0);
    assert_eq!(count(Outcome::Wrong), 0);
    assert!(
        count(Outcome::RevertedUntouched) >= 4 * count(Outcome::RefusedNeedlessly),
        "{counts:?}"
    );
}

/// Builds a query that returns all rows and the results of all full-text searches as one string.
fn state_query(has_tags: bool) -> String {
    let tables = TABLES.iter().filter(|(table, ..)| has_tags || *table != "tag");
    let tables = tables.map(|(table, _, values)| {
        let row = format!("'{table}' || json_array({values})");
        format!("(SELECT group_concat({row}, ' ' ORDER BY {row}) FROM {table})")
    });
    let searches = ["w0", "w1", "w2", "w3", "wrong", "edited"].map(|word| {
        format!("(SELECT group_concat('{word}:' || id, ' ' ORDER BY id) FROM (SELECT rowid id FROM search('{word}')))")
    });
    format!("SELECT concat_ws(' ', {})", tables.chain(searches).collect::<Vec<_>>().join(","))
}

impl Reference {
    fn new() -> Self {
        let connection = Connection::open_in_memory().unwrap();
        let mut sql = format!("PRAGMA foreign_keys=ON; {SCHEMA}; CREATE TEMP TABLE changed(row);");
        for (table, key, _) in TABLES.iter().filter(|(_, key, _)| !key.is_empty()) {
            for (event, row) in
                [("INSERT", "new"), ("UPDATE", "new"), ("UPDATE", "old"), ("DELETE", "old")]
            {
                sql += &format!(
                    "CREATE TEMP TRIGGER {table}_{event}_{row} AFTER {event} ON {table}
                     BEGIN INSERT INTO changed VALUES('{table} ' || {}); END;",
                    key.replace('$', row)
                );
            }
        }
        connection.execute_batch(&sql).unwrap();
        Self(connection)
    }

    /// Returns the rows that the statements have changed, or `None` if they have failed.
    fn write(&self, sql: &str) -> Option<BTreeSet<String>> {
        self.0.execute_batch("DELETE FROM changed").unwrap();
        self.0.execute_batch(sql).ok()?;
        Some(database::rows(&self.0, "SELECT row FROM changed").into_iter().collect())
    }

    fn state(&self) -> BTreeSet<String> {
        let query = state_query(self.0.table_exists(None, "tag").unwrap());
        numbered_rows(&self.0.query_row(&query, [], |row| row.get::<_, String>(0)).unwrap())
    }
}

/// Splits the result of [`state_query`], and numbers equal rows so that none is lost in the set.
fn numbered_rows(state: &str) -> BTreeSet<String> {
    let mut counts = BTreeMap::new();
    let numbered = state.split("] ").map(|row| {
        let count = counts.entry(row).and_modify(|count| *count += 1).or_insert(1);
        format!("{row}] ({count})")
    });
    numbered.collect()
}

impl<'s> Trial<'s> {
    fn new(server: &'s Server, seed: u64) -> Self {
        let drops = TABLES.map(|(table, ..)| format!("DROP TABLE IF EXISTS {table};")).concat();
        server.execute(&[&format!("{drops} DROP TABLE IF EXISTS search; {SCHEMA}")]);
        Self {
            server,
            random: Random(seed),
            serial: 100,
            with_mistake: Reference::new(),
            without_mistake: Reference::new(),
            transcript: Vec::new(),
        }
    }

    fn fill(&mut self, template: &str) -> String {
        self.serial += 1;
        let replace = |symbol| match symbol {
            '?' => (self.random.below(20) + 1).to_string(),
            '~' => format!("w{}", self.random.below(4)),
            '#' => self.serial.to_string(),
            other => other.to_string(),
        };
        template.chars().map(replace).collect()
    }

    /// Returns the Raft index of the mistake and the rows that it has changed.
    fn make_mistake(&mut self, template: &str) -> (String, BTreeSet<String>) {
        let before = self.with_mistake.state();
        loop {
            let sql = self.fill(template);
            match self.with_mistake.write(&sql) {
                Some(rows) if self.with_mistake.state() != before => {
                    let reply = self.server.post("/db/execute?raft_index", &json!([sql])).json();
                    self.transcript.push(format!("the mistake: {sql}"));
                    return (reply["raft_index"].to_string(), rows);
                }
                Some(_) | None => self.with_mistake = Reference::new(),
            }
        }
    }

    /// Runs a random write, and returns whether it has touched the rows of the mistake.
    fn write_later(&mut self, mistaken_rows: &BTreeSet<String>) -> bool {
        let template = WRITES[self.random.index(WRITES.len())];
        let with_id = self.fill(template);
        let sql = with_id.replace('@', "NULL");
        let changed = self.with_mistake.write(&sql);
        let reply = self.server.post("/db/execute", &json!([sql]));
        assert_eq!(reply.is_success(), changed.is_some(), "{sql}: {}", reply.text());
        // The application knows that this write has failed, so the replay leaves it out.
        let Some(changed) = changed else {
            self.transcript.push(format!("failed: {sql}"));
            return false;
        };
        let id = self.with_mistake.0.last_insert_rowid().to_string();
        let replayed = self.without_mistake.write(&with_id.replace('@', &id));
        let touches = replayed.as_ref() != Some(&changed) || !changed.is_disjoint(mistaken_rows);
        self.transcript.push(format!("{}{sql}", if touches { "touches: " } else { "" }));
        touches
    }

    fn server_state(&self) -> BTreeSet<String> {
        let has_tags = self.server.value("SELECT count(*) FROM sqlite_schema WHERE name = 'tag'");
        numbered_rows(self.server.value(&state_query(has_tags == 1)).as_str().unwrap())
    }

    fn run(&mut self, mistake: &str) -> Outcome {
        let (entry, mistaken_rows) = self.make_mistake(mistake);
        let mut is_touched = false;
        for _ in 0..LATER_WRITES {
            is_touched |= self.write_later(&mistaken_rows);
        }
        let output = quorlite(self.server, &["revert", &entry, "--yes"]).run();
        self.transcript.push(output.stderr.clone());
        let is_reverted = output.status == Some(0);
        let reference = if is_reverted { &self.without_mistake } else { &self.with_mistake };
        let (actual, expected) = (self.server_state(), reference.state());
        if actual != expected || !is_reverted && output.status != Some(1) {
            self.transcript.push(format!("only found: {:?}", &actual - &expected));
            self.transcript.push(format!("only expected: {:?}", &expected - &actual));
            return Outcome::Wrong;
        }
        if !is_reverted {
            self.follow_advice(&output.stderr, &actual);
        }
        match (is_reverted, is_touched) {
            (true, false) => Outcome::RevertedUntouched,
            (true, true) => Outcome::RevertedTouched,
            (false, true) => Outcome::RefusedTouched,
            (false, false) => Outcome::RefusedNeedlessly,
        }
    }

    /// Runs the command suggested at the end of a refusal. Asserts that it works, and that it
    /// changes the data if and only if it is a revert.
    fn follow_advice(&self, refusal: &str, before: &BTreeSet<String>) {
        let command = refusal.lines().last().unwrap().trim();
        assert!(command.starts_with("quorlite "), "{}", self.transcript.join("\n"));
        let output = enter(self.server, command);
        let status = if command.contains("--conflicts") { 14 } else { 0 };
        assert_eq!(output.status, Some(status), "{output:?}");
        let has_changed = self.server_state() != *before;
        let transcript = self.transcript.join("\n");
        assert_eq!(has_changed, command.starts_with("quorlite revert"), "{transcript}");
    }
}
