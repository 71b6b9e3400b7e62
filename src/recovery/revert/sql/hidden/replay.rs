//! Replays the statements that followed a reverted entry, to find effects that the entry has
//! hidden.
//!
//! A revert restores the values from before the entry. That is wrong where a later statement meant
//! to write the same value as the entry, but such a statement changed no byte, so only running it
//! again can reveal it. The parent module has a worked example.
//!
//! The statements run twice on a temporary table that has only the rows that the entry changed. The
//! first run starts from the rows after the entry, and so reproduces what happened. The second
//! starts from the rows before the entry, and shows what would have happened without it. An effect
//! that appears only in the second run is *hidden*, and the revert must either preserve it or
//! report the statement. The results go into `HiddenWrites`:
//!
//! * `kept`: the entry's values that the second run writes too. The revert leaves them in place.
//! * `preserved`: the statements that wrote those values, for the report to the user.
//! * `ended`: the entry's rows that are gone after both runs, and so need no revert.
//! * `deleted`: the entry's rows that the first run deletes, and that an INSERT may have put back.
//! * `uncertain`: the statements whose effect the revert may undo, and which make it fail.
//!
//! Each row has up to four versions. The last column shows a value that the entry changed from 1 to
//! 0, and that a later statement set to 0 again, so that it goes into `kept`.
//!
//! ```text
//! SQL alias  variable  version                                            example
//! g (gone)   old       before the entry                                   1
//! s          new       after the entry                                    0
//! r          real      after the first run                                0
//! l          meant     in the temporary table, so after the second run    0
//! ```
//!
//! Without the later statement, `meant` would be 1, and the revert would restore that value.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use rusqlite::{Connection, params_from_iter};
use serde_json::json;

use super::super::error::RevertError;
use super::super::staging::{self, StagedRows, TableShape, differs, same, staged};
use super::candidates::{TableCandidates, tokens_of};
use super::origins::{Origin, ReplayedColumn, RowOrigins};
use super::running::{self, run_all};
use super::table_changes::ColumnSet;
use super::{HiddenWrites, PreservedColumn, StatementList, TempTableSql};
use crate::common::os::fs::File;
use crate::engine::compare::Comparison;
use crate::engine::compare::schema::{FileSchema, KeyPart, SchemaObject, WriteStatement};
use crate::engine::db::apply::Applier;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer;

/// The staging tables with the row versions that the entry removed (`GONE`) and created (`MADE`),
/// that is, the rows before and after it. Their column `other` links the two versions of an updated
/// row.
const GONE: &str = "quorlite_gone";
const MADE: &str = "quorlite_made";

/// The maximum number of attempts for one table. Removing a failed statement seldom makes another
/// fail, and each attempt copies the entry's rows.
const ATTEMPTS_MAX: usize = 4;

struct TableReplay<'r> {
    table: &'r TableCandidates<'r>,
    shape: &'r TableShape,
    /// The difference that the revert applies. A revert goes backwards, so `preview.old` is the
    /// state after the entry, and `preview.new` the state before it.
    preview: &'r Comparison,
    /// Runs statements in the temporary database.
    applier: Applier,
    /// The prefix for the names of this replay's temporary tables in the revert script.
    prefix: String,
}

/// Replays the statements of `table`, and adds the results to `hidden`. `number` makes the names of
/// its temporary tables unique. `states` are the database files before and after the entry.
pub(super) fn analyze(
    table: &mut TableCandidates<'_>,
    number: usize,
    (preview, states): (&Comparison, &[PathBuf; 2]),
    temp_file: &Path,
    hidden: &mut HiddenWrites,
) -> Result<(), RevertError> {
    for _ in 0..ATTEMPTS_MAX {
        if table.writes.is_empty() {
            break;
        }
        let mut shape = table.changes.shape.clone();
        let touched = running::touched_rows(table, (preview, states), temp_file)?;
        let has_untouched =
            touched.is_some() && preview.counts(&table.changes.table).changed.rows > 0;
        shape.changed = touched.or(shape.changed);
        File::create(temp_file)?;
        let applier = running::open(temp_file)?;
        let (shape, prefix) = (&shape, format!("quorlite_hidden_{number}"));
        let mut replay = TableReplay { table, shape, preview, applier, prefix };
        replay.prepare()?;
        let mut failed = replay.run_with_entry(hidden)?;
        if failed.is_empty() {
            failed = replay.run_without_entry()?;
        }
        if failed.is_empty() {
            replay.analyze_rows(hidden)?;
            replay.analyze_deletions(hidden)?;
            replay.analyze_origins(hidden)?;
            return replay.analyze_columns(has_untouched, hidden);
        }
        drop(replay);
        table.leave_out(&failed, &mut hidden.uncertain);
    }
    // Any statements that remain could not be replayed within `ATTEMPTS_MAX` attempts.
    table
        .writes
        .iter()
        .filter(|write| write.may_hide)
        .for_each(|write| hidden.uncertain.add_write(write));
    Ok(())
}

impl<'r> TableReplay<'r> {
    /// Creates the empty table with its indexes and the helper tables, and fills and links the two
    /// staging tables.
    fn prepare(&mut self) -> Result<(), RevertError> {
        let (shape, preview, table) = (self.shape, self.preview, &self.table.changes.table);
        for kind in ["table", "index"] {
            for object in preview
                .old
                .objects
                .iter()
                .filter(|object| object.kind == kind && object.owner == *table)
            {
                self.execute(&object.sql)?;
            }
        }
        let columns = staged("", shape.columns.len()).join(",");
        // `quorlite_met` records the INSERTs that collide with a row that the entry inserted,
        // `quorlite_touched` which statement wrote which row in the second run, and
        // `quorlite_result` the rows at the end of the first run.
        self.execute(&format!(
            "CREATE TABLE quorlite_met(statement, made);
             CREATE TABLE quorlite_touched(gone INTEGER, statement);
             CREATE TABLE quorlite_result(made INTEGER PRIMARY KEY,{columns})"
        ))?;
        for (stage, schema) in [(GONE, &preview.new), (MADE, &preview.old)] {
            // `id` is the row id. `n`, `own` and `other` count equal rows (see `staging`), but
            // `other` is reused below as the link to the row's other version.
            self.execute(&format!("CREATE TABLE {stage}(id,n,own,other,{columns})"))?;
            self.applier.as_trusted(|connection| fill(stage, shape, schema, connection))?;
            self.execute(&format!(
                "UPDATE {stage} SET other=NULL; CREATE INDEX {stage}_key ON {stage}({})",
                self.staged_key("")
            ))?;
        }
        if !shape.key.is_empty() {
            let is_pair = format!("({})=({})", self.staged_key("g."), self.staged_key("s."));
            self.execute(&format!(
                "UPDATE {GONE} AS g SET other=(SELECT s.rowid FROM {MADE} s WHERE {is_pair});
                 UPDATE {MADE} AS s SET other=(SELECT g.rowid FROM {GONE} g WHERE {is_pair})"
            ))?;
        }
        Ok(())
    }

    /// Performs the first run, and returns the indexes of the statements that failed. Also reports
    /// each INSERT that collides with a row that the entry inserted, and fills `hidden.deleted`.
    fn run_with_entry(&mut self, hidden: &mut HiddenWrites) -> Result<Vec<usize>, RevertError> {
        let (shape, mut steps) = (self.shape, "SELECT 1;".to_owned());
        for (number, parts) in self.unique_keys()?.iter().enumerate() {
            let (mut columns, mut test) = ("other".to_owned(), "other ISNULL".to_owned());
            // Expressions in an index are ignored, which may report more collisions than there are.
            for KeyPart { column, collate } in parts {
                let Some(at) = shape.position(column) else { continue };
                columns += &format!(",c{at}{collate}");
                test += &format!(" AND c{at}{collate}=+new.{column}");
            }
            self.execute(&format!("CREATE INDEX {MADE}_{number} ON {MADE}({columns})"))?;
            steps += &format!(
                "INSERT INTO quorlite_met SELECT statement,s.rowid FROM quorlite_running, {MADE} s
                 WHERE {test} LIMIT 1;"
            );
        }
        let (name, is_same_row) = (&shape.name, self.is_row_of("s."));
        let trigger =
            format!("CREATE TRIGGER quorlite_meet BEFORE INSERT ON {name} BEGIN {steps} END");
        let failed = self.run(MADE, &trigger)?;
        self.execute(&format!(
            "INSERT INTO quorlite_result SELECT s.rowid,{} FROM {MADE} s CROSS JOIN {name} l ON {is_same_row};
             DROP TRIGGER quorlite_meet; DELETE FROM {name}",
            shape.values("l").join(",")
        ))?;
        self.list_statements("SELECT DISTINCT statement FROM quorlite_met", &mut hidden.uncertain)?;
        let met = format!("{MADE} s WHERE s.rowid IN (SELECT made FROM quorlite_met)");
        self.record_conflicts(&met, "a later statement would have inserted it too", hidden)?;
        let deleted = format!("{MADE} s WHERE s.rowid NOT IN (SELECT made FROM quorlite_result)");
        // `has_grown` means that a later statement has inserted rows, perhaps with these keys.
        if self.table.has_grown && !shape.key.is_empty() && self.has(&deleted)? {
            let keys = self.export_rows("deleted", &shape.key_of(&self.values("s.")), &deleted)?;
            hidden.deleted.insert(self.table.changes.table.clone(), keys);
        }
        Ok(failed)
    }

    /// Performs the second run, and returns the indexes of the statements that failed. Also records
    /// which statements write which rows.
    fn run_without_entry(&mut self) -> Result<Vec<usize>, RevertError> {
        let trigger = |(event, row)| {
            let mut key = self.shape.key_of(&self.shape.values(row));
            if key.is_empty() {
                key.push(self.shape.id(row));
            }
            format!(
                "CREATE TRIGGER quorlite_{event} AFTER {event} ON {} BEGIN
                   INSERT INTO quorlite_touched SELECT g.rowid,statement
                     FROM quorlite_running, {GONE} g WHERE ({})=(+{}); END;",
                self.shape.name,
                self.staged_key("g."),
                key.join(",+")
            )
        };
        let triggers = [("INSERT", "new"), ("UPDATE", "old"), ("DELETE", "old")].map(trigger);
        self.run(GONE, &triggers.concat())
    }

    /// Runs all statements on the rows of a staging table. Returns the indexes of those that cannot
    /// run.
    fn run(&mut self, stage: &str, triggers: &str) -> Result<Vec<usize>, RevertError> {
        for index in self.plain_indexes() {
            self.execute(&format!("DROP INDEX {}", quote_name(&index.name)))?;
        }
        let (name, mut values) = (&self.shape.name, self.values(""));
        let mut columns = self.shape.columns.clone();
        if let Some(id) = self.shape.rowid {
            columns.push(id.to_owned());
            values.push("id".to_owned());
        }
        let (columns, values) = (columns.join(","), values.join(","));
        self.execute(&format!(
            "INSERT OR IGNORE INTO {name}({columns}) SELECT {values} FROM {stage}; {triggers}"
        ))?;
        if self.has(&format!(
            "(SELECT count(*) n FROM {name}) WHERE n<(SELECT count(*) FROM {stage})"
        ))? {
            return Ok((0..self.table.writes.len()).collect());
        }
        for index in self.plain_indexes() {
            self.execute(&index.sql)?;
        }
        run_all(&mut self.applier, &self.table.writes)
    }

    /// Returns the table's non-unique indexes. They only speed up the statements, and are cheaper
    /// to build after loading the rows than to maintain.
    fn plain_indexes(&self) -> impl Iterator<Item = &'r SchemaObject> + use<'r> {
        let table = &self.table.changes.table;
        self.preview.old.objects.iter().filter(move |object| {
            object.kind == "index" && object.owner == *table && !object.has_word("unique")
        })
    }

    /// Reports the statements that, without the entry, would have changed a row that it deleted or
    /// deleted a row that it changed.
    fn analyze_rows(&mut self, hidden: &mut HiddenWrites) -> rusqlite::Result<()> {
        let found = format!("SELECT 1 FROM {} l WHERE {}", self.shape.name, self.is_row_of("g."));
        let is_intact = same(&self.values("g."), &self.shape.values("l"));
        let rows = format!(
            "{GONE} g WHERE iif(g.other ISNULL, NOT EXISTS({found} AND {is_intact}),
               NOT EXISTS({found}) AND g.other IN (SELECT made FROM quorlite_result))"
        );
        self.list_statements(&writers_of(&rows), &mut hidden.uncertain)
    }

    /// Fills `hidden.ended` with the rows that the entry updated or inserted, and that are gone at
    /// the end of both runs.
    fn analyze_deletions(&mut self, hidden: &mut HiddenWrites) -> Result<(), RevertError> {
        let (shape, changes) = (self.shape, self.table.changes);
        if shape.key.is_empty() || !self.table.shows_deletions() {
            return Ok(());
        }
        let [old, key] = ["g.", "s."].map(|row| shape.key_of(&self.values(row)));
        let rows = format!(
            "{MADE} s LEFT JOIN {GONE} g ON g.rowid=s.other WHERE iif(s.other ISNULL,{},{})
               AND s.rowid NOT IN (SELECT made FROM quorlite_result)
               AND NOT EXISTS(SELECT 1 FROM {} l WHERE {})",
            changes.has_new_rows(),
            same(&old, &key),
            shape.name,
            self.is_row_of("s.")
        );
        if self.has(&rows)? {
            hidden.ended.insert(changes.table.clone(), self.export_rows("ended", &key, &rows)?);
        }
        Ok(())
    }

    /// Classifies the values that both the entry and later statements changed as set, added to or
    /// computed (see `origins`), and stores the result in `hidden.replayed`.
    fn analyze_origins(&mut self, hidden: &mut HiddenWrites) -> Result<(), RevertError> {
        let (shape, table) = (self.shape, self.table);
        let Some(first) = shape.key.first() else { return Ok(()) };
        let is_lost = format!("(r.made ISNULL OR l.{} ISNULL)", first.column);
        for column in &table.set_again {
            let Some(at) = shape.position(column) else { continue };
            let [old, new, real] = ["g", "s", "r"].map(|row| format!("{row}.c{at}"));
            let meant = format!("l.{column}");
            let (was_changed, is_changed_again) = (differs(&old, &new), differs(&new, &real));
            let changed = format!(
                "{GONE} g CROSS JOIN {MADE} s ON s.rowid=g.other
                 LEFT JOIN quorlite_result r ON r.made=g.other LEFT JOIN {} l ON {}
                 WHERE {was_changed} AND {is_changed_again}",
                shape.name,
                self.is_row_of("g.")
            );
            let dependent = format!("{changed} AND NOT {is_lost} AND {}", differs(&real, &meant));
            let depends_on_entry = self.has(&dependent)?;
            let mut rows = None;
            // An `untraced` column may have been set in other rows than the replay shows.
            if !table.untraced.contains(column) {
                let origin = Origin::expression([&old, &new, &real, &meant], &is_lost);
                let listed = format!("{changed} AND NOT {}", Origin::Added.is(&origin));
                let list = [shape.key_of(&self.values("g.")), vec![origin]].concat();
                rows =
                    Some(RowOrigins(self.export_rows(&format!("{at}_origins"), &list, &listed)?));
            }
            let name = (table.changes.table.clone(), column.clone());
            hidden.replayed.insert(name, ReplayedColumn { depends_on_entry, rows });
        }
        Ok(())
    }

    /// Analyses the values that the entry changed and that still look as it left them. A value goes
    /// into `hidden.kept` if the second run produces it too, and can be kept safely. Otherwise, if
    /// that run does not end with the old value, its writers are `uncertain`.
    ///
    /// `has_untouched` is true if the entry also updated rows that are not part of the replay.
    fn analyze_columns(
        &mut self,
        has_untouched: bool,
        hidden: &mut HiddenWrites,
    ) -> Result<(), RevertError> {
        let (shape, table) = (self.shape, self.table);
        let pairs = format!(
            "{GONE} g CROSS JOIN {MADE} s ON s.rowid=g.other
             CROSS JOIN quorlite_result r ON r.made=g.other CROSS JOIN {} l ON {}",
            shape.name,
            self.is_row_of("g.")
        );
        // If the user ran the entry's own statement again, it sets all its values again, and
        // keeping them would revert nothing.
        let is_repeated = same(&self.values("r."), &shape.values("l"));
        let is_rerun = !has_untouched && !self.has(&format!("{pairs} WHERE NOT {is_repeated}"))?;
        for column in &table.set_again {
            let Some(at) = shape.position(column) else { continue };
            let [old, new, real] = ["g", "s", "r"].map(|row| [format!("{row}.c{at}")]);
            let meant = [format!("l.{column}")];
            let (is_same, looks_untouched) = (same(&meant, &new), same(&real, &new));
            let mut rows = format!(
                "{pairs} WHERE {looks_untouched} AND NOT {} AND NOT {}",
                same(&old, &new),
                same(&meant, &old)
            );
            let kept = format!("{rows} AND {is_same}");
            if !is_rerun && !self.has_trigger_on(column) && self.has(&kept)? {
                self.list_statements(&writers_of(&kept), &mut hidden.preserved)?;
                let list = [shape.key_of(&self.values("g.")), new.to_vec(), vec![self.was_saved()]]
                    .concat();
                hidden.kept.push(PreservedColumn {
                    table: table.changes.table.clone(),
                    column: column.clone(),
                    rows: self.export_rows(&at.to_string(), &list, &kept)?,
                });
                rows += &format!(" AND NOT {is_same}");
            }
            self.list_statements(&writers_of(&rows), &mut hidden.uncertain)?;
            self.record_conflicts(
                &rows,
                &format!("a later statement has set {column} again"),
                hidden,
            )?;
        }
        Ok(())
    }

    /// Returns an SQL condition that holds if a statement may have written the row `g` back as it
    /// was read, as an application does that saves whole rows. The value may then be unintended.
    fn was_saved(&self) -> String {
        let saves = |at: &usize| {
            let tokens = tokens_of(&self.table.writes[*at].sql);
            WriteStatement::parse(&tokens)
                .is_some_and(|step| self.table.changes.may_save_row(&step))
        };
        let numbers: Vec<_> = (0..self.table.writes.len()).filter(saves).collect();
        let saving = format!("SELECT value FROM temp.json_each('{}')", json!(numbers));
        format!("g.rowid IN (SELECT gone FROM quorlite_touched WHERE statement IN ({saving}))")
    }

    /// Records the rows `s` of `rows` (the part of a query after FROM) as conflicting.
    fn record_conflicts(
        &mut self,
        rows: &str,
        reason: &str,
        hidden: &mut HiddenWrites,
    ) -> rusqlite::Result<()> {
        let sql = format!(
            "SELECT json_group_array({}) FROM {rows}",
            self.shape.label(&self.values("s."))
        );
        let labels = self.applier.as_trusted(|connection| {
            connection.query_row(&sql, [], |row| Ok(row.get_ref(0)?.as_bytes()?.to_vec()))
        })?;
        if labels != b"[]" {
            hidden.conflicting.push((self.table.changes.table.clone(), reason.to_owned(), labels));
        }
        Ok(())
    }

    /// Whether a trigger may derive data from a column. The revert undoes all such data, so the
    /// column's value cannot be kept.
    fn has_trigger_on(&self, column: &str) -> bool {
        let (changes, column) = (self.table.changes, ColumnSet::from([column.to_owned()]));
        let mut triggers = self.preview.old.triggers().map(|trigger| trigger.object);
        triggers.any(|trigger| {
            trigger.owner == changes.table
                && changes.reads(&Vec::from_iter(lexer::non_blank(&trigger.sql)), &column)
        })
    }

    fn unique_keys(&self) -> rusqlite::Result<Vec<Vec<KeyPart>>> {
        let sql = "SELECT x.seqno, coalesce(x.name, ''), x.coll
                   FROM pragma_index_list(?1, 'main') i, pragma_index_xinfo(i.name, 'main') x
                   WHERE i.\"unique\" AND x.key ORDER BY i.seq, x.seqno";
        let (mut keys, mut key) = (Vec::new(), self.shape.key.clone());
        let mut statement = self.preview.old.connection.prepare(sql)?;
        for part in statement.query_map([&self.table.changes.table], |row| row.try_into())? {
            let (position, column, collation): (i64, String, String) = part?;
            if position == 0 {
                keys.push(std::mem::take(&mut key));
            }
            let collate = format!(" COLLATE {}", quote_name(&collation));
            key.push(KeyPart { column: quote_name(&column), collate });
        }
        keys.push(key);
        keys.retain(|key| !key.is_empty());
        Ok(keys)
    }

    fn values(&self, prefix: &str) -> Vec<String> {
        staged(prefix, self.shape.columns.len())
    }

    /// Returns the key of a staged row with its collations, or its row id if there is no key.
    fn staged_key(&self, prefix: &str) -> String {
        let parts = self.shape.key_of(&self.values(prefix)).into_iter().zip(&self.shape.key);
        let key: Vec<_> = parts.map(|(value, part)| value + &part.collate).collect();
        if key.is_empty() { format!("{prefix}id") } else { key.join(",") }
    }

    /// Returns an SQL condition that holds if `l` is the staged row with this alias `prefix`.
    fn is_row_of(&self, prefix: &str) -> String {
        if self.shape.key.is_empty() {
            return format!("{}={prefix}id", self.shape.id("l"));
        }
        self.shape.has_key(&self.values(prefix))
    }

    fn execute(&mut self, sql: &str) -> rusqlite::Result<()> {
        self.applier.as_trusted(|connection| connection.execute_batch(sql))
    }

    /// Whether `rows`, the part of a query after FROM, selects any row.
    fn has(&mut self, rows: &str) -> rusqlite::Result<bool> {
        self.applier.as_trusted(|connection| {
            connection.prepare(&format!("SELECT 1 FROM {rows}"))?.exists([])
        })
    }

    /// Adds the statements whose indexes `query` returns to `statements`, if the entry may have
    /// hidden their effect (`may_hide`).
    fn list_statements(
        &mut self,
        query: &str,
        statements: &mut StatementList,
    ) -> rusqlite::Result<()> {
        self.applier.as_trusted(|connection| {
            for number in connection.prepare(query)?.query_map([], |row| row.get::<_, u32>(0))? {
                let write = &self.table.writes[number? as usize];
                if write.may_hide {
                    statements.add_write(write);
                }
            }
            Ok(())
        })
    }

    /// Exports `values` from `rows` as a temporary table of the revert script.
    fn export_rows(
        &mut self,
        purpose: &str,
        values: &[String],
        rows: &str,
    ) -> Result<TempTableSql, RevertError> {
        let (name, mut sql) = (format!("{}_{purpose}", self.prefix), Vec::new());
        let columns = staged("", values.len()).join(",");
        writeln!(sql, "CREATE TEMP TABLE {name}({columns},UNIQUE({columns}));")?;
        let query = format!("SELECT {} FROM {rows}", values.join(","));
        self.applier.as_trusted(|connection| {
            staging::InsertBatch::new(&name).copy(connection, &query, &mut sql)
        })?;
        Ok(TempTableSql { name, sql })
    }
}

/// Copies the rows that exist only in `state` into a staging table.
fn fill(
    stage: &str,
    shape: &TableShape,
    state: &FileSchema,
    connection: &Connection,
) -> rusqlite::Result<()> {
    let mut select = state.connection.prepare(&shape.select(StagedRows::Differing))?;
    let placeholders = vec!["?"; select.column_count()].join(",");
    let mut insert = connection.prepare(&format!("INSERT INTO {stage} VALUES({placeholders})"))?;
    let (transaction, mut rows) = (connection.unchecked_transaction()?, select.query([])?);
    while let Some(row) = rows.next()? {
        insert.execute(params_from_iter(staging::values(row)))?;
    }
    transaction.commit()
}

/// Returns a query for the statements that wrote any of the rows `g` in the second run.
fn writers_of(rows: &str) -> String {
    format!(
        "SELECT DISTINCT statement FROM quorlite_touched WHERE gone IN (SELECT g.rowid FROM {rows})"
    )
}
