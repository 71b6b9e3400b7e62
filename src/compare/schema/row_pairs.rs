//! Pairs the rows of a table without a primary key in two files.
//!
//! Without a key, rows must be paired, because VACUUM may have changed their ids. Rows with equal
//! values are pairs, the first with the first. VACUUM keeps the order of rows, and SQLite adds new
//! rows at the end. So rows that differ are pairs too if both files have equally many between the
//! same two neighbors. The work is done in a temporary database on disk.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, OptionalExtension as _, Result};
use sha2::{Digest as _, Sha256};

use super::table::TableInfo;
use crate::db::dump::literal::literal_of;

/// Side 0 is the first file. `excess` is how many more copies of a row the second file has. A gap
/// lies between two rows without excess. A gap is mixed if one of its rows may have become another.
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

/// The row ids that belong together.
pub(crate) struct RowPairs(Connection);

impl RowPairs {
    /// Both tables must have a row id and a common column.
    pub(crate) fn of(tables: [&TableInfo<'_>; 2]) -> Result<Self> {
        let scratch = Connection::open("")?;
        scratch.execute_batch(
            "PRAGMA journal_mode=OFF; BEGIN; CREATE TABLE seen(side, id INTEGER, digest)",
        )?;
        let columns = tables[1].shared_with(tables[0]);
        for (side, table) in (0_u8..).zip(tables) {
            let mut insert = scratch.prepare("INSERT INTO seen VALUES(?, ?, ?)")?;
            let (id, list) = (table.rowid.unwrap_or("NULL"), columns.join(","));
            let mut all =
                table.connection.prepare(&format!("SELECT {id},{list} FROM {}", table.name))?;
            let mut rows = all.query([])?;
            while let Some(row) = rows.next()? {
                let mut digest = Sha256::new();
                for at in 1..=columns.len() {
                    let value = match row.get_ref(at)? {
                        // SQL cannot tell -0.0 from 0.0, and the guard of a restore counts in SQL.
                        ValueRef::Real(number) => ValueRef::Real(number + 0.0),
                        other => other,
                    };
                    digest.update(literal_of(value) + ",");
                }
                insert.execute((side, row.get::<_, i64>(0)?, &digest.finalize()[..]))?;
            }
        }
        scratch.execute_batch(PAIRING)?;
        Ok(Self(scratch))
    }

    /// Whether a row without a partner may be a changed row of the other file.
    pub(crate) fn is_ambiguous(&self) -> Result<bool> {
        self.0.query_row(IS_AMBIGUOUS, [], |row| row.get(0))
    }

    /// The partner of a row of the first or the second file.
    pub(crate) fn find(&self, is_second: bool, id: i64) -> Result<Option<i64>> {
        let sql = if is_second {
            "SELECT first FROM pairs WHERE second = ?"
        } else {
            "SELECT second FROM pairs WHERE first = ?"
        };
        self.0.prepare_cached(sql)?.query_row([id], |row| row.get(0)).optional()
    }

    /// How many rows of the first file have the values of a row that only the second has.
    pub(crate) fn copies_of_missing(&self) -> Result<i64> {
        let sql = "SELECT count(*) FROM seen WHERE NOT side AND digest IN
                   (SELECT digest FROM seen WHERE side AND id NOT IN (SELECT second FROM pairs))";
        self.0.query_row(sql, [], |row| row.get(0))
    }
}
