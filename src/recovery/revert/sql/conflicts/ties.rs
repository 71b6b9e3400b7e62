//! Finds the rows that `--conflicts` must exclude from a revert because another row is excluded.
//!
//! Reverting only some rows could break foreign keys, unique constraints or data that triggers
//! maintain. For example, a deleted child cannot be reinserted if its deleted parent is excluded.
//! Each such dependency is a *tie*: an SQL statement that propagates exclusions within the ledger
//! (the lists of changed rows). The ties run repeatedly until they exclude no more rows.
//!
//! A row's `Old` version is from before the reverted entry, and its `Wrong` version from after it.
//! In the SQL, `o` is the list row that is already excluded, and `r` is the list row that follows
//! it.

use super::super::later_writes::{KeyReuse, LaterWrites};
use super::super::plan::RevertPlan;
use super::super::suspects::RowVersion::{self, Old, Wrong};
use super::ledger::{LedgerTable, RowLedger};
use super::triggers::{EffectKind, TriggerEffect};
use crate::engine::compare::schema::{FileSchema, quoted_names};
use crate::engine::compare::{Comparison, Purpose};
use crate::engine::db::dump::literal::literal_of;

/// Each pass reads the lists again. Only a long chain of rows needs more passes, and then all rows
/// are excluded.
const PASSES_MAX: usize = 1_000;

const MOVED: &str = "it may be the same row as one that stays under another key";
const SHARED: &str = "a trigger derives one value from it and from a row that stays";
const INCOMPLETE: &str = "a trigger derives one of its values from a row that is not restored";
const UNIQUE: &str = "a row that stays has its unique value";

#[derive(Default)]
pub(super) struct RowTies(Vec<RowTie>);

struct RowTie {
    /// The table whose excluded rows this tie propagates.
    cause: String,
    /// The number of excluded rows in `cause` when the tie last ran.
    last_count: u64,
    sql: String,
}

/// One side of a tie: a table, the alias of its list row, a row version and some quoted columns.
type TieEnd<'t> = (&'t LedgerTable, &'static str, RowVersion, &'t [String]);

impl RowTies {
    /// Finds the ties from foreign keys, unique indexes and changed keys. `entry_writes` has the
    /// statements of the reverted entry itself.
    pub(super) fn find(
        ledger: &RowLedger,
        plan: &RevertPlan,
        entry_writes: &LaterWrites,
    ) -> rusqlite::Result<Self> {
        let (mut ties, preview) = (Self::default(), &plan.preview);
        for table in &ledger.tables {
            for version in table.versions() {
                ties.tie_foreign_keys(ledger, table, version, (preview, entry_writes))?;
            }
            if table.versions().count() < 2 {
                continue;
            }
            ties.tie_unique_values(ledger, table, &preview.new)?;
            if preview.purpose == Purpose::Exact {
                let any = |test| format!("EXISTS(SELECT 1 FROM {} WHERE {test})", table.list);
                let tests =
                    ["reason NOTNULL AND has_old<>has_wrong", "NOT has_old", "NOT has_wrong"];
                let test = format!("r.has_old<>r.has_wrong AND {}", tests.map(any).join(" AND "));
                ties.add(
                    table,
                    ledger.exclude_sql(
                        table,
                        &literal_of(MOVED),
                        &format!("{} r", table.list),
                        &test,
                    ),
                );
            }
        }
        Ok(ties)
    }

    /// Excludes all rows that are tied to excluded rows. Returns false if that does not finish
    /// within `PASSES_MAX` passes.
    pub(super) fn propagate(&mut self, ledger: &RowLedger) -> rusqlite::Result<bool> {
        for _ in 0..PASSES_MAX {
            let mut more = 0;
            for RowTie { cause, last_count: known, sql } in &mut self.0 {
                let count =
                    ledger.count_excluded(ledger.find(cause).expect("the tie was made for it"))?;
                if std::mem::replace(known, count) != count {
                    more += ledger.connection.execute(sql, [])?;
                }
            }
            if more == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn add(&mut self, cause: &LedgerTable, sql: String) {
        if self.0.iter().all(|tie| tie.sql != sql) {
            self.0.push(RowTie { cause: cause.name.clone(), last_count: 0, sql });
        }
    }

    /// Adds the ties of foreign keys: a child is not reinserted without its parent, and a parent is
    /// not deleted without its child.
    fn tie_foreign_keys(
        &mut self,
        ledger: &RowLedger,
        child: &LedgerTable,
        version: RowVersion,
        (preview, entry_writes): (&Comparison, &LaterWrites),
    ) -> rusqlite::Result<()> {
        let [state, opposite] = [version, version.opposite()].map(|side| state_of(preview, side));
        for link in state.foreign_keys(&child.name)? {
            let parent = ledger.find(&link.parent).filter(|table| table.has(version));
            let (Some(parent), Some(to)) = (parent, state.key_of(&link)?) else { continue };
            let mut test = "o.reason NOTNULL".to_owned();
            // The row with the same key in the other state may be a different parent.
            let may_be_another = match state.find("table", &parent.name) {
                Some(table) if preview.purpose == Purpose::Exact => {
                    entry_writes.reuse(table, &to, &[state]) != KeyReuse::None
                }
                _ => version == Old,
            };
            if opposite.has(&parent.name, &to) && !may_be_another {
                let table = format!("{}.{}", version.opposite().schema(), parent.shape.name);
                test += &format!(
                    " AND NOT EXISTS(SELECT 1 FROM {table} b WHERE {})",
                    refers(&link.from, &to)
                );
            }
            let (cause, follower, relation, [child_alias, parent_alias]) = match version {
                Old => (parent, child, "its parent", ["r", "o"]),
                Wrong => (child, parent, "a child", ["o", "r"]),
            };
            let rows = linked(
                (child, child_alias, version, &link.from),
                (parent, parent_alias, version, &to),
            );
            let reason = literal_of(format!("{relation} in {} is in doubt", cause.name).as_str());
            self.add(cause, ledger.exclude_sql(follower, &reason, &rows, &test));
        }
        Ok(())
    }

    /// Adds the ties of a trigger: excluding derived data also excludes its source rows. Unless the
    /// trigger `runs` during the patch, the reverse holds too.
    pub(super) fn tie_trigger(
        &mut self,
        ledger: &RowLedger,
        effect: &TriggerEffect,
        runs: bool,
        preview: &Comparison,
    ) {
        let (Some(source), Some(target)) =
            (ledger.find(&effect.source), ledger.find(&effect.target))
        else {
            return;
        };
        let is_derived = match effect.kind {
            EffectKind::Column(_) | EffectKind::Rows | EffectKind::Index => true,
            EffectKind::Deletes => false,
            // Rows of a log table can be excluded on their own, unless other data is derived from
            // them.
            EffectKind::Adds => {
                effect.link.is_some()
                    || preview.new.triggers().any(|trigger| {
                        trigger.object.owner == effect.target
                            && trigger.steps.iter().any(|step| step.target != effect.target)
                    })
            }
        };
        let directions =
            [(is_derived, [target, source], [1, 0]), (!runs, [source, target], [0, 1])];
        for (_, [cause, follower], sides) in directions.into_iter().filter(|direction| direction.0)
        {
            let reason = literal_of(
                format!("a trigger ties it to a row of {} that is in doubt", cause.name).as_str(),
            );
            let Some(link) = &effect.link else {
                self.add(
                    cause,
                    ledger.exclude_sql(follower, &reason, &format!("{} r", follower.list), "1"),
                );
                continue;
            };
            let [from, to] = sides.map(|side| &link[side][..]);
            let has = |table: &LedgerTable, version, columns| {
                state_of(preview, version).has(&table.name, columns)
            };
            for cause_version in cause.versions().filter(|side| has(cause, *side, from)) {
                for other in follower.versions().filter(|side| has(follower, *side, to)) {
                    let mut ends = [(cause, "o", cause_version, from), (follower, "r", other, to)];
                    // The second end is looked up, so it must be the end that has the key.
                    if matches!(effect.kind, EffectKind::Column(_)) == (sides[0] == 1) {
                        ends.reverse();
                    }
                    self.add(
                        cause,
                        ledger.exclude_sql(
                            follower,
                            &reason,
                            &linked(ends[0], ends[1]),
                            "o.reason NOTNULL",
                        ),
                    );
                }
            }
        }
    }

    /// Ensures that a missing row with a derived value is not restored without all the source rows
    /// of that value.
    pub(super) fn keep_target_with_sources(&mut self, ledger: &RowLedger, effect: &TriggerEffect) {
        let in_file = |name: &str| ledger.find(name).filter(|table| table.has(Old));
        let (Some(source), Some(target)) = (in_file(&effect.source), in_file(&effect.target))
        else {
            return;
        };
        let rows = match &effect.link {
            Some([from, to]) => linked((source, "o", Old, from), (target, "r", Old, to)),
            None => format!(
                "(SELECT reason FROM {} WHERE reason NOTNULL AND has_old LIMIT 1) o, {} r",
                source.list, target.list
            ),
        };
        let test = "o.reason NOTNULL AND NOT r.has_wrong";
        self.add(source, ledger.exclude_sql(target, &literal_of(INCOMPLETE), &rows, test));
    }

    /// Ties the source rows of one derived value together, even if their changes cancel out.
    pub(super) fn tie_shared_value(
        &mut self,
        ledger: &RowLedger,
        effect: &TriggerEffect,
        preview: &Comparison,
    ) {
        let (EffectKind::Column(_) | EffectKind::Rows, Some(source)) =
            (&effect.kind, ledger.find(&effect.source))
        else {
            return;
        };
        let is_in_both = |columns: &&Vec<String>| {
            source.versions().all(|side| state_of(preview, side).has(&source.name, columns))
        };
        let link = effect.link.as_ref().map(|[from, _]| from).filter(is_in_both);
        let value = |row| link.map_or("1".to_owned(), |from| format!("{row}.{}", from[0]));
        let excluded = |version| {
            format!(
                "SELECT {} FROM {} WHERE o.reason NOTNULL",
                value("b"),
                source.joined("o", version, "b")
            )
        };
        let queries: Vec<_> = source.versions().map(excluded).collect();
        let test = format!("{} IN ({})", value("a"), queries.join(" UNION "));
        for version in source.versions() {
            self.add(
                source,
                ledger.exclude_sql(
                    source,
                    &literal_of(SHARED),
                    &source.joined("r", version, "a"),
                    &test,
                ),
            );
        }
    }

    /// Excludes an old row if an excluded row holds its unique value. Partial and expression
    /// indexes are not handled here, and make the patch fail instead.
    fn tie_unique_values(
        &mut self,
        ledger: &RowLedger,
        table: &LedgerTable,
        wanted: &FileSchema,
    ) -> rusqlite::Result<()> {
        let sql = "SELECT name FROM pragma_index_list(?1, 'main')
                   WHERE \"unique\" AND NOT partial AND origin <> 'pk'";
        for index in wanted
            .connection
            .prepare(sql)?
            .query_map([&table.name], |row| row.get::<_, String>(0))?
        {
            let sql = "SELECT coalesce(name, '') FROM pragma_index_info(?1, 'main')";
            let columns = quoted_names(&wanted.connection, sql, &index?)?;
            if columns.iter().all(|column| table.shape.position(column).is_some()) {
                let rows = linked((table, "o", Wrong, &columns), (table, "r", Old, &columns));
                self.add(
                    table,
                    ledger.exclude_sql(table, &literal_of(UNIQUE), &rows, "o.reason NOTNULL"),
                );
            }
        }
        Ok(())
    }
}

/// Returns the state that holds this row version. `preview` is the difference that the revert
/// applies, so its `new` side is the state before the entry.
fn state_of(preview: &Comparison, version: RowVersion) -> &FileSchema {
    [&preview.new, &preview.old][version as usize]
}

/// Returns a FROM clause that joins each listed row `a` of one table with the listed row `b` that
/// it refers to.
fn linked(
    (table, listed, version, from): TieEnd<'_>,
    (other, to_listed, to_version, to): TieEnd<'_>,
) -> String {
    let key = other.key_of("b").into_iter().enumerate();
    let tests: Vec<_> = key.map(|(at, value)| format!("{to_listed}.c{at}=+{value}")).collect();
    format!(
        "{} CROSS JOIN {}.{} b ON {} CROSS JOIN {} {to_listed} ON {}",
        table.joined(listed, version, "a"),
        to_version.schema(),
        other.shape.name,
        refers(from, to),
        other.list,
        tests.join(" AND ")
    )
}

/// Returns the condition that `a` refers to `b`. The affinity and collation of `b` apply, as for a
/// parent key (SQLite: foreignkeys.html).
fn refers(from: &[String], to: &[String]) -> String {
    let tests = to.iter().zip(from).map(|(to, from)| format!("b.{to}=+a.{from}"));
    tests.collect::<Vec<_>>().join(" AND ")
}
