//! Pairs the rows of a table without a primary key between two files, for a table restore.
//!
//! Row ids cannot identify such rows, because VACUUM may have renumbered them. Rows are paired by
//! content and order instead:
//!
//! 1. Rows with equal values are paired in order: the first copy with the first, and so on.
//! 2. Rows that differ are paired if both files have the same number of them between the same two
//!    neighbours. This works because VACUUM preserves the order of rows, and SQLite appends new
//!    rows at the end.
//!
//! For example, with `a b c` in one file and `a x c` in the other, `b` is paired with `x`. With
//! `a x y c`, the pairing is ambiguous. The work is done in a temporary database on disk.

use rusqlite::{Connection, OptionalExtension as _, Result};
use sha2::{Digest as _, Sha256};

use super::table::TableInfo;
use crate::engine::export::dump::literal::literal_of;

/// Fills the table `pairs` from `seen`, which has the id and a digest of every row.
///
/// Side 0 is the first file. `excess` is how many more copies of a row the second file has than the
/// first. A `gap` is the range between two consecutive rows without excess. A gap is `mixed` if one
/// of its rows may have been updated into another.
const PAIRING: &str = "
CREATE TABLE numbered AS SELECT side, id, digest,
  row_number() OVER (PARTITION BY digest, side ORDER BY id) AS copy,
  sum(side * 2 - 1) OVER (PARTITION BY digest) AS excess FROM seen;
CREATE TABLE pairs(first INTEGER PRIMARY KEY, second UNIQUE, excess);
INSERT INTO pairs SELECT max(id) FILTER (WHERE NOT side), max(id) FILTER (WHERE side), excess
  FROM numbered GROUP BY digest, copy HAVING count(*) = 2 ORDER BY 1;
CREATE TABLE loose AS SELECT *, row_number() OVER (PARTITION BY side, gap ORDER BY id) AS place
  FROM (SELECT side, id, excess, sum(excess = 0) OVER (PARTITION BY side ORDER BY id) AS gap,
          iif(side, id IN (SELECT second FROM pairs), id IN (SELECT first FROM pairs)) AS is_paired
        FROM numbered) WHERE excess;
CREATE TABLE disorder AS SELECT 1 FROM (SELECT second < lag(second) OVER (ORDER BY first) AS is_back
  FROM pairs WHERE NOT excess) WHERE is_back LIMIT 1;
CREATE TABLE mixed AS SELECT gap, sum(side) * 2 = count(*) AND NOT max(is_paired)
    AND gap < (SELECT count(*) FROM pairs WHERE NOT excess)
    AND NOT EXISTS(SELECT 1 FROM disorder) AS is_clear
  FROM loose GROUP BY gap HAVING max(side AND excess > 0) AND max(NOT side AND excess < 0);
INSERT INTO pairs SELECT max(id) FILTER (WHERE NOT side), max(id) FILTER (WHERE side), NULL
  FROM loose WHERE gap IN (SELECT gap FROM mixed WHERE is_clear) GROUP BY gap, place;";

const IS_AMBIGUOUS: &str = "
SELECT EXISTS(SELECT 1 FROM mixed WHERE NOT is_clear) OR EXISTS(SELECT 1 FROM disorder)
  AND EXISTS(SELECT 1 FROM loose WHERE excess > 0)
  AND EXISTS(SELECT 1 FROM loose WHERE excess < 0)";

/// The paired row ids of the two files, stored in a temporary database.
pub(crate) struct RowPairs(Connection);

impl RowPairs {
    /// Pairs the rows of two tables, which must both have a row id and share at least one column.
    pub(crate) fn new(tables: [&TableInfo<'_>; 2]) -> Result<Self> {
        let temp_db = Connection::open("")?;
        temp_db.execute_batch(
            "PRAGMA journal_mode=OFF; BEGIN; CREATE TABLE seen(side, id INTEGER, digest)",
        )?;
        let columns = tables[1].shared_with(tables[0]);
        for (side, table) in (0_u8..).zip(tables) {
            let mut insert = temp_db.prepare("INSERT INTO seen VALUES(?, ?, ?)")?;
            let (id, list) = (table.rowid.unwrap_or("NULL"), columns.join(","));
            let mut scan = table
                .connection
                .prepare(&format!("SELECT {id},{list} FROM {} NOT INDEXED", table.name))?;
            let mut rows = scan.query([])?;
            while let Some(row) = rows.next()? {
                let mut digest = Sha256::new();
                for at in 1..=columns.len() {
                    digest.update(literal_of(row.get_ref(at)?) + ",");
                }
                insert.execute((side, row.get::<_, i64>(0)?, &digest.finalize()[..]))?;
            }
        }
        temp_db.execute_batch(PAIRING)?;
        Ok(Self(temp_db))
    }

    /// Whether an unpaired row may be an updated version of a row in the other file.
    pub(crate) fn is_ambiguous(&self) -> Result<bool> {
        self.0.query_row(IS_AMBIGUOUS, [], |row| row.get(0))
    }

    /// Returns the id of the row that is paired with row `id`, if any. `is_second` specifies which
    /// file `id` belongs to.
    pub(crate) fn find(&self, is_second: bool, id: i64) -> Result<Option<i64>> {
        let sql = if is_second {
            "SELECT first FROM pairs WHERE second = ?"
        } else {
            "SELECT second FROM pairs WHERE first = ?"
        };
        self.0.prepare_cached(sql)?.query_row([id], |row| row.get(0)).optional()
    }
}
