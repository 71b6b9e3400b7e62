//! Records the *suspects*: the changed rows that cause the conflicts found in a dry run.
//!
//! `--conflicts` needs them to know which rows to exclude from the revert. A conflict identifies a
//! row by its key. If other rows cause the conflict, the script also lists those rows, by the
//! values in some of their columns. The script's failure rolls back both lists, so a dry run first
//! exports them through an SQL function.

use std::io::{self, BufRead as _, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use super::staging::listed;
use crate::common::os;
use crate::engine::db::SpooledFile;
use crate::engine::db::dump::literal::literal_of;

pub(super) const CREATE: &str =
    "CREATE TEMP TABLE quorlite_suspects(name,version,expression,label,why);";

/// The statements that fill a [`SuspectList`].
pub(super) const EXPORT: &str = "\
SELECT quorlite_suspect(json_array(name,NULL,NULL,label,why)) FROM quorlite_conflicts;
SELECT quorlite_suspect(json_array(name,version,expression,label,why)) FROM quorlite_suspects;";

/// One of the two versions of a changed row. Represented as a number in SQL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowVersion {
    /// The version in the wanted state: before the reverted entry, or in the backup.
    Old,
    /// The version in the seen state: after the reverted entry, or in the live database of a
    /// restore.
    Wrong,
}

impl RowVersion {
    pub(super) const BOTH: [Self; 2] = [Self::Old, Self::Wrong];

    /// Writes the statement that lists as suspects the changed rows of `table` whose quoted
    /// `columns` have certain values in this version. `query` returns those values, formatted by
    /// [`listed`], and the reason.
    pub(super) fn suspect(
        self,
        (table, columns): (&str, &[String]),
        query: &str,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let values: Vec<_> = columns.iter().map(|column| format!("l.{column}")).collect();
        let (table, expression) = (literal_of(table), literal_of(listed(&values).as_str()));
        writeln!(
            out,
            "INSERT INTO quorlite_suspects SELECT DISTINCT {table},{},{expression},* FROM ({query});",
            self as u8
        )
    }
}

/// The exported conflicts and suspects as lines of JSON. They are spooled to a file, because there
/// may be a line for every changed row.
#[derive(Clone)]
pub(super) struct SuspectList(Arc<Mutex<SpooledFile>>);

impl SuspectList {
    pub(super) fn new(dir: &Path) -> Self {
        Self(Arc::new(Mutex::new(SpooledFile::new(dir))))
    }

    /// Registers the SQL function that [`EXPORT`] calls on `connection`.
    pub(super) fn collect_from(&self, connection: &Connection) -> rusqlite::Result<()> {
        let file = Arc::clone(&self.0);
        connection.create_scalar_function(
            "quorlite_suspect",
            1,
            FunctionFlags::default(),
            move |call| {
                let line = [call.get_raw(0).as_bytes().unwrap_or_default(), b"\n"].concat();
                let written = os::lock(&file).write_all(&line).map(|()| true);
                written.map_err(|error| rusqlite::Error::UserFunctionError(error.into()))
            },
        )
    }

    pub(super) fn visit<E: From<io::Error>>(
        &self,
        mut visit: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        os::lock(&self.0).reader().split(b'\n').try_for_each(|line| visit(&line?))
    }
}
