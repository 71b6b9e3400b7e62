//! `diff`: how two databases differ, as text, JSON or SQL.

use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::{Value, json};

use super::failure::Failure;
use super::local::LocalDatabase;
use super::point_in_time::ArchiveOptions;
use super::screen;
use super::session::Session;
use crate::db::diff::{Change, Comparison, Counts, DiffError, Difference, Number, Tally};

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
pub(super) struct DiffCommand {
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
    origin: ArchiveOptions,
}

impl DiffCommand {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let old = LocalDatabase::named(&self.old, &self.origin, session)?;
        let new = LocalDatabase::named(&self.new, &self.origin, session)?;
        let waiting = session.terminal.spinner("comparing");
        let comparison = Comparison::exact([&old.path, &new.path], &self.tables)
            .map_err(|error| failure(error, &format!("{} or {}", old.name, new.name)))?;
        drop(waiting);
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
            DiffError::Unreadable(why) => Failure::bad_file(why),
            DiffError::Output(error) => error.into(),
        }
    }
}

/// `place` names the files that must have the selected tables.
pub(super) fn failure(error: DiffError, place: &str) -> Failure {
    let DiffError::NoTable(_) = error else { return error.into() };
    Failure::refused(format!(
        "{error} in {place}; \"quorlite restore --dry-run FILE\" lists the tables of a file"
    ))
}

/// Prints the differences for a reader.
pub(super) fn write(comparison: &Comparison, out: &mut dyn Write) -> io::Result<()> {
    for difference in &comparison.differences {
        let Difference { kind, name, old_sql, new_sql, rows, counter } = difference;
        writeln!(out, "{kind} {}: {}", visible(name), difference.change().word())?;
        if let (Change::Redefined, Some(old), Some(new)) = (difference.change(), old_sql, new_sql) {
            write_definitions(old, new, out)?;
        }
        for (verb, tally) in rows.iter().flat_map(tallies).filter(|(_, tally)| tally.rows > 0) {
            let noun = if tally.rows == 1 { "row" } else { "rows" };
            let more = (tally.rows > tally.keys.len() as u64).then_some("...");
            let keys: Vec<&str> = tally.keys.iter().map(String::as_str).chain(more).collect();
            let keys = visible(&keys.join(", "));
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

/// Prints both definitions of an element. Lines that differ show their invisible characters.
fn write_definitions(old: &str, new: &str, out: &mut dyn Write) -> io::Result<()> {
    for (sign, own, other) in [('-', old, new), ('+', new, old)] {
        let mut others = other.split('\n');
        for line in own.split('\n') {
            if others.next() == Some(line) {
                writeln!(out, "  {sign} {}", line.trim_end())?;
            } else {
                writeln!(out, "  {sign} {}", visible(line))?;
            }
        }
    }
    if old.replace("\r\n", "\n") == new.replace("\r\n", "\n") {
        writeln!(out, "  the definitions differ only in their line ends")?;
    } else if old.split_whitespace().eq(new.split_whitespace()) {
        writeln!(out, "  the definitions differ only in white space")?;
    }
    Ok(())
}

/// Escapes what a reader would not see, so that different texts look different.
fn visible(text: &str) -> String {
    let inner = text.trim_end_matches(' ');
    let blanks = "\\u{20}".repeat(text.len() - inner.len());
    screen::escaped(inner.into(), |letter| letter == '\\' || is_invisible(letter)).into_owned()
        + &blanks
}

fn is_invisible(letter: char) -> bool {
    // A letter with a separate accent looks like the accented letter.
    let is_accent = matches!(letter, '\u{300}'..='\u{36f}');
    let is_format = matches!(letter, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}');
    is_accent || is_format || letter.is_control() || (letter.is_whitespace() && letter != ' ')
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
            "change": difference.change().word(),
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
