//! Finds the tables in which no id has been reused since an earlier state, for `restore --table`.
//!
//! The undo log has the state between any two entries, so comparing consecutive states shows when
//! an id was taken again. Within one entry, however, a replaced row looks like an updated row, and
//! only the statements of that entry can then decide.

use std::collections::BTreeSet;

use crate::engine::compare;
use crate::engine::compare::changed_rows::{Presence, RowFinder, RowKey, TableRows};
use crate::engine::compare::schema::{FileSchema, TableInfo, Trigger};
use crate::engine::history::LoggedStatement;
use crate::engine::sql::lexer::{Tokens, non_blank};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::WriteStatement;
use crate::engine::sql::tokens::name_of;
use crate::engine::undo_log::{UndoKind, UndoReader, UndoStep};
use crate::engine::virtual_file::VirtualDatabase;

/// Returns the lower-case names of those `tables`, and of their parents, in which each id and each
/// name after the entry `after` still means the same after the entry `up_to`. In a table without a
/// key, no row may have been updated. Returns `None` if the undo log cannot be read.
pub(crate) fn tables_with_same_rows(
    undo_log: &UndoReader,
    (after, up_to): (u64, u64),
    tables: &[String],
) -> Option<BTreeSet<String>> {
    let up_to = up_to.min(undo_log.newest().entry);
    let states =
        [undo_log.state(after).ok()?, undo_log.state(up_to).ok()?].map(VirtualDatabase::read_only);
    let [then, now] =
        [compare::open(states[0].path()).ok()?, compare::open(states[1].path()).ok()?];
    let mut same: BTreeSet<_> = tables.iter().map(|name| name.to_ascii_lowercase()).collect();
    for name in tables {
        same.extend(
            then.foreign_keys(name).ok()?.iter().map(|link| link.parent.to_ascii_lowercase()),
        );
    }
    same.retain(|name| then.find("table", name).is_some() && now.find("table", name).is_some());
    let mut finder = RowFinder::default();
    for step in undo_log.walk(after, up_to).ok()? {
        let UndoStep { entry, pages, before, after } = step.ok()?;
        if same.is_empty() || matches!(entry.kind, UndoKind::Unchanged) {
            continue;
        }
        let changed = finder
            .compare([&after, &before], &BTreeSet::from_iter(pages?), &|name| same.contains(name))
            .ok()?;
        let statements = entry.requests().concat();
        same.retain(|name| {
            let has = |words: &[&str]| may_have_word(&statements, [&then, &now], name, words);
            let Ok(Some(table)) = then.table(name) else { return false };
            let TableRows::Only(rows) = changed.for_table(name) else {
                // An id that this entry has freed shows up in the entry that takes it.
                return !has(&["insert", "replace", "rename", "drop"])
                    && (table.is_numbered || !has(&["update"]));
            };
            let was_in_use = |id: i64| {
                let sql = format!(
                    "SELECT 1 FROM {} WHERE {}=?",
                    table.name,
                    table.key.first().map_or("rowid", |key| &key.column)
                );
                then.connection
                    .prepare_cached(&sql)
                    .and_then(|mut select| select.exists([id]))
                    .unwrap_or(true)
            };
            let has_updates = rows.iter().any(|row| row.presence == Presence::Both);
            let may_replace = || {
                has(&["replace"])
                    || has(&["delete", "cascade"]) && has(&["insert"])
                    || sets_key(&statements, name, &table)
            };
            let mut inserted =
                rows.iter().filter(|row| row.presence == Presence::First && table.is_numbered);
            !(has_updates && (table.key.is_empty() || may_replace())
                || inserted.any(|row| matches!(row.key, RowKey::Rowid(id) if was_in_use(id))))
        });
    }
    states.iter().all(|state| state.failure().is_none()).then_some(same)
}

/// Whether a statement sets the key of a table, with which rows can swap their keys.
fn sets_key(statements: &[LoggedStatement], name: &str, table: &TableInfo<'_>) -> bool {
    let is_key = |column: &str| {
        column == "rowid"
            || table.key.iter().any(|part| part.column.eq_ignore_ascii_case(&quote_name(column)))
    };
    statements.iter().flat_map(LoggedStatement::statements).any(|own| {
        WriteStatement::parse(&Vec::from_iter(Tokens::of(own.sql))).is_some_and(|write| {
            write.target == name && write.assignments().iter().any(|set| is_key(&set.column))
        })
    })
}

/// Whether one of the lower-case `words` may occur in a statement that mentions `table`, in a
/// trigger that writes to it, or in its definition.
fn may_have_word(
    statements: &[LoggedStatement],
    schemas: [&FileSchema; 2],
    table: &str,
    words: &[&str],
) -> bool {
    let has = |sql: &str, names: &[&str]| {
        non_blank(sql).filter_map(|token| name_of(&token)).any(|name| names.contains(&&*name))
    };
    let in_statement = |change: &LoggedStatement| {
        change.is_partial()
            || change.script_comment().is_some()
            || change.statements().iter().any(|own| has(own.sql, &[table]) && has(own.sql, words))
    };
    let in_schema = |schema: &&FileSchema| {
        let in_step = |trigger: Trigger<'_>| {
            trigger.steps_to(table).any(|step| {
                words.contains(&&*step.verb.keyword().to_ascii_lowercase())
                    || step.replaces && words.contains(&"replace")
            })
        };
        schema.triggers().any(in_step)
            || schema.find("table", table).is_some_and(|own| {
                ["replace", "cascade"].iter().any(|word| words.contains(word) && own.has_word(word))
            })
    };
    statements.iter().any(in_statement) || schemas.iter().any(in_schema)
}
