//! A randomised test of restores and reverts. It runs the same random writes on a node and on plain
//! SQLite, and then asks the client to restore a point in time, to restore tables, or to revert an
//! entry.
//!
//! Each request must either produce exactly the state that the `oracle` module computes from plain
//! SQLite, or be refused without changing anything. `HISTORY_FIRST` and `HISTORY_SEEDS` choose the
//! seeds, and `HISTORY_SHOW` prints each scenario.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use rusqlite::Connection;
use serde_json::json;

use super::oracle::{self, State, TABLES, WORDS};
use super::{applied_index, archive_fields, await_archived, await_backup_at, client};
use crate::backups::test_target::TestTarget;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::{Random, database, environment_number};

const REQUESTS_PER_SEED: usize = 10;

/// A schema consists of one randomly chosen alternative from each group.
const SCHEMAS: &[&[&str]] = &[
    &[
        "CREATE TABLE customer(id INTEGER PRIMARY KEY, name TEXT, serial)",
        "CREATE TABLE customer(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, serial UNIQUE)",
    ],
    &[
        "CREATE TABLE sale(id INTEGER PRIMARY KEY, customer REFERENCES customer, buyer, serial)",
        "CREATE TABLE sale(id INTEGER PRIMARY KEY, customer REFERENCES customer ON DELETE CASCADE,
                           buyer, serial); CREATE INDEX by_customer ON sale(customer)",
    ],
    &["CREATE TABLE tag(name TEXT PRIMARY KEY, value) WITHOUT ROWID; CREATE TABLE note(body);
       CREATE TABLE audit(what); CREATE TABLE event(id INTEGER PRIMARY KEY)"],
    &[
        "SELECT 1",
        "CREATE TRIGGER gone AFTER DELETE ON sale BEGIN INSERT INTO audit(what) VALUES(old.serial); END",
    ],
    &[
        "SELECT 1",
        "CREATE VIRTUAL TABLE find USING fts5(name, content=customer, content_rowid=id);
         CREATE TRIGGER i AFTER INSERT ON customer BEGIN
           INSERT INTO find(rowid, name) VALUES(new.id, new.name); END;
         CREATE TRIGGER d AFTER DELETE ON customer BEGIN
           INSERT INTO find(find, rowid, name) VALUES('delete', old.id, old.name); END;
         CREATE TRIGGER u AFTER UPDATE ON customer BEGIN
           INSERT INTO find(find, rowid, name) VALUES('delete', old.id, old.name);
           INSERT INTO find(rowid, name) VALUES(new.id, new.name); END",
        "CREATE VIRTUAL TABLE find USING fts5(name);
         CREATE TRIGGER i AFTER INSERT ON customer BEGIN
           INSERT INTO find(rowid, name) VALUES(new.id, new.name); END;
         CREATE TRIGGER d AFTER DELETE ON customer BEGIN DELETE FROM find WHERE rowid = old.id; END;
         CREATE TRIGGER u AFTER UPDATE ON customer BEGIN
           UPDATE find SET name = new.name WHERE rowid = old.id; END",
    ],
    &["PRAGMA foreign_keys=ON", "PRAGMA foreign_keys=ON", "PRAGMA foreign_keys=OFF"],
];

/// In these templates, `$` stands for a word, `?` for a digit, and `#` for a unique number.
const INSERTS: &[&str] = &[
    "INSERT INTO customer(name, serial) VALUES('$', #), ('$', -#)",
    "INSERT INTO sale(customer, buyer, serial) SELECT id, serial, # * 1000 + id FROM customer",
    "INSERT INTO note(body) VALUES('$'), ('$'), (#)",
    "INSERT OR REPLACE INTO tag(name, value) VALUES('$', #)",
];

const CHANGES: &[&str] = &[
    "DELETE FROM customer WHERE id >= (SELECT max(id) FROM customer) - ? / 3",
    "DELETE FROM customer WHERE name = '$'",
    "DELETE FROM customer",
    "DELETE FROM sale WHERE id % 3 = ? % 3",
    "DELETE FROM note WHERE body = '$'",
    "DELETE FROM tag WHERE name >= '$'",
    "UPDATE customer SET name = '$' WHERE id % 2 = ? % 2",
    "UPDATE note SET body = '$' WHERE body = '$'",
    "UPDATE tag SET value = #",
    "ALTER TABLE customer ADD COLUMN c# DEFAULT ?",
    "ALTER TABLE note ADD COLUMN c#",
    "DROP TABLE tag",
    "VACUUM",
];

/// What the client is asked to restore or revert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Moment,
    Tables,
    Missing,
    Revert,
}

/// For each kind of request, how many gave the exact result and how many were refused.
type Tally = BTreeMap<Question, (u32, u32)>;

struct History {
    random: Random,
    target: TestTarget,
    server: Server,
    plain: Connection,
    /// The state of plain SQLite after each entry.
    states: BTreeMap<u64, State>,
    /// Each entry that a request can refer to, with a time just after it and the state at that
    /// time.
    entries: Vec<(u64, String, State)>,
    /// An earlier backup, for the next load.
    file: Vec<u8>,
    serial: u64,
    scenario: Vec<String>,
}

#[test]
fn every_way_back_is_exact_or_changes_nothing() {
    let first = environment_number("HISTORY_FIRST", 1);
    let count = environment_number("HISTORY_SEEDS", 4);
    let mut tally = Tally::new();
    for seed in first..first + count {
        let mut history = History::begin(seed);
        for _ in 0..REQUESTS_PER_SEED {
            history.write_more();
            history.ask(&mut tally);
        }
    }
    print_stderr(&format!("{count} histories from {first}, (exact, refused): {tally:?}"));
    let (exact, refused) =
        tally.values().fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1));
    assert!(exact > refused || count == 1, "{tally:?}");
}

impl History {
    fn begin(seed: u64) -> Self {
        let target = TestTarget::new();
        let server =
            Options::default().flags(&["-auto-backup", &target.config(&archive_fields())]).start();
        let mut history = Self {
            random: Random(seed),
            plain: Connection::open_in_memory().unwrap(),
            target,
            server,
            states: BTreeMap::new(),
            entries: Vec::new(),
            file: Vec::new(),
            serial: 0,
            scenario: vec![format!("HISTORY_FIRST={seed}")],
        };
        for sql in SCHEMAS {
            let sql = history.pick(sql);
            history.write(sql, 0);
        }
        INSERTS.iter().for_each(|sql| history.write(sql, 0));
        await_backup_at(&history.server, 0);
        history.write(INSERTS[0], 0);
        history.entries.clear();
        history.file = history.backup();
        history
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[usize::try_from(self.random.below(from.len() as u64)).unwrap()]
    }

    /// Runs a few random writes, sometimes while the target is unavailable, and sometimes a load.
    fn write_more(&mut self) {
        let (dir, away) = (self.target.dir(), self.target.sibling("away"));
        let is_away = self.random.below(12) == 0;
        if is_away {
            fs::rename(&dir, &away).unwrap();
        }
        for _ in 0..2 + self.random.below(4) {
            let kind = self.pick(&[INSERTS, CHANGES]);
            let (sql, others) = (self.pick(kind), self.pick(&[0, 0, 4]));
            self.write(sql, others);
        }
        if is_away {
            fs::rename(&away, &dir).unwrap();
        }
        if self.random.below(15) == 0 {
            let backup = self.backup();
            let file = std::mem::replace(&mut self.file, backup);
            assert_eq!(self.server.post_bytes("/db/load", &file).status(), 200);
            self.scenario.push("a load".to_owned());
            self.adopt(&file);
            await_backup_at(&self.server, applied_index(&self.server));
        }
    }

    /// Sends the statement from `template` concurrently with `others` inserts by other writers.
    fn write(&mut self, template: &str, others: u64) {
        self.serial += 10;
        let mut sql = String::new();
        for letter in template.chars() {
            match letter {
                '$' => sql += self.pick(&WORDS),
                '?' => sql += &self.random.below(10).to_string(),
                '#' => sql += &self.serial.to_string(),
                other => sql.push(other),
            }
        }
        let other = |offset| format!("INSERT INTO event VALUES({})", self.serial + offset);
        let all: Vec<String> = [sql].into_iter().chain((0..others).map(other)).collect();
        let send = |sql: &String| {
            let reply = self.server.post("/db/execute?raft_index", &json!([sql])).json();
            (reply["raft_index"].as_u64().unwrap(), reply["results"][0]["error"].is_null())
        };
        let done: Vec<(u64, bool)> = std::thread::scope(|scope| {
            let writers: Vec<_> = all.iter().map(|sql| scope.spawn(|| send(sql))).collect();
            writers.into_iter().map(|writer| writer.join().unwrap()).collect()
        });
        // The other writers have a table of their own, so the order within an entry does not
        // matter.
        let mut in_order: Vec<_> = done.iter().zip(&all).collect();
        in_order.sort();
        for ((entry, is_done), sql) in in_order {
            assert_eq!(self.plain.execute_batch(sql).is_ok(), *is_done, "{sql}");
            self.states.insert(*entry, State::from_connection(&self.plain));
            self.scenario.push(format!("{entry}: {sql}"));
        }
        // Times have whole milliseconds.
        std::thread::sleep(Duration::from_millis(2));
        let time = format!("{:.3}", jiff::Timestamp::now());
        self.entries.push((done[0].0, time, State::from_connection(&self.plain)));
        std::thread::sleep(Duration::from_millis(2));
    }

    fn backup(&self) -> Vec<u8> {
        self.server.get("/db/backup?fmt=delete").body
    }

    fn open(&self, file: &[u8]) -> Connection {
        let path = self.target.sibling("live.db");
        fs::remove_file(&path).ok();
        fs::write(&path, file).unwrap();
        database::open(&path)
    }

    /// Makes plain SQLite continue from `file`, a state of the node that the caller has accepted.
    fn adopt(&mut self, file: &[u8]) {
        let source = self.open(file);
        let copy = rusqlite::backup::Backup::new(&source, &mut self.plain).unwrap();
        copy.step(-1).unwrap();
        drop(copy);
        self.states.insert(applied_index(&self.server), State::from_connection(&self.plain));
    }

    fn before(&self, entry: u64) -> &State {
        self.states.range(..entry).next_back().unwrap().1
    }

    fn ask(&mut self, tally: &mut Tally) {
        use Question::{Missing, Moment, Revert, Tables};
        await_archived(&self.server);
        let question = self.pick(&[Moment, Tables, Missing, Revert, Revert]);
        let back = self.pick(&[3, 3, 6, self.entries.len()]).min(self.entries.len());
        let position = self.pick(&Vec::from_iter(self.entries.len() - back..self.entries.len()));
        let is_exact = if question == Moment {
            self.ask_moment(position)
        } else {
            self.ask_change(question, position)
        };
        let counts = tally.entry(question).or_default();
        *counts = (counts.0 + u32::from(is_exact), counts.1 + u32::from(!is_exact));
    }

    /// Runs the client. Returns `true` if it succeeded, and `false` if it refused.
    fn run(&mut self, words: &[&str]) -> bool {
        let port = self.server.http().port().to_string();
        let (status, stdout, stderr) = client(&self.target, &[&["-p", &port], words].concat());
        self.scenario.push(format!("{words:?}: status {status}\n{stdout}{stderr}"));
        assert!([0, 1, 2, 7].contains(&status));
        status == 0
    }

    fn ask_moment(&mut self, position: usize) -> bool {
        let (entry, time, then) = self.entries[position].clone();
        // Only a later entry shows that the archive is complete up to a time.
        let (moment, expected) = if position + 1 < self.entries.len() && self.random.below(2) == 0 {
            (["--at".to_owned(), time], then)
        } else {
            (["--before".to_owned(), entry.to_string()], self.before(entry).clone())
        };
        let path = self.target.sibling("moment.db");
        fs::remove_file(&path).ok();
        let config = self.target.sibling("backup.json");
        let mut words = vec!["restore", "-o", path.to_str().unwrap(), &moment[0], &moment[1]];
        // Without `--from`, the state comes from the node's undo log.
        if position.is_multiple_of(2) {
            words.extend(["--from", config.to_str().unwrap()]);
        }
        let is_done = self.run(&words);
        assert!(is_done, "the archive has every moment");
        assert_eq!(State::from_connection(&database::open(&path)), expected);
        is_done
    }

    /// Requests a restore of tables or a revert, and checks the result. Returns `false` if the
    /// client refused.
    fn ask_change(&mut self, question: Question, position: usize) -> bool {
        let entry = self.entries[position].0;
        let (live, old, number) =
            (State::from_connection(&self.plain), self.before(entry).clone(), entry.to_string());
        let single_table = [self.pick(&TABLES).0];
        let tables = self.pick(&[&single_table[..], &["customer", "sale"], &["customer"]]);
        let mut words = vec!["restore", "--before", &number];
        words.extend(tables.iter().flat_map(|table| ["--table", table]));
        let expected = match question {
            Question::Moment | Question::Tables => Some(live.with_tables(&old, tables)),
            Question::Missing => {
                words.push("--only-missing");
                Some(live.with_missing(&old, tables))
            }
            Question::Revert => {
                words = vec!["revert", &number];
                live.without(&old, &self.states[&entry])
            }
        };
        let is_done = self.run(&[&words[..], &["--yes"]].concat());
        let file = self.backup();
        let result = self.open(&file);
        let actual = State::from_connection(&result);
        if !is_done {
            assert_eq!(actual, live, "the refusal has changed something");
            return false;
        }
        let expected = expected.expect("later writes conflict, so it must refuse");
        assert!(actual.matches(&expected), "found {actual:?}\nexpected {expected:?}");
        oracle::assert_usable(&result, "afterwards");
        let is_enforced = database::rows(&self.plain, "PRAGMA foreign_keys") == ["Integer(1)"];
        assert!(!is_enforced || oracle::orphans(&result).is_empty(), "a sale has no customer");
        if question != Question::Revert {
            assert!(
                oracle::columns(&self.plain).is_subset(&oracle::columns(&result)),
                "a column is gone"
            );
        }
        if question != Question::Tables {
            let (known, earlier) = (live.misplaced_sales(), old.misplaced_sales());
            let mut misplaced = actual.misplaced_sales().into_iter();
            assert!(
                !is_enforced
                    || misplaced.all(|sale| known.contains(sale) || earlier.contains(sale))
            );
        }
        self.adopt(&file);
        true
    }
}

impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() || std::env::var_os("HISTORY_SHOW").is_some() {
            print_stderr(&self.scenario.join("\n"));
        }
    }
}
