//! Compares two SQLite database files, and writes the SQL that turns the first into the second.
//!
//! The `diff` command prints such a comparison, and `revert` builds its scripts on one. Throughout
//! this module, the first file is also called `old` and the second `new`.
//!
//! Neither file is modified. Each row of one file is looked up by key in the other, so that memory
//! only has to hold the two schemas and one row of each file. Two values are equal only if they
//! have the same type and the same bytes, so `1` differs from `1.0`.
//!
//! | file | purpose |
//! |---|---|
//! | `comparison` | finds all differences, and orders the statements of the script |
//! | `report` | formats the differences as text and as JSON |
//! | `narrowing` | skips the rows on unchanged pages |
//! | `rows` | pairs the rows of a table, and counts or writes their differences |
//! | `exact_text` | reads and writes UTF-16 text that does not survive SQLite's conversion |
//! | `sample` | estimates how many rows of an earlier state a database still has |
//! | `changed_rows/` | derives the changed rows from the changed pages |
//! | `schema/` | reads the tables, keys and triggers of a file |

pub(crate) mod changed_rows;
mod comparison;
pub(crate) mod exact_text;
mod narrowing;
pub(crate) mod report;
pub(crate) mod rows;
pub(crate) mod sample;
pub(crate) mod schema;
#[cfg(test)]
pub(crate) mod tests;

use std::io;

pub(crate) use comparison::{Change, Comparison, Difference, Number, Purpose};
pub(crate) use comparison::{attach, limit_cache, open};
pub(crate) use rows::Counts;

/// An error while comparing two files or writing the SQL for their differences.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiffError {
    /// A table that the caller selected does not exist. `choices` describes those that do.
    #[error("there is no table {name}; {choices}")]
    NoTable { name: String, choices: String },
    /// A file or a table cannot be read, or its rows cannot be written as SQL.
    #[error("{0}")]
    Unreadable(String),
    /// Writing the SQL failed.
    #[error("cannot write the SQL: {0}")]
    Output(#[from] io::Error),
}

impl DiffError {
    /// Adds the name of the table to an `Unreadable` error. Other errors are returned unchanged.
    pub(crate) fn in_table(self, table: &str) -> Self {
        let Self::Unreadable(reason) = self else { return self };
        Self::Unreadable(format!("table {table}: {reason}; name the other tables with --table"))
    }
}

impl From<rusqlite::Error> for DiffError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Unreadable(crate::engine::run::fault::message(&error))
    }
}
