//! Writes the rows that a damaged database still has to a new file, and lists what is lost.
//!
//! A row goes into its table only if it is known to be live and to belong there. Other rows that
//! can be read go into a table of their own. Indexes are built anew.
//!
//! | file | purpose |
//! |---|---|
//! | `survey` | the pages of each b-tree, its gaps, and the pages that no tree reaches |
//! | `layout` | how a table stores its rows, and which records can be among them |
//! | `copy` | copies the schema and the rows |
//! | `virtual_tables` | makes a virtual table agree with the rows that are left |
//!
//! | lost                           | the new file                              |
//! |--------------------------------|-------------------------------------------|
//! | a page of an index, a free one | has every row                             |
//! | page 1                         | has every row, by its copy in `db/sums`   |
//! | a leaf or an overflow page     | lacks the rows of that page               |
//! | a root or an interior page     | has the rows below it                     |
//! | a page of the schema           | has its tables' rows in `lost_and_found`  |
//! | a page of FTS or of an R-Tree  | has that table rebuilt from what is left  |
//! | entries that the WAL has too   | has every row                             |
//! | `db/sums` and a page           | has rows that may be wrong                |
//! | both marks, or a needed WAL    | may have outdated rows                    |

mod copy;
mod layout;
mod survey;
#[cfg(test)]
mod tests;
mod virtual_tables;

use std::io;

use rusqlite::ErrorCode;

use crate::db::snapshot::{Snapshot, read_page};
use crate::db::state_pages::StatePages;

pub(crate) use self::copy::copy_rows;
pub(crate) use self::survey::{SalvageError, has_all_rows};

/// A snapshot whose damaged pages fail with `InvalidData`, as a salvage expects of a lost page.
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
        self.0.read(|it| read_page(it, number, |page| into.copy_from_slice(page)).map_err(failed))
    }
}
