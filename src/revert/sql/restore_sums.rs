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
use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, params_from_iter};

use super::derived::DerivedColumn;
use super::doubts::ROUNDING_MAX;
use super::restore_tables::TableRestorePlanner;
use super::script::SumDifference;
use super::staging::staged;
use crate::compare::schema::{Formula, WriteStatement, WriteVerb};
use crate::compare::{self, DiffError, Purpose, rows};
use crate::db::dump::literal::quote_name;
use crate::db::untrusted::harden;

/// The columns to compare in a table that triggers maintain. Column names are quoted.
struct KeptTable<'t> {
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
        let checked = self.find_kept(target).and_then(|kept| {
            kept.map_or(Ok(SumDifference::FromTriggers), |kept| self.replay(&kept))
        });
        checked.unwrap_or(SumDifference::Unexplained)
    }

    /// Whether the schema versions rule out that a table or trigger was dropped and
    /// created again. That takes two increments, and each new object takes at least one.
    fn has_only_gained_objects(&self) -> Result<bool, DiffError> {
        let (live, file) = (&self.all.old, &self.all.new);
        let version = |connection: &Connection| {
            connection.pragma_query_value(None, "schema_version", |row| row.get::<_, i64>(0))
        };
        let increments = version(&live.connection)? - version(&file.connection)?;
        let added = live.objects.iter().filter(|one| file.find(&one.kind, &one.name).is_none());
        let unaccounted = increments - i64::try_from(added.count()).unwrap_or(i64::MAX);
        // A vacuumed backup is one schema version ahead of its database.
        Ok(matches!(unaccounted, -1 | 0))
    }

    /// Returns the columns to compare, or `None` if the file has nothing in this table that could
    /// count twice.
    fn find_kept<'t>(&self, name: &'t str) -> Result<Option<KeptTable<'t>>, DiffError> {
        let (live, file) = (&self.all.old, &self.all.new);
        let triggers: Vec<_> = live.triggers_writing_to(name).collect();
        let derived = triggers.iter().flat_map(|it| DerivedColumn::all(live, it.object));
        let derived: Vec<_> = derived.filter(|it| it.target == name).collect();
        let terms = |event, column: &str| -> BTreeSet<String> {
            let steps =
                triggers.iter().filter(|it| it.event == event).flat_map(|it| it.steps_to(name));
            let own = steps.flat_map(WriteStatement::assignments);
            own.filter(|it| quote_name(&it.column) == column)
                .map(|it| it.value.iter().map(|token| token.text).collect())
                .collect()
        };
        // A number that every write increases, such as a version, is not a sum of rows.
        let is_sum = |column: &String| {
            let [adds, takes] = [WriteVerb::Insert, WriteVerb::Delete].map(|it| terms(it, column));
            !adds.is_empty() && !takes.is_empty() && adds != takes
        };
        let is_in_file = |column: &String| file.has(name, std::slice::from_ref(column));
        let sums = derived.iter().filter(|it| it.formula == Formula::Sum);
        let sums: BTreeSet<_> =
            sums.filter_map(|it| it.column.clone()).filter(is_sum).filter(is_in_file).collect();
        let is_mirror = derived.iter().any(|it| it.column.is_none());
        if sums.is_empty() && !is_mirror || !file.has(name, &[]) {
            return Ok(None);
        }
        let mut key = live.columns(name, "pk")?;
        if key.is_empty() || sums.is_empty() {
            key = live.columns(name, "1")?;
            key.retain(|column| {
                !derived.iter().any(|it| it.column.is_some() && it.maintains(name, column))
            });
        }
        key.retain(is_in_file);
        key.push("NULL".to_owned());
        Ok(Some(KeptTable { name, key, sums: sums.into_iter().collect() }))
    }

    fn replay(&self, kept: &KeptTable<'_>) -> Result<SumDifference, DiffError> {
        let (scratch, table) = (self.copy_from_file(kept.name)?, quote_name(kept.name));
        let (key, sums) = (staged("", kept.key.len()).join(","), &kept.sums);
        let named = kept.key.iter().enumerate().map(|(at, column)| format!("{column} c{at}"));
        let list: Vec<_> = named.chain(sums.iter().map(|it| format!("{it} AS {it}"))).collect();
        let rows = |schema: &str| format!("SELECT {} FROM {schema}.{table}", list.join(","));
        let [live, file, replayed] = ["live", "file", "main"].map(rows);
        let is_whole = self.all.purpose == Purpose::Restore && !sums.is_empty();
        let is_undone =
            |source: &str, is_lost: bool| self.tables.contains(source) && (is_lost || is_whole);
        self.fire(&scratch, kept.name, |source, is_lost| is_lost && is_undone(source, is_lost))?;
        scratch.execute_batch(&format!("CREATE TEMP TABLE quorlite_after_loss AS {replayed}"))?;
        self.fire(&scratch, kept.name, |source, is_lost| !is_lost && is_undone(source, is_lost))?;
        scratch.execute_batch(&format!(
            "CREATE TEMP TABLE quorlite_reached AS {file} EXCEPT {replayed}"
        ))?;
        self.fire(&scratch, kept.name, |source, is_lost| !is_undone(source, is_lost))?;
        // Builds a condition for whether a row's sums differ between the states that `weight` adds
        // and subtracts.
        let differs = |weight: &str| {
            let each = sums.iter().map(|sum| {
                format!(
                    " OR abs(total(({weight})*{sum}))
                       >max(typeof({sum})='real')*{ROUNDING_MAX:e}*max(1,total(abs(({weight})*{sum})))"
                )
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
        Ok(match scratch.query_row(&sql, [], |row| row.get(0))? {
            None => SumDifference::FromTriggers,
            Some(true) if self.has_only_gained_objects()? => SumDifference::AlsoChangedDirectly,
            Some(_) => SumDifference::Unexplained,
        })
    }

    /// Opens a temporary database with the live definition of a table and the rows from the file.
    /// Triggers read all other tables from the live state.
    fn copy_from_file(&self, name: &str) -> Result<Connection, DiffError> {
        let scratch = harden(Connection::open("")?)?;
        scratch.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
        scratch.execute_batch("PRAGMA foreign_keys=OFF")?;
        for (path, schema) in self.files.into_iter().zip(["live", "file"]) {
            compare::attach(&scratch, path, schema)?;
        }
        scratch.execute_batch("BEGIN")?;
        let own = self.all.old.objects.iter().filter(|it| it.owner == name);
        for object in own.filter(|it| it.kind != "trigger") {
            scratch.execute_batch(&object.sql)?;
        }
        if let (Some(live), Some(file)) = self.all.pair(name)? {
            let (table, list) = (&live.name, live.shared_with(&file).join(","));
            scratch.execute_batch(&format!(
                "INSERT INTO main.{table}({list}) SELECT {list} FROM file.{table}"
            ))?;
        }
        Ok(scratch)
    }

    /// Fires the triggers that write to `target`, as if the differing rows were deleted and
    /// inserted. `includes` selects the rows, given each row's table and whether only the file has
    /// its key.
    fn fire(
        &self,
        scratch: &Connection,
        target: &str,
        takes: impl Fn(&str, bool) -> bool,
    ) -> Result<(), DiffError> {
        let (live, sources) = (&self.all.old, self.all.old.sources_of(target));
        for source in sources.iter().filter(|it| *it != target) {
            let triggers = live.triggers_writing_to(target);
            let triggers: Vec<_> = triggers.filter(|it| it.object.owner == *source).collect();
            let mut inputs = live.columns(source, "1")?;
            inputs.push(quote_name("rowid"));
            inputs.retain(|column| {
                let name = column.trim_matches('"').to_ascii_lowercase();
                triggers.iter().any(|it| it.mentions(target, &name))
            });
            let (mut now, mut then) = self.all.pair(source)?;
            for side in now.iter_mut().chain(&mut then) {
                side.columns.retain(|own| inputs.iter().any(|it| it.eq_ignore_ascii_case(own)));
            }
            let named: String = inputs.iter().map(|it| format!(",{it} AS {it}")).collect();
            for (event, own, other) in
                [(WriteVerb::Delete, &then, &now), (WriteVerb::Insert, &now, &then)]
            {
                let Some(own) = own else { continue };
                scratch.execute_batch(&format!(
                    "CREATE TEMP TABLE quorlite_rows AS SELECT 0{named} FROM live.{} LIMIT 0",
                    own.name
                ))?;
                for (at, trigger) in triggers.iter().enumerate().filter(|it| it.1.event == event) {
                    scratch.execute_batch(&format!(
                        "CREATE TEMP TRIGGER quorlite_{at} AFTER {} ON quorlite_rows {}",
                        event.keyword(),
                        trigger.action_on(target)
                    ))?;
                }
                let values = ",?".repeat(inputs.len());
                let mut insert =
                    scratch.prepare(&format!("INSERT INTO quorlite_rows VALUES(0{values})"))?;
                rows::visit(own, other.as_ref(), &inputs, |values, pair| {
                    if takes(source, event == WriteVerb::Delete && pair.is_none()) {
                        insert.execute(params_from_iter(
                            values.into_iter().map(ToSqlOutput::Borrowed),
                        ))?;
                    }
                    Ok(())
                })?;
                scratch.execute_batch("DELETE FROM quorlite_rows; DROP TABLE quorlite_rows")?;
            }
        }
        Ok(())
    }
}
