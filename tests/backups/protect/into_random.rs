//! Compares `revert --into` with plain SQLite, while an application writes and the command is killed.
//!
//! The reference runs the application's statements that have changed a row. After a revert, the file
//! must equal the reference without the mistake. After a refusal, it must equal the one with it.
//! Rows are named by tags, because their ids may differ without the mistake.

use std::ops::Range;
use std::process::Stdio;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Machine;
use crate::client::program::command;
use crate::support::Random;

const SCHEMA: &str = "
    CREATE TABLE parent(id INTEGER PRIMARY KEY, tag UNIQUE, v, w, children DEFAULT 0);
    CREATE TABLE child(id INTEGER PRIMARY KEY AUTOINCREMENT, tag, v, w,
        parent REFERENCES parent ON DELETE CASCADE);
    CREATE TABLE keyed(tag PRIMARY KEY, v, w) WITHOUT ROWID;
    CREATE TABLE keyless(tag, v, w);
    CREATE TABLE log(tag);
    CREATE TRIGGER up AFTER INSERT ON child
        BEGIN UPDATE parent SET children = children + 1 WHERE id = new.parent; END;
    CREATE TRIGGER down AFTER DELETE ON child
        BEGIN UPDATE parent SET children = children - 1 WHERE id = old.parent; END;
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60)
    INSERT INTO parent(tag, v, w) SELECT i, printf('%.*c', i * i, 'v'), i / 7.0 FROM n;
    INSERT INTO child(tag, v, parent) SELECT tag, v, 1 + id * 7 % 60 FROM parent;
    INSERT INTO keyed SELECT tag, v, w FROM parent;
    INSERT INTO keyless SELECT tag, v, w FROM parent;";

const ROWS: u64 = 60;
const TABLES: [&str; 4] = ["parent", "child", "keyed", "keyless"];

const CONTENT: &str = "SELECT group_concat(line, char(10) ORDER BY line) FROM (
    SELECT json_array('parent', tag, v, w, children) line FROM parent UNION ALL
    SELECT json_array('child', tag, v, w, (SELECT tag FROM parent WHERE id = parent)) FROM child UNION ALL
    SELECT json_array('keyed', tag, v, w) FROM keyed UNION ALL
    SELECT json_array('keyless', tag, v, w) FROM keyless UNION ALL
    SELECT json_array('log', tag) FROM log UNION ALL
    SELECT json_array(name, sql) FROM sqlite_schema UNION ALL
    SELECT integrity_check FROM pragma_integrity_check)";

struct Application {
    connection: Connection,
    random: Random,
    /// The statements that have changed a row.
    done: Vec<String>,
}

impl Application {
    /// Each value and each new tag is used only once, so that every write leaves a trace.
    fn write(&mut self, spread: u64) {
        let (new, random) = (100 + self.done.len(), &mut self.random);
        let table = TABLES[usize::try_from(random.below(4)).expect("it is small")];
        let first = if random.below(6) == 0 {
            100 + random.below(new as u64 - 99)
        } else {
            1 + random.below(ROWS)
        };
        let rows = format!("tag BETWEEN {first} AND {}", first + random.below(spread));
        let sql = match random.below(6) {
            0 | 1 => format!("DELETE FROM {table} WHERE {rows}"),
            2 => format!("UPDATE {table} SET v = {new} WHERE {rows}"),
            3 => format!("UPDATE {table} SET w = {new} WHERE {rows}"),
            _ if table == "child" => format!(
                "INSERT INTO child(tag, parent) SELECT {new}, id FROM parent WHERE tag = {first}"
            ),
            _ => format!("INSERT INTO {table}(tag) VALUES({new})"),
        };
        self.run(sql);
    }

    fn run(&mut self, sql: String) {
        let changed =
            self.connection.execute(&sql, []).unwrap_or_else(|error| panic!("{sql}: {error}"));
        self.done.extend((changed > 0).then_some(sql));
    }

    /// Writes until `is_done`, mostly to a table that no mistake touches.
    fn keep_writing(&mut self, mut is_done: impl FnMut() -> bool) {
        for step in 0.. {
            if step < 40 && self.random.below(8) == 0 {
                self.write(1);
            } else if step < 2000 {
                self.run(format!("INSERT INTO log VALUES({step})"));
            }
            sleep(Duration::from_micros(self.random.below(8000)));
            if is_done() {
                break;
            }
        }
    }

    fn reference(&self, left_out: &Range<usize>) -> String {
        let reference = Connection::open_in_memory().expect("there is memory");
        let kept = self.done.iter().enumerate().filter(|(at, _)| !left_out.contains(at));
        let later = Vec::from_iter(kept.map(|(_, sql)| sql.as_str())).join(";");
        reference
            .execute_batch(&format!("PRAGMA foreign_keys=ON; {SCHEMA} {later}"))
            .expect("they run");
        content(&reference)
    }
}

fn content(connection: &Connection) -> String {
    connection.query_row(CONTENT, [], |row| row.get(0)).expect("the tables exist")
}

/// Returns the status of the revert, unless it was killed. `usual` is the duration of the last one.
fn run_seed(seed: u64, usual: &mut Duration) -> Option<i32> {
    let mode = ["wal", "delete"][(seed % 2) as usize];
    let machine = Machine::new(&format!("PRAGMA journal_mode={mode}; {SCHEMA}"));
    let (connection, random) = (machine.connect(), Random(seed));
    connection.execute_batch("PRAGMA foreign_keys=ON").expect("it is open");
    let mut application = Application { connection, random, done: Vec::new() };
    let entry = machine.archive(|| {
        while application.done.is_empty() || application.random.below(2) == 0 {
            application.write(5);
        }
    });
    let mistake = 0..application.done.len();
    (0..application.random.below(6)).for_each(|_| application.write(1));
    let lifetime = (application.random.below(3) == 0)
        .then(|| *usual * u32::try_from(application.random.below(120)).expect("it is small") / 100);
    let mut revert = command(&machine.path(""));
    revert
        .args(["revert", &entry, "--from", &machine.url, "--into", "app.db"])
        .env("TMPDIR", machine.path(""));
    let mut child = revert.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts");
    let (began, (sender, ended)) = (Instant::now(), std::sync::mpsc::channel::<()>());
    let output = scope(|threads| {
        let application = &mut application;
        threads.spawn(move || application.keep_writing(|| ended.try_recv().is_ok()));
        if let Some(lifetime) = lifetime {
            sleep(lifetime);
            child.kill().expect("it is our child");
        }
        let output = child.wait_with_output().expect("it is our child");
        sender.send(()).ok();
        output
    });
    let (status, found) = (output.status.code(), content(&application.connection));
    *usual = if status == Some(0) { began.elapsed() } else { *usual };
    let is_reverted = || found == application.reference(&mistake);
    let is_unchanged = || found == application.reference(&(0..0));
    let is_right = match status {
        Some(0) => is_reverted(),
        Some(1) => is_unchanged(),
        Some(_) => false,
        None => is_reverted() || is_unchanged(),
    };
    let (stderr, done) = (String::from_utf8_lossy(&output.stderr), &mut application.done);
    done.retain(|sql| !sql.contains("INTO log"));
    assert!(is_right, "seed {seed}, status {status:?}, mistake {mistake:?}: {stderr}\n{done:#?}");
    status
}

fn run_seeds(seeds: Range<u64>) -> Vec<Option<i32>> {
    let mut usual = Duration::from_millis(100);
    seeds.map(|seed| run_seed(seed, &mut usual)).collect()
}

#[test]
fn a_revert_gives_the_result_without_the_mistake_or_changes_nothing() {
    run_seeds(0..12);
}

#[test]
#[ignore = "takes several minutes"]
fn a_thousand_reverts_lose_no_write() {
    let statuses = run_seeds(12..1012);
    let count = |status| statuses.iter().filter(|own| **own == status).count();
    let [reverted, refused, killed] = [Some(0), Some(1), None].map(count);
    println!("{reverted} reverted, {refused} refused, {killed} killed");
    assert!(reverted > 200 && refused > 20 && killed > 20);
}
