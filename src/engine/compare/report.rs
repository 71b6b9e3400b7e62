//! Formats a `Comparison` as text and as JSON for the `diff` command, and defines the request and
//! response of the `/db/archive/diff` route.
//!
//! The text form escapes invisible characters, so that two names, keys or definitions that differ
//! also look different.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::comparison::{Change, Comparison, Difference, Number};
use super::rows::{Counts, Tally};
use crate::common::text::escaped;

/// What `diff --json` prints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DiffReport {
    #[serde(rename = "equal")]
    pub(crate) is_equal: bool,
    differences: Vec<Value>,
    pub(crate) pragmas: BTreeMap<String, Value>,
    /// Keys added by a newer release, which `--json` passes through.
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

/// The request body of `/db/archive/diff`. `old` and `new` are each `live`, `at:TIME` or
/// `before:ENTRY`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DiffRequest {
    pub(crate) old: String,
    pub(crate) new: String,
    /// The tables to compare. Empty to compare the whole databases.
    #[serde(default)]
    pub(crate) tables: Vec<String>,
    /// Whether to return SQL instead of a report.
    #[serde(default)]
    pub(crate) sql: bool,
}

/// The response to a `DiffRequest` without `sql`. `old` and `new` identify the compared states.
#[derive(Serialize, Deserialize)]
pub(crate) struct DiffAnswer<State> {
    pub(crate) old: State,
    pub(crate) new: State,
    pub(crate) diff: DiffReport,
    pub(crate) text: String,
}

/// Prints the differences as human-readable text.
pub(crate) fn write(comparison: &Comparison, out: &mut dyn Write) -> io::Result<()> {
    write_lists(&comparison.differences, &comparison.pragmas, out)
}

/// Like [`write()`], for the differences that a revert or a restore of tables removes.
pub(crate) fn write_lists(
    differences: &[Difference],
    pragmas: &[(&str, Number)],
    out: &mut dyn Write,
) -> io::Result<()> {
    for difference in differences {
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
    for (pragma, Number { old, new }) in pragmas {
        writeln!(out, "{pragma}: {old} -> {new}")?;
    }
    Ok(())
}

/// Prints the old and the new definition of a schema object. Invisible characters are escaped in
/// the lines that differ.
fn write_definitions(old: &str, new: &str, out: &mut dyn Write) -> io::Result<()> {
    for (sign, sql, other) in [('-', old, new), ('+', new, old)] {
        let mut others = other.split('\n');
        for line in sql.split('\n') {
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

/// Escapes invisible characters and trailing spaces, so that different texts look different.
fn visible(text: &str) -> String {
    let inner = text.trim_end_matches(' ');
    let blanks = "\\u{20}".repeat(text.len() - inner.len());
    escaped(inner.into(), |letter| letter == '\\' || is_invisible(letter)).into_owned() + &blanks
}

fn is_invisible(letter: char) -> bool {
    // A letter followed by a combining accent looks the same as the precomposed letter.
    let is_accent = matches!(letter, '\u{300}'..='\u{36f}');
    let is_format = matches!(letter, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}');
    is_accent || is_format || letter.is_control() || (letter.is_whitespace() && letter != ' ')
}

pub(crate) fn json(comparison: &Comparison) -> Value {
    json!(describe(comparison))
}

pub(crate) fn describe(comparison: &Comparison) -> DiffReport {
    describe_lists(&comparison.differences, &comparison.pragmas)
}

pub(crate) fn describe_lists(differences: &[Difference], pragmas: &[(&str, Number)]) -> DiffReport {
    let is_equal = differences.is_empty() && pragmas.is_empty();
    let number = |Number { old, new }| (old != new).then(|| json!({ "old": old, "new": new }));
    let rows = |counts: &Counts| -> Value {
        let described = |tally: &Tally| json!({ "count": tally.rows, "first_keys": tally.keys });
        tallies(counts).into_iter().map(|(verb, tally)| (verb, described(tally))).collect::<Value>()
    };
    let differences = differences.iter().map(|difference| {
        json!({
            "type": difference.kind,
            "name": difference.name,
            "change": difference.change().word(),
            "sql": { "old": difference.old_sql, "new": difference.new_sql },
            "rows": difference.rows.as_ref().map(rows),
            "autoincrement": number(difference.counter),
        })
    });
    let pragmas =
        pragmas.iter().map(|&(pragma, values)| (pragma.to_owned(), json!(number(values))));
    DiffReport {
        is_equal,
        differences: differences.collect(),
        pragmas: pragmas.collect(),
        unknown: Map::new(),
    }
}

fn tallies(counts: &Counts) -> [(&'static str, &Tally); 3] {
    [("added", &counts.added), ("removed", &counts.removed), ("changed", &counts.changed)]
}
