//! Copies the schema and the readable rows of a damaged database into a new file.
//!
//! Tables are created and filled first, then indexes, views and virtual tables, and triggers last
//! so that they do not fire. Each table first receives the rows that its root page still leads to.
//! If an interior page or part of the schema is lost, the *orphans* (subtrees that no root leads
//! to) are then examined. An orphan's rows are adopted by a table only if they are live and no
//! other table could have lost them.
//!
//! Readable rows that cannot be assigned or inserted are *strays*, and go into the table
//! `lost_and_found`. Every loss is described in a sentence for the user.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::layout::RecordLayout;
use super::survey::{
    ALL_ROWIDS, FoundRecord, PageSurvey, RowidRange, STATISTICS, SalvageError, SchemaRecord,
    TreeRemains, rejection,
};
use super::virtual_tables;
use crate::engine::check::untrusted::harden;
use crate::engine::files::header::{DatabaseHeader, TextEncoding};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::state_pages::StatePages;

/// The table for rows that cannot be put into their own table. The `.recover` command of `sqlite3`
/// uses the same name.
const STRAYS: &str = "lost_and_found";

/// SQLite creates this table itself.
const SEQUENCES: &str = "sqlite_sequence";

/// The maximum number of losses that are listed for one table. Further losses are only counted.
const LISTED_MAX: usize = 100;

/// SQLite instructions between cancellation checks: a few milliseconds of work.
const WATCH_INSTRUCTIONS: i32 = 100_000;

/// Writes the salvaged database to the new file `path`. Returns a sentence for each loss, so an
/// empty list means that all data was recovered. The copy is cancelled when `should_continue`
/// returns false.
pub(crate) fn copy_rows(
    state: &Arc<dyn StatePages>,
    path: &Path,
    should_continue: Box<dyn Fn() -> bool + Send>,
) -> Result<Vec<String>, SalvageError> {
    let mut connection = harden(Connection::open(path)?)?;
    connection.progress_handler(WATCH_INSTRUCTIONS, Some(move || !should_continue()))?;
    connection.execute_batch(&header_pragmas(state.as_ref()).unwrap_or_default())?;
    connection.execute_batch("PRAGMA synchronous=OFF; PRAGMA writable_schema=ON; BEGIN")?;
    let mut survey = PageSurvey::open(state)?;
    let (schema, is_schema_intact) = survey.schema()?;
    let strays = StrayTable::for_schema(&schema);
    let mut copy = RowCopy { connection, survey, strays, is_schema_intact, losses: Vec::new() };
    if !is_schema_intact {
        copy.losses.push("A part of the schema is lost, and what it has defined".to_owned());
    }
    copy.create(&schema, "table")?;
    let trees = copy.fill_tables(&schema)?;
    let damaged = trees.iter().filter(|tree| !tree.tally.lost.is_empty());
    let incomplete = damaged.clone().filter(|tree| !tree.record.is_derived(&schema));
    copy.losses.extend(incomplete.map(SalvagedTree::describe));
    copy.create(&schema, "index")?;
    copy.create(&schema, "view")?;
    let damaged: Vec<&SchemaRecord> = damaged.map(|tree| tree.record).collect();
    copy.connection.execute_batch("COMMIT")?;
    let changed = virtual_tables::add(&copy.connection, &schema, &damaged, is_schema_intact)?;
    copy.losses.extend(changed);
    copy.create(&schema, "trigger")?;
    if damaged.iter().any(|table| STATISTICS.contains(&table.name.as_str())) {
        let failed = rejection(copy.connection.execute_batch("ANALYZE"))?;
        copy.losses
            .extend(failed.map(|reason| format!("The statistics need a new ANALYZE ({reason})")));
    }
    if !copy.losses.is_empty() {
        copy.check_foreign_keys(&schema)?;
    }
    copy.losses.extend(copy.strays.describe());
    Ok(copy.losses)
}

/// Returns the pragmas that give a new file the settings in the old file's header (see SQLite's
/// `fileformat2.html`, section 1.3), or `None` if the header cannot be read.
fn header_pragmas(state: &dyn StatePages) -> Option<String> {
    let mut first = vec![0; state.page_bytes() as usize];
    state.read(1, &mut first).ok()?;
    let DatabaseHeader { page_bytes, encoding, user_version, application_id, .. } =
        DatabaseHeader::parse(first.first_chunk()?).ok()?;
    let encoding = match encoding {
        TextEncoding::Utf8 => "UTF-8",
        TextEncoding::Utf16Little => "UTF-16le",
        TextEncoding::Utf16Big => "UTF-16be",
    };
    let (has_maps, is_incremental) = (first[52..56] != [0; 4], first[64..68] != [0; 4]);
    let vacuum = u8::from(has_maps) + u8::from(is_incremental);
    Some(format!(
        "PRAGMA page_size={page_bytes}; PRAGMA encoding='{encoding}'; PRAGMA auto_vacuum={vacuum};
         PRAGMA user_version={user_version}; PRAGMA application_id={application_id}"
    ))
}

struct RowCopy<'s> {
    connection: Connection,
    survey: PageSurvey<'s>,
    strays: StrayTable,
    is_schema_intact: bool,
    /// A sentence for the user about each loss.
    losses: Vec<String>,
}

/// A table or an index.
struct SalvagedTree<'r> {
    record: &'r SchemaRecord,
    remains: TreeRemains,
    /// `None` if the table or index could not be created in the new file.
    layout: Option<RecordLayout>,
    tally: RowTally,
}

#[derive(Default)]
struct RowTally {
    saved: u64,
    /// How many of the `saved` rows came from orphans.
    adopted: u64,
    /// The first `LISTED_MAX` losses, each as a page and the range of row ids that it may have
    /// held.
    lost: Vec<(u32, RowidRange)>,
    /// The number of further losses.
    unlisted: u64,
}

impl RowCopy<'_> {
    /// Creates the objects of one kind, except virtual tables.
    fn create(&mut self, schema: &[SchemaRecord], kind: &str) -> rusqlite::Result<()> {
        for record in schema.iter().filter(|item| item.kind == kind && !item.sql.is_empty()) {
            let SchemaRecord { name, sql, .. } = record;
            if kind == "table" && record.root == 0 {
                continue;
            }
            match rejection(self.define(record))? {
                Some(_) if name == SEQUENCES => {}
                Some(reason) => {
                    self.losses.push(format!("The {kind} {name} is left out ({reason}): {sql}"));
                }
                None if sql.contains(char::REPLACEMENT_CHARACTER) => {
                    self.losses.push(format!("The SQL of {name} has lost what was not UTF-8"));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Reports rows whose foreign key parent is lost. A restore accepts such rows, so nothing else
    /// would report them.
    fn check_foreign_keys(&mut self, schema: &[SchemaRecord]) -> rusqlite::Result<()> {
        const COUNT: &str = "SELECT count(*) FROM temp.pragma_foreign_key_check(?1, 'main')";
        for SchemaRecord { name, .. } in schema.iter().filter(|item| item.is_stored_table()) {
            match self.connection.query_row(COUNT, [name], |row| row.get::<_, i64>(0)) {
                Ok(count @ 1..) => self.losses.push(format!(
                    "References from table {name} to missing rows: {count}. PRAGMA \
                     foreign_key_check lists them"
                )),
                other => drop(rejection(other)?),
            }
        }
        Ok(())
    }

    /// Runs the object's SQL in the new file. Fails unless it is a CREATE statement.
    fn define(&self, record: &SchemaRecord) -> rusqlite::Result<usize> {
        if !record.sql.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("CREATE")) {
            return Err(rusqlite::Error::InvalidQuery);
        }
        self.connection.execute(&record.sql, [])
    }

    fn fill_tables<'r>(
        &mut self,
        schema: &'r [SchemaRecord],
    ) -> Result<Vec<SalvagedTree<'r>>, SalvageError> {
        let mut trees = Vec::new();
        for record in schema.iter().filter(|item| item.root > 0) {
            let (remains, layout) = (self.survey.walk(record.root)?, self.layout_of(record)?);
            // Fill `sqlite_sequence` first. Otherwise an INSERT into an AUTOINCREMENT table would
            // create a counter row, and the copy would add a second one.
            let at = if record.name == SEQUENCES { 0 } else { trees.len() };
            trees.insert(at, SalvagedTree { record, remains, layout, tally: RowTally::default() });
        }
        let mut has_orphans = !self.is_schema_intact;
        for tree in trees.iter_mut().filter(|tree| tree.record.is_stored_table()) {
            self.fill(tree, None)?;
            has_orphans |= tree.remains.inner_gaps().next().is_some();
        }
        if has_orphans {
            let is_live = self.survey.claim_free_list()?;
            for top in self.survey.orphans()? {
                let orphan = self.survey.walk(top)?;
                self.assign_orphan(&orphan, &mut trees, schema, is_live)?;
            }
        }
        Ok(trees)
    }

    /// Reads the record layout of a table or an index. An index is created only briefly for this
    /// purpose, because it is faster to build it after the rows are inserted.
    fn layout_of(&self, record: &SchemaRecord) -> rusqlite::Result<Option<RecordLayout>> {
        let is_created = record.kind == "index" && rejection(self.define(record))?.is_none();
        let layout = RecordLayout::read(&self.connection, &record.name)?;
        if is_created {
            let sql = format!("DROP INDEX IF EXISTS {}", quote_name(&record.name));
            self.connection.execute_batch(&sql)?;
        }
        Ok(layout)
    }

    /// Copies rows into a table: those of `orphan` if it is given, and otherwise those that the
    /// table's root leads to.
    fn fill(
        &self,
        tree: &mut SalvagedTree<'_>,
        orphan: Option<&TreeRemains>,
    ) -> Result<(), SalvageError> {
        let SalvagedTree { record: table, remains, layout, tally } = tree;
        let (part, name, mut kept) = (orphan.unwrap_or(remains), quote_name(&table.name), None);
        // The gaps of an orphan lie within a gap of its table, which is already recorded.
        if orphan.is_none() {
            part.gaps.iter().for_each(|gap| tally.lose(gap.page, gap.rowids));
        }
        self.survey.records(part, &mut |record| {
            let (rowid, into) = (record.rowid, (&self.connection, &*name));
            if let (Some(layout), Some(values)) = (&layout, record.values)
                && layout.can_hold(rowid, values)
                && rejection(layout.insert(into, &mut kept, rowid, values))?.is_none()
            {
                tally.saved += 1;
                tally.adopted += u64::from(orphan.is_some());
                return Ok(());
            }
            tally.lose(record.page, rowid.map_or(ALL_ROWIDS, |rowid| (rowid, rowid)));
            Ok(self.strays.add(&self.connection, (&table.name, part.root, true), record)?)
        })
    }

    /// Copies the rows of an orphan into the only table that can have lost them, or else into the
    /// table of strays. `is_live` is false if the orphan may consist of free pages.
    fn assign_orphan(
        &self,
        orphan: &TreeRemains,
        trees: &mut [SalvagedTree<'_>],
        schema: &[SchemaRecord],
        is_live: bool,
    ) -> Result<(), SalvageError> {
        let mut owners: Vec<_> = trees.iter_mut().collect();
        self.survey.records(orphan, &mut |record| {
            owners.retain(|tree| tree.may_have_lost(record));
            Ok(())
        })?;
        let has_table = owners
            .iter()
            .any(|item| item.record.is_stored_table() && !item.record.is_derived(schema));
        if self.is_schema_intact {
            match &mut owners[..] {
                [owner] if has_table && is_live => return self.fill(owner, Some(orphan)),
                // The orphan is free space, or part of an index or table that is rebuilt anyway.
                owners if !has_table && (!owners.is_empty() || !is_live) => return Ok(()),
                _ => {}
            }
        }
        let names: Vec<&str> = owners.iter().map(|tree| tree.record.name.as_str()).collect();
        let origin = (&*names.join(", "), orphan.root, is_live);
        self.survey
            .records(orphan, &mut |item| Ok(self.strays.add(&self.connection, origin, item)?))
    }
}

impl SalvagedTree<'_> {
    /// Whether an orphan's record can have come from below one of this tree's lost pages.
    fn may_have_lost(&self, &FoundRecord { rowid, values, .. }: &FoundRecord<'_>) -> bool {
        self.remains.inner_gaps().any(|gap| rowid.is_none_or(|rowid| gap.has(rowid)))
            && self
                .layout
                .as_ref()
                .zip(values)
                .is_none_or(|(item, values)| item.admits(rowid, values))
    }

    fn describe(&self) -> String {
        if self.record.name == SEQUENCES {
            let text =
                "AUTOINCREMENT counters are lost, so new rows may get the ids of deleted ones";
            return text.to_owned();
        }
        let RowTally { saved, adopted, lost, unlisted } = &self.tally;
        let describe = |&(page, rowids): &(u32, RowidRange)| match rowids {
            ALL_ROWIDS => format!("at page {page}"),
            (i64::MIN, last) => format!("up to row id {last}"),
            (first, i64::MAX) => format!("from row id {first} on"),
            (first, last) if first == last => format!("at row id {first}"),
            (first, last) => format!("at row ids {first} to {last}"),
        };
        let mut ranges: Vec<String> = lost.iter().map(describe).collect();
        ranges.extend((*unlisted > 0).then(|| format!("and at {unlisted} more places")));
        let (name, ranges) = (&self.record.name, ranges.join(", "));
        let adopted_text =
            (*adopted > 0).then(|| format!(", {adopted} of them from below a lost page"));
        let adopted_text = adopted_text.unwrap_or_default();
        format!("Table {name}: {saved} rows are saved{adopted_text}. Others may be lost {ranges}")
    }
}

impl RowTally {
    /// Records a loss, merging it with the previous one if their row ids are adjacent.
    fn lose(&mut self, page: u32, rowids: RowidRange) {
        let is_full = self.lost.len() == LISTED_MAX;
        match self.lost.last_mut() {
            Some((_, (_, last))) if last.checked_add(1) == Some(rowids.0) => *last = rowids.1,
            _ if is_full => self.unlisted += 1,
            _ => self.lost.push((page, rowids)),
        }
    }
}

/// The table [`STRAYS`], which is created when its first row is added.
#[derive(Default)]
struct StrayTable {
    name: String,
    value_columns: Cell<usize>,
    rows: Cell<u64>,
    /// How many of the `rows` may come from free pages.
    maybe_deleted: Cell<u64>,
}

impl StrayTable {
    /// Chooses a table name that is not used in `schema`.
    fn for_schema(schema: &[SchemaRecord]) -> Self {
        let mut name = STRAYS.to_owned();
        while schema.iter().any(|record| record.name.eq_ignore_ascii_case(&name)) {
            name.push('_');
        }
        Self { name, ..Self::default() }
    }

    fn add(
        &self,
        connection: &Connection,
        (candidates, tree, is_live): (&str, u32, bool),
        record: &FoundRecord<'_>,
    ) -> rusqlite::Result<()> {
        /// SQLite allows 2,000 columns, of which five describe where the row came from.
        const VALUES_MAX: usize = 1995;
        let Some(values) = record.values.filter(|row| row.len() <= VALUES_MAX) else {
            return Ok(());
        };
        let name = &self.name;
        if self.rows.replace(self.rows.get() + 1) == 0 {
            let sql = format!("CREATE TABLE {name}(candidates, tree, maybe_deleted, fields, id)");
            connection.execute_batch(&sql)?;
        }
        self.maybe_deleted.update(|count| count + u64::from(!is_live));
        for at in self.value_columns.get()..values.len() {
            connection.execute_batch(&format!("ALTER TABLE {name} ADD c{at}"))?;
            self.value_columns.set(at + 1);
        }
        let params = ",?".repeat(self.value_columns.get());
        let mut insert =
            connection.prepare_cached(&format!("INSERT INTO {name} VALUES(?,?,?,?,?{params})"))?;
        let fields = i64::try_from(values.len()).ok();
        let numbers = [Some(tree.into()), Some((!is_live).into()), fields, record.rowid];
        let numbers = numbers.map(|number| number.map_or(ValueRef::Null, ValueRef::Integer));
        for (at, value) in [candidates.into()].iter().chain(&numbers).chain(values).enumerate() {
            insert.raw_bind_parameter(at + 1, *value)?;
        }
        insert.raw_execute().map(drop)
    }

    fn describe(&self) -> Option<String> {
        let (name, rows, unsure) = (&self.name, self.rows.get(), self.maybe_deleted.get());
        (rows > 0).then(|| {
            format!(
                "The new table {name} holds {rows} rows that could not be put into their tables. \
                 {unsure} of them may have been deleted or changed. See `quorlite help operations`"
            )
        })
    }
}
