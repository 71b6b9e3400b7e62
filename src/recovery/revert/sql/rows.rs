//! Writes the part of a script that changes the rows of one table.
//!
//! The script first checks that the live rows are still those that the verdicts were based on. A
//! row that is not, or that a constraint refuses, is recorded and skipped, so that one run finds
//! all of them. In the SQL, `s` is a staged row and `l` is a live row.

use std::io::{self, Write};

use super::script::{RevertScript, blame, refuse_if};
use super::staging::Stage;
use super::table::{ChangedTable, Slot, Values};
use super::verdict::{Reason, Verdict};
use crate::engine::check::inventory::count_sql;
use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::schema::FileSchema;
use crate::engine::compare::{Change, Counts, DiffError, Purpose};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::lexer::non_blank;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::tokens::name_of;

/// Fewer rows than this are reverted within a second by any method. It is also the number of rows
/// that one DELETE removes, because SQLite keeps 24 bytes in memory for each.
pub(super) const MANY_ROWS: u64 = 20_000;

/// One random write to a large index costs about as much as sorting this many rows.
const SORTED_ROWS_PER_WRITE: u64 = 5;

/// The staged changes of one table.
pub(super) struct TableRows<'t> {
    /// The table's position in the plan.
    pub(super) number: usize,
    pub(super) table: &'t ChangedTable<'t>,
    pub(super) deleted: Stage,
    pub(super) inserted: Stage,
    /// The changed columns of the updated rows, before and after the update.
    pub(super) outdated: Stage,
    pub(super) updated: Stage,
    /// Whether an updated row is deleted and inserted, so that rows can swap unique values.
    moves_rows: bool,
    pub(super) counts: Counts,
    slots: i64,
}

impl<'t> TableRows<'t> {
    /// If the script `needs_same_rows`, it also checks the columns that it does not update.
    pub(super) fn new(
        number: usize,
        table: &'t ChangedTable<'t>,
        needs_same_rows: bool,
        out: &mut dyn Write,
    ) -> io::Result<Self> {
        let positions = || 0..table.columns.len();
        let changed = positions().filter(|at| table.columns[*at].bit != 0);
        let checked = positions().filter(|at| needs_same_rows || table.columns[*at].bit != 0);
        let resulting = positions().filter(|at| !table.is_rebuilt || table.columns[*at].is_in[0]);
        let name = |purpose| format!("quorlite_{number}_{purpose}");
        Ok(Self {
            number,
            table,
            deleted: Stage::new(name("deleted"), table, positions(), out)?,
            inserted: Stage::new(
                name("inserted"),
                table,
                resulting.chain([table.columns.len()]),
                out,
            )?,
            outdated: Stage::new(name("outdated"), table, checked, out)?,
            updated: Stage::new(name("updated"), table, changed, out)?,
            moves_rows: table.changes_unique_column(),
            counts: Counts::default(),
            slots: 0,
        })
    }

    /// Stages the verdict for the next slot. A conflicting row stays as it is.
    pub(super) fn push(
        &mut self,
        slot: &Slot<'_>,
        verdict: &Verdict<'_>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let (table, number) = (self.table, self.slots);
        self.slots += 1;
        let (tally, new) = match verdict {
            Verdict::Insert(row) => (&mut self.counts.added, Some(*row)),
            Verdict::Delete => (&mut self.counts.removed, None),
            Verdict::Update(row) => (&mut self.counts.changed, Some(&row[..])),
            Verdict::Keep | Verdict::Gone | Verdict::Conflict(_) => {
                let carried = slot.present.filter(|_| table.carries_rows() && table.remains());
                return carried.map_or(Ok(()), |row| self.inserted.push(number, row, out));
            }
        };
        tally.add(table.key_of(slot.any()));
        let present: Option<Values<'_>> = slot.present.filter(|_| !table.is_rebuilt);
        if let Some((present, new)) =
            present.zip(new).filter(|_| slot.wrong.is_some() && !self.moves_rows)
        {
            self.outdated.push(number, present, out)?;
            return self.updated.push(number, new, out);
        }
        present.into_iter().try_for_each(|row| self.deleted.push(number, row, out))?;
        new.into_iter().try_for_each(|row| self.inserted.push(number, row, out))
    }

    pub(super) fn flush(&mut self, out: &mut dyn Write) -> io::Result<()> {
        [&mut self.deleted, &mut self.inserted, &mut self.outdated, &mut self.updated]
            .into_iter()
            .try_for_each(|stage| stage.flush(out))
    }

    /// Records `reason` for each staged row that has no live row with its values.
    fn blame_missing(&self, stage: &Stage, reason: Reason, out: &mut dyn Write) -> io::Result<()> {
        let Stage { name, has_key, .. } = stage;
        let is_stored = reason == Reason::Refused;
        // A virtual table does not report how many rows it has skipped.
        let has_skipped = if is_stored && !self.table.is_virtual {
            format!("changes()<>{}", stage.rows)
        } else {
            "1".to_owned()
        };
        let (table, has_values) = (self.table.quoted(), stage.has_values(!is_stored));
        let rows = format!(
            "(SELECT 1 WHERE {has_skipped} LIMIT 1) CROSS JOIN {name} s
             WHERE NOT EXISTS(SELECT 1 FROM main.{table} l WHERE {has_key} AND {has_values})"
        );
        blame(self.number, reason, &rows, out)
    }

    fn change_rows(&self, out: &mut dyn Write) -> io::Result<()> {
        let (table, name) = (self.table, self.table.quoted());
        for stage in [&self.deleted, &self.outdated].into_iter().filter(|stage| stage.rows > 0) {
            self.blame_missing(stage, Reason::Changed, out)?;
        }
        let key: Vec<_> =
            table.key.iter().map(|(_, part)| (part.column.clone(), part.collate.clone())).collect();
        let staged_key: Vec<_> = table
            .key
            .iter()
            .zip(1..)
            .map(|((at, _), number)| format!("c{at} column{number}"))
            .collect();
        let portion = MANY_ROWS.cast_signed();
        for first in (0..=self.slots / portion)
            .map(|number| number * portion)
            .filter(|_| self.deleted.rows > 0)
        {
            let (list, stage, last) =
                (staged_key.join(","), &self.deleted.name, first + portion - 1);
            let query = format!("SELECT {list} FROM {stage} WHERE slot BETWEEN {first} AND {last}");
            writeln!(
                out,
                "DELETE FROM main.{name} AS l WHERE {};",
                RowFilter::from_query(&key, query).condition("l.")
            )?;
        }
        if self.updated.rows > 0 {
            let Stage { name: stage, columns, has_key, .. } = &self.updated;
            let sets: Vec<_> = columns[key.len()..]
                .iter()
                .map(|(at, column)| format!("{column}=s.c{at}"))
                .collect();
            writeln!(
                out,
                "UPDATE OR IGNORE main.{name} AS l SET {} FROM {stage} s WHERE {has_key};",
                sets.join(",")
            )?;
            self.blame_missing(&self.updated, Reason::Refused, out)?;
        }
        if self.inserted.rows > 0 { self.insert(out) } else { Ok(()) }
    }

    fn insert(&self, out: &mut dyn Write) -> io::Result<()> {
        let (table, name, Stage { name: stage, columns, .. }) =
            (self.table, self.table.quoted(), &self.inserted);
        if let Some(id) = table.rowid
            && !table.is_virtual
        {
            // Other tables may refer to the row id, so the row keeps it unless it is taken.
            let own = format!("c{}", table.columns.len());
            // A reinserted row may want the id of a live row that is staged too.
            let has_both =
                self.counts.added.rows > 0 && self.counts.added.rows < self.inserted.rows;
            let is_repeated =
                format!("OR s.slot NOT IN (SELECT max(slot) FROM {stage} GROUP BY {own})");
            let is_repeated = if has_both { &is_repeated } else { "" };
            writeln!(
                out,
                "UPDATE {stage} SET {own}=free FROM (SELECT s.slot place, row_number() OVER () + max(
                   (SELECT coalesce(max({id}),0) FROM main.{name}), (SELECT coalesce(max({own}),0) FROM {stage})) free
                 FROM {stage} s WHERE s.{own} IS NULL {is_repeated}
                   OR EXISTS(SELECT 1 FROM main.{name} l WHERE l.{id}=s.{own})) WHERE slot=place;"
            )?;
        }
        let names: Vec<_> = columns.iter().map(|(_, column)| column.as_str()).collect();
        let values: Vec<_> = columns.iter().map(|(at, _)| format!("c{at}")).collect();
        // Without a key, a skipped row could not be found.
        let verb = if table.key.is_empty() { "ABORT" } else { "IGNORE" };
        writeln!(
            out,
            "INSERT OR {verb} INTO main.{name}({}) SELECT {} FROM {stage};",
            names.join(","),
            values.join(",")
        )?;
        self.blame_missing(&self.inserted, Reason::Refused, out)
    }
}

impl RevertScript<'_> {
    /// Writes the statements that apply the staged changes, and replace the table's definition if
    /// it differs.
    pub(super) fn change_table(
        &self,
        rows: &TableRows<'_>,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let (table, name) = (rows.table, literal_of(rows.table.name.as_str()));
        let has_counter = |schema: &FileSchema| {
            schema.find("table", &table.name).is_some_and(|own| own.has_word("autoincrement"))
        };
        // Dropping a table deletes its AUTOINCREMENT counter, which must never decrease.
        let (counters, counter) =
            (format!("quorlite_{}_counter", rows.number), self.lowest_counter(&table.name)?);
        let stored = format!("FROM main.sqlite_sequence WHERE name={name} COLLATE NOCASE");
        let save = format!("INSERT INTO {counters} SELECT seq {stored};");
        writeln!(out, "CREATE TEMP TABLE {counters} AS SELECT {counter} seq;")?;
        if has_counter(self.live) {
            writeln!(out, "{save}")?;
        }
        let indexes = if table.is_rebuilt {
            self.replace_definition(&table.name, out).map(|()| String::new())?
        } else {
            self.drop_indexes(rows, out)?
        };
        rows.change_rows(out)?;
        out.write_all(indexes.as_bytes())?;
        if has_counter(if table.is_rebuilt { self.old } else { self.live }) {
            writeln!(
                out,
                "{save} DELETE {stored};
                 INSERT INTO main.sqlite_sequence SELECT {name},max(seq) FROM {counters} HAVING max(seq)>0;"
            )?;
        }
        Ok(())
    }

    /// Returns the AUTOINCREMENT counter of the old table, or that of a table which the script drops
    /// and which may be the same one under a later name, if that is higher.
    fn lowest_counter(&self, table: &str) -> Result<i64, DiffError> {
        let mut counter = self.old.counter(table)?;
        let Some(old) = self.old.find("table", table) else { return Ok(counter) };
        let columns = old.sql.split_once('(').map(|(_, columns)| columns);
        for dropped in self.preview.tables().filter(|diff| diff.change() == Change::Removed) {
            let sql = dropped.old_sql.as_deref().unwrap_or_default();
            if self.live.find("table", table).is_none()
                && sql.split_once('(').map(|(_, columns)| columns) == columns
            {
                counter = counter.max(self.live.counter(&dropped.name)?);
            }
        }
        Ok(counter)
    }

    /// Records a conflict if someone has put back a row of a table without a key since the plan was
    /// made. Such a row has a new row id, or its old one if another revert has inserted it.
    pub(super) fn blame_returned(
        &self,
        rows: &TableRows<'_>,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let (table, stage) = (rows.table, &rows.inserted);
        let Some(id) =
            table.rowid.filter(|_| table.is_keyless && !table.is_rebuilt && stage.rows > 0)
        else {
            return Ok(());
        };
        let (name, own) = (table.quoted(), table.columns.len());
        let last = self.live.number(&format!("SELECT coalesce(max({id}),0) FROM main.{name}"))?;
        let has_values = stage.has_values_before(own, true);
        // A restore pairs equal rows in their order, so the row under the old id may be a known one.
        let old_id = (self.preview.purpose == Purpose::Exact).then(|| format!("l.{id}=s.c{own}"));
        for place in [format!("l.{id}>{last}")].into_iter().chain(old_id) {
            // A row that the script moves is deleted under its own id first.
            let returned = format!(
                "{} s CROSS JOIN main.{name} l WHERE {place} AND {has_values} AND s.slot NOT IN (SELECT slot FROM {})",
                stage.name, rows.deleted.name
            );
            blame(rows.number, Reason::Changed, &returned, out)?;
        }
        Ok(())
    }

    /// Drops the live table, and creates the old one.
    pub(super) fn replace_definition(
        &self,
        table: &str,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        if self.live.table(table)?.is_some() {
            // Rows that have come since the plan was made would go with the table.
            let (count, message) =
                (count_sql(table), format!("{table} has been changed since the preview"));
            refuse_if(&format!("({count})<>{}", self.live.number(&count)?), &message, out)?;
        }
        writeln!(out, "DROP TABLE IF EXISTS main.{};", quote_name(table))?;
        Ok(self
            .old
            .find("table", table)
            .map_or(Ok(()), |object| writeln!(out, "{};", object.sql))?)
    }

    /// Drops the indexes that are cheaper to rebuild than to maintain, and returns the statements
    /// that recreate them.
    fn drop_indexes(&self, rows: &TableRows<'_>, out: &mut dyn Write) -> Result<String, DiffError> {
        let (live, table, mut recreate_sql) = (self.live, rows.table, String::new());
        let written = rows.counts.total();
        if !is_large_share(live, table, written)? {
            return Ok(recreate_sql);
        }
        let indexes = live
            .objects
            .iter()
            .filter(|object| object.kind == "index" && object.owner == table.lower);
        for index in indexes.filter(|index| {
            !index.has_word("unique") && !self.preview.replaces("index", &index.name)
        }) {
            let names: Vec<_> = non_blank(&index.sql).filter_map(|token| name_of(&token)).collect();
            if rows.updated.rows == written && table.mask(&names) == 0 {
                continue;
            }
            let (name, text) = (quote_name(&index.name), literal_of(index.name.as_str()));
            writeln!(out, "DROP INDEX main.{name};")?;
            recreate_sql += &format!("{};\n", index.sql);
            // Dropping an index also deletes its statistics.
            if live.number(&format!("SELECT 1 FROM main.sqlite_stat1 WHERE idx={text}")).is_ok() {
                recreate_sql += &format!("ANALYZE main.{name};\n");
            }
        }
        Ok(recreate_sql)
    }
}

/// Whether one pass over a whole table is cheaper than a random access for each of these rows.
pub(super) fn is_large_share(
    live: &FileSchema,
    table: &ChangedTable<'_>,
    rows: u64,
) -> Result<bool, DiffError> {
    let live_rows = || live.number(&count_sql(&table.name)).map(i64::unsigned_abs);
    Ok(rows >= MANY_ROWS && (table.is_rebuilt || rows * SORTED_ROWS_PER_WRITE >= live_rows()?))
}
