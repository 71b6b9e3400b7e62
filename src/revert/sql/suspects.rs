//! Says which changed rows are to blame for the conflicts that a rehearsal has found.
//!
//! A conflict names a row by its key. If other rows cause it, the script also names those, by the
//! values in some of their columns. The script's failure discards both lists, so a rehearsal hands
//! them to a function first.

use std::io::{self, BufRead as _, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use super::staging::listed;
use crate::db::SpooledFile;
use crate::db::dump::literal::literal_of;
use crate::os;

pub(super) const CREATE: &str =
    "CREATE TEMP TABLE quorlite_suspects(name,version,expression,label,why);";

/// The statements that fill a [`SuspectList`].
pub(super) const EXPORT: &str = "\
SELECT quorlite_suspect(json_array(name,NULL,NULL,label,why)) FROM quorlite_conflicts;
SELECT quorlite_suspect(json_array(name,version,expression,label,why)) FROM quorlite_suspects;";

/// One of the two versions of a changed row. SQL has it as a number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowVersion {
    /// In the wanted state.
    Old,
    /// In the seen state.
    Wrong,
}

impl RowVersion {
    pub(super) const BOTH: [Self; 2] = [Self::Old, Self::Wrong];

    /// Names the changed rows of `table` whose quoted `columns` have certain values in this version.
    /// `query` gives those values as [`listed`] writes them, and the reason.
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

/// The rows of both lists as lines of JSON. There may be one for each changed row.
#[derive(Clone)]
pub(super) struct SuspectList(Arc<Mutex<SpooledFile>>);

impl SuspectList {
    pub(super) fn new(folder: &Path) -> Self {
        Self(Arc::new(Mutex::new(SpooledFile::new(folder))))
    }

    /// Gives a connection the function of [`EXPORT`].
    pub(super) fn collect_from(&self, connection: &Connection) -> rusqlite::Result<()> {
        let file = Arc::clone(&self.0);
        connection.create_scalar_function(
            "quorlite_suspect",
            1,
            FunctionFlags::default(),
            move |call| {
                let line = [call.get_raw(0).as_bytes().unwrap_or_default(), b"\n"].concat();
                let written = os::lock(&file).write_all(&line).map(|()| true);
                written.map_err(|why| rusqlite::Error::UserFunctionError(why.into()))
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
