//! The errors of a comparison.

use std::{fmt, io};

/// Why two files were not compared, or their SQL was not written.
#[derive(Debug)]
pub enum DiffError {
    /// A selected table does not exist. The caller must name another.
    NoTable(String),
    /// A file or a table cannot be read, or its rows cannot be written as SQL.
    Unreadable(String),
    /// Writing the SQL failed.
    Output(io::Error),
}

impl DiffError {
    /// Names the table that could not be read.
    pub(super) fn at(self, table: &str) -> Self {
        let Self::Unreadable(why) = self else { return self };
        Self::Unreadable(format!("table {table}: {why}; name the other tables with --table"))
    }
}

impl From<rusqlite::Error> for DiffError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Unreadable(crate::db::run::fault::message(&error))
    }
}

impl From<io::Error> for DiffError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

impl fmt::Display for DiffError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTable(name) => write!(f, "there is no table {name}"),
            Self::Unreadable(why) => f.write_str(why),
            Self::Output(error) => write!(f, "cannot write the SQL: {error}"),
        }
    }
}

impl std::error::Error for DiffError {}
