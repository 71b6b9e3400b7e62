//! `diff`: how two databases differ, as text, JSON or SQL.

use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::{Value, json};

use super::failure::{Failure, Status};
use super::local::Local;
use super::past::Origin;
use super::session::Session;
use super::terminal::Terminal;
use crate::db::diff::{Change, Comparison, Counts, DiffError, Difference, Number, Purpose, Tally};

/// Help text below the options.
const DETAILS: &str = "\
A and B are each a SQLite file, a dump, or the word live for the database of the cluster. A file may
be packed with gzip or zstd. at:TIME and before:ENTRY are moments of the archive of --from.
The exit status is 0 whether or not they differ.

  quorlite diff monday.db live
  quorlite diff old.db new.db --sql --table users

More: quorlite help compare";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Diff {
    /// The database to start from
    #[arg(value_name = "A")]
    old: PathBuf,
    /// The database to compare it with
    #[arg(value_name = "B")]
    new: PathBuf,
    /// Compare only this table, with its indexes and triggers; may be repeated
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    /// Print the statements that turn A into B
    #[arg(long, conflicts_with = "json")]
    sql: bool,
    /// Print the differences as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    origin: Origin,
}

impl Diff {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let old = Local::named(&self.old, &self.origin, session)?;
        let new = Local::named(&self.new, &self.origin, session)?;
        let comparison = compare([&old, &new], &self.tables, Purpose::Exact, session.terminal)?;
        if self.sql {
            comparison.write_sql(&mut session.output)?;
        } else if self.json {
            writeln!(session.output, "{}", json(&comparison))?;
        } else if comparison.is_empty() {
            session.terminal.remark("no differences");
        } else {
            write(&comparison, &mut session.output)?;
        }
        Ok(())
    }
}

impl From<DiffError> for Failure {
    fn from(error: DiffError) -> Failure {
        match error {
            DiffError::NoTable(_) => Failure::refused(error.to_string()),
            DiffError::Unreadable(why) => Failure::new(Status::BadFile, why),
            DiffError::Output(error) => error.into(),
        }
    }
}

pub(super) fn compare(
    [old, new]: [&Local; 2],
    tables: &[String],
    purpose: Purpose,
    terminal: Terminal,
) -> Result<Comparison, Failure> {
    let _waiting = terminal.waiting("comparing");
    Comparison::of([&old.path, &new.path], tables, purpose).map_err(|error| {
        let DiffError::NoTable(_) = error else { return error.into() };
        let place = match purpose {
            Purpose::Exact => format!("{} or {}", old.name, new.name),
            Purpose::Restore | Purpose::Missing => new.name.clone(),
        };
        Failure::refused(format!(
            "{error} in {place}; \"quorlite restore --dry-run FILE\" lists the tables of a file"
        ))
    })
}

/// Prints the differences for a reader.
pub(super) fn write(comparison: &Comparison, out: &mut dyn Write) -> io::Result<()> {
    for difference in &comparison.differences {
        let Difference { kind, name, old_sql, new_sql, rows, counter } = difference;
        writeln!(out, "{kind} {name}: {}", word(difference.change()))?;
        if difference.change() == Change::Redefined {
            for (sign, sql) in [('-', old_sql), ('+', new_sql)] {
                for line in sql.iter().flat_map(|sql| sql.lines()) {
                    writeln!(out, "  {sign} {line}")?;
                }
            }
        }
        for (verb, tally) in rows.iter().flat_map(tallies).filter(|(_, tally)| tally.rows > 0) {
            let noun = if tally.rows == 1 { "row" } else { "rows" };
            let more = (tally.rows > tally.keys.len() as u64).then_some("...");
            let keys: Vec<&str> = tally.keys.iter().map(String::as_str).chain(more).collect();
            let keys = keys.join(", ").replace('\n', "\\n");
            writeln!(out, "  {} {noun} {verb}: {keys}", tally.rows)?;
        }
        if counter.old != counter.new {
            writeln!(out, "  AUTOINCREMENT: {} -> {}", counter.old, counter.new)?;
        }
    }
    for (pragma, Number { old, new }) in &comparison.pragmas {
        writeln!(out, "{pragma}: {old} -> {new}")?;
    }
    Ok(())
}

pub(super) fn json(comparison: &Comparison) -> Value {
    let number = |Number { old, new }| (old != new).then(|| json!({ "old": old, "new": new }));
    let rows = |counts: &Counts| -> Value {
        let described = |tally: &Tally| json!({ "count": tally.rows, "first_keys": tally.keys });
        tallies(counts).into_iter().map(|(verb, tally)| (verb, described(tally))).collect()
    };
    let differences = comparison.differences.iter().map(|difference| {
        json!({
            "type": difference.kind,
            "name": difference.name,
            "change": word(difference.change()),
            "sql": { "old": difference.old_sql, "new": difference.new_sql },
            "rows": difference.rows.as_ref().map(rows),
            "autoincrement": number(difference.counter),
        })
    });
    let pragmas = comparison.pragmas.iter().map(|&(pragma, values)| (pragma, number(values)));
    json!({
        "equal": comparison.is_empty(),
        "differences": differences.collect::<Value>(),
        "pragmas": pragmas.collect::<Value>(),
    })
}

fn tallies(counts: &Counts) -> [(&'static str, &Tally); 3] {
    [("added", &counts.added), ("removed", &counts.removed), ("changed", &counts.changed)]
}

fn word(change: Change) -> &'static str {
    match change {
        Change::Added => "added",
        Change::Removed => "removed",
        Change::Redefined => "redefined",
        Change::Changed => "changed",
    }
}
