//! Puts the statements of a revert or of a restore of tables in order.
//!
//! The order is: check the schema; drop triggers, views and indexes; change the tables; fail if
//! anything conflicts; create indexes, views and triggers; rebuild full-text indexes.

use std::collections::BTreeMap;
use std::io::{self, Write};

use rusqlite::config::DbConfig;

use super::derived::DerivedColumn;
use super::error::{CONFLICTS, LISTED_MAX, OUTDATED, TAKEN_BACK};
use super::indexes::IndexAction;
use super::later_rows::ReusedParents;
use super::recount;
use super::reverted_entry::RevertedEntry;
use super::rows::TableScript;
use super::suspects;
use super::taken_ids::TakenIds;
use super::target::RevertTarget;
use crate::compare::schema::{FileSchema, SchemaObject};
use crate::compare::{Change, Comparison, DiffError, Number};
use crate::db::dump::literal::{literal_of, quote_name};
use crate::db::part::{RESTORE_COMMENT, REVERT_COMMENT};
use crate::util::sort;

/// Characters shown of a row's key. It is enough for a UUID or an email address.
pub(super) const LABEL_CHARACTERS_MAX: usize = 60;

/// Only a trigger can raise an error in SQL. A row keeps the first conflict that is found for it.
const BEGINNING: &str = "\
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TEMP TABLE quorlite_conflicts(name, label, why, UNIQUE(name, label));
CREATE TEMP TABLE quorlite_refusals(why);
CREATE TEMP TRIGGER quorlite_refuse BEFORE INSERT ON quorlite_refusals
  BEGIN ";

/// Every definition. SQLite's own tables come and go with ANALYZE.
const SCHEMA: &str = "SELECT group_concat(sql, ';' ORDER BY sql) FROM main.sqlite_schema \
    WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";

/// What the user has decided. The states cannot show these things.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevertOptions {
    /// No key was reused, so a row that differs is the same row.
    pub(crate) same_rows: bool,
    /// The same, for these tables only.
    pub(crate) trusted: Vec<String>,
    /// For a restore: the only keys of these parents that were reused, as the node has found.
    pub(crate) reused: ReusedParents,
    /// Equal names mean the same table and column.
    pub(crate) same_columns: bool,
    /// A column that was set again keeps its value.
    pub(crate) keep_columns: bool,
    /// So does one whose later value may follow from the wrong one. The user will correct it.
    pub(crate) keep_computed: bool,
    /// A row that the entry updated, and that still conflicts, stays as it is. A conflict in a row
    /// that it inserted or deleted refuses all the same.
    pub(crate) skip_rows: bool,
    /// The user will repeat the later statements whose effect the revert may undo.
    pub(crate) skip_statements: bool,
    /// A column is set back even if a later statement has given it the entry's value again.
    pub(crate) reset_columns: bool,
    /// A newer row that has taken the id of a deleted one gets a free id, with its children.
    pub(crate) new_ids: bool,
    /// A row that the entry inserted goes even if it was edited since.
    pub(crate) drop_edits: bool,
    /// The rows in doubt stay, and go into a file.
    pub(crate) conflicts: bool,
    /// The target belongs to a command that is reverted as a whole. Later requests of that command
    /// which changed nothing are then no later writes that must stay in effect.
    pub(crate) whole_command: bool,
    /// Not the user's choice: some rows do stay.
    pub(crate) leaves_rows: bool,
    /// Not the user's choice: no trigger may spare the rebuild of a full-text index. With one, a row
    /// that a constraint refuses would end the script instead of being listed.
    pub(crate) rebuilds_indexes: bool,
    /// Not the user's choice: why a table that triggers keep differs from the file of a
    /// restore. Only the first plan can tell, because later ones read a patched file.
    pub(crate) explained: BTreeMap<String, SumDifference>,
}

/// Why a table that triggers keep differs from the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SumDifference {
    /// The triggers account for all of it.
    FromTriggers,
    /// The triggers have fired, and other statements have changed the sums too.
    AlsoChangedDirectly,
    /// The rows that come back might count twice.
    Unexplained,
}

impl RevertOptions {
    /// The names of those that decide doubts and are set, as parameters have them.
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

/// A plan, and the schema that its script is written for.
pub(super) struct RevertScript<'p> {
    pub(super) preview: &'p Comparison,
    /// For a revert, each of these two has the other attached as `other`.
    pub(super) wanted: &'p FileSchema,
    pub(super) seen: &'p FileSchema,
    pub(super) live: &'p FileSchema,
    /// `None` for a restore.
    pub(super) entry: Option<&'p RevertedEntry>,
    pub(super) options: &'p RevertOptions,
    /// What the triggers maintain that exist after the script.
    pub(super) derived_columns: Vec<DerivedColumn<'p>>,
    /// The virtual tables that exist afterwards.
    pub(super) indexes: Vec<(&'p SchemaObject, IndexAction)>,
    /// The triggers that run during the script, each with its shortened definition.
    pub(super) running_triggers: Vec<(&'p SchemaObject, String)>,
    /// The newer rows that get other ids first.
    pub(super) taken_ids: Vec<TakenIds>,
}

/// Records a conflict of a whole table or trigger, if `test` holds.
pub(super) fn refuse(name: &str, why: &str, test: &str, out: &mut dyn Write) -> io::Result<()> {
    let (name, why) = (literal_of(name), literal_of(why));
    writeln!(
        out,
        "INSERT INTO quorlite_conflicts SELECT {name},NULL,{why} WHERE ({test})
           AND NOT EXISTS(SELECT 1 FROM quorlite_conflicts WHERE name={name} AND why={why});"
    )
}

/// Fails if anything conflicts.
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
        // Views and triggers are on so that they can be compiled. None of them runs.
        for FileSchema { connection, .. } in [wanted, seen, live] {
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
        }
        let (derived_columns, indexes, running_triggers) = (Vec::new(), Vec::new(), Vec::new());
        let mut own = Self {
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
        own.derived_columns =
            own.result().flat_map(|(schema, one)| DerivedColumn::all(schema, one)).collect();
        let indexes = own.result().map(|(_, one)| one).filter(|one| one.module.is_some());
        own.indexes = indexes.map(|index| (index, own.index_action(index))).collect();
        own.running_triggers = own.find_running_triggers();
        Ok(own)
    }

    /// The schema from which the result has this element, and the element.
    pub(super) fn resulting(
        &self,
        kind: &str,
        name: &str,
    ) -> Option<(&'p FileSchema, &'p SchemaObject)> {
        let schema = if self.preview.replaces(kind, name) { self.wanted } else { self.live };
        Some((schema, schema.find(kind, name)?))
    }

    /// The elements that exist after the script.
    pub(super) fn result(
        &self,
    ) -> impl Iterator<Item = (&'p FileSchema, &'p SchemaObject)> + use<'p> {
        let Self { preview, wanted, live, .. } = *self;
        let is_replaced = move |one: &&SchemaObject| preview.replaces(&one.kind, &one.name);
        let back = wanted.objects.iter().filter(is_replaced).map(move |one| (wanted, one));
        back.chain(
            live.objects.iter().filter(move |one| !is_replaced(one)).map(move |one| (live, one)),
        )
    }

    /// The table or view of the result with this name.
    pub(super) fn relation(&self, name: &str) -> Option<(&'p FileSchema, &'p SchemaObject)> {
        self.resulting("table", name).or_else(|| self.resulting("view", name))
    }

    /// Begins the script, so that the history shows it. A later revert must know whether all that
    /// the entry did is gone.
    pub(super) fn comment(entry: Option<&RevertedEntry>, options: &RevertOptions) -> String {
        let Some(target) = entry.map(RevertedEntry::target) else {
            return RESTORE_COMMENT.to_owned();
        };
        let request = target.request.map(|it| format!("request {it} ")).unwrap_or_default();
        let is_partial = options.skip_rows || options.keep_columns || options.keep_computed;
        let ids = if options.new_ids { "with new ids " } else { "" };
        let part = if is_partial { "in part " } else { "" };
        let has_ended = entry.is_some_and(|entry| entry.hidden.has_ended_rows());
        let ended = if has_ended { RevertTarget::EXCEPT_DELETED } else { "" };
        let has_doubts =
            options.leaves_rows || entry.is_some_and(|it| !it.hidden.uncertain.is_empty());
        let file = if options.conflicts && has_doubts { RevertTarget::WITH_FILE } else { "" };
        format!("{REVERT_COMMENT}{} {request}{part}{ids}{file}{ended}*/", target.numbers())
    }

    /// The text that begins the script. A rehearsal puts statements behind it, which then run just
    /// before the script fails.
    pub(super) fn beginning(&self) -> String {
        format!("{}\n{BEGINNING}", Self::comment(self.entry, self.options))
    }

    pub(super) fn write(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let schema = format!("{SCHEMA} AND {}", crate::db::keys::is_of_user_sql());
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
            refuse(&target.to_string(), &format!("{what} {TAKEN_BACK}"), test, out)?;
            self.refuse_reverted_values(entry, out)?;
            self.refuse_stale_data(out)?;
            writeln!(out, "{}", recount::CREATE)?;
        }
        self.refuse_new_parents(out)?;
        self.check_indexes(out)?;
        let rule_checks = self.stage_rules(out)?;
        for kind in ["trigger", "view", "index"] {
            for one in
                self.live.objects.iter().filter(|one| one.kind == kind && self.recreates(one))
            {
                writeln!(out, "DROP {kind} main.{};", quote_name(&one.name))?;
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

    /// Whether the script drops an index, view or trigger, and creates it if the result has it.
    fn recreates(&self, object: &SchemaObject) -> bool {
        let (plan, owner) = (self.preview, &object.owner);
        // A trigger that comes back takes its old place among the others.
        let is_back = |one: &SchemaObject| {
            one.kind == "trigger" && one.owner == *owner && plan.replaces("trigger", &one.name)
        };
        plan.replaces(&object.kind, &object.name)
            || plan.replaces("table", owner)
            || plan.replaces("view", owner)
            || (object.kind == "trigger" && plan.find("table", owner).is_some())
            || (object.kind == "trigger" && self.wanted.objects.iter().any(is_back))
    }

    fn write_tables(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        // A row that comes back has the sums of the file already, so no trigger may add to it.
        let mut tables: Vec<_> = self.preview.tables().collect();
        sort::by_key(&mut tables, |it| self.preview.feeders(&it.name.to_ascii_lowercase()).len());
        for (number, table) in tables.into_iter().enumerate() {
            let (prefix, name) = (format!("quorlite_{number}"), literal_of(table.name.as_str()));
            let counts =
                |one: Option<&SchemaObject>| one.is_some_and(|it| it.has_word("autoincrement"));
            let own = format!("FROM main.sqlite_sequence WHERE name={name} COLLATE NOCASE");
            // Dropping the table forgets its counter, which must never fall.
            let counter = self.wanted.counter(&table.name)?;
            writeln!(out, "CREATE TEMP TABLE {prefix}_counter AS SELECT {counter} seq;")?;
            let save = format!("INSERT INTO {prefix}_counter SELECT seq {own};");
            if counts(self.live.find("table", &table.name)) {
                writeln!(out, "{save}")?;
            }
            let mut work =
                TableScript { script: self, table: &table.name, prefix: prefix.clone(), out };
            if table.change() == Change::Changed { work.in_place() } else { work.recreate() }
                .map_err(|error| error.at(&table.name))?;
            if counts(self.resulting("table", &table.name).map(|(_, object)| object)) {
                writeln!(
                    out,
                    "{save} DELETE {own};
                     INSERT INTO main.sqlite_sequence SELECT {name},max(seq) FROM {prefix}_counter
                       HAVING max(seq)>0;"
                )?;
            }
        }
        Ok(())
    }

    fn write_dependents(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let place = |schema: &FileSchema, one: &SchemaObject| {
            schema.objects.iter().position(|old| old.kind == one.kind && old.sql == one.sql)
        };
        // Triggers fire in an order that follows from the order of their creation. One that is out
        // of its old order was created since, and so were all that follow it.
        let (mut last, mut elements) = (BTreeMap::new(), Vec::new());
        for (_, one) in self.result().filter(|(_, one)| one.kind != "table" && self.recreates(one))
        {
            let mut rank = place(self.wanted, one);
            if !self.preview.replaces(&one.kind, &one.name) {
                let last = last.entry((&one.kind, &one.owner)).or_insert(0);
                *last = place(self.seen, one).filter(|at| at >= last).unwrap_or(usize::MAX);
                if *last == usize::MAX {
                    rank = None;
                }
            }
            elements.push((rank.unwrap_or(usize::MAX), one));
        }
        sort::by_key(&mut elements, |(rank, _)| *rank);
        for kind in ["index", "view", "trigger"] {
            for (_, one) in elements.iter().filter(|(_, one)| one.kind == kind) {
                writeln!(out, "{};", one.sql)?;
            }
        }
        Ok(())
    }
}
