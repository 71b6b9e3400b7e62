//! A randomised test of reverts on the schemas of sample applications. It makes a mistake, runs
//! twenty later writes, and then reverts the mistake or restores the deleted rows. The expected
//! result is what plain SQLite produces from all requests except the mistake.
//!
//! A later write is left out if the mistake changes how many rows it touches, or which key it gets.
//! Set `MISTAKE_CLIENT` to the path of another client program to compare its results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use rusqlite::Connection;

use super::sample_apps::{SAMPLE_APPS, SampleApp};
use super::{applied_index, archive_fields, await_archived, await_backup_at, client, run_client};
use crate::backups::test_target::TestTarget;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::{Random, database, environment_number};

const LATER_WRITES: usize = 20;

/// The only advice that is followed. No later write computes a value from a wrong one, so this
/// option must give the right result, whereas the others need the user's judgement.
const ADVICE: &str = "--keep-later";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    AtOnce,
    WithAdvice,
    Refused,
    Wrong,
}

struct Trial {
    random: Random,
    target: TestTarget,
    server: Server,
    /// Plain SQLite with the mistake (`with_mistake`) and without it (`without_mistake`).
    with_mistake: Connection,
    without_mistake: Connection,
    serial: u64,
    /// Whether the client reads the archive itself, instead of asking the node.
    passes_from_flag: bool,
    scenario: Vec<String>,
}

#[test]
fn a_mistake_is_reverted_as_if_it_had_never_happened() {
    let first = environment_number("MISTAKE_FIRST", 0);
    let mut tally = BTreeMap::<String, BTreeMap<Outcome, u32>>::new();
    for seed in first..first + environment_number("MISTAKE_SEEDS", 16) {
        let (position, mut trial) = (usize::try_from(seed).unwrap(), Trial::begin(seed));
        let (app, round) =
            (&SAMPLE_APPS[position % SAMPLE_APPS.len()], position / SAMPLE_APPS.len());
        let (kind, outcome) = trial.run_scenario(app, app.mistakes[round % app.mistakes.len()]);
        *tally.entry(format!("{kind} in {}", app.name)).or_default().entry(outcome).or_default() +=
            1;
        if outcome == Outcome::Wrong
            || outcome != Outcome::AtOnce && std::env::var_os("MISTAKE_SHOW").is_some()
        {
            print_stderr(&format!(
                "MISTAKE_FIRST={seed}: {outcome:?}\n{}",
                trial.scenario.join("\n")
            ));
        }
    }
    tally.iter().for_each(|(kind, counts)| print_stderr(&format!("{kind}: {counts:?}")));
    let count = |outcome| tally.values().filter_map(|counts| counts.get(&outcome)).sum::<u32>();
    assert!(count(Outcome::Wrong) == 0 && count(Outcome::AtOnce) > count(Outcome::Refused));
}

impl Trial {
    fn begin(seed: u64) -> Self {
        let target = TestTarget::new();
        let server = Options::default()
            .flags(&["-fk", "-auto-backup", &target.config(&archive_fields())])
            .start();
        let [with_mistake, without_mistake] =
            [(); 2].map(|()| Connection::open_in_memory().unwrap());
        for plain in [&with_mistake, &without_mistake] {
            plain.execute_batch("PRAGMA foreign_keys=ON").unwrap();
        }
        Self {
            random: Random(seed),
            target,
            server,
            with_mistake,
            without_mistake,
            serial: 100,
            // True for half of the seeds, independently of which application the seed selects.
            passes_from_flag: seed.count_ones() % 2 == 1,
            scenario: Vec::new(),
        }
    }

    fn fill(&mut self, template: &str) -> String {
        self.serial += 1;
        let letter = |letter| match letter {
            '?' => (self.random.below(12) + 1).to_string(),
            '#' => self.serial.to_string(),
            other => other.to_string(),
        };
        template.chars().map(letter).collect()
    }

    /// Runs a write on the node and on both plain databases, unless it fails or depends on the
    /// mistake. Returns whether the write was run.
    fn write(&mut self, sql: &str) -> bool {
        let effects = [&self.with_mistake, &self.without_mistake].map(|plain| {
            plain.execute_batch("SAVEPOINT write").unwrap();
            let done = plain.execute_batch(sql).ok();
            let id =
                sql.starts_with("INSERT") && !sql.contains("payment") && !sql.contains("listed");
            done.map(|()| (plain.changes(), id.then(|| plain.last_insert_rowid())))
        });
        let is_independent =
            effects[0].is_some() && (effects[0] == effects[1] || sql.contains(';'));
        for plain in [&self.with_mistake, &self.without_mistake] {
            plain.execute_batch(if is_independent { "RELEASE write" } else { "ROLLBACK" }).unwrap();
        }
        if is_independent {
            self.server.execute(&[sql]);
            self.scenario.push(sql.to_owned());
        }
        is_independent
    }

    /// Makes the mistake, runs the later writes, and tries to undo the mistake. Returns the kind of
    /// command that was used, and its outcome.
    fn run_scenario(&mut self, app: &SampleApp, mistake: &str) -> (&'static str, Outcome) {
        await_backup_at(&self.server, 0);
        assert!(self.write(&expanded(app.schema)));
        self.scenario.clear();
        let (mistake, sizes) = (self.fill(mistake), self.sizes());
        self.with_mistake.execute_batch(&mistake).unwrap();
        self.server.execute(&[&mistake]);
        let entry = applied_index(&self.server).to_string();
        let mut shrunk = self.sizes();
        shrunk.retain(|table, rows| *rows < sizes[table]);
        let restores = mistake.starts_with("DELETE") && self.random.below(2) == 0;
        self.scenario.push(format!("the mistake: {mistake}"));
        let migrates = self.random.below(6) == 0 && !restores && self.write(app.migration);
        while self.scenario.len() <= LATER_WRITES {
            let position = usize::try_from(self.random.below(app.writes.len() as u64)).unwrap();
            let sql = self.fill(app.writes[position]);
            // A restore cannot tell a later deletion from the mistake.
            if !(restores && sql.starts_with("DELETE")) {
                self.write(&sql);
            }
        }
        await_archived(&self.server);
        if !restores {
            let kind = if migrates { "revert after a migration" } else { "revert" };
            return (kind, self.run_with_advice(vec!["revert", &entry], false));
        }
        let mut words = vec!["restore", "--before", &entry, "--only-missing"];
        words.extend(shrunk.keys().flat_map(|table| ["--table", table]));
        ("restore", self.run_with_advice(words, true))
    }

    fn sizes(&self) -> BTreeMap<String, i64> {
        let count = |table: &str| {
            self.with_mistake
                .query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0))
        };
        tables(&self.with_mistake)
            .into_iter()
            .map(|table| (table.clone(), count(&table).unwrap()))
            .collect()
    }

    /// Runs a client command, and repeats it with [`ADVICE`] if a refusal advises that.
    fn run_with_advice(&mut self, words: Vec<&str>, is_restore: bool) -> Outcome {
        let (host, mut outcome) = (self.server.http().to_string(), Outcome::AtOnce);
        let mut words: Vec<String> =
            ["-H", &host].into_iter().chain(words).chain(["--yes"]).map(Into::into).collect();
        if self.passes_from_flag {
            words.push(format!("--from={}", self.target.sibling("backup.json").display()));
        }
        loop {
            let given: Vec<&str> = words.iter().map(String::as_str).collect();
            let (status, _, stderr) = match std::env::var("MISTAKE_CLIENT") {
                Ok(program) => run_client(&program, &self.target, &given),
                Err(_) => client(&self.target, &given),
            };
            self.scenario.push(format!("{:?}: {stderr}", &words[2..]));
            let path = self.target.sibling("live.db");
            fs::write(&path, self.server.get("/db/backup?fmt=delete").body).unwrap();
            let actual = rows(&database::open(&path), is_restore);
            let expected = rows(
                if status == 0 { &self.without_mistake } else { &self.with_mistake },
                is_restore,
            );
            if actual != expected || status > 1 {
                self.scenario.push(format!(
                    "{:#?}",
                    Vec::from_iter(actual.symmetric_difference(&expected).take(8))
                ));
                return Outcome::Wrong;
            }
            if status == 0 {
                return outcome;
            }
            if outcome != Outcome::AtOnce || !stderr.contains(&format!("{ADVICE}\n")) {
                return Outcome::Refused;
            }
            words.push(ADVICE.to_owned());
            outcome = Outcome::WithAdvice;
        }
    }
}

/// Expands the shorthands in a schema: `FROM n` selects the numbers 1 to 30, and `STAMP table`
/// creates the triggers that maintain the table's `stamp` column.
fn expanded(schema: &str) -> String {
    let numbers = "FROM (WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 30) SELECT i FROM n)";
    let statement = |sql: &str| match sql.trim().strip_prefix("STAMP ") {
        None => sql.replace("FROM n", numbers),
        Some(table) => ["INSERT", "UPDATE"]
            .map(|event| {
                format!(
                    "CREATE TRIGGER {table}_{event} AFTER {event} ON {table} BEGIN
                       UPDATE {table} SET stamp = datetime('now') WHERE rowid = new.rowid; END"
                )
            })
            .join(";"),
    };
    schema.split(';').map(statement).collect::<Vec<_>>().join(";")
}

fn tables(file: &Connection) -> Vec<String> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'";
    file.prepare(sql).unwrap().query_map([], |row| row.get(0)).unwrap().flatten().collect()
}

/// Returns all definitions and rows, normalised for comparison:
///
/// * For a timestamp, only whether it was set is compared.
/// * The ids of new payments are ignored, because an id that the mistake used is not assigned
///   again.
/// * After a restore, the `audit` table and the timestamps are ignored, because a restore leaves
///   them as the mistake made them.
fn rows(file: &Connection, is_restore: bool) -> BTreeSet<String> {
    let mut lines = database::rows(file, "SELECT name, sql FROM sqlite_schema");
    for table in tables(file).iter().filter(|table| !(is_restore && *table == "audit")) {
        let column = |name: &str| match name {
            "stamp" if is_restore => "0".to_owned(),
            "stamp" => "stamp <> 0".to_owned(),
            "id" if table == "payment" => "min(id, 31)".to_owned(),
            _ => name.to_owned(),
        };
        let all = file.prepare(&format!("SELECT * FROM {table}")).unwrap();
        let list = all.column_names().map(column).collect::<Vec<_>>().join(",");
        let positions =
            (1..=all.column_count()).map(|at| (at + 2).to_string()).collect::<Vec<_>>().join(",");
        lines.extend(database::rows(
            file,
            &format!("SELECT '{table}', count(*), {list} FROM {table} GROUP BY {positions}"),
        ));
    }
    lines.into_iter().collect()
}
