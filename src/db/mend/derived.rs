//! The data that triggers derive from other rows: balances, counters, copies and times of change.
//!
//! A revert must give what they would hold if the entry had never run. That is known for a sum, to
//! which later writes have only added, and for a value that a later write has set anyway. In every
//! other case the revert refuses, and names the trigger. No option overrides that.

use std::collections::BTreeSet;
use std::io::Write;

use super::script::{Script, refuse};
use super::stage::{copy_rows, staged};
use crate::db::copies::dump::Rows;
use crate::db::copies::dump::literal::quote_name;
use crate::db::diff::{Counts, DiffError, rows};
use crate::db::schema::{Element, Formula, Schema, Trigger, name_of};
use crate::db::sql::lexer::Token;

/// A part of a trigger that derives data. Columns are quoted.
pub(super) struct Keeper<'s> {
    pub(super) trigger: &'s Element,
    pub(super) event: &'static str,
    /// The table that it writes to, in lower case.
    pub(super) target: String,
    /// `None` if it adds and removes whole rows there.
    pub(super) column: Option<String>,
    pub(super) formula: Formula,
    /// The columns of the trigger's own table that it may read.
    pub(super) inputs: Vec<String>,
    /// It sets only the rows whose first column equals the second of the row that fires it.
    link: Option<[String; 2]>,
}

/// What becomes of a column that the entry changed, and later writes too.
pub(super) enum Rule {
    /// What was added since is added to the old value.
    Add,
    /// Every change of the row sets it, so it stays even if it has the value that the entry left.
    Stamp,
    /// The later value stays.
    Latest,
    /// The user decides, and gets this advice.
    Ask(&'static str),
    /// Only this can be done.
    Refuse(String),
}

impl<'s> Keeper<'s> {
    pub(super) fn all(schema: &'s Schema, trigger: &'s Element) -> Vec<Self> {
        let Some(Trigger { event, condition, steps, .. }) = Trigger::of(trigger) else {
            return Vec::new();
        };
        let own = schema.columns(&trigger.owner, "1").unwrap_or_default();
        let inputs = |parts: &[&[Token<'_>]]| -> Vec<String> {
            let tokens = parts.iter().copied().flatten().chain(&condition);
            let names: BTreeSet<_> = tokens.filter_map(name_of).map(|it| quote_name(&it)).collect();
            own.iter().filter(|it| names.contains(&it.to_ascii_lowercase())).cloned().collect()
        };
        let mut all = Vec::new();
        for step in &steps {
            if schema.find("table", &step.target).is_none_or(|table| table.module.is_some()) {
                continue;
            }
            let (is_own, target) = (step.target == trigger.owner, &step.target);
            let mut add = |column, formula, inputs, link| {
                all.push(Self {
                    trigger,
                    event,
                    target: target.clone(),
                    column,
                    formula,
                    inputs,
                    link,
                });
            };
            for one in step.assignments() {
                let (column, mut inputs) =
                    (quote_name(&one.column), inputs(&[one.value, one.filter]));
                inputs.retain(|input| !(is_own && input.eq_ignore_ascii_case(&column)));
                let link = one.link().map(|link| link.map(|it| quote_name(&it)));
                add(Some(column), one.formula(&condition, is_own), inputs, link);
            }
            // A log only grows. A table that triggers also delete from mirrors or sums up another.
            let deletes = |it: Trigger<'_>| it.steps_to(target).any(|it| it.verb == "DELETE");
            if step.verb == "INSERT" && (step.replaces || schema.feeders_of(target).any(deletes)) {
                let is_query = step.rest.iter().any(|token| token.is_word("SELECT"));
                let formula = if is_query { Formula::Query } else { Formula::Copy };
                add(None, formula, inputs(&[&step.rest]), None);
            }
        }
        all
    }

    pub(super) fn keeps(&self, table: &str, column: &str) -> bool {
        self.target.eq_ignore_ascii_case(table)
            && self.column.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(column))
    }

    /// Whether its result depends on other rows, or on their order.
    pub(super) fn accumulates(&self) -> bool {
        matches!(self.formula, Formula::Sum | Formula::Own | Formula::Query)
    }

    /// Whether it sets only the row that fires it.
    pub(super) fn stays_in_row(&self) -> bool {
        self.target == self.trigger.owner && self.link.as_ref().is_some_and(|[to, from]| to == from)
    }

    /// Whether it sets a time at each UPDATE of its row.
    fn stamps(&self) -> bool {
        let is_link =
            |input: &String| self.link.iter().flatten().any(|it| it.eq_ignore_ascii_case(input));
        (self.formula, self.event) == (Formula::Clock, "UPDATE")
            && self.stays_in_row()
            && self.inputs.iter().all(is_link)
            && !self.trigger.has_word("of")
    }

    /// Says that its data would be wrong, and what to do.
    pub(super) fn complaint(&self) -> String {
        let column = self.column.as_ref().map(|it| format!(".{}", it.trim_matches('"')));
        format!(
            "the trigger {} keeps {}{}, which would be wrong; drop that trigger and its like, try \
             again, and then correct the data and create them anew",
            self.trigger.name,
            self.target,
            column.unwrap_or_default()
        )
    }
}

/// How the rows of a table differ between two states, if only these columns count.
pub(super) fn count_in(
    [old, new]: [&Schema; 2],
    table: &str,
    columns: &[String],
) -> Result<Counts, DiffError> {
    let [mut old, mut new] = [old.table(table)?, new.table(table)?];
    let is_counted = |own: &String| columns.iter().any(|it| it.eq_ignore_ascii_case(own));
    old.iter_mut().chain(&mut new).for_each(|side| side.columns.retain(is_counted));
    rows::count(old.as_ref(), new.as_ref())
}

impl Script<'_> {
    pub(super) fn rule(&self, table: &str, column: &str) -> Rule {
        let keepers = self.keepers.iter().filter(|keeper| keeper.keeps(table, column));
        let Some(entry) = self.entry else { return Rule::Ask("") };
        let kept: BTreeSet<Formula> = keepers.clone().map(|keeper| keeper.formula).collect();
        let later = entry.later.formulas(table, column);
        let all = later.as_ref().map(|later| later | &kept).unwrap_or_default();
        if all == [Formula::Sum].into() {
            entry.sums.borrow_mut().insert([table, column].map(str::to_owned));
            Rule::Add
        } else if let Some(keeper) = keepers.clone().find(|keeper| keeper.accumulates()) {
            Rule::Refuse(keeper.complaint())
        } else if keepers.clone().any(Keeper::stamps) {
            Rule::Stamp
        } else if kept.contains(&Formula::Clock)
            || all == [Formula::Clock].into()
            || !kept.is_empty() && later.is_some_and(|later| later.is_empty())
        {
            Rule::Latest
        } else if all.contains(&Formula::Sum) || all.contains(&Formula::Own) {
            Rule::Ask("a later statement has computed it from the value that the entry left")
        } else {
            Rule::Ask("--keep-columns keeps that change")
        }
    }

    /// Records a conflict for each trigger whose data would be wrong, although no row conflicts.
    pub(super) fn refuse_stale_data(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let (preview, is_replaced) =
            (self.preview, |it: &&Element| self.preview.replaces("trigger", &it.name));
        let going = self.live.elements.iter().filter(is_replaced);
        let going: Vec<_> = going.flat_map(|trigger| Keeper::all(self.live, trigger)).collect();
        for (number, keeper) in self.keepers.iter().chain(&going).enumerate() {
            let (trigger, source) = (keeper.trigger, &keeper.trigger.owner);
            let is_idle = keeper.formula == Formula::Clock
                || keeper.stays_in_row() && keeper.formula == Formula::Sum;
            let mut counts = Counts::default();
            if !is_idle && preview.find("table", source).is_some() {
                counts = count_in([self.seen, self.wanted], source, &keeper.inputs)?;
            }
            let (moves, returns) =
                (counts != Counts::default(), preview.counts(&keeper.target).added.rows > 0);
            let keys = if is_idle {
                continue;
            } else if is_replaced(&trigger) {
                None
            } else if self
                .seen
                .find("trigger", &trigger.name)
                .is_none_or(|it| it.sql != trigger.sql)
            {
                let only_go = keeper.stays_in_row() && counts.added.rows + counts.changed.rows == 0;
                if (moves || returns) && !only_go {
                    let why = format!("it is newer than the entry, and {}", keeper.complaint());
                    refuse(&trigger.name, &why, "1", out)?;
                }
                continue;
            } else if keeper.accumulates() && !keeper.stays_in_row() {
                let moves = moves && keeper.formula != Formula::Sum;
                if !moves && !returns {
                    continue;
                }
                self.keys_of(keeper, moves)
            } else {
                continue;
            };
            let (stage, why) = (format!("quorlite_kept_{number}"), keeper.complaint());
            let test = self.has_later_writes(&stage, (source, &keeper.inputs), keys, out)?;
            refuse(&trigger.name, &format!("{source} was written since, and {why}"), &test, out)?;
        }
        Ok(())
    }

    /// The column of the trigger's table that names the rows to be set, and a query for those rows
    /// that come back. With `moves`, it also has those that the entry's rows name.
    fn keys_of<'k>(&self, keeper: &'k Keeper<'_>, moves: bool) -> Option<(&'k str, String)> {
        let [to, from] = keeper.link.as_ref()?;
        let only = |list: &str, table: &str, [one, other]: [&str; 2]| {
            let table = quote_name(table);
            format!("(SELECT {list} FROM {one}.{table} EXCEPT SELECT {list} FROM {other}.{table})")
        };
        let (source, list) =
            (&keeper.trigger.owner, [&keeper.inputs[..], std::slice::from_ref(from)].concat());
        let mut query = format!("SELECT * FROM {}", only(to, &keeper.target, ["other", "main"]));
        for sides in [["main", "other"], ["other", "main"]].into_iter().filter(|_| moves) {
            let key = self.seen.columns(source, "pk").ok()?;
            let rows = only(&[&list[..], &key].concat().join(","), source, sides);
            query += &format!(" UNION SELECT {from} FROM {rows}");
        }
        self.seen.connection.prepare(&query).is_ok().then_some((from, query))
    }

    /// Tests that rows of a table have come, gone or changed in these columns since the entry. With
    /// `keys`, only the rows count that have a result of that query in that column.
    pub(super) fn has_later_writes(
        &self,
        stage: &str,
        (table, columns): (&str, &[String]),
        keys: Option<(&str, String)>,
        out: &mut dyn Write,
    ) -> Result<String, DiffError> {
        let has = |schema: &Schema, columns: &[String]| {
            schema.find("table", table).is_some_and(|it| it.rows() == Rows::Own)
                && schema.has(table, columns)
        };
        if !has(self.seen, &[]) || !has(self.live, &[]) {
            return Ok("0".to_owned());
        }
        let is_shared =
            |it: &&String| [self.seen, self.live].iter().all(|side| has(side, &[(*it).clone()]));
        let list = columns.iter().filter(is_shared).map(|it| format!("+{it} COLLATE BINARY"));
        let list: Vec<String> = list.chain(["NULL".to_owned()]).collect();
        let (names, list) = (staged("", list.len() + 1).join(","), list.join(","));
        let rows = |filter: &str| {
            format!(
                "SELECT {list},count(*) FROM main.{} WHERE {filter} GROUP BY {list}",
                quote_name(table)
            )
        };
        writeln!(out, "CREATE TEMP TABLE {stage}({names}); CREATE TEMP TABLE {stage}_keys(c0);")?;
        let (mut then, mut now) = (rows("1"), rows("1"));
        if let Some((column, query)) = keys {
            copy_rows(self.seen, &query, &format!("{stage}_keys"), out)?;
            (then, now) = (
                rows(&format!("{column} IN ({query})")),
                rows(&format!("{column} IN {stage}_keys")),
            );
        }
        copy_rows(self.seen, &then, stage, out)?;
        Ok(format!(
            "EXISTS({now} EXCEPT SELECT * FROM {stage}) OR EXISTS(SELECT * FROM {stage} EXCEPT {now})"
        ))
    }
}
