//! Checks that a restore of tables can let triggers update a table of sums.
//!
//! The triggers that fire for a restored row must only undo what its deletion did. But DROP TABLE
//! and migrations lose rows without firing any trigger, and those rows would then count twice. The
//! check therefore replays the triggers on a temporary copy of the table from the backup ("the
//! file"), for all rows deleted or inserted since. That must give the live values in every row that
//! the restore would affect.
//!
//! If it does not, either the triggers did not fire or a statement has changed the sum directly, as
//! a stocktake does. SQLite's schema version distinguishes the two: if nothing was dropped, the
//! triggers have fired, so the restored rows are added on top of the direct change.

use std::collections::BTreeSet;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, params_from_iter};

use super::derived::DerivedColumn;
use super::restore_tables::TableRestorePlanner;
use super::rounding;
use super::script::SumDifference;
use super::staging::staged;
use crate::engine::compare::schema::{Formula, WriteStatement, WriteVerb};
use crate::engine::compare::{self, DiffError, Purpose, rows};
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::untrusted::harden;

/// The columns to compare in a table that triggers maintain. Column names are quoted.
struct MaintainedTable<'t> {
    name: &'t str,
    /// The columns that identify a row.
    key: Vec<String>,
    /// Empty if the table only mirrors rows.
    sums: Vec<String>,
}

impl TableRestorePlanner<'_> {
    /// Determines why `target` differs from the file. If the replay fails, the difference is
    /// unexplained.
    pub(super) fn explain_difference(&self, target: &str) -> SumDifference {
        let checked = self.find_maintained(target).and_then(|maintained| {
            maintained
                .map_or(Ok(SumDifference::FromTriggers), |maintained| self.replay(&maintained))
        });
        checked.unwrap_or(SumDifference::Unexplained)
    }

    /// Whether the schema versions rule out that a table or trigger was dropped and
    /// created again. That takes two increments, and each new object takes at least one.
    fn has_only_gained_objects(&self) -> Result<bool, DiffError> {
        let (live, file) = (&self.comparison.old, &self.comparison.new);
        let version = |connection: &Connection| {
            connection.pragma_query_value(None, "schema_version", |row| row.get::<_, i64>(0))
        };
        let increments = version(&live.connection)? - version(&file.connection)?;
        let added =
            live.objects.iter().filter(|object| file.find(&object.kind, &object.name).is_none());
        let unaccounted = increments - i64::try_from(added.count()).unwrap_or(i64::MAX);
        // A vacuumed backup is one schema version ahead of its database.
        Ok(matches!(unaccounted, -1 | 0))
    }

    /// Returns the columns to compare, or `None` if the file has nothing in this table that could
    /// count twice.
    fn find_maintained<'t>(&self, name: &'t str) -> Result<Option<MaintainedTable<'t>>, DiffError> {
        let (live, file) = (&self.comparison.old, &self.comparison.new);
        let triggers: Vec<_> = live.triggers_writing_to(name).collect();
        let derived = triggers.iter().flat_map(|trigger| DerivedColumn::all(live, trigger.object));
        let derived: Vec<_> = derived.filter(|rule| rule.target == name).collect();
        let terms = |event, column: &str| -> BTreeSet<String> {
            let steps = triggers
                .iter()
                .filter(|trigger| trigger.event == event)
                .flat_map(|trigger| trigger.steps_to(name));
            let assignments = steps.flat_map(WriteStatement::assignments);
            assignments
                .filter(|assignment| quote_name(&assignment.column) == column)
                .map(|assignment| assignment.value.iter().map(|token| token.text).collect())
                .collect()
        };
        // A number that every write increases, such as a version, is not a sum of rows.
        let is_sum = |column: &String| {
            let [adds, subtracts] =
                [WriteVerb::Insert, WriteVerb::Delete].map(|event| terms(event, column));
            !adds.is_empty() && !subtracts.is_empty() && adds != subtracts
        };
        let is_in_file = |column: &String| file.has(name, std::slice::from_ref(column));
        let sums = derived.iter().filter(|rule| rule.formula == Formula::Sum);
        let sums: BTreeSet<_> =
            sums.filter_map(|rule| rule.column.clone()).filter(is_sum).filter(is_in_file).collect();
        let is_mirror = derived.iter().any(|rule| rule.column.is_none());
        if sums.is_empty() && !is_mirror || !file.has(name, &[]) {
            return Ok(None);
        }
        let mut key = live.columns(name, "pk")?;
        if key.is_empty() || sums.is_empty() {
            key = live.columns(name, "1")?;
            key.retain(|column| {
                !derived.iter().any(|rule| rule.column.is_some() && rule.maintains(name, column))
            });
        }
        key.retain(is_in_file);
        key.push("NULL".to_owned());
        Ok(Some(MaintainedTable { name, key, sums: sums.into_iter().collect() }))
    }

    /// Fires the triggers on a copy of the file's table for all rows deleted or inserted since, and
    /// compares the result with the live table.
    fn replay(&self, maintained: &MaintainedTable<'_>) -> Result<SumDifference, DiffError> {
        let (temp_db, table) = (self.copy_from_file(maintained.name)?, quote_name(maintained.name));
        let (key, sums) = (staged("", maintained.key.len()).join(","), &maintained.sums);
        let key_list =
            maintained.key.iter().enumerate().map(|(at, column)| format!("{column} c{at}"));
        let list: Vec<_> =
            key_list.chain(sums.iter().map(|sum| format!("{sum} AS {sum}"))).collect();
        let rows = |schema: &str| format!("SELECT {} FROM {schema}.{table}", list.join(","));
        let [live, file, replayed] = ["live", "file", "main"].map(rows);
        let is_whole = self.comparison.purpose == Purpose::Restore && !sums.is_empty();
        let is_undone =
            |source: &str, is_lost: bool| self.tables.contains(source) && (is_lost || is_whole);
        self.fire(&temp_db, maintained.name, |source, is_lost| {
            is_lost && is_undone(source, is_lost)
        })?;
        temp_db.execute_batch(&format!("CREATE TEMP TABLE quorlite_after_loss AS {replayed}"))?;
        self.fire(&temp_db, maintained.name, |source, is_lost| {
            !is_lost && is_undone(source, is_lost)
        })?;
        temp_db.execute_batch(&format!(
            "CREATE TEMP TABLE quorlite_reached AS {file} EXCEPT {replayed}"
        ))?;
        self.fire(&temp_db, maintained.name, |source, is_lost| !is_undone(source, is_lost))?;
        // Builds a condition for whether a row's sums differ between the states that `weight` adds
        // and subtracts.
        let differs = |weight: &str| {
            let each = sums.iter().map(|sum| {
                let margin = rounding::margin(&format!("total(abs(({weight})*{sum}))"));
                format!(" OR abs(total(({weight})*{sum}))>max(typeof({sum})='real')*{margin}")
            });
            format!("(0{})", each.collect::<String>())
        };
        let weight = |plus: &str, minus: &str| {
            format!("(quorlite_side IN({plus}))-(quorlite_side IN({minus}))")
        };
        let unexplained = weight("'live'", "'replayed'");
        // A sum that was corrected by hand for the lost rows already includes them.
        let lacks_lost_rows = differs(&weight("'live','after loss'", "'replayed','file'"));
        let has_moved = differs(&weight("'live'", "'file'"));
        let sql = format!(
            "SELECT min(is_direct) FROM (
               SELECT total({unexplained})=0 AND {lacks_lost_rows} AND {has_moved} is_direct
               FROM (SELECT 'reached' quorlite_side,* FROM quorlite_reached
                 UNION ALL SELECT 'live',* FROM ({live})
                 UNION ALL SELECT 'replayed',* FROM ({replayed})
                 UNION ALL SELECT 'file',* FROM ({file})
                 UNION ALL SELECT 'after loss',* FROM quorlite_after_loss)
               GROUP BY {key}
               HAVING max(quorlite_side='reached') AND max(quorlite_side='live')
                 AND (total({unexplained})>0 OR {}))",
            differs(&unexplained)
        );
        Ok(match temp_db.query_row(&sql, [], |row| row.get(0))? {
            None => SumDifference::FromTriggers,
            Some(true) if self.has_only_gained_objects()? => SumDifference::AlsoChangedDirectly,
            Some(_) => SumDifference::Unexplained,
        })
    }

    /// Opens a temporary database with the live definition of a table and the rows from the file.
    /// Triggers read all other tables from the live state.
    fn copy_from_file(&self, name: &str) -> Result<Connection, DiffError> {
        let temp_db = harden(Connection::open("")?)?;
        temp_db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
        temp_db.execute_batch("PRAGMA foreign_keys=OFF")?;
        for (path, schema) in self.files.into_iter().zip(["live", "file"]) {
            compare::attach(&temp_db, path, schema)?;
        }
        temp_db.execute_batch("BEGIN")?;
        let objects = self.comparison.old.objects.iter().filter(|object| object.owner == name);
        for object in objects.filter(|object| object.kind != "trigger") {
            temp_db.execute_batch(&object.sql)?;
        }
        if let (Some(live), Some(file)) = self.comparison.pair(name)? {
            let (table, list) = (&live.name, live.shared_with(&file).join(","));
            temp_db.execute_batch(&format!(
                "INSERT INTO main.{table}({list}) SELECT {list} FROM file.{table}"
            ))?;
        }
        Ok(temp_db)
    }

    /// Fires the triggers that write to `target`, as if the differing rows were deleted and
    /// inserted. `includes` selects the rows, given each row's table and whether only the file has
    /// its key.
    fn fire(
        &self,
        temp_db: &Connection,
        target: &str,
        includes: impl Fn(&str, bool) -> bool,
    ) -> Result<(), DiffError> {
        let (live, sources) = (&self.comparison.old, self.comparison.old.sources_of(target));
        for source in sources.iter().filter(|source| *source != target) {
            let triggers = live.triggers_writing_to(target);
            let triggers: Vec<_> =
                triggers.filter(|trigger| trigger.object.owner == *source).collect();
            let mut inputs = live.columns(source, "1")?;
            inputs.push(quote_name("rowid"));
            inputs.retain(|column| {
                let name = column.trim_matches('"').to_ascii_lowercase();
                triggers.iter().any(|trigger| trigger.mentions(target, &name))
            });
            let (mut now, mut then) = self.comparison.pair(source)?;
            for side in now.iter_mut().chain(&mut then) {
                side.columns
                    .retain(|column| inputs.iter().any(|input| input.eq_ignore_ascii_case(column)));
            }
            let select_list: String =
                inputs.iter().map(|input| format!(",{input} AS {input}")).collect();
            for (event, side, other) in
                [(WriteVerb::Delete, &then, &now), (WriteVerb::Insert, &now, &then)]
            {
                let Some(side) = side else { continue };
                temp_db.execute_batch(&format!(
                    "CREATE TEMP TABLE quorlite_rows AS SELECT 0{select_list} FROM live.{} LIMIT 0",
                    side.name
                ))?;
                for (at, trigger) in
                    triggers.iter().enumerate().filter(|numbered| numbered.1.event == event)
                {
                    temp_db.execute_batch(&format!(
                        "CREATE TEMP TRIGGER quorlite_{at} AFTER {} ON quorlite_rows {}",
                        event.keyword(),
                        trigger.action_on(target)
                    ))?;
                }
                let values = ",?".repeat(inputs.len());
                let mut insert =
                    temp_db.prepare(&format!("INSERT INTO quorlite_rows VALUES(0{values})"))?;
                rows::visit(side, other.as_ref(), &inputs, |values, pair| {
                    if includes(source, event == WriteVerb::Delete && pair.is_none()) {
                        insert.execute(params_from_iter(values))?;
                    }
                    Ok(())
                })?;
                temp_db.execute_batch("DELETE FROM quorlite_rows; DROP TABLE quorlite_rows")?;
            }
        }
        Ok(())
    }
}
