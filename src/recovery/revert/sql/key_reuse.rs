//! Detects rows that may be new rows with a reused key, during a revert or a restore of tables.
//!
//! Comparing two states cannot distinguish an updated row from a new row that has taken a deleted
//! row's key. Such a row must not be merged with the old row, nor receive the old row's children.
//! Likewise, a reinserted parent must not adopt the children of a newer row that had its key in the
//! meantime.
//!
//! The history of later writes decides whether a key was reused. Row values are compared only for
//! the keys that the history does not clear, and in a restore from a backup file, which has no
//! history.
//!
//! `wanted` is the state being restored, `seen` is the state that the plan starts from, and `live`
//! is the current database. In the SQL, `s` is a staged row (a copy in a temporary table) and `l`
//! is a live row.

use std::io::{self, Write};

use rusqlite::Statement;
use rusqlite::types::ValueRef;

use super::error::REUSED;
use super::later_rows::{ReusedKeys, is_primary_key};
use super::later_writes::KeyReuse;
use super::orphan_scope::count_stored;
use super::reverted_entry::Assumption;
use super::rows::{TableScript, exists, is_same};
use super::script::RevertScript;
use super::staging::{InsertBatch, StagingTable, TableShape, copy_rows, listed, staged, values};
use super::suspects::RowVersion;
use crate::engine::compare::schema::{
    FileSchema, ForeignKey, KeyPart, SchemaObject, TableMigration,
};
use crate::engine::compare::{DiffError, Purpose, rows};
use crate::engine::db::dump::literal::{literal_of, quote_name};

/// The number of rows with the highest keys that are compared in addition to the entry's rows. An
/// unchanged row shows that no lower key was reused.
const HIGHEST_ROWS_MAX: usize = 100;

const CHANGED: &str = "has changed, or is a new row with a reused key";

const RETURNS: &str = "comes back, and that row may belong to a newer one with its key";
const UNKNOWN: &str = "cannot be compared with the old one, as after a rename";

impl TableScript<'_> {
    /// Returns an SQL condition that holds if `l` may be a different row than the row `s` with the
    /// same key in `stage`. An unchanged row with a higher key rules that out. For a parent, it
    /// does so only if the history shows that SQLite chose the keys.
    pub(super) fn may_be_new(
        &mut self,
        stage: &StagingTable,
        is_parent: bool,
    ) -> Result<String, DiffError> {
        let (RevertScript { seen, live, entry, .. }, shape) = (self.script, &stage.shape);
        let (Some(entry), Some(then), Some(_)) =
            (entry, seen.table(self.table)?, live.find("table", self.table))
        else {
            return Ok("1".to_owned());
        };
        let key: Vec<String> = shape.key.iter().map(|part| part.column.clone()).collect();
        let id = then.key.first().map(|part| part.column.as_str()).or(then.rowid);
        let is_id = then.is_numbered
            && matches!(&key[..], [only] if id.is_some_and(|name| name.eq_ignore_ascii_case(only)));
        let tables = [seen, live].map(|side| side.find("table", self.table).expect("it was read"));
        if is_id
            && tables.iter().all(|table| table.has_word("autoincrement"))
            && live.counter(self.table)? >= seen.counter(self.table)?
        {
            return Ok("0".to_owned());
        }
        let (reuse, list) =
            (entry.later.reuse(tables[1], &key, &[seen, live]), shape.values("s").join(","));
        if reuse != KeyReuse::None
            && is_parent
            && is_primary_key(seen, self.table, &key)
            && entry.rows.has_same_rows(seen, self.table)
        {
            entry.assumed.borrow_mut().push(Assumption::SameRows { table: self.table.to_owned() });
            return Ok("0".to_owned());
        }
        if reuse == KeyReuse::None || is_parent && is_id && reuse == KeyReuse::Highest {
            let (table, key) = (tables[1].clone(), key.clone());
            entry.assumed.borrow_mut().push(Assumption::Keys { table, key, reuse });
        }
        let mut test = if reuse == KeyReuse::None { "0" } else { "1" }.to_owned();
        if is_id && (reuse == KeyReuse::Highest || reuse == KeyReuse::Any && !is_parent) {
            let highest =
                StagingTable::new(format!("{}_highest", stage.name), shape.clone(), self.out)?;
            let (table, id) = (&shape.name, &key[0]);
            let query = format!(
                "SELECT NULL,1,1,0,{list} FROM main.{table} s ORDER BY s.{id} DESC LIMIT {HIGHEST_ROWS_MAX}"
            );
            copy_rows(seen, &query, &highest.name, self.out)?;
            let (id, stays) =
                (shape.key_of(&stage.values()).concat(), exists(stage, &is_same(stage)));
            test = format!(
                "coalesce({id}>(SELECT max({id}) FROM (SELECT * FROM {} UNION ALL SELECT * FROM {}) s
                   WHERE {stays}),1)",
                stage.name, highest.name
            );
        }
        Ok(test)
    }

    /// Returns the expression of `ReusedKeys::write` for the staged parents, or `None` unless the
    /// undo log shows their reused keys.
    fn reused_parents(
        &mut self,
        stage: &StagingTable,
        key: &[String],
    ) -> io::Result<Option<String>> {
        let (RevertScript { seen, entry, .. }, table) = (self.script, self.table.to_owned());
        let keys = match entry {
            _ if !is_primary_key(seen, &table, key) => None,
            Some(entry) => entry.rows.reused_keys(seen, &table, "1"),
            None => self.script.options.reused.get(&table.to_ascii_lowercase()).cloned(),
        };
        let Some(keys) = keys else { return Ok(None) };
        let test = keys.write(
            &format!("{}_reused", stage.name),
            &stage.shape.key_of(&stage.values()),
            self.out,
        )?;
        if let Some(entry) = entry {
            entry.assumed.borrow_mut().push(Assumption::ReusedParents { table, keys });
        }
        Ok(Some(test))
    }

    /// Records a conflict for the staged parents that pass `test`, and reports their `children` as
    /// the cause.
    fn refuse_parents(
        &mut self,
        stage: &StagingTable,
        children: (&str, &[String]),
        reason: &str,
        test: &str,
    ) -> io::Result<()> {
        self.refuse_staged(stage, reason, test)?;
        let reason =
            literal_of(format!("its parent in {} may be another row now", self.table).as_str());
        let label = stage.shape.label(&stage.values());
        RowVersion::Old.suspect(
            children,
            &format!("SELECT {label},{reason} FROM {} s WHERE {test}", stage.name),
            self.out,
        )
    }
}

impl RevertScript<'_> {
    /// Checks the parents that the script does not replace: each parent that gets a child back must
    /// be the same row that the child referred to.
    pub(super) fn refuse_new_parents(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        for (number, (child, foreign_key)) in self.foreign_keys()?.iter().enumerate() {
            if self.preview.find("table", child).is_some()
                && !self.preserves_columns(child, &foreign_key.from)
                && self.wanted.has(child, &foreign_key.from)
                && self.live.has(&foreign_key.parent, &foreign_key.to)
                && !self.is_restored(&foreign_key.parent)
            {
                let prefix = format!("quorlite_parents_{number}");
                let mut work =
                    TableScript { script: self, table: &foreign_key.parent, prefix, out };
                self.guard_restored_children(child, foreign_key, &mut work)?;
            }
        }
        Ok(())
    }

    /// Checks the children that the script does not replace: each child whose parent is reinserted
    /// must be unchanged, unless no newer parent has had that key. Must follow the script's changes
    /// to the tables.
    pub(super) fn refuse_new_children(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        for (number, (child, foreign_key)) in self.foreign_keys()?.iter().enumerate() {
            let counts = self.preview.counts(&foreign_key.parent);
            let is_overwritten = self.is_restored(&foreign_key.parent);
            if (counts.added.rows + counts.changed.rows > 0 || is_overwritten)
                && !self.is_restored(child)
                && !self.preserves_columns(&foreign_key.parent, &foreign_key.to)
                && (is_overwritten || self.may_bring_keys_back(foreign_key)?)
            {
                self.guard_live_children(
                    child,
                    foreign_key,
                    &format!("quorlite_children_{number}"),
                    out,
                )?;
            }
        }
        Ok(())
    }

    fn may_bring_keys_back(&self, link: &ForeignKey) -> Result<bool, DiffError> {
        // Without a filter for the changed rows, counting costs as much as the check that it would
        // avoid.
        if self.wanted.changed.get(&link.parent).is_none() {
            return Ok(true);
        }
        let counts = count_stored(self.preview, &link.parent, &link.to)?;
        Ok(counts.is_none_or(|counts| counts.added.rows + counts.changed.rows > 0))
    }

    /// Whether all rows of a table are replaced by those of the wanted state.
    fn is_restored(&self, table: &str) -> bool {
        let (is_whole, table) =
            (self.preview.purpose == Purpose::Restore, self.preview.find("table", table));
        table.is_some_and(|diff| is_whole || diff.old_sql.is_none() || diff.new_sql.is_none())
    }

    /// Returns the foreign keys that exist after the script, each with its child table. Omits the
    /// parents that `--same-rows` covers.
    fn foreign_keys(&self) -> Result<Vec<(&str, ForeignKey)>, DiffError> {
        let mut links = Vec::new();
        for (schema, child) in self.result().filter(|(_, object)| object.kind == "table") {
            for foreign_key in schema.foreign_keys(&child.name)? {
                if let Some((schema, _)) = self.resulting("table", &foreign_key.parent)
                    && !self.options.trusts(&foreign_key.parent)
                    && let Some(to) = schema.key_of(&foreign_key)?
                {
                    links.push((child.name.as_str(), ForeignKey { to, ..foreign_key }));
                }
            }
        }
        Ok(links)
    }

    /// Returns the parent's key and the columns that both states have, or `None` if those cannot
    /// distinguish two rows with the same key.
    fn comparable(
        [then, now]: [&FileSchema; 2],
        foreign_key: &ForeignKey,
    ) -> Result<Option<Vec<String>>, DiffError> {
        let parent = &foreign_key.parent;
        let (Some(old), Some(new)) = (then.table(parent)?, now.table(parent)?) else {
            return Ok(None);
        };
        let sides =
            [then, now].map(|side| (side, side.find("table", parent).expect("it was read")));
        let is_clear = [then, now].iter().all(|side| side.has(parent, &foreign_key.to))
            && !TableMigration::read(sides)?.hides_rows();
        Ok(is_clear.then(|| [foreign_key.to.clone(), old.shared_with(&new)].concat()))
    }

    /// Writes the statements that record a conflict for each live parent that gets a row of `child`
    /// back, but may no longer be the row that this child referred to.
    fn guard_restored_children(
        &self,
        child: &str,
        foreign_key: &ForeignKey,
        work: &mut TableScript<'_>,
    ) -> Result<(), DiffError> {
        let (old, Some(mut new)) = self.preview.pair(child)? else { return Ok(()) };
        let old = if self.seen.has(child, &foreign_key.from) { old } else { None };
        // A row of a backup may be a different row than the live row with the same key.
        match self.preview.purpose {
            Purpose::Restore => {}
            Purpose::Exact => new.columns.clone_from(&foreign_key.from),
            Purpose::Missing => new.columns.clear(),
        }
        let then = if self.entry.is_some() { self.seen } else { self.wanted };
        let columns = Self::comparable([then, self.live], foreign_key)?;
        let shape = |columns: &[String]| TableShape {
            name: quote_name(&foreign_key.parent),
            columns: columns.to_vec(),
            key: foreign_key.to.iter().map(|column| KeyPart::plain(column)).collect(),
            rowid: None,
            changed: None,
        };
        let unknown = work.stage("unknown", &shape(&foreign_key.to))?;
        let known = work.stage("known", &shape(columns.as_ref().unwrap_or(&foreign_key.to)))?;
        let may_be_new = work.may_be_new(&known, true)?;
        if may_be_new == "0" && columns.is_some() {
            return Ok(());
        }
        let mut lookup = columns.map(|columns| lookup(then, foreign_key, &columns)).transpose()?;
        let (mut batches, mut last) = ([unknown.batch(), known.batch()], Vec::new());
        rows::visit(&new, old.as_ref(), &foreign_key.from, |key, _| {
            let text: Vec<String> = key.iter().map(|value| literal_of(*value)).collect();
            if key.contains(&ValueRef::Null) || std::mem::replace(&mut last, text) == last {
                return Ok(());
            }
            let mut matches = lookup.as_mut().map(|lookup| find(lookup, &key)).transpose()?;
            Ok(match matches.as_mut().map(rusqlite::Rows::next).transpose()?.flatten() {
                Some(parent) => batches[1].push_row(ValueRef::Null, &values(parent), work.out),
                None => batches[0].push_row(ValueRef::Null, &key, work.out),
            }?)
        })?;
        batches.into_iter().try_for_each(|batch| batch.finish(work.out))?;
        let mut differs = exists(&known, &format!("NOT {} AND {may_be_new}", is_same(&known)));
        let children = (child, &foreign_key.from[..]);
        if let Some(is_reused) = work.reused_parents(&known, &foreign_key.to)? {
            let reason = format!("a row of {child} would get the wrong parent, because {REUSED}");
            work.refuse_parents(&known, children, &reason, &exists(&known, &is_reused))?;
            differs = format!("NOT {is_reused} AND {differs}");
        }
        work.refuse_parents(&known, children, &conflict_message(child, CHANGED), &differs)?;
        let reason = conflict_message(child, UNKNOWN);
        Ok(work.refuse_parents(&unknown, children, &reason, &exists(&unknown, "1"))?)
    }

    /// Writes the statements that record a conflict for each parent key that the script reinserts
    /// or overwrites, if it has a live child that may belong to a newer parent. `name` is the
    /// prefix for the temporary tables.
    fn guard_live_children(
        &self,
        child: &str,
        foreign_key: &ForeignKey,
        name: &str,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let (ForeignKey { parent, to, .. }, wanted, seen) = (foreign_key, self.wanted, self.seen);
        let overwrites = self.preview.purpose == Purpose::Restore;
        let has_keys = seen.has(parent, to);
        if !wanted.has(parent, to)
            || !has_keys && !overwrites && seen.find("table", parent).is_some()
        {
            return Ok(());
        }
        let borrowed = self.borrowed_parent_keys(foreign_key);
        if borrowed.as_ref().is_some_and(ReusedKeys::is_empty) {
            return Ok(());
        }
        let comparable = Self::comparable([wanted, seen], foreign_key)?;
        let is_incomparable =
            overwrites && comparable.is_none() && seen.find("table", parent).is_some();
        let compared = match comparable {
            Some(columns) if overwrites => columns,
            Some(_) | None => to.clone(),
        };
        let mut lookup = (has_keys && !is_incomparable)
            .then(|| lookup(seen, foreign_key, &compared))
            .transpose()?;
        let shared = self.child_columns(child, foreign_key)?;
        let query = self.select_parents_with_children(child, foreign_key, &compared, &shared);
        let (names, key) = (staged("", shared.len()), staged("", to.len()));
        let (all, key) = (names.join(","), key.join(","));
        writeln!(
            out,
            "CREATE TEMP TABLE {name}({all}); CREATE TEMP TABLE {name}_keys({key},UNIQUE({key}));"
        )?;
        let mut batches = [InsertBatch::new(&format!("{name}_keys")), InsertBatch::new(name)];
        let mut statement = wanted.connection.prepare(&query)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let row = values(row);
            let (parent_values, child) = row.split_at(compared.len());
            let mut matches = lookup
                .as_mut()
                .map(|lookup| find(lookup, &parent_values[..to.len()]))
                .transpose()?;
            let seen_row = matches.as_mut().map(rusqlite::Rows::next).transpose()?.flatten();
            if seen_row.is_none_or(|seen_row| overwrites && values(seen_row) != parent_values) {
                batches[0].push(&parent_values[..to.len()], out)?;
                if !child.is_empty() {
                    batches[1].push(child, out)?;
                }
            }
        }
        batches.into_iter().try_for_each(|batch| batch.finish(out))?;
        if let Some(borrowed) = borrowed {
            let key_columns = staged(&format!("{name}_keys."), to.len());
            let is_borrowed = borrowed.write(&format!("{name}_borrowed"), &key_columns, out)?;
            writeln!(out, "DELETE FROM {name}_keys WHERE {is_borrowed} ISNULL;")?;
        }
        let reason = conflict_message(child, if is_incomparable { UNKNOWN } else { RETURNS });
        Ok(refuse_changed_children((child, foreign_key, &shared), name, &reason, out)?)
    }

    /// Returns the reinserted parent keys that a newer row has *borrowed*, that is, taken and
    /// released again since the entry. A row that still has such a key causes its own conflict.
    /// Returns `None` if the history is inconclusive.
    fn borrowed_parent_keys(&self, foreign_key: &ForeignKey) -> Option<ReusedKeys> {
        let (entry, ForeignKey { parent, to, .. }) = (self.entry?, foreign_key);
        let table = self.seen.find("table", parent).or(self.wanted.find("table", parent))?;
        // The check below considers only the triggers that existed at the time of the entry.
        let is_new = |trigger: &SchemaObject| {
            self.seen.find("trigger", &trigger.name).is_none_or(|old| old.sql != trigger.sql)
        };
        if self.live.triggers_writing_to(&table.owner).any(|trigger| is_new(trigger.object)) {
            return None;
        }
        let keys = entry.borrowed_keys(self.seen, table, to)?;
        entry.assumed.borrow_mut().push(Assumption::Borrowed {
            table: table.clone(),
            key: to.clone(),
            keys: keys.clone(),
        });
        Some(keys)
    }

    /// Returns the columns of the foreign key, followed by the child's columns that exist both
    /// after the script and in the wanted state.
    fn child_columns(
        &self,
        child: &str,
        foreign_key: &ForeignKey,
    ) -> rusqlite::Result<Vec<String>> {
        let (schema, _) = self.resulting("table", child).expect("the link is of one");
        let mut shared = schema.columns(child, "hidden = 0")?;
        shared.retain(|column| self.wanted.has(child, std::slice::from_ref(column)));
        Ok([foreign_key.from.clone(), shared].concat())
    }

    /// Returns the query for the parents in the wanted state, joined with their children if that
    /// state has them.
    fn select_parents_with_children(
        &self,
        child: &str,
        foreign_key: &ForeignKey,
        parent_columns: &[String],
        child_columns: &[String],
    ) -> String {
        let mut list = qualified("p", parent_columns);
        let mut tables = format!("main.{} p", quote_name(&foreign_key.parent));
        if self.wanted.has(child, &foreign_key.from) {
            let (to, from) = (qualified("p", &foreign_key.to), qualified("c", &foreign_key.from));
            list += &format!(",{}", qualified("c", child_columns));
            tables += &format!(" LEFT JOIN main.{} c ON ({to})=({from})", quote_name(child));
        }
        let may_differ = self.wanted.changed.condition(&foreign_key.parent, "p.");
        format!("SELECT {list} FROM {tables} WHERE {may_differ}")
    }
}

/// Records a conflict for each parent in the table `{name}_keys` that has a live child which is
/// missing from the table `name`. The children are compared by `columns`, which begin with the
/// foreign key.
fn refuse_changed_children(
    (child, foreign_key, columns): (&str, &ForeignKey, &[String]),
    name: &str,
    reason: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    let ForeignKey { from, parent, to } = foreign_key;
    let (names, reason) = (staged("", columns.len()), literal_of(reason));
    let parent_name = literal_of(parent.as_str());
    writeln!(
        out,
        "WITH quorlite_newer({}) AS (SELECT {} FROM main.{} c
           WHERE ({}) IN {name}_keys EXCEPT SELECT * FROM {name})
         INSERT OR IGNORE INTO quorlite_conflicts SELECT {parent_name},{},{reason} FROM quorlite_newer;",
        names.join(","),
        qualified("c", columns),
        quote_name(child),
        qualified("c", from),
        listed(&names[..to.len()]),
    )?;
    let query = format!(
        "SELECT label,why FROM quorlite_conflicts WHERE why={reason} AND name={parent_name}"
    );
    RowVersion::Old.suspect((parent, to), &query, out)
}

fn qualified(alias: &str, columns: &[String]) -> String {
    columns.iter().map(|column| format!("{alias}.{column}")).collect::<Vec<_>>().join(",")
}

fn conflict_message(child: &str, reason: &str) -> String {
    format!(
        "a row of {child} may get the wrong parent, because this one {reason}; if no key was reused, \
         give --same-rows"
    )
}

/// Prepares a query that selects `columns` from the parent with a given key.
fn lookup<'s>(
    schema: &'s FileSchema,
    foreign_key: &ForeignKey,
    columns: &[String],
) -> rusqlite::Result<Statement<'s>> {
    let (list, to, placeholders) =
        (columns.join(","), foreign_key.to.join(","), vec!["?"; foreign_key.to.len()].join(","));
    let parent = quote_name(&foreign_key.parent);
    schema
        .connection
        .prepare(&format!("SELECT {list} FROM main.{parent} WHERE ({to})=({placeholders})"))
}

fn find<'s>(
    lookup: &'s mut Statement<'_>,
    key: &[ValueRef<'_>],
) -> rusqlite::Result<rusqlite::Rows<'s>> {
    lookup.query(rusqlite::params_from_iter(key))
}
