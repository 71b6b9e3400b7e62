//! Handles data that triggers derive from other rows: balances, counters, copies and modification
//! times.
//!
//! Triggers do not fire during a revert, yet derived data must end up as if the reverted entry had
//! never run. The correct value is known for a sum to which later writes have only added, and for a
//! value that a later write has overwritten anyway. In every other case the revert is refused with
//! the name of the trigger, and no option overrides that.
//!
//! `DerivedColumn` describes what a trigger statement maintains. `merge_rule` decides how to merge
//! a column that both the entry and a later write changed, and `refuse_stale_data` detects derived
//! data that would be wrong although no row conflicts. `wanted` is the state before the entry,
//! `seen` the state after it, and `live` the current database.

use std::collections::BTreeSet;
use std::io::Write;

use super::hidden::Origins;
use super::reverted_entry::Assumption;
use super::rounding;
use super::script::{RevertScript, refuse};
use super::staging::{copy_rows, differ, staged};
use super::suspects::RowVersion;
use crate::engine::compare::schema::{
    Assignment, FileSchema, Formula, RowLink, SchemaObject, Trigger, TriggerScope, WriteStatement,
    WriteVerb, name_of,
};
use crate::engine::compare::{Counts, DiffError, rows};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::Token;

const SHARES_VALUE: &str =
    "a trigger derives one value from it and from a row that was written since";

/// A column, or a whole table, that one statement of a trigger maintains. Column names are quoted.
pub(super) struct DerivedColumn<'s> {
    pub(super) trigger: &'s SchemaObject,
    pub(super) event: WriteVerb,
    /// The table that the statement writes to, in lower case.
    pub(super) target: String,
    /// `None` if the statement inserts whole rows. With [`Formula::Input`], several source rows
    /// then share one inserted row.
    pub(super) column: Option<String>,
    /// How the statement computes the value.
    pub(super) formula: Formula,
    /// The columns of the trigger's own table that the statement may read.
    pub(super) inputs: Vec<String>,
    /// The column equality that limits which target rows the statement updates.
    pub(super) link: Option<RowLink>,
    /// Whether the statement updates only the row that fired the trigger.
    pub(super) stays_in_row: bool,
}

/// How to merge a column that both the reverted entry and later writes have changed.
pub(super) enum MergeRule {
    /// Add the later increments to the old value.
    Add,
    /// Every update of the row sets the column, so keep the live value even if it equals the value
    /// that the entry left.
    Timestamp,
    /// Keep the later value.
    Latest,
    /// The user decides, except for rows to which later writes have only added. `has_sums` is true
    /// if any write has added.
    Ask { origins: Origins, has_sums: bool },
    /// Refuse the revert with this advice.
    Refuse(String),
}

impl<'s> DerivedColumn<'s> {
    /// Returns everything that `trigger` maintains, or nothing if the object is not a trigger.
    pub(super) fn all(schema: &'s FileSchema, trigger: &'s SchemaObject) -> Vec<Self> {
        let Some(Trigger { event, condition, steps, .. }) = Trigger::parse(trigger) else {
            return Vec::new();
        };
        let owner_columns = schema.columns(&trigger.owner, "1").unwrap_or_default();
        let inputs = |parts: &[&[Token<'_>]]| -> Vec<String> {
            let tokens = parts.iter().copied().flatten().chain(&condition);
            let mut names: BTreeSet<_> =
                tokens.filter_map(name_of).map(|name| quote_name(&name)).collect();
            names.extend(schema.indirect_reads(&trigger.owner, names.clone()));
            let is_read = |column: &&String| names.contains(&column.to_ascii_lowercase());
            owner_columns.iter().filter(is_read).cloned().collect()
        };
        let (mut derived, condition) = (Vec::new(), &condition[..]);
        let mut add = |step: &WriteStatement<'_>, column, formula, inputs, link, stays_in_row| {
            let target = step.target.clone();
            let item = Self { trigger, event, target, column, formula, inputs, link, stays_in_row };
            derived.push(item);
        };
        for step in &steps {
            // A write to a view is carried out by the view's triggers, for an unknown set of rows.
            let is_view = schema.find("view", &step.target).is_some();
            let on_view: Vec<_> = schema
                .triggers()
                .filter(|nested| is_view && nested.object.owner == step.target)
                .filter(|nested| nested.event == step.verb)
                .collect();
            for statement in on_view.iter().flat_map(|nested| &nested.steps).chain([step]) {
                let table = schema.find("table", &statement.target);
                if table.is_none_or(|table| table.module.is_some()) {
                    continue;
                }
                let is_own = statement.target == trigger.owner;
                let scope = TriggerScope { condition, is_on_target: is_own };
                let feeders: Vec<_> = schema.triggers_writing_to(&statement.target).collect();
                let others =
                    || feeders.iter().flat_map(|nested| nested.steps_to(&statement.target));
                let assignments = others().flat_map(WriteStatement::assignments);
                let maintained: Vec<_> = assignments.map(|assigned| assigned.column).collect();
                for assignment in statement.assignments() {
                    let expressions = [assignment.value, assignment.filter];
                    let read = if is_view { [&step.rest[..], &[]] } else { expressions };
                    let (column, mut inputs) = (quote_name(&assignment.column), inputs(&read));
                    inputs.retain(|input| !(is_own && input.eq_ignore_ascii_case(&column)));
                    let link = if is_view { None } else { assignment.link() };
                    let is_link =
                        |name: &String| link.iter().any(|link| link.target_column == *name);
                    let mut formula = assignment.formula_in(scope);
                    // The value depends on a column that another trigger statement maintains.
                    let is_maintained = |read| {
                        read != assignment.column && !is_link(&read) && maintained.contains(&read)
                    };
                    if formula != Formula::Clock && assignment.reads().any(is_maintained)
                        || formula == Formula::Sum
                            && reads_itself(schema, statement, &assignment, condition)
                    {
                        formula = Formula::OldValue;
                    }
                    let stays_in_row = is_own
                        && schema.identifies_row(&statement.target, &shared_columns(&assignment));
                    // The statement closes the other rows that are still open, as in
                    // `WHERE until IS NULL`.
                    let is_assigned = |read| read == assignment.column;
                    if is_own && !stays_in_row && assignment.reads().any(is_assigned) {
                        formula = formula.max(Formula::Query);
                    }
                    let link = link.as_ref().map(quoted);
                    add(statement, Some(column), formula, inputs, link, stays_in_row);
                }
                if let Some(formula) = formula_of_rows(statement, others()) {
                    add(statement, None, formula, inputs(&[&step.rest]), None, false);
                }
            }
        }
        derived
    }

    pub(super) fn maintains(&self, table: &str, column: &str) -> bool {
        self.target.eq_ignore_ascii_case(table)
            && self.column.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(column))
    }

    /// Whether the derived value depends on other rows.
    pub(super) fn accumulates(&self) -> bool {
        matches!(self.formula, Formula::Sum | Formula::OldValue | Formula::Query)
    }

    /// Whether several source rows contribute to a value, or the last of them decides it.
    fn is_shared(&self) -> bool {
        match self.formula {
            Formula::Sum | Formula::OldValue | Formula::Query => true,
            Formula::Clock => false,
            Formula::Copy if self.column.is_none() => false,
            Formula::Copy | Formula::Input => !self.stays_in_row,
        }
    }

    /// Whether another row must change together with the row that fires the trigger.
    pub(super) fn ties_rows(&self) -> bool {
        self.formula != Formula::Clock && !self.stays_in_row
    }

    /// Whether the statement updates the rows of its own table that share a value with the row that
    /// fires the trigger.
    pub(super) fn stays_in_group(&self) -> bool {
        self.target == self.trigger.owner
            && self.link.as_ref().is_some_and(|link| link.target_column == link.trigger_column)
    }

    /// Whether the statement sets a timestamp on every UPDATE of its row.
    pub(super) fn is_update_timestamp(&self) -> bool {
        let Some(link) = &self.link else { return false };
        let is_link = |input: &String| link.target_column.eq_ignore_ascii_case(input);
        self.formula == Formula::Clock
            && self.event == WriteVerb::Update
            && self.stays_in_group()
            && self.inputs.iter().all(is_link)
            && !self.trigger.has_word("of")
    }

    /// Returns the message that the derived data would be wrong, with advice.
    pub(super) fn conflict_message(&self) -> String {
        let column = self.column.as_ref().map(|name| format!(".{}", name.trim_matches('"')));
        format!(
            "the trigger {} keeps {}{}, which would be wrong; drop that trigger and similar ones, \
             try again, and then correct the data and recreate the triggers",
            self.trigger.name,
            self.target,
            column.unwrap_or_default()
        )
    }
}

/// Whether an assignment or its trigger's `condition` reads the assigned column through a generated
/// column or a view.
fn reads_itself(
    schema: &FileSchema,
    statement: &WriteStatement<'_>,
    assignment: &Assignment<'_, '_>,
    condition: &[Token<'_>],
) -> bool {
    let names = assignment.reads().chain(condition.iter().filter_map(name_of));
    let names = names.map(|name| quote_name(&name));
    schema.indirect_reads(&statement.target, names).contains(&quote_name(&assignment.column))
}

/// The columns that every updated row must share with the row that fires the trigger.
fn shared_columns(assignment: &Assignment<'_, '_>) -> Vec<String> {
    let (Some(_), Some((first, rest))) = (assignment.link(), assignment.filter.split_first())
    else {
        return Vec::new();
    };
    let link = |test: &[Token<'_>]| {
        let filter = [&[*first], test].concat();
        Assignment { column: String::new(), value: &[], filter: &filter }.link()
    };
    let links = rest.split(|token| token.is_word("AND")).filter_map(link);
    links
        .filter(|link| link.target_column == link.trigger_column)
        .map(|link| link.target_column)
        .collect()
}

fn quoted(link: &RowLink) -> RowLink {
    RowLink {
        target_column: quote_name(&link.target_column),
        trigger_column: quote_name(&link.trigger_column),
    }
}

/// Returns how the INSERT `step` derives whole rows, given all trigger statements that write to its
/// table. Returns `None` for other statements, and for a log table, which only grows or is trimmed
/// by age.
fn formula_of_rows<'s>(
    step: &WriteStatement<'_>,
    mut writers: impl Iterator<Item = &'s WriteStatement<'s>>,
) -> Option<Formula> {
    if step.verb != WriteVerb::Insert {
        return None;
    }
    if step.ignores || step.has_word("NOTHING") || step.has_word("EXISTS") {
        return Some(Formula::Input);
    }
    let is_mirror = writers.any(|writer| {
        writer.verb == WriteVerb::Delete && (writer.has_word("old") || writer.has_word("new"))
    });
    if !is_mirror && !step.replaces {
        return None;
    }
    Some(if step.has_word("SELECT") { Formula::Query } else { Formula::Copy })
}

/// Counts the rows of a table that differ between two states, comparing only `columns`.
pub(super) fn count_in(
    [old, new]: [&FileSchema; 2],
    table: &str,
    columns: &[String],
) -> Result<Counts, DiffError> {
    let [mut old, mut new] = [old.table(table)?, new.table(table)?];
    let is_counted = |column: &String| columns.iter().any(|name| name.eq_ignore_ascii_case(column));
    old.iter_mut().chain(&mut new).for_each(|side| side.columns.retain(is_counted));
    rows::count(old.as_ref(), new.as_ref())
}

impl RevertScript<'_> {
    /// Decides how to merge a column that both the entry and later writes have changed. Also
    /// records in the entry what this decision assumes about the later writes, so that it can be
    /// checked again.
    pub(super) fn merge_rule(&self, table: &str, column: &str) -> MergeRule {
        let derived_columns =
            self.derived_columns.iter().filter(|derived| derived.maintains(table, column));
        let Some(entry) = self.entry else {
            return MergeRule::Ask { origins: Origins::Set, has_sums: false };
        };
        let trigger_formulas: BTreeSet<Formula> =
            derived_columns.clone().map(|derived| derived.formula).collect();
        let is_gone = |object: &&SchemaObject| self.resulting("trigger", &object.name).is_none();
        let dropped = self
            .seen
            .objects
            .iter()
            .filter(is_gone)
            .flat_map(|object| DerivedColumn::all(self.seen, object));
        let dropped: Vec<_> = dropped.filter(|derived| derived.maintains(table, column)).collect();
        let key = self.seen.columns(table, "pk").unwrap_or_default();
        let (later, is_complete) = entry.later_formulas(table, column, &key);
        let mut formulas = &later | &trigger_formulas;
        formulas.extend(dropped.iter().map(|derived| derived.formula));
        let is_copied = self.is_copied(table, column);
        let reads_old = later.contains(&Formula::Sum) || later.contains(&Formula::OldValue);
        let is_only_time =
            formulas == [Formula::Clock].into() && !entry.has_fed_clock_value(table, column);
        if is_complete && formulas == [Formula::Sum].into() && !is_copied {
            let (table, column) = (table.to_owned(), column.to_owned());
            entry.assumed.borrow_mut().push(Assumption::Sum { table, column, key });
            MergeRule::Add
        } else if let Some(derived) = derived_columns.clone().find(|derived| derived.is_shared()) {
            MergeRule::Refuse(derived.conflict_message())
        } else if derived_columns.clone().any(DerivedColumn::is_update_timestamp) {
            MergeRule::Timestamp
        } else if trigger_formulas.contains(&Formula::Clock) && !reads_old
            || is_complete && (is_only_time || !trigger_formulas.is_empty() && later.is_empty())
        {
            MergeRule::Latest
        } else {
            let is_traced = !is_copied && dropped.is_empty() && !self.has_newer_trigger_to(table);
            let origins = match entry.origins(table, column, &key) {
                _ if dropped.iter().any(DerivedColumn::is_shared) => Origins::Unknown,
                Origins::ByRow(_) if !is_traced => Origins::Unknown,
                origins => origins,
            };
            // In the other cases, the script itself refuses a further write, or the user accepts
            // it.
            let is_assumed = match origins {
                Origins::Set => self.options.keep_columns || self.options.skip_rows,
                Origins::ByRow(_) => true,
                Origins::Unknown => false,
            };
            if is_assumed {
                let (table, column, origins) =
                    (table.to_owned(), column.to_owned(), origins.clone());
                entry.assumed.borrow_mut().push(Assumption::Origins {
                    table,
                    column,
                    key,
                    origins,
                });
            }
            MergeRule::Ask { origins, has_sums: formulas.contains(&Formula::Sum) }
        }
    }

    /// Whether a trigger copies later values of a column. Such a copy would miss the correction of
    /// a sum.
    fn is_copied(&self, table: &str, column: &str) -> bool {
        let is_column = |name: &String| name.eq_ignore_ascii_case(column);
        let copies = |derived: &DerivedColumn<'_>| {
            (derived.formula, derived.event) == (Formula::Copy, WriteVerb::Update)
                && derived.trigger.owner.eq_ignore_ascii_case(table)
                && derived.inputs.iter().any(is_column)
        };
        let is_fed = |index: &&str| {
            let feeders: Vec<_> = self.live.triggers_writing_to(index).collect();
            let updates = feeders.iter().filter(|trigger| trigger.event == WriteVerb::Update);
            let tokens =
                updates.flat_map(|trigger| trigger.steps_to(index)).flat_map(|step| &step.rest);
            tokens.filter_map(name_of).any(|name| is_column(&quote_name(&name)))
        };
        self.derived_columns.iter().any(copies) || self.related_indexes(table).iter().any(is_fed)
    }

    /// Whether a trigger that was created or changed after the entry writes to `table`. The module
    /// `hidden` does not know such triggers.
    fn has_newer_trigger_to(&self, table: &str) -> bool {
        self.derived_columns.iter().any(|DerivedColumn { target, trigger, .. }| {
            target.eq_ignore_ascii_case(table)
                && self.seen.find("trigger", &trigger.name).is_none_or(|old| old.sql != trigger.sql)
        })
    }

    /// Records a conflict for each trigger whose data would be wrong, although no row conflicts.
    pub(super) fn refuse_stale_data(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let (preview, is_replaced) =
            (self.preview, |object: &&SchemaObject| self.preview.replaces("trigger", &object.name));
        let replaced = self.live.objects.iter().filter(is_replaced);
        let replaced: Vec<_> =
            replaced.flat_map(|trigger| DerivedColumn::all(self.live, trigger)).collect();
        for (number, derived) in self.derived_columns.iter().chain(&replaced).enumerate() {
            let (trigger, source) = (derived.trigger, &derived.trigger.owner);
            let is_idle = derived.formula == Formula::Clock
                || derived.stays_in_row && derived.formula == Formula::Sum;
            if is_idle {
                continue;
            }
            let mut counts = Counts::default();
            let old_trigger = self.seen.find("trigger", &trigger.name);
            let is_old_sum = derived.formula == Formula::Sum
                && old_trigger.is_some_and(|old| old.sql == trigger.sql);
            // Counting reads all changed rows, and is unnecessary for a sum whose trigger is
            // unchanged, which is correct whichever rows have changed.
            if preview.find("table", source).is_some() && !is_old_sum {
                counts = count_in([self.seen, self.wanted], source, &derived.inputs)?;
            }
            let (moves, returns) =
                (counts != Counts::default(), preview.counts(&derived.target).added.rows > 0);
            let keys = if is_replaced(&trigger) {
                None
            } else if old_trigger.is_none_or(|old| old.sql != trigger.sql) {
                let only_deletes =
                    derived.stays_in_row && counts.added.rows + counts.changed.rows == 0;
                if (moves || returns) && !only_deletes {
                    let reason =
                        format!("it is newer than the entry, and {}", derived.conflict_message());
                    refuse(&trigger.name, &reason, "1", out)?;
                }
                continue;
            } else if derived.is_shared() && !derived.stays_in_row {
                let target = preview.counts(&derived.target);
                let moves = match derived.formula {
                    Formula::Sum => false,
                    Formula::Input if derived.column.is_none() => target.removed.rows > 0,
                    _ => moves,
                };
                let is_masked = match self.select_masked_sums(derived, "1") {
                    Some(sql) if target.changed.rows > 0 => {
                        self.seen.connection.prepare(&sql)?.exists([])?
                    }
                    Some(_) | None => false,
                };
                // A later insert might have closed the other rows, had the entry not closed them
                // already.
                let reset = derived.column.as_slice();
                let resets = derived.formula != Formula::Sum
                    && derived.target == *source
                    && target.changed.rows > 0
                    && count_in([self.seen, self.wanted], &derived.target, reset)?.changed.rows > 0;
                if !moves && !returns && !is_masked && !resets {
                    continue;
                }
                self.affected_keys(derived, moves, if resets { reset } else { &[] })
            } else {
                continue;
            };
            let (stage, reason) = (format!("quorlite_kept_{number}"), derived.conflict_message());
            let test = self.has_later_writes(&stage, (source, &derived.inputs), keys, out)?;
            refuse(
                &trigger.name,
                &format!("{source} was written since, and {reason}"),
                &test,
                out,
            )?;
        }
        Ok(())
    }

    /// Returns a query for `list` from the rows whose sum the entry has made NULL or huge, which
    /// masks later additions. Returns `None` if `derived` is not a sum or the query does not
    /// compile.
    fn select_masked_sums(&self, derived: &DerivedColumn<'_>, list: &str) -> Option<String> {
        let (table, column) = (quote_name(&derived.target), derived.column.clone()?);
        let key = self.seen.columns(&derived.target, "pk").ok()?;
        let same_key = key.iter().map(|part| format!(" AND o.{part}=main.{table}.{part}"));
        let same_key: String = same_key.collect();
        let old = format!("(SELECT o.{column} FROM other.{table} o WHERE 1{same_key})");
        let all = [key, vec![column.clone(), format!("{list} quorlite_key")]].concat().join(",");
        let among = self.seen.changed.condition(&derived.target, "");
        let sql = format!(
            "SELECT quorlite_key FROM (SELECT {all} FROM main.{table}
               WHERE {among} AND {}
               EXCEPT SELECT {all} FROM other.{table} WHERE {among})",
            rounding::absorbs_additions(&column, &old)
        );
        (derived.formula == Formula::Sum && self.seen.connection.prepare(&sql).is_ok())
            .then_some(sql)
    }

    /// Returns the trigger's link column, such as `account_id`, and a query for those of its values
    /// whose target rows the revert reinserts or resets in the columns `reset`. With `moves`, the
    /// query also returns the values in the source rows that the entry changed. `None` means that
    /// all rows are affected.
    fn affected_keys<'k>(
        &self,
        derived: &'k DerivedColumn<'_>,
        moves: bool,
        reset: &[String],
    ) -> Option<(&'k str, String)> {
        let RowLink { target_column: to, trigger_column: from } = derived.link.as_ref()?;
        let only = |list: &str, table: &str, [first, other]: [&str; 2]| {
            let among = self.seen.changed.condition(table, "");
            let rows = format!("{} WHERE {among}", quote_name(table));
            format!("(SELECT {list} FROM {first}.{rows} EXCEPT SELECT {list} FROM {other}.{rows})")
        };
        let (source, list) =
            (&derived.trigger.owner, [&derived.inputs[..], std::slice::from_ref(from)].concat());
        let key = self.seen.columns(&derived.target, "pk").ok()?;
        let target_columns = [&[format!("{to} quorlite_link")], &key[..], reset].concat().join(",");
        let rows = only(&target_columns, &derived.target, ["other", "main"]);
        let mut query = format!("SELECT quorlite_link FROM {rows}");
        query += &self
            .select_masked_sums(derived, to)
            .map(|sql| format!(" UNION {sql}"))
            .unwrap_or_default();
        if moves {
            for sides in [["main", "other"], ["other", "main"]] {
                let key = self.seen.columns(source, "pk").ok()?;
                let rows = only(&[&list[..], &key].concat().join(","), source, sides);
                query += &format!(" UNION SELECT {from} FROM {rows}");
            }
        }
        self.seen.connection.prepare(&query).is_ok().then_some((from, query))
    }

    /// Returns an SQL condition that holds if rows of a table were inserted, deleted or changed in
    /// `columns` since the entry. With `keys`, a column and a query, only the rows whose value in
    /// that column is returned by the query count.
    pub(super) fn has_later_writes(
        &self,
        stage: &str,
        (table, columns): (&str, &[String]),
        keys: Option<(&str, String)>,
        out: &mut dyn Write,
    ) -> Result<String, DiffError> {
        let has = |schema: &FileSchema, columns: &[String]| {
            schema
                .find("table", table)
                .is_some_and(|object| object.storage() == RowStorage::Internal)
                && schema.has(table, columns)
        };
        if !has(self.seen, &[]) || !has(self.live, &[]) {
            return Ok("0".to_owned());
        }
        let is_shared = |column: &&String| {
            [self.seen, self.live].iter().all(|side| has(side, &[(*column).clone()]))
        };
        let list =
            columns.iter().filter(is_shared).map(|column| format!("+{column} COLLATE BINARY"));
        let list: Vec<String> = list.chain(["NULL".to_owned()]).collect();
        let (names, list) = (staged("", list.len() + 1).join(","), list.join(","));
        let rows = format!("SELECT {list},count(*) FROM main.{}", quote_name(table));
        let rows = |filter: &str| format!("{rows} WHERE {filter} GROUP BY {list}");
        writeln!(out, "CREATE TEMP TABLE {stage}({names}); CREATE TEMP TABLE {stage}_keys(c0);")?;
        let (mut then, mut now) = (rows("1"), rows("1"));
        if let Some((column, query)) = &keys {
            copy_rows(self.seen, query, &format!("{stage}_keys"), out)?;
            then = rows(&format!("{column} IN ({query})"));
            now = rows(&format!("{column} IN {stage}_keys"));
        }
        copy_rows(self.seen, &then, stage, out)?;
        let then = format!("SELECT * FROM {stage}");
        let mut shared = columns.iter().filter(is_shared).enumerate();
        if let Some((at, link)) =
            keys.and_then(|(link, _)| shared.find(|pair| pair.1.eq_ignore_ascii_case(link)))
        {
            let both = format!(
                "SELECT * FROM ({then} EXCEPT {now}) UNION ALL SELECT * FROM ({now} EXCEPT {then})"
            );
            let query = format!("SELECT quote(c{at}),'{SHARES_VALUE}' FROM ({both})");
            for version in RowVersion::BOTH {
                version.suspect((table, std::slice::from_ref(link)), &query, out)?;
            }
        }
        Ok(differ(&now, &then))
    }
}
