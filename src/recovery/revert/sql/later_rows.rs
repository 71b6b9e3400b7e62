//! Finds the keys that have been reused by other rows, from the rows that each later entry changed.
//!
//! A revert must not confuse a new row with a deleted row that had the same key. The undo log
//! provides the historical state between any two entries, so comparing consecutive states shows
//! when a key was freed and taken. Within one entry, however, a replaced row looks like an updated
//! row, and only the statements of that entry can then decide. A key is *borrowed* if a newer row
//! took it and released it again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use rusqlite::OptionalExtension as _;
use serde::{Deserialize, Serialize};

use super::counted_deletes::without_counted_deletes;
use super::later_writes::{KeyReuse, LaterWrites};
use super::staging::{staged, values};
use super::target::RevertTarget;
use crate::common::memory;
use crate::engine::compare;
use crate::engine::compare::changed_rows::{Presence, RowFinder, RowKey, TableRows};
use crate::engine::compare::schema::{FileSchema, TableInfo};
use crate::engine::db::class::StatementClass;
use crate::engine::db::dump::literal::literal_of;
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::lexer;
use crate::engine::db::splitter::Splitter;
use crate::engine::db::state_pages::StatePages;
use crate::engine::db::undo_log::{UndoKind, UndoReader, UndoStep};
use crate::engine::db::virtual_file::VirtualDatabase;

/// The memory limit for the inserted and deleted rows of one table, enough for about 250,000.
const BYTES_MAX: usize = 16 << 20;

/// The memory that one such row takes in a map, without the values of its key.
const ROW_BYTES: usize = 64;

/// The maximum length of [`TableHistory::losses`], which then takes 256 KB.
const LOSSES_MAX: usize = 16_384;

/// The maximum number of states opened to look up the keys of deleted rows. Each takes about a
/// millisecond.
const STATES_MAX: usize = 1000;

/// What the entries in `(after, up_to]` have done to rows. Each table is read on first use.
///
/// Queries return `None` for anything that the undo log cannot show. The caller then relies on the
/// statements alone, which leads to more refusals.
#[derive(Default)]
pub(super) struct LaterRows {
    pub(super) undo_log: Option<UndoReader>,
    pub(super) after: u64,
    pub(super) up_to: u64,
    /// Ranges of entries without lasting effect. Each begins with a restore of the whole database
    /// and ends with the restore that reversed it.
    pub(super) undone: Vec<RangeInclusive<u64>>,
    /// The tables read so far, by lower-case name. `None` if the undo log cannot show a table's
    /// history.
    tables: RefCell<BTreeMap<String, Option<TableHistory>>>,
}

/// What the entries in `(after, up_to]` have done to the rows of one table.
#[derive(Default)]
struct TableHistory {
    after: u64,
    /// The last entry that was read.
    up_to: u64,
    rows: BTreeMap<RowKey, RowFate>,
    /// The estimated memory use of `rows`.
    bytes: usize,
    has_updates: bool,
    /// Whether an entry has changed any trigger of the database.
    has_other_triggers: bool,
    /// If the key is not the row id: pairs of an entry and a row id that it freed or may have
    /// replaced.
    losses: Vec<(u64, i64)>,
    /// Whether a row may have been inserted and deleted unrecorded, either within one entry or
    /// beyond [`LOSSES_MAX`].
    may_hide_rows: bool,
}

#[derive(Default)]
struct RowFate {
    /// Whether an entry deleted a row with this key.
    is_freed: bool,
    /// Whether an entry inserted a row with this key, or may have replaced one.
    is_taken: bool,
    /// Whether a change that looks like an update may have been a deletion and an insertion.
    may_be_replaced: bool,
}

/// Primary keys as SQL literals, each with whether its old row was certainly deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReusedKeys(BTreeSet<(Vec<String>, bool)>);

/// The reused keys by lower-case table name.
pub(crate) type ReusedParents = BTreeMap<String, ReusedKeys>;

/// Returns those of `tables` and of their parents in which no key was reused between two states, so
/// that `--same-rows` is safe. Also returns the reused keys of the other parents, where known.
pub(crate) fn tables_with_same_rows(
    undo_log: &UndoReader,
    (after, up_to): (u64, u64),
    tables: &[String],
) -> Option<(BTreeSet<String>, ReusedParents)> {
    let (then, up_to) =
        (open_state(undo_log.state(after).ok()?)?, up_to.min(undo_log.newest().entry));
    let requested: BTreeSet<_> = tables.iter().map(|name| name.to_ascii_lowercase()).collect();
    let (mut same_rows, mut with_other_key) = (requested.clone(), BTreeSet::new());
    for schema in [&then, &open_state(undo_log.state(up_to).ok()?)?] {
        for child in schema.objects.iter().filter(|object| object.kind == "table") {
            for link in schema.foreign_keys(&child.name).ok()? {
                let parent = link.parent.to_ascii_lowercase();
                if !link.to.is_empty() && !is_primary_key(schema, &parent, &link.to) {
                    with_other_key.insert(parent);
                } else if requested.contains(&child.owner) {
                    same_rows.insert(parent);
                }
            }
        }
    }
    let mut reused = ReusedParents::new();
    same_rows.retain(|name| !with_other_key.contains(name));
    same_rows.retain(|name| {
        let rows =
            LaterRows { undo_log: Some(undo_log.clone()), after, up_to, ..LaterRows::default() };
        let is_same = rows.has_same_rows(&then, name);
        if !is_same && !requested.contains(name) {
            reused.extend(rows.reused_keys(&then, name, "1").map(|keys| (name.clone(), keys)));
        }
        is_same
    });
    Some((same_rows, reused))
}

/// Whether an entry changed rows of `table`, whose name is in lower case. `None` if the undo log
/// cannot show that.
pub(super) fn has_changed(undo_log: &UndoReader, entry: u64, table: &str) -> Option<bool> {
    let step = undo_log.walk(entry.checked_sub(1)?, entry).ok()?.next()?.ok()?;
    let (states, pages) = ([&step.after, &step.before], BTreeSet::from_iter(step.pages?));
    let changed =
        RowFinder::default().compare(states, &pages, &|table_name| table_name == table).ok()?;
    Some(!matches!(changed.for_table(table), TableRows::Only(rows) if rows.is_empty()))
}

/// Whether the quoted `columns` are exactly the primary key of `table`.
pub(super) fn is_primary_key(schema: &FileSchema, table: &str, columns: &[String]) -> bool {
    schema
        .columns(table, "pk")
        .is_ok_and(|key| key.concat().eq_ignore_ascii_case(&columns.concat()))
}

#[expect(clippy::unnecessary_wraps, reason = "rusqlite expects this signature")]
fn literals(row: &rusqlite::Row<'_>) -> rusqlite::Result<Vec<String>> {
    Ok(values(row).into_iter().map(literal_of).collect())
}

/// Whether one entry may have given a key to a row, used it, and released it again, which requires
/// several statements or a trigger. `has_feeders` is true if any trigger writes to the table.
fn may_borrow_key(
    changes: &[LoggedStatement],
    schema: &FileSchema,
    (name, key): (&str, &[String]),
    has_feeders: bool,
) -> bool {
    // The script of a revert or a restore writes only the rows that remain.
    if changes.iter().all(|change| change.script_comment().is_some()) {
        return false;
    }
    let writes = LaterWrites::for_entry(changes);
    let reuse = |table| writes.reuse(table, key, &[schema]);
    let statements = || changes.iter().flat_map(|change| Splitter::pieces(&change.sql)).count();
    (has_feeders || !writes.is_complete || writes.has_written(name) && statements() > 1)
        && schema.find("table", name).map(reuse) != Some(KeyReuse::None)
}

pub(super) fn open_state(pages: Arc<dyn StatePages>) -> Option<FileSchema> {
    compare::open(VirtualDatabase::read_only(pages).path()).ok()
}

impl LaterRows {
    /// Whether no key of the state `then` was reused. In a table without a key, no row may have
    /// been updated.
    pub(super) fn has_same_rows(&self, then: &FileSchema, name: &str) -> bool {
        let answer = self.with_history(then, name, |table, history| {
            if table.key.is_empty() {
                return Some(!history.has_updates);
            }
            Some(self.reused(table, history, "1")?.is_empty())
        });
        answer == Some(true)
    }

    /// Returns the reused keys among the rows `s` of the state `then` that pass the SQL condition
    /// `filter`.
    pub(super) fn reused_keys(
        &self,
        then: &FileSchema,
        name: &str,
        filter: &str,
    ) -> Option<ReusedKeys> {
        self.with_history(then, name, |table, history| {
            // The caller evaluates values using only the triggers that it knows.
            if table.key.is_empty() || history.has_other_triggers {
                return None;
            }
            self.reused(table, history, filter)
        })
    }

    /// Returns the borrowed keys among those that are missing from the state `then` but present in
    /// the state attached to it as `other`.
    pub(super) fn borrowed_keys(&self, then: &FileSchema, name: &str) -> Option<ReusedKeys> {
        self.with_history(then, name, |table, history| {
            if table.key.is_empty() || history.has_other_triggers || history.may_hide_rows {
                return None;
            }
            let key = table.key.iter().map(|part| format!("{}{}", part.column, part.collate));
            let (key, name) = (key.collect::<Vec<_>>().join(","), &table.name);
            let mut borrowed = ReusedKeys::default();
            for lost in self.lost_keys(table, history, &key)? {
                let has_key = format!("({key})=({})", lost.join(","));
                let sql = format!(
                    "SELECT {key} FROM other.{name}
                     WHERE {has_key} AND NOT EXISTS(SELECT 1 FROM main.{name} WHERE {has_key})"
                );
                let old = table.connection.query_row(&sql, [], literals).optional().ok()?;
                borrowed.0.extend(old.map(|old| (old, true)));
            }
            Some(borrowed)
        })
    }

    /// Returns the values of `key` that newer rows have released, or may have released, as SQL
    /// literals.
    fn lost_keys(
        &self,
        table: &TableInfo<'_>,
        history: &TableHistory,
        key: &str,
    ) -> Option<BTreeSet<Vec<String>>> {
        let mut keys = BTreeSet::new();
        for (row, fate) in &history.rows {
            if !fate.is_taken || !(fate.is_freed || fate.may_be_replaced) {
                continue;
            }
            match row {
                RowKey::Rowid(id) if table.is_numbered => keys.insert(vec![id.to_string()]),
                RowKey::Rowid(_) => continue,
                RowKey::Primary(literals) => keys.insert(literals.clone()),
            };
        }
        // A row id does not show the key, so it is looked up in the state before the entry.
        let is_newer = |(_, id): &&(u64, i64)| {
            history.rows.get(&RowKey::Rowid(*id)).is_some_and(|fate| fate.is_taken)
        };
        let losses: Vec<_> = history.losses.iter().filter(is_newer).collect();
        for (number, rows) in losses.chunk_by(|first, other| first.0 == other.0).enumerate() {
            let undo_log = self.undo_log.as_ref().filter(|_| number < STATES_MAX)?;
            let before = open_state(undo_log.state(rows[0].0 - 1).ok()?)?;
            let sql = format!("SELECT {key} FROM main.{} WHERE {}=?", table.name, table.rowid?);
            for (_, id) in rows {
                keys.insert(before.connection.query_row(&sql, [id], literals).ok()?);
            }
        }
        Some(keys)
    }

    /// Calls `answer` with the table's history, after reading any entries that are new since the
    /// last call for this table.
    fn with_history<T>(
        &self,
        then: &FileSchema,
        name: &str,
        answer: impl FnOnce(&TableInfo<'_>, &TableHistory) -> Option<T>,
    ) -> Option<T> {
        let (undo_log, name) = (self.undo_log.as_ref()?, name.to_ascii_lowercase());
        let (table, mut tables) = (then.table(&name).ok()??, self.tables.borrow_mut());
        let empty =
            TableHistory { after: self.after, up_to: self.after, ..TableHistory::default() };
        let cached = tables.entry(name.clone()).or_insert(Some(empty));
        let mut history = cached.take()?;
        if history.up_to < self.up_to {
            history.read(undo_log, self, &name, &table)?;
        }
        answer(&table, cached.insert(history))
    }

    fn reused(
        &self,
        table: &TableInfo<'_>,
        history: &TableHistory,
        filter: &str,
    ) -> Option<ReusedKeys> {
        let now = open_state(self.undo_log.as_ref()?.state(self.up_to).ok()?)?;
        let key = table.key.iter().map(|part| format!("s.{}{}", part.column, part.collate));
        let key = key.collect::<Vec<_>>().join(",");
        let select = format!("SELECT {key} FROM main.{} s WHERE", table.name);
        let by_key = |literals: &[String]| format!("{select} ({key})=({})", literals.join(","));
        let id = table.rowid.unwrap_or(&table.key[0].column);
        let by_id = format!("{select} s.{id}=? AND {filter}");
        let mut by_id = table.connection.prepare(&by_id).ok()?;
        // Unless the key is the row id, a row that was inserted and deleted again may have had any
        // key.
        let has_transient_rows = history.rows.values().any(|fate| fate.is_taken && fate.is_freed);
        let mut reused = ReusedKeys::default();
        for (row, fate) in &history.rows {
            let old = match row {
                RowKey::Rowid(_) if table.rowid.is_none() && !table.is_numbered => return None,
                RowKey::Rowid(id) => by_id.query_row([id], literals),
                RowKey::Primary(key) => {
                    let sql = format!("{} AND {filter}", by_key(key));
                    table.connection.query_row(&sql, [], literals)
                }
            };
            let Some(old) = old.optional().ok()? else { continue };
            let is_reused = if table.is_numbered {
                fate.is_taken
            } else {
                has_transient_rows || now.connection.prepare(&by_key(&old)).ok()?.exists([]).ok()?
            };
            if is_reused {
                reused.0.insert((old, table.is_numbered && !fate.may_be_replaced));
            }
        }
        Some(reused)
    }
}

impl TableHistory {
    /// Adds the entries that have not been read yet. Returns `None` if the undo log cannot show
    /// what they did, or if the memory limit is exceeded.
    fn read(
        &mut self,
        undo_log: &UndoReader,
        &LaterRows { up_to, ref undone, .. }: &LaterRows,
        name: &str,
        table: &TableInfo<'_>,
    ) -> Option<()> {
        let (mut finder, mut schema) =
            (RowFinder::default(), open_state(undo_log.state(up_to).ok()?)?);
        let key: Vec<_> = table.key.iter().map(|part| part.column.clone()).collect();
        let has_feeders = schema.triggers_writing_to(name).next().is_some();
        for step in undo_log.walk(self.up_to, up_to).ok()? {
            let UndoStep { entry, pages, before, after } = step.ok()?;
            if matches!(entry.kind, UndoKind::Unchanged)
                || undone.iter().any(|range| range.contains(&entry.id.index))
            {
                continue;
            }
            let pages = BTreeSet::from_iter(pages?);
            let changed =
                finder.compare([&after, &before], &pages, &|table_name| table_name == name).ok()?;
            if changed.is_schema_changed {
                let newer = std::mem::replace(&mut schema, open_state(before)?);
                let [old, new] = [&schema, &newer]
                    .map(|state| state.triggers().map(|trigger| &trigger.object.sql));
                self.has_other_triggers |= !old.eq(new);
            }
            let changes = entry.requests().concat();
            self.may_hide_rows =
                self.may_hide_rows || may_borrow_key(&changes, &schema, (name, &key), has_feeders);
            let effect = || EntryEffect::new(&changes, &schema, name, &key);
            let TableRows::Only(rows) = changed.for_table(name) else {
                match effect() {
                    EntryEffect::AddsColumns => continue,
                    // Any reuse becomes visible in the later entry that takes the freed row id.
                    EntryEffect::AddsNoRow if table.is_numbered && !key.is_empty() => continue,
                    _ => return None,
                }
            };
            let has_updates = rows.iter().any(|row| matches!(row.presence, Presence::Both));
            // Triggers and foreign key actions delete rows that the statement does not count.
            let counts_all = !has_feeders
                && !changed.is_schema_changed
                && schema.find("table", name).is_some_and(|table| !table.has_word("cascade"));
            let keeps_keys = || {
                let lost = rows.iter().filter(|row| matches!(row.presence, Presence::Second));
                without_counted_deletes(&changes, name, lost.count()).is_some_and(|others| {
                    EntryEffect::new(&others, &schema, name, &key) != EntryEffect::MayReplace
                })
            };
            let may_replace = has_updates
                && effect() == EntryEffect::MayReplace
                && !(counts_all && keeps_keys())
                && !self.is_revert_within(&changes);
            self.has_updates |= has_updates;
            for row in rows {
                match row.presence {
                    Presence::First => self.fate(&row.key)?.is_taken = true,
                    Presence::Second => self.fate(&row.key)?.is_freed = true,
                    Presence::Both if may_replace => {
                        let fate = self.fate(&row.key)?;
                        (fate.is_taken, fate.may_be_replaced) = (true, true);
                    }
                    Presence::Both => continue,
                }
                if let RowKey::Rowid(id) = row.key
                    && !table.is_numbered
                    && !matches!(row.presence, Presence::First)
                {
                    self.may_hide_rows |= self.losses.len() == LOSSES_MAX;
                    self.losses.extend((!self.may_hide_rows).then_some((entry.id.index, id)));
                }
            }
        }
        self.up_to = up_to;
        Some(())
    }

    /// Whether `changes` is a complete revert of entries after `self.after`. Such a revert replaces
    /// only the rows that those entries had replaced.
    fn is_revert_within(&self, changes: &[LoggedStatement]) -> bool {
        let [script] = changes else { return false };
        let reverted = RevertTarget::reverted_by(script);
        reverted.is_some_and(|(target, is_partial)| {
            !is_partial && target.request.is_none() && target.first > self.after
        })
    }

    /// Returns the record for `key`, adding it if necessary. Returns `None` once the memory limit
    /// is exceeded.
    fn fate(&mut self, key: &RowKey) -> Option<&mut RowFate> {
        let fate = self.rows.entry(key.clone()).or_insert_with(|| {
            self.bytes += ROW_BYTES;
            if let RowKey::Primary(values) = key {
                self.bytes +=
                    values.iter().map(|value| size_of::<String>() + value.len()).sum::<usize>();
            }
            RowFate::default()
        });
        (self.bytes <= memory::scaled(BYTES_MAX)).then_some(fate)
    }
}

/// An upper bound on what the statements of one entry can have done to the rows of a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EntryEffect {
    AddsColumns,
    AddsNoRow,
    KeepsKeys,
    MayReplace,
}

impl EntryEffect {
    fn new(changes: &[LoggedStatement], schema: &FileSchema, name: &str, key: &[String]) -> Self {
        let texts = changes.iter().map(|change| change.sql.as_str());
        let reuse = |table| LaterWrites::for_entry(changes).reuse(table, key, &[schema]);
        if changes.iter().any(LoggedStatement::is_partial)
            || schema.find("table", name).map(reuse) != Some(KeyReuse::None)
        {
            return Self::MayReplace;
        }
        let effect = |sql: &str| match StatementClass::from_sql(sql) {
            class if class.is_control() => None,
            StatementClass::Blank | StatementClass::Query | StatementClass::Pragma => None,
            StatementClass::Alter => {
                let has_add = lexer::non_blank(sql).any(|token| token.is_word("ADD"));
                Some(if has_add { Self::AddsColumns } else { Self::MayReplace })
            }
            StatementClass::Change if schema.triggers_writing_to(name).next().is_none() => {
                Some(Self::AddsNoRow)
            }
            StatementClass::Change | StatementClass::Insert => Some(Self::KeepsKeys),
            _ => Some(Self::MayReplace),
        };
        texts.flat_map(Splitter::pieces).filter_map(effect).max().unwrap_or(Self::MayReplace)
    }
}

impl ReusedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes the keys into the new temporary table `name`. Returns an SQL expression for the row
    /// with `key`: 1 if it was deleted, 0 if it may have been replaced, and NULL if it is the same
    /// row.
    pub(super) fn write(
        &self,
        name: &str,
        key: &[String],
        out: &mut dyn Write,
    ) -> io::Result<String> {
        let columns = staged("", key.len()).join(",");
        writeln!(out, "CREATE TEMP TABLE {name}({columns},certain,UNIQUE({columns}));")?;
        for (key, is_certain) in &self.0 {
            writeln!(out, "INSERT INTO {name} VALUES({},{is_certain});", key.join(","))?;
        }
        Ok(format!("(SELECT certain FROM {name} WHERE ({columns})=({}))", key.join(",")))
    }
}
