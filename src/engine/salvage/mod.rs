//! Recovers the readable rows of a damaged SQLite database into a new file, and reports what is
//! lost.
//!
//! The pages are read directly, without SQLite, from a source that reports each damaged page as an
//! error. Every b-tree is walked from its root as far as possible. Pages below a lost page are
//! *orphans*, and are assigned to a table by the row ids and the shape of their records.
//!
//! A row goes into its table only if it is known to be live and to belong there. Other readable
//! rows go into a separate table, `lost_and_found`. Indexes are rebuilt.
//!
//! | file | purpose |
//! |---|---|
//! | `survey` | finds the pages of each b-tree, its gaps, and the orphans |
//! | `layout` | how a table stores its rows, and which records can belong to it |
//! | `copy` | copies the schema and the rows |
//! | `virtual_tables` | makes a virtual table consistent with the remaining rows |
//!
//! The result depends on what was lost (`db/sums` is the file of page checksums):
//!
//! | lost | the new file |
//! |---|---|
//! | an index page or a free page | has every row |
//! | page 1 | has every row, because `db/sums` holds a copy of that page |
//! | a leaf or an overflow page | is missing the rows of that page |
//! | a root or an interior page | has the rows below that page |
//! | a page of the schema | has the rows of the affected tables in `lost_and_found` |
//! | a page of an FTS or R-Tree table | has that table rebuilt from what is left |
//! | log entries that are also in the WAL | has every row |
//! | `db/sums` and a page | has rows that may be wrong |
//! | both checkpoint records, or a needed WAL | may have outdated rows |

mod copy;
mod layout;
mod survey;
#[cfg(test)]
mod tests;
mod virtual_tables;

use std::io;

use rusqlite::ErrorCode;

use crate::engine::export::snapshot::{Snapshot, read_page};
use crate::engine::state_pages::StatePages;

pub(crate) use self::copy::copy_rows;
pub(crate) use self::survey::{SalvageError, has_all_rows};

/// Wraps a snapshot so that reading a damaged page fails with `InvalidData`, which is how the
/// salvage recognises a lost page.
pub(crate) struct DamagedSnapshot(pub(crate) Snapshot);

impl StatePages for DamagedSnapshot {
    fn page_bytes(&self) -> u32 {
        self.0.page_bytes()
    }

    fn pages(&self) -> u32 {
        self.0.pages()
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        let failed = |error: rusqlite::Error| match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt) => io::ErrorKind::InvalidData.into(),
            _ => io::Error::other(error),
        };
        self.0.read(|db| read_page(db, number, |page| into.copy_from_slice(page)).map_err(failed))
    }
}
