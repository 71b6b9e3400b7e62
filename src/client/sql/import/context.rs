//! The state and the rules that the readers of CSV and JSON share.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::form::InsertForm;
use super::options::ImportCommand;
use super::pipe::Pipe;
use super::stamp::StampFormat;
use super::table::Table;
use super::text::Reopen;
use super::wire::Rows;
use crate::client::failure::{Failure, Status};
use crate::client::sql::record_limit::COLUMNS_MAX;

pub(super) struct Context {
    pub(super) import: ImportCommand,
    /// The name of the input for messages.
    pub(super) name: String,
    pub(super) table: Table,
    /// Whether columns may have been added since `table` was fetched.
    pub(super) is_table_stale: bool,
    pub(super) layout: InputLayout,
    /// With `--follow`, this counts the lines that are skipped, and knows when each line arrived.
    pub(super) followed: Option<Pipe>,
    /// Reads the input again from its start. `None` for a pipe.
    pub(super) reopen: Option<Reopen>,
    stamp: Option<StampFormat>,
}

/// The format that the lines so far have established. For a followed file it is stored as JSON with
/// the position, so that a restart reads the remaining lines in the same way.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct InputLayout {
    /// The text of the header, once it has been read.
    pub(super) header: Option<String>,
    pub(super) separator: Option<u8>,
    /// Whether each separator is followed by a space that is not data.
    pub(super) is_spaced: bool,
    pub(super) is_json: bool,
    /// The number of fields in a file without a header, once it is known.
    #[serde(default)]
    pub(super) width: Option<usize>,
    #[serde(default)]
    pub(super) skipped: SkippedLines,
}

/// The lines that `--follow --skip-lines` skipped in the first file, typically a title.
///
/// After a rotation, the next file may repeat that title. But if its writer did not notice the
/// rotation, it begins with rows, which must not be skipped.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SkippedLines {
    /// The checksum of each skipped line, by line number.
    checksums: BTreeMap<u64, u32>,
}

/// The maximum number of skipped lines to remember, because every request carries them.
const REMEMBERED_MAX: usize = 64;

impl SkippedLines {
    /// Returns whether the first file had different text on line `number`. If that line number is
    /// new, remembers `line` and returns false.
    pub(super) fn is_changed(&mut self, number: u64, line: &[u8]) -> bool {
        let checksum = crc32c::crc32c(line);
        if let Some(first) = self.checksums.get(&number) {
            return *first != checksum;
        } else if self.checksums.len() < REMEMBERED_MAX {
            self.checksums.insert(number, checksum);
        }
        false
    }
}

/// Why the next line was not turned into a row.
#[derive(derive_more::From)]
pub(super) enum Halt {
    /// The line or its record is incomplete, or its meaning depends on later lines.
    NeedsText,
    /// The line has a name that is not a column, and the table must be fetched again first.
    NeedsTable,
    /// The rows so far must be sent first.
    Full,
    /// The line with this number is invalid for this reason. Only `--follow` continues after it.
    BadLine(u64, String),
    #[from]
    Failed(Failure),
}

pub(super) fn bad_line(line: u64, reason: impl fmt::Display) -> Halt {
    Halt::BadLine(line, reason.to_string())
}

impl Context {
    pub(super) fn new(import: &ImportCommand, name: &str, table: Table) -> Result<Self, Failure> {
        if !table.exists() && !import.create {
            return Err(Failure::refused(format!(
                "no such table: {}. Add --create to make the table from the input",
                import.table
            )));
        }
        let stamp = import.stamp.as_ref().map(|name| match table.find(name) {
            Some(column) => Ok(StampFormat::from_declared(&column.declared)),
            None if !table.exists() => Ok(StampFormat::Seconds),
            None => {
                let names: Vec<_> = table.columns.iter().map(|column| &*column.name).collect();
                let names = names.join(", ");
                Err(Failure::usage(format!("--stamp {name} is none of the columns: {names}")))
            }
        });
        Ok(Self {
            stamp: stamp.transpose()?,
            import: import.clone(),
            name: name.to_owned(),
            table,
            is_table_stale: false,
            layout: InputLayout::default(),
            followed: None,
            reopen: None,
        })
    }

    /// Returns the failure for a line at which even `--follow` must stop.
    pub(super) fn stop(&self, status: Status, line: u64, reason: impl fmt::Display) -> Halt {
        Halt::Failed(Failure::new(status, format!("{}:{line}: {reason}", self.name)))
    }

    /// Returns the message for a name that is not a column.
    pub(super) fn no_column(&self, name: &str) -> String {
        format!("table {} has no column named {name}", self.import.table)
    }

    /// Checks the names of a header or of an object, before anything else is done with them.
    pub(super) fn check_names(&self, names: &[String]) -> Result<(), String> {
        if names.len() > COLUMNS_MAX {
            let count = names.len();
            return Err(format!(
                "there are {count} names, and a table has at most {COLUMNS_MAX} columns"
            ));
        }
        // SQLite would silently use only one of two values for the same column.
        let column = |name: &String| self.table.find(name).map_or_else(|| name.clone(), |c| c.name);
        let mut seen = HashSet::new();
        for name in names.iter().map(column) {
            if !seen.insert(name.to_ascii_lowercase()) {
                return Err(format!("two fields name the column {name:?}: rename or remove one"));
            }
        }
        match self.import.stamp.as_ref().map(column) {
            Some(stamp) if seen.contains(&stamp.to_ascii_lowercase()) => Err(format!(
                "the input has the column {stamp:?} itself: give --stamp another column, or leave \
                 it out"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Adds the value of `--stamp`, and completes the row.
    pub(super) fn finish_row(
        &self,
        rows: &mut Rows,
        form: &InsertForm,
        line: u64,
        last: u64,
    ) -> Result<(), Halt> {
        if let (Some(stamp), Some(pipe)) = (self.stamp, &self.followed) {
            rows.push(&stamp.value(pipe.arrival(line)));
        }
        rows.finish(form, line, last).map_err(|error| bad_line(line, error))
    }
}
