//! Writes the statements of a revert or restore script that change the rows of one table.
//!
//! The table goes from the *seen* state (after the reverted entry, or the previewed live database)
//! to the *wanted* state (before the entry, or the backup). The rows that differ are copied into
//! two temporary staging tables. `made` has the rows that only the seen state has, which are
//! compared with the live rows and then deleted. `gone` has the rows that only the wanted state
//! has, which are then inserted. An updated row is in both, so that rows can swap unique values.
//!
//! In the SQL, `s` is a staged row and `l` is a live row.

use std::io::{self, Write};

use super::error::{KEY_TAKEN, NEW_IDS_HELP};
use super::script::{RevertScript, refuse};
use super::staging::{StagedRows, StagingTable, TableShape, copy_table, portions, same, staged};
use super::taken_ids::IdColumn;
use crate::engine::compare::DiffError;
use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::schema::{FileSchema, SchemaObject, TableInfo};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::inventory::count_sql;

pub(super) const CHANGED: &str = "it has been changed";
pub(super) const REFUSED: &str =
    "another row has taken a unique value, or a constraint or type refuses it";

const SAVED: &str = "--reset-columns sets that back; --keep-columns keeps it";
const PUT_BACK: &str = "it has been deleted and inserted again; --skip-statements treats it as \
    the row that the entry left";

/// Writes the part of the script for one table.
pub(super) struct TableScript<'w> {
    pub(super) script: &'w RevertScript<'w>,
    pub(super) table: &'w str,
    /// The prefix for the names of this table's staging tables.
    pub(super) prefix: String,
    pub(super) out: &'w mut dyn Write,
}

impl TableScript<'_> {
    /// Reverts or restores changed rows. The table keeps its live definition.
    pub(super) fn in_place(&mut self) -> Result<(), DiffError> {
        let Some(entry) = self.script.entry else {
            let indexes = self.drop_indexes(false)?;
            self.restore()?;
            return Ok(self.out.write_all(indexes.as_bytes())?);
        };
        let RevertScript { wanted, seen, live, .. } = *self.script;
        let (Some(before), Some(after), Some(now)) =
            (self.shape(wanted)?, self.shape(seen)?, self.shape(live)?)
        else {
            return Ok(());
        };
        let mut shape = TableShape { changed: after.changed.clone(), ..now.clone() };
        shape.columns.retain(|column| after.position(column).is_some());
        if now.rowid != after.rowid {
            shape.rowid = None;
        }
        if before.key.is_empty() || after.key.is_empty() {
            shape.key.clear();
        }
        let (has_values, updated) = (self.has_values_outside(&shape)?, self.updated_shape(&shape)?);
        let shape = updated.as_ref().unwrap_or(&shape);
        let (made, gone) = (self.stage("made", shape)?, self.stage("gone", shape)?);
        let has_made = made.fill(seen, StagedRows::Differing, self.out)?;
        gone.fill(wanted, StagedRows::Differing, self.out)?;
        let indexes = self.drop_indexes(updated.is_some())?;
        if shape.key.is_empty() {
            let reason = "it is back already, or equal rows have come or gone";
            self.count_equal(&gone, "other", reason)?;
            self.remove_by_value(&made, &has_values)?;
        } else if has_made {
            for (column, was_saved) in entry.hidden.keep(self.table, &gone, self.out)? {
                if !self.script.options.keep_columns && !self.script.options.skip_rows {
                    let reason =
                        format!("a later statement has saved it with the wrong {column}; {SAVED}");
                    self.refuse_staged(&gone, &reason, &was_saved)?;
                }
            }
            self.merge_with_ended_rows(entry, [&made, &gone], &has_values)?;
            if !self.script.options.skip_statements
                && let Some(was_deleted) = entry.hidden.was_deleted(self.table, &made, self.out)?
            {
                let test = format!("{was_deleted} AND {}", exists(&made, &is_same(&made)));
                self.refuse_staged(&made, PUT_BACK, &test)?;
            }
            if updated.is_some() {
                self.update(&made, &gone)?;
                return Ok(self.out.write_all(indexes.as_bytes())?);
            }
            let kept = self.keep(&gone, &now)?;
            self.remove_by_key(&made, &has_values, Some(&kept))?;
            self.insert(&kept)?;
        }
        self.insert(&gone)?;
        Ok(self.out.write_all(indexes.as_bytes())?)
    }

    /// Records a conflict unless the query `sql` gives the same result in the live database as in
    /// the seen state.
    pub(super) fn guard_result(&mut self, sql: &str) -> Result<(), DiffError> {
        let seen =
            self.script.seen.connection.query_row(sql, [], |row| row.get_ref(0).map(literal_of))?;
        Ok(refuse(self.table, CHANGED, &format!("({sql}) IS NOT {seen}"), self.out)?)
    }

    /// Copies a full-text index without content by copying its shadow tables.
    pub(super) fn copy_index(&mut self) -> Result<(), DiffError> {
        let RevertScript { preview, wanted, .. } = *self.script;
        let Some(index) = wanted.find("table", self.table) else { return Ok(()) };
        if index.storage() == RowStorage::Unknown {
            return Err(DiffError::Unreadable("its module is not built in".to_owned()));
        }
        if !preview.is_opaque(index) {
            return Ok(());
        }
        // Every write changes the structure record in FTS5 and the segment directory in FTS4, so
        // these reveal a concurrent write.
        let [data, directory] =
            ["data", "segdir"].map(|suffix| quote_name(&format!("{}_{suffix}", index.name)));
        if !preview.replaces("table", self.table) {
            let query = if index.uses_module("fts5") {
                format!("SELECT block FROM {data} WHERE id=10")
            } else {
                format!("SELECT group_concat(hex(root) ORDER BY level, idx) FROM {directory}")
            };
            self.guard_result(&query)?;
        }
        for shadow in index.shadows() {
            writeln!(self.out, "DELETE FROM {};", quote_name(&shadow.name))?;
            copy_table(wanted, &TableInfo::read(wanted, &shadow)?, self.out)?;
        }
        Ok(())
    }

    /// Creates, drops or redefines the table, which changes every row.
    pub(super) fn recreate(&mut self) -> Result<(), DiffError> {
        let RevertScript { wanted, seen, live, entry, .. } = *self.script;
        let (before, mut stages) = (self.shape(wanted)?, Vec::new());
        match self.shape(seen)? {
            Some(after) if entry.is_some() => {
                let made = self.stage("made", &after)?;
                made.fill(seen, StagedRows::All, self.out)?;
                if let Some(before) = &before {
                    let gone = self.stage("gone", before)?;
                    gone.fill(wanted, StagedRows::All, self.out)?;
                    let names = |shape: &TableShape| {
                        Vec::from_iter(shape.key.iter().map(|part| part.column.clone()))
                    };
                    if !after.key.is_empty() && names(before) == names(&after) {
                        self.merge(&made, &gone)?;
                    }
                    stages.push(gone);
                }
                if after.key.is_empty() {
                    self.remove_by_value(&made, "0")?;
                } else {
                    self.remove_by_key(&made, "0", None)?;
                }
                stages.extend(self.save_later_rows(&after, before.as_ref())?);
            }
            // Dropping the table would also delete any rows that the preview did not show.
            Some(_) => self.guard_result(&count_sql(self.table))?,
            None => {}
        }
        if live.find("table", self.table).is_some() {
            writeln!(self.out, "DROP TABLE main.{};", quote_name(self.table))?;
        }
        if let Some(object) = wanted.find("table", self.table) {
            writeln!(self.out, "{};", object.sql)?;
        }
        match wanted.table(self.table)? {
            Some(table) if stages.is_empty() => copy_table(wanted, &table, self.out),
            Some(_) => Ok(stages.iter().try_for_each(|stage| self.insert(stage))?),
            None => self.copy_index(),
        }
    }

    /// Returns `None` if the schema has no such table that stores its own rows.
    fn shape(&self, schema: &FileSchema) -> rusqlite::Result<Option<TableShape>> {
        let has_rows = |object: &&SchemaObject| object.storage() == RowStorage::Internal;
        let object = schema.find("table", self.table).filter(has_rows);
        object.map(|object| TableShape::read(schema, object)).transpose()
    }

    pub(super) fn stage(&mut self, purpose: &str, shape: &TableShape) -> io::Result<StagingTable> {
        StagingTable::new(format!("{}_{purpose}", self.prefix), shape.clone(), self.out)
    }

    /// See [`portions`].
    fn portions(&self) -> impl Iterator<Item = String> + use<> {
        let RevertScript { preview, seen, .. } = self.script;
        let mut rows = preview.counts(self.table).total();
        if preview.replaces("table", self.table) {
            rows = seen.number(&count_sql(self.table)).map_or(rows, i64::unsigned_abs);
        }
        portions(rows)
    }

    /// Returns an SQL condition that holds if `l` has a non-default value in a column that is not
    /// in `shape`.
    pub(super) fn has_values_outside(&self, shape: &TableShape) -> rusqlite::Result<String> {
        let sql = "SELECT name, coalesce(dflt_value, 'NULL') FROM pragma_table_xinfo(?1, 'main')
                   WHERE hidden = 0";
        let connection = &self.script.live.connection;
        let mut tests = vec!["0".to_owned()];
        for column in connection.prepare(sql)?.query_map([self.table], |row| row.try_into())? {
            let (name, mut default): (String, String) = column?;
            // SQLite reads a bare word after DEFAULT as text.
            if connection.prepare(&format!("SELECT {default}")).is_err() {
                default = literal_of(default.trim_matches(['"', '`', '[', ']']));
            }
            if shape.position(&quote_name(&name)).is_none() {
                tests.push(format!("l.{} IS NOT ({default}) COLLATE BINARY", quote_name(&name)));
            }
        }
        Ok(tests.join(" OR "))
    }

    /// Records a conflict for each row that the FROM clause `rows` selects.
    fn refuse(&mut self, label: &str, reason: &str, rows: &str) -> io::Result<()> {
        self.record(label, &literal_of(reason), rows)
    }

    /// Like [`Self::refuse`], but `reason` is an SQL expression.
    pub(super) fn record(&mut self, label: &str, reason: &str, rows: &str) -> io::Result<()> {
        let table = literal_of(self.table);
        writeln!(
            self.out,
            "INSERT OR IGNORE INTO quorlite_conflicts SELECT {table},{label},{reason} FROM {rows};"
        )
    }

    /// Records a conflict for each row `s` of `stage` that passes the SQL condition `test`.
    pub(super) fn refuse_staged(
        &mut self,
        stage: &StagingTable,
        reason: &str,
        test: &str,
    ) -> io::Result<()> {
        let rows = format!("{} s WHERE {test}", stage.name);
        self.refuse(&stage.shape.label(&stage.values()), reason, &rows)
    }

    /// Moves the updated rows from `gone` into a new staging table, in which they keep their live
    /// row id and the values of columns added since.
    pub(super) fn keep(
        &mut self,
        gone: &StagingTable,
        now: &TableShape,
    ) -> io::Result<StagingTable> {
        let (kept, values) = (self.stage("kept", now)?, gone.values());
        let value = |column: &String| {
            gone.shape.position(column).map_or(format!("l.{column}"), |at| values[at].clone())
        };
        let list = now.columns.iter().map(value).collect::<Vec<_>>().join(",");
        let (id, has_key) = (now.id("l"), gone.shape.has_key(&values));
        writeln!(
            self.out,
            "INSERT INTO {} SELECT {id},1,1,0,{list} FROM {} s CROSS JOIN main.{} l ON {has_key};",
            kept.name, gone.name, now.name
        )?;
        for portion in self.portions() {
            let is_live = exists(gone, "1");
            writeln!(self.out, "DELETE FROM {} AS s WHERE {portion} AND {is_live};", gone.name)?;
        }
        Ok(kept)
    }

    /// Deletes the live rows that are staged in `made`. `has_values` is a condition for later
    /// values that the deletion would lose, which is a conflict unless the row is in `kept`.
    pub(super) fn remove_by_key(
        &mut self,
        made: &StagingTable,
        has_values: &str,
        kept: Option<&StagingTable>,
    ) -> io::Result<()> {
        let TableShape { name, key, .. } = &made.shape;
        self.refuse_staged(made, "it has been deleted", &format!("NOT {}", exists(made, "1")))?;
        self.refuse_staged(made, CHANGED, &format!("NOT {}", exists(made, &is_same(made))))?;
        let key: Vec<_> =
            key.iter().map(|part| (part.column.clone(), part.collate.clone())).collect();
        let is_in = |stage: &StagingTable, among: &str| {
            let mut staged = stage.shape.key_of(&stage.values());
            if let Some(first) = staged.first_mut() {
                *first += " column1";
            }
            let query = format!("SELECT {} FROM {} s WHERE {among}", staged.join(","), stage.name);
            RowFilter::from_query(&key, query).condition("l.")
        };
        if let Some(kept) = kept {
            let loses = format!("({has_values}) AND NOT {}", is_in(kept, "1"));
            self.refuse_staged(made, CHANGED, &exists(made, &loses))?;
        }
        self.portions().try_for_each(|portion| {
            writeln!(self.out, "DELETE FROM main.{name} AS l WHERE {};", is_in(made, &portion))
        })
    }

    /// Lists the live rows that equal each staged row, and records a conflict unless their number
    /// matches the staging column `expected`.
    fn count_equal(
        &mut self,
        stage: &StagingTable,
        expected: &str,
        reason: &str,
    ) -> Result<(), DiffError> {
        let StagingTable { name, shape } = stage;
        let hidden = "its columns hide every name of the row id";
        let id = shape.rowid.ok_or_else(|| DiffError::Unreadable(hidden.to_owned()))?;
        let (columns, is_same) = (staged("", shape.columns.len()).join(","), is_same(stage));
        writeln!(
            self.out,
            "CREATE INDEX temp.{name}_values ON {name}(n,{columns});
             CREATE TEMP TABLE {name}_equal(staged INT, id INT, PRIMARY KEY(staged, id));
             INSERT INTO {name}_equal SELECT s.rowid,l.{id} FROM main.{} l CROSS JOIN {name} s
               ON s.n=1 AND {is_same} WHERE EXISTS(SELECT 1 FROM {name});",
            shape.name
        )?;
        let count = format!("(SELECT count(*) FROM {name}_equal WHERE staged=s.rowid)");
        Ok(self.refuse_staged(stage, reason, &format!("s.n=1 AND s.{expected}<>{count}"))?)
    }

    /// Deletes the live rows that equal those in `made`, for a table without a key. `has_values` is
    /// a condition for later values that the deletion would lose, which is a conflict.
    fn remove_by_value(&mut self, made: &StagingTable, has_values: &str) -> Result<(), DiffError> {
        self.count_equal(made, "own", "it has been changed, or equal rows have come or gone")?;
        let StagingTable { name, shape } = made;
        // Among equal rows, those with the reverted entry's row ids are deleted first.
        writeln!(
            self.out,
            "CREATE TEMP TABLE {name}_surplus AS SELECT id FROM (
 SELECT e.id, s.own-s.other surplus,
  row_number() OVER (PARTITION BY e.staged ORDER BY e.id NOT IN (SELECT id FROM {name}), e.id) n
 FROM {name}_equal e CROSS JOIN {name} s ON s.rowid=e.staged) WHERE n<=surplus;"
        )?;
        let (table, id, label) = (&shape.name, shape.id("l"), shape.label(&shape.values("l")));
        for portion in self.portions() {
            let ids = format!("SELECT id FROM {name}_surplus s WHERE {portion}");
            let rows = format!("main.{table} AS l WHERE {id} IN ({ids})");
            self.refuse(&label, CHANGED, &format!("{rows} AND ({has_values})"))?;
            writeln!(self.out, "DELETE FROM {rows};")?;
        }
        Ok(())
    }

    /// Stages the rows that were added since the entry. Records a conflict for those whose values
    /// the old definition cannot hold.
    fn save_later_rows(
        &mut self,
        now: &TableShape,
        before: Option<&TableShape>,
    ) -> Result<Option<StagingTable>, DiffError> {
        let (label, rows) = (now.label(&now.values("l")), format!("main.{} l", now.name));
        let mut shared = before.cloned();
        if let Some(shared) = &mut shared {
            shared.columns.retain(|column| now.position(column).is_some());
        }
        let has_key = |shape: &TableShape| {
            shape.key.iter().all(|part| shape.position(&part.column).is_some())
        };
        let Some(shared) = shared.filter(|shape| !shape.columns.is_empty() && has_key(shape))
        else {
            self.refuse(&label, "it was added later, and would go with the table", &rows)?;
            return Ok(None);
        };
        let loses = format!("{rows} WHERE {}", self.has_values_outside(&shared)?);
        self.refuse(&label, "it was added later, with a value in a column that would go", &loses)?;
        let later = self.stage("later", &shared)?;
        let (id, list) = (now.id("l"), shared.values("l").join(","));
        writeln!(self.out, "INSERT INTO {} SELECT {id},1,1,0,{list} FROM {rows};", later.name)?;
        Ok(Some(later))
    }

    /// Inserts the staged rows. A row that violates a constraint is skipped and recorded as a
    /// conflict, so that all such rows are listed.
    pub(super) fn insert(&mut self, stage: &StagingTable) -> io::Result<()> {
        let StagingTable { name, shape } = stage;
        let (table, mut columns, mut values) = (&shape.name, shape.columns.clone(), stage.values());
        if !shape.key.is_empty() {
            self.refuse_staged(stage, "it is back already", &exists(stage, &is_same(stage)))?;
            let RevertScript { entry, options, live, preview, .. } = self.script;
            let can_move = entry.is_some()
                && !options.new_ids
                && !preview.replaces("table", self.table)
                && matches!(IdColumn::for_table(live, self.table), Ok(Some(_)));
            let advice = if can_move { NEW_IDS_HELP } else { "" };
            // This reason is more informative than a conflict of the same row as a parent, so it
            // replaces that conflict.
            writeln!(
                self.out,
                "REPLACE INTO quorlite_conflicts SELECT {0},{1},'{KEY_TAKEN}{advice}'
                   FROM {name} s WHERE {2} AND NOT EXISTS(SELECT 1 FROM quorlite_conflicts
                     WHERE name={0} AND label={1} AND why NOT LIKE '%wrong parent%');",
                literal_of(self.table),
                shape.label(&values),
                exists(stage, "1")
            )?;
        }
        if let Some(id) = shape.rowid {
            // Other tables may refer to the row id, so the row keeps it unless it is taken.
            writeln!(
                self.out,
                "UPDATE {name} SET id=free FROM (SELECT s.rowid place, row_number() OVER () + max(
                   (SELECT coalesce(max({id}),0) FROM main.{table}),
                   (SELECT coalesce(max(id),0) FROM {name})) free
                 FROM {name} s WHERE s.id IS NULL OR EXISTS(SELECT 1 FROM main.{table} l
                   WHERE l.{id}=s.id)) WHERE {name}.rowid=place;"
            )?;
            columns.push(id.to_owned());
            values.push("s.id".to_owned());
        }
        let (columns, values) = (columns.join(","), values.join(","));
        // Without a key or a row id, a skipped row could not be found.
        let is_findable = !shape.key.is_empty() || shape.rowid.is_some();
        let mut verb = if is_findable { "OR IGNORE" } else { "OR ABORT" };
        let mut rows = format!("{name} s");
        // The statements of triggers inherit the conflict clause, and must not skip anything.
        if self
            .script
            .running_triggers
            .iter()
            .any(|(trigger, _)| trigger.owner.eq_ignore_ascii_case(self.table))
        {
            let table = self.script.live.find("table", self.table);
            verb = if table.is_some_and(|object| object.has_word("conflict")) {
                "OR ABORT"
            } else {
                ""
            };
            rows += &format!(" WHERE NOT {}", exists(stage, "1"));
        }
        writeln!(
            self.out,
            "INSERT {verb} INTO main.{table}({columns}) SELECT {values} FROM {rows};"
        )?;
        if !is_findable {
            return Ok(());
        }
        let mut test = format!("NOT {}", exists(stage, &is_stored(stage)));
        if self.keeps_definition() {
            test = format!("{} AND {test}", stage.has_skipped());
        }
        self.refuse_staged(stage, REFUSED, &test)
    }
}

/// Returns an SQL condition that holds if a live row has the key of `s` (or its row id, without a
/// key) and passes `test`.
pub(super) fn exists(stage: &StagingTable, test: &str) -> String {
    let shape = &stage.shape;
    let key_match = if shape.key.is_empty() {
        format!("{}=s.id", shape.id("l"))
    } else {
        shape.has_key(&stage.values())
    };
    format!("EXISTS(SELECT 1 FROM main.{} l WHERE {key_match} AND {test})", shape.name)
}

/// Returns an SQL condition that holds if `l` has the values of `s` after type affinity is applied:
/// REAL stores 5 as 5.0. The key must match exactly, or two rows could become one.
fn is_stored(stage: &StagingTable) -> String {
    let (shape, staged, live) = (&stage.shape, stage.values(), stage.shape.values("l"));
    let (columns, values) = (live.join(" COLLATE BINARY,"), staged.join(",+"));
    let is_equal = format!("({columns} COLLATE BINARY) IS (+{values})");
    if shape.key.is_empty() {
        return is_equal;
    }
    format!("{is_equal} AND {}", same(&shape.key_of(&staged), &shape.key_of(&live)))
}

/// Returns an SQL condition that holds if `l` has exactly the values of the staged row `s`.
pub(super) fn is_same(stage: &StagingTable) -> String {
    same(&stage.values(), &stage.shape.values("l"))
}
