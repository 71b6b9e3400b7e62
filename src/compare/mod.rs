//! Compares two database files, and writes the SQL that turns the first into the second.
//!
//! Both files are only read. Each row of one file is looked up in the other, so memory holds the
//! two schemas and one row of each file. Values are equal only if their types and bytes are.
//!
//! | file | purpose |
//! |---|---|
//! | `comparison` | finds all differences; puts the statements in order |
//! | `report` | the differences as text and as JSON |
//! | `narrowing` | leaves out the rows on unchanged pages of two virtual databases |
//! | `rows` | pairs the rows of a table, and counts or writes their differences |
//! | `changed_rows/` | the rows in which two states differ, from their changed pages |
//! | `schema/` | the tables, keys and triggers of a file |

pub(crate) mod changed_rows;
mod comparison;
mod narrowing;
pub(crate) mod report;
pub(crate) mod rows;
pub(crate) mod schema;
#[cfg(test)]
pub(crate) mod tests;

use std::io;

pub use comparison::{Change, Comparison, Difference, Number, Purpose};
pub(crate) use comparison::{attach, limit_cache, open};
pub use rows::{Counts, Tally};

/// Why two files were not compared, or their SQL was not written.
#[derive(Debug, thiserror::Error)]
pub enum DiffError {
    /// A selected table does not exist. The caller must name another.
    #[error("there is no table {0}")]
    NoTable(String),
    /// A file or a table cannot be read, or its rows cannot be written as SQL.
    #[error("{0}")]
    Unreadable(String),
    /// Writing the SQL failed.
    #[error("cannot write the SQL: {0}")]
    Output(io::Error),
}

impl DiffError {
    /// Names the table that could not be read.
    pub(crate) fn at(self, table: &str) -> Self {
        let Self::Unreadable(why) = self else { return self };
        Self::Unreadable(format!("table {table}: {why}; name the other tables with --table"))
    }
}

impl From<rusqlite::Error> for DiffError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Unreadable(crate::db::fault::message(&error))
    }
}

impl From<io::Error> for DiffError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}
