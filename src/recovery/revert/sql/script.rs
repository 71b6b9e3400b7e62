//! Assembles the SQL script of a revert or of a restore of tables, and defines the user's options
//! for it.
//!
//! The script applies the difference between two states to the live database in one transaction.
//! For a revert, `seen` is the state after the reverted entry and `wanted` the state before it. For
//! a restore, they are a copy of the live database and the backup.
//!
//! The script checks the schema; drops triggers, views and indexes; changes the tables; fails if
//! anything conflicts; recreates indexes, views and triggers; and rebuilds full-text indexes.
//! Conflicts are collected in the temporary table `quorlite_conflicts`, so that one run reports
//! them all.

use std::collections::BTreeMap;
use std::io::{self, Write};

use rusqlite::config::DbConfig;

use super::derived::DerivedColumn;
use super::error::{ALREADY_REVERTED, CONFLICTS, LISTED_MAX, OUTDATED};
use super::indexes::IndexAction;
use super::later_rows::ReusedParents;
use super::recount;
use super::reverted_entry::RevertedEntry;
use super::rows::TableScript;
use super::suspects;
use super::taken_ids::TakenIds;
use super::target::RevertTarget;
use crate::engine::compare::schema::{FileSchema, SchemaObject};
use crate::engine::compare::{Change, Comparison, DiffError, Number};
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::part::{RESTORE_COMMENT, REVERT_COMMENT};

/// The number of characters shown of a row's key, enough for a UUID or an email address.
pub(super) const LABEL_CHARACTERS_MAX: usize = 60;

/// The start of the script, up to the body of the trigger that aborts it, because only a trigger
/// can raise an error in SQL. The UNIQUE constraint keeps the first conflict found for each row.
const BEGINNING: &str = "\
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TEMP TABLE quorlite_conflicts(name, label, why, UNIQUE(name, label));
CREATE TEMP TABLE quorlite_refusals(why);
CREATE TEMP TRIGGER quorlite_refuse BEFORE INSERT ON quorlite_refusals
  BEGIN ";

/// A query for all schema definitions. SQLite's own tables are excluded, because ANALYZE creates
/// and removes them.
const SCHEMA: &str = "SELECT group_concat(sql, ';' ORDER BY sql) FROM main.sqlite_schema \
    WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";

/// The user's decisions about things that the database states cannot show.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevertOptions {
    /// No key was reused, so a row that differs is still the same row.
    pub(crate) same_rows: bool,
    /// Like `same_rows`, for these tables only.
    pub(crate) trusted: Vec<String>,
    /// For a restore: the only keys of these parent tables that were reused, as determined by the
    /// node.
    pub(crate) reused: ReusedParents,
    /// Equal names refer to the same table and column.
    pub(crate) same_columns: bool,
    /// A column that was set again keeps its later value.
    pub(crate) keep_columns: bool,
    /// A column keeps its later value even if that may have been computed from the wrong value. The
    /// user will correct it.
    pub(crate) keep_computed: bool,
    /// A row that the entry updated, and that still conflicts, is left unchanged. A conflict in a
    /// row that the entry inserted or deleted still causes a refusal.
    pub(crate) skip_rows: bool,
    /// The user will repeat the later statements whose effect the revert may undo.
    pub(crate) skip_statements: bool,
    /// A column is reset even if a later statement has written the entry's value again.
    pub(crate) reset_columns: bool,
    /// A newer row that has taken the id of a deleted row moves to a free id, with its children.
    pub(crate) new_ids: bool,
    /// A row that the entry inserted is deleted even if it was edited since.
    pub(crate) drop_edits: bool,
    /// Conflicting rows are left unchanged and written to a file.
    pub(crate) conflicts: bool,
    /// The target belongs to a client command that is reverted as a whole. Later requests of that
    /// command which changed nothing then do not have to stay in effect.
    pub(crate) whole_command: bool,
    /// Set internally: some conflicting rows have been excluded from the plan.
    pub(crate) excludes_rows: bool,
    /// Set internally: a full-text index must be rebuilt even if its triggers could update it.
    /// While a trigger runs, a row that violates a constraint would abort the script instead of
    /// being listed.
    pub(crate) rebuilds_indexes: bool,
    /// Set internally: why each trigger-maintained table differs from the backup being restored.
    /// Only the first plan can determine this, because later plans read a patched copy of the
    /// backup.
    pub(crate) explained: BTreeMap<String, SumDifference>,
}

/// Why a table that triggers maintain differs from the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SumDifference {
    /// The triggers account for the whole difference.
    FromTriggers,
    /// The triggers have fired, and other statements have changed the sums too.
    AlsoChangedDirectly,
    /// The restored rows might count twice.
    Unexplained,
}

impl RevertOptions {
    /// Returns the API parameter names of the conflict-resolving options that are set.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            ("same_rows", self.same_rows),
            ("same_columns", self.same_columns),
            ("keep_columns", self.keep_columns),
            ("keep_computed", self.keep_computed),
            ("skip_rows", self.skip_rows),
            ("skip_statements", self.skip_statements),
            ("reset_columns", self.reset_columns),
            ("new_ids", self.new_ids),
            ("drop_edits", self.drop_edits),
        ];
        all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))
    }

    pub(super) fn trusts(&self, table: &str) -> bool {
        self.same_rows || self.trusted.iter().any(|name| name.eq_ignore_ascii_case(table))
    }
}

/// Generates the script of a plan for a given live schema.
pub(super) struct RevertScript<'p> {
    /// The difference from `seen` (its `old` side) to `wanted` (its `new` side), which the script
    /// applies.
    pub(super) preview: &'p Comparison,
    /// For a revert, `wanted` and `seen` each have the other attached as `other`.
    pub(super) wanted: &'p FileSchema,
    pub(super) seen: &'p FileSchema,
    pub(super) live: &'p FileSchema,
    /// `None` for a restore.
    pub(super) entry: Option<&'p RevertedEntry>,
    pub(super) options: &'p RevertOptions,
    /// The data maintained by the triggers that exist after the script.
    pub(super) derived_columns: Vec<DerivedColumn<'p>>,
    /// The virtual tables that exist after the script.
    pub(super) indexes: Vec<(&'p SchemaObject, IndexAction)>,
    /// The triggers that run during the script, each with a definition reduced to the needed
    /// statements.
    pub(super) running_triggers: Vec<(&'p SchemaObject, String)>,
    /// The newer rows that are moved to other ids first.
    pub(super) taken_ids: Vec<TakenIds>,
}

/// Records a conflict for a whole table or trigger if the SQL condition `test` holds.
pub(super) fn refuse(name: &str, reason: &str, test: &str, out: &mut dyn Write) -> io::Result<()> {
    let (name, reason) = (literal_of(name), literal_of(reason));
    writeln!(
        out,
        "INSERT INTO quorlite_conflicts SELECT {name},NULL,{reason} WHERE ({test})
           AND NOT EXISTS(SELECT 1 FROM quorlite_conflicts WHERE name={name} AND why={reason});"
    )
}

/// Writes the statement that aborts the script if any conflict has been recorded.
pub(super) fn fail_on_conflicts(out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "INSERT INTO quorlite_refusals SELECT '{CONFLICTS}'||count(*)||' '||(
           SELECT json_group_array(json_array(name,substr(label,1,{LABEL_CHARACTERS_MAX}),why))
           FROM (SELECT * FROM quorlite_conflicts ORDER BY rowid LIMIT {LISTED_MAX}))
         FROM quorlite_conflicts HAVING count(*)>0;"
    )
}

impl<'p> RevertScript<'p> {
    pub(super) fn new(
        preview: &'p Comparison,
        live: &'p FileSchema,
        entry: Option<&'p RevertedEntry>,
        options: &'p RevertOptions,
    ) -> Result<Self, DiffError> {
        let (wanted, seen) = (&preview.new, &preview.old);
        // Views and triggers are enabled so that they can be compiled. None of them runs.
        for FileSchema { connection, .. } in [wanted, seen, live] {
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
        }
        let (derived_columns, indexes, running_triggers) = (Vec::new(), Vec::new(), Vec::new());
        let mut script = Self {
            preview,
            wanted,
            seen,
            live,
            entry,
            options,
            derived_columns,
            indexes,
            running_triggers,
            taken_ids: Vec::new(),
        };
        script.derived_columns = script
            .result()
            .flat_map(|(schema, object)| DerivedColumn::all(schema, object))
            .collect();
        let indexes =
            script.result().map(|(_, object)| object).filter(|object| object.module.is_some());
        script.indexes = indexes.map(|index| (index, script.index_action(index))).collect();
        script.running_triggers = script.find_running_triggers();
        Ok(script)
    }

    /// Returns an object as it exists after the script, and the schema that it comes from.
    pub(super) fn resulting(
        &self,
        kind: &str,
        name: &str,
    ) -> Option<(&'p FileSchema, &'p SchemaObject)> {
        let schema = if self.preview.replaces(kind, name) { self.wanted } else { self.live };
        Some((schema, schema.find(kind, name)?))
    }

    /// Returns all objects that exist after the script, each with the schema that it comes from.
    pub(super) fn result(
        &self,
    ) -> impl Iterator<Item = (&'p FileSchema, &'p SchemaObject)> + use<'p> {
        let Self { preview, wanted, live, .. } = *self;
        let is_replaced =
            move |object: &&SchemaObject| preview.replaces(&object.kind, &object.name);
        let back = wanted.objects.iter().filter(is_replaced).map(move |object| (wanted, object));
        back.chain(
            live.objects
                .iter()
                .filter(move |object| !is_replaced(object))
                .map(move |object| (live, object)),
        )
    }

    /// Returns the table or view with this name as it exists after the script.
    pub(super) fn relation(&self, name: &str) -> Option<(&'p FileSchema, &'p SchemaObject)> {
        self.resulting("table", name).or_else(|| self.resulting("view", name))
    }

    /// Returns the comment that begins the script and identifies it in the history. A later revert
    /// reads it to find out whether the entry was reverted completely.
    pub(super) fn comment(entry: Option<&RevertedEntry>, options: &RevertOptions) -> String {
        let Some(target) = entry.map(RevertedEntry::target) else {
            return RESTORE_COMMENT.to_owned();
        };
        let request = target.request.map(|number| format!("request {number} ")).unwrap_or_default();
        let is_partial = options.skip_rows || options.keep_columns || options.keep_computed;
        let ids = if options.new_ids { "with new ids " } else { "" };
        let part = if is_partial { "in part " } else { "" };
        let has_ended = entry.is_some_and(|entry| entry.hidden.has_ended_rows());
        let ended = if has_ended { RevertTarget::EXCEPT_DELETED } else { "" };
        let has_conflicts =
            options.excludes_rows || entry.is_some_and(|entry| !entry.hidden.uncertain.is_empty());
        let file = if options.conflicts && has_conflicts { RevertTarget::WITH_FILE } else { "" };
        format!("{REVERT_COMMENT}{} {request}{part}{ids}{file}{ended}*/", target.numbers())
    }

    /// Returns the text that begins the script. It ends inside the aborting trigger, so that a dry
    /// run can append statements that run just before the script fails.
    pub(super) fn beginning(&self) -> String {
        format!("{}\n{BEGINNING}", Self::comment(self.entry, self.options))
    }

    pub(super) fn write(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let schema = format!("{SCHEMA} AND {}", crate::engine::db::keys::user_objects_sql());
        let seen =
            self.live.connection.query_row(&schema, [], |row| row.get_ref(0).map(literal_of))?;
        writeln!(
            out,
            "{}SELECT RAISE(ABORT, new.why); END;\n{}",
            self.beginning(),
            suspects::CREATE
        )?;
        writeln!(
            out,
            "INSERT INTO quorlite_refusals SELECT '{OUTDATED}' WHERE ({schema}) IS NOT {seen};"
        )?;
        self.renumber(out)?;
        self.record_existing_orphans(out)?;
        if let Some(entry) = self.entry {
            let test = if entry.later.is_reverted { "1" } else { "0" };
            let target = entry.target();
            let what = if target.is_range() { "all or a part of it" } else { "it" };
            refuse(&target.to_string(), &format!("{what} {ALREADY_REVERTED}"), test, out)?;
            self.refuse_reverted_values(entry, out)?;
            self.refuse_stale_data(out)?;
            writeln!(out, "{}", recount::CREATE)?;
        }
        self.refuse_new_parents(out)?;
        self.check_indexes(out)?;
        let rule_checks = self.stage_rules(out)?;
        for kind in ["trigger", "view", "index"] {
            for object in self
                .live
                .objects
                .iter()
                .filter(|object| object.kind == kind && self.recreates(object))
            {
                writeln!(out, "DROP {kind} main.{};", quote_name(&object.name))?;
            }
        }
        self.running_triggers.iter().try_for_each(|(_, sql)| writeln!(out, "{sql};"))?;
        self.write_tables(out)?;
        for (trigger, _) in &self.running_triggers {
            writeln!(out, "DROP TRIGGER main.{};", quote_name(&trigger.name))?;
        }
        self.refuse_new_children(out)?;
        self.refuse_orphans(out)?;
        for (pragma, Number { old, new }) in &self.preview.pragmas {
            writeln!(
                out,
                "INSERT INTO quorlite_conflicts SELECT '{pragma}',NULL,'it has been changed'
                   FROM pragma_{pragma} WHERE {pragma}<>{old};
                 PRAGMA {pragma}={new};"
            )?;
        }
        fail_on_conflicts(out)?;
        self.write_dependents(out)?;
        // A rule may need the indexes and the views.
        out.write_all(rule_checks.as_bytes())?;
        self.rebuild_indexes(out)?;
        fail_on_conflicts(out)?;
        Ok(writeln!(out, "COMMIT;")?)
    }

    /// Whether the script drops an index, view or trigger, and recreates it if it should exist
    /// afterwards.
    fn recreates(&self, object: &SchemaObject) -> bool {
        let (plan, owner) = (self.preview, &object.owner);
        // A restored trigger must get its old position among the table's other triggers, so those
        // are recreated too.
        let is_restored = |object: &SchemaObject| {
            object.kind == "trigger"
                && object.owner == *owner
                && plan.replaces("trigger", &object.name)
        };
        plan.replaces(&object.kind, &object.name)
            || plan.replaces("table", owner)
            || plan.replaces("view", owner)
            || (object.kind == "trigger" && plan.find("table", owner).is_some())
            || (object.kind == "trigger" && self.wanted.objects.iter().any(is_restored))
    }

    fn write_tables(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        // Source tables come first, because a reinserted row already has the backup's sums and no
        // trigger may add to it.
        let mut tables: Vec<_> = self.preview.tables().collect();
        tables.sort_by_cached_key(|table| {
            self.preview.feeders(&table.name.to_ascii_lowercase()).len()
        });
        for (number, table) in tables.into_iter().enumerate() {
            let (prefix, name) = (format!("quorlite_{number}"), literal_of(table.name.as_str()));
            let has_counter = |object: Option<&SchemaObject>| {
                object.is_some_and(|table| table.has_word("autoincrement"))
            };
            let sequence_row =
                format!("FROM main.sqlite_sequence WHERE name={name} COLLATE NOCASE");
            // Dropping the table deletes its AUTOINCREMENT counter, which must never decrease.
            let counter = self.wanted.counter(&table.name)?;
            writeln!(out, "CREATE TEMP TABLE {prefix}_counter AS SELECT {counter} seq;")?;
            let save = format!("INSERT INTO {prefix}_counter SELECT seq {sequence_row};");
            if has_counter(self.live.find("table", &table.name)) {
                writeln!(out, "{save}")?;
            }
            let mut work =
                TableScript { script: self, table: &table.name, prefix: prefix.clone(), out };
            if table.change() == Change::Changed { work.in_place() } else { work.recreate() }
                .map_err(|error| error.in_table(&table.name))?;
            if has_counter(self.resulting("table", &table.name).map(|(_, object)| object)) {
                writeln!(
                    out,
                    "{save} DELETE {sequence_row};
                     INSERT INTO main.sqlite_sequence SELECT {name},max(seq) FROM {prefix}_counter
                       HAVING max(seq)>0;"
                )?;
            }
        }
        Ok(())
    }

    /// Writes the statements that recreate the indexes, views and triggers.
    fn write_dependents(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let position = |schema: &FileSchema, object: &SchemaObject| {
            schema.objects.iter().position(|old| old.kind == object.kind && old.sql == object.sql)
        };
        // The firing order of triggers depends on the order of their creation. A trigger that is
        // out of its old order was created since, and so were all that follow it.
        let (mut last, mut objects) = (BTreeMap::new(), Vec::new());
        for (_, object) in
            self.result().filter(|(_, object)| object.kind != "table" && self.recreates(object))
        {
            let mut rank = position(self.wanted, object);
            if !self.preview.replaces(&object.kind, &object.name) {
                let last = last.entry((&object.kind, &object.owner)).or_insert(0);
                *last = position(self.seen, object).filter(|at| at >= last).unwrap_or(usize::MAX);
                if *last == usize::MAX {
                    rank = None;
                }
            }
            objects.push((rank.unwrap_or(usize::MAX), object));
        }
        objects.sort_by_cached_key(|(rank, _)| *rank);
        for kind in ["index", "view", "trigger"] {
            for (_, object) in objects.iter().filter(|(_, object)| object.kind == kind) {
                writeln!(out, "{};", object.sql)?;
            }
        }
        Ok(())
    }
}
