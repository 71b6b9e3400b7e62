//! Decides how trigger-maintained data is kept consistent when `--conflicts` excludes rows.
//!
//! The *patch* reapplies the reverted entry's changes to the excluded rows, in a copy of the wanted
//! state (before the entry). If triggers run during the patch, a sum is corrected for exactly the
//! conflict-free rows. But the patch knows only the net change of each row, so it may fire other
//! triggers than the entry did. Triggers therefore run only if a trial patch of all rows reproduces
//! the seen state (after the entry). Otherwise `ties` excludes their data together with its source
//! rows.

use std::path::Path;

use rusqlite::config::DbConfig;

use super::super::derived::DerivedColumn;
use super::super::error::RevertError;
use super::super::later_writes::{KeyReuse, LaterWrites};
use super::super::plan::RevertPlan;
use super::super::rounding;
use super::super::staging::differ;
use super::ledger::RowLedger;
use crate::engine::compare::schema::{FileSchema, WriteStatement, WriteVerb};
use crate::engine::db::dump::literal::quote_name;

const DELETED: &str = "'a trigger has deleted it with a row that is in doubt'";

/// What a trigger on the table `source` does to the table `target`. Names are in lower case.
pub(super) struct TriggerEffect {
    pub(super) source: String,
    pub(super) target: String,
    pub(super) kind: EffectKind,
    /// Quoted columns of the source and of the target, whose values are equal in related rows.
    pub(super) link: Option<[Vec<String>; 2]>,
    /// The kind of write to `source` that fires the trigger.
    pub(super) event: WriteVerb,
}

#[derive(PartialEq, Eq)]
pub(super) enum EffectKind {
    /// The trigger maintains this quoted column.
    Column(String),
    /// The trigger maintains whole rows.
    Rows,
    /// The trigger writes to a virtual table. This always runs during the patch.
    Index,
    /// The trigger deletes rows.
    Deletes,
    /// The trigger inserts child rows or log rows. This never runs during the patch, because the
    /// rows would get different ids.
    Adds,
}

impl TriggerEffect {
    pub(super) fn all(wanted: &FileSchema) -> rusqlite::Result<Vec<Self>> {
        let mut all = Vec::new();
        for trigger in wanted.triggers() {
            let (source, event) = (&trigger.object.owner, trigger.event);
            let derived = DerivedColumn::all(wanted, trigger.object);
            let mut add = |target: &str, kind, link| {
                all.push(Self {
                    source: source.clone(),
                    target: target.to_owned(),
                    kind,
                    link,
                    event,
                });
            };
            for column_rule in derived.iter().filter(|derived| derived.ties_rows()) {
                let link = column_rule.link.as_ref().map(|derived| {
                    [&derived.trigger_column, &derived.target_column]
                        .map(|column| vec![column.clone()])
                });
                match (&column_rule.column, link_of_child(wanted, &column_rule.target, source)?) {
                    (Some(column), _) => {
                        add(&column_rule.target, EffectKind::Column(column.clone()), link);
                    }
                    (None, None) => add(&column_rule.target, EffectKind::Rows, None),
                    (None, link) => add(&column_rule.target, EffectKind::Adds, link),
                }
            }
            for WriteStatement { target, verb, .. } in &trigger.steps {
                let Some(table) = wanted.find("table", target) else { continue };
                let kind = match verb {
                    _ if table.module.is_some() => EffectKind::Index,
                    WriteVerb::Delete => EffectKind::Deletes,
                    WriteVerb::Insert
                        if derived.iter().all(|derived| derived.target != *target) =>
                    {
                        EffectKind::Adds
                    }
                    WriteVerb::Insert | WriteVerb::Update => continue,
                };
                add(target, kind, link_of_child(wanted, target, source)?);
            }
        }
        // Deletes from a table that also has `Adds` must not run either, so that all writes to it
        // are treated alike.
        let added: Vec<_> = all
            .iter()
            .filter(|effect| effect.kind == EffectKind::Adds)
            .map(|effect| effect.target.clone())
            .collect();
        for effect in all
            .iter_mut()
            .filter(|effect| effect.kind == EffectKind::Deletes && added.contains(&effect.target))
        {
            effect.kind = EffectKind::Adds;
        }
        Ok(all)
    }

    /// Whether this effect runs during the patch, given the result of `are_repeatable`.
    pub(super) fn runs(&self, are_repeatable: bool) -> bool {
        self.kind == EffectKind::Index || are_repeatable && self.kind != EffectKind::Adds
    }

    /// Whether the patch may fail to fire this trigger: it updates a row whose key the entry
    /// reused, where the entry deleted and inserted. `entry_writes` has the statements of the
    /// entry.
    pub(super) fn may_be_missed(
        &self,
        plan: &RevertPlan,
        entry_writes: &LaterWrites,
    ) -> rusqlite::Result<bool> {
        let wanted = &plan.preview.new;
        let (Some(table), Some(_)) = (wanted.find("table", &self.source), &plan.entry) else {
            return Ok(self.kind == EffectKind::Deletes);
        };
        Ok(self.runs(true)
            && !self.runs(false)
            && self.event != WriteVerb::Update
            && plan.preview.counts(&self.source).changed.rows > 0
            && entry_writes.reuse(table, &wanted.columns(&self.source, "pk")?, &[wanted])
                != KeyReuse::None)
    }

    /// Whether the entry or a patch may fire the trigger.
    pub(super) fn may_fire(&self, plan: &RevertPlan) -> bool {
        let counts = plan.preview.counts(&self.source);
        let rows = match self.event {
            WriteVerb::Insert => counts.removed.rows,
            WriteVerb::Update => counts.changed.rows,
            WriteVerb::Delete => counts.added.rows,
        };
        rows > 0 || counts.total() > 0 && plan.preview.find("table", &self.target).is_some()
    }
}

/// Returns the linked columns of `parent` and of `child`, if exactly one foreign key links them.
fn link_of_child(
    schema: &FileSchema,
    child: &str,
    parent: &str,
) -> rusqlite::Result<Option<[Vec<String>; 2]>> {
    let mut links = schema.foreign_keys(child)?;
    links.retain(|link| link.parent.eq_ignore_ascii_case(parent));
    let [link] = &links[..] else { return Ok(None) };
    Ok(schema.key_of(link)?.map(|to| [to, link.from.clone()]))
}

/// Whether a trial patch of all rows makes the triggers write the same data as they did originally.
/// May overwrite `file`.
pub(super) fn are_repeatable(
    plan: &RevertPlan,
    effects: &[TriggerEffect],
    file: &Path,
) -> Result<bool, RevertError> {
    // A trial is needed only for the effects whose running depends on its result.
    let tried = || effects.iter().filter(|effect| effect.runs(true) && !effect.runs(false));
    if !tried().any(|effect| effect.may_fire(plan)) {
        return Ok(false);
    }
    let (mut trial, wanted) = (RowLedger::new(plan, file)?, &plan.preview.new);
    trial.add_triggers(wanted, effects, true)?;
    for table in &mut trial.tables {
        let table_effects =
            || effects.iter().filter(|effect| effect.target.eq_ignore_ascii_case(&table.name));
        for effect in table_effects() {
            if let EffectKind::Column(column) = &effect.kind {
                table.left_to_triggers.push(column.to_ascii_lowercase());
            }
        }
        if !table_effects()
            .any(|effect| matches!(effect.kind, EffectKind::Rows | EffectKind::Index))
        {
            trial.connection.execute(&format!("UPDATE {} SET reason=''", table.list), [])?;
        }
    }
    if !trial.patch()? {
        return Ok(false);
    }
    for TriggerEffect { target, kind, .. } in tried() {
        let (name, mut key) = (quote_name(target), wanted.columns(target, "pk")?);
        key.extend(key.is_empty().then(|| "rowid".to_owned()));
        let both = |list| {
            differ(
                &format!("SELECT {list} FROM main.{name}"),
                &format!("SELECT {list} FROM other.{name}"),
            )
        };
        let test = match kind {
            EffectKind::Column(column) => format!(
                "EXISTS(SELECT 1 FROM main.{name} m CROSS JOIN other.{name} w ON (w.{})=(m.{})
                 WHERE m.{column} IS NOT w.{column} AND NOT (typeof(m.{column})='real' AND typeof(w.{column})='real'
                  AND abs(m.{column}-w.{column})<={margin}))",
                key.join(",w."),
                key.join(",m."),
                margin = rounding::margin(&format!("abs(w.{column})"))
            ),
            EffectKind::Rows => both("*"),
            _ => both("count(*)"),
        };
        // The seen state may not have the table or the column.
        let Ok(mut differs) = trial.connection.prepare(&format!("SELECT 1 WHERE {test}")) else {
            return Ok(false);
        };
        if differs.exists([])? {
            return Ok(false);
        }
    }
    Ok(true)
}

impl RowLedger {
    /// Creates the triggers of the wanted state as temporary triggers, each reduced to the
    /// statements that should run during the patch.
    pub(super) fn add_triggers(
        &self,
        wanted: &FileSchema,
        effects: &[TriggerEffect],
        are_repeatable: bool,
    ) -> rusqlite::Result<()> {
        self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
        for trigger in wanted.triggers() {
            let own_effects = effects.iter().filter(|effect| {
                effect.source == trigger.object.owner && effect.event == trigger.event
            });
            let runs = |step: &WriteStatement<'_>| {
                wanted.find("view", &step.target).is_some()
                    || own_effects
                        .clone()
                        .any(|effect| effect.target == step.target && effect.runs(are_repeatable))
            };
            // Every trigger is created, because a view cannot be written without its trigger.
            // `SELECT 1` keeps the body from being empty.
            let sql = trigger.reduced(runs);
            let middle = &sql["CREATE".len()..sql.len() - "END".len()];
            self.connection.execute_batch(&format!("CREATE TEMP{middle}SELECT 1; END"))?;
        }
        Ok(())
    }

    /// Excludes the rows that triggers have deleted during the patch, unless they are only copies
    /// of other rows. Returns their number.
    pub(super) fn exclude_deleted(&self, effects: &[TriggerEffect]) -> rusqlite::Result<usize> {
        let mut count = 0;
        for table in &self.tables {
            let has = |kind| {
                effects.iter().any(|effect| {
                    effect.kind == kind && effect.target.eq_ignore_ascii_case(&table.name)
                })
            };
            if has(EffectKind::Deletes) && !has(EffectKind::Rows) {
                let (name, key_match) = (&table.shape.name, table.key_match("m", "r"));
                let is_gone = format!(
                    "r.has_old AND NOT EXISTS(SELECT 1 FROM main.{name} m WHERE {key_match})"
                );
                count += self.connection.execute(
                    &self.exclude_sql(table, DELETED, &format!("{} r", table.list), &is_gone),
                    [],
                )?;
            }
        }
        Ok(count)
    }
}
