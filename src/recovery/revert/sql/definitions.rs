//! Checks that a script which changes definitions breaks no view, trigger or foreign key.
//!
//! SQLite checks the names in a view or trigger only when it compiles a statement that uses it. The
//! resulting schema is therefore built in memory, and one such statement is compiled for each. One
//! that already failed before is not counted.

use std::collections::BTreeSet;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::error::RevertError;
use super::script::RevertScript;
use crate::engine::compare::Change;
use crate::engine::compare::schema::{SchemaObject, Trigger, quoted_names};
use crate::engine::run::{extensions, fault};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::WriteVerb;

pub(super) fn check(script: &RevertScript<'_>) -> Result<(), RevertError> {
    let RevertScript { preview, old, live, .. } = script;
    if preview.differences.iter().all(|diff| diff.change() == Change::Changed) {
        return Ok(());
    }
    let result = Connection::open_in_memory()?;
    extensions::add_to(&result)?;
    for kind in ["table", "index", "view", "trigger"] {
        for (_, object) in script.result().filter(|(_, object)| object.kind == kind) {
            // The dry run reports a definition that fails.
            result.execute_batch(&object.sql).ok();
        }
    }
    let mut compiled = BTreeSet::new();
    for (_, object) in
        script.result().filter(|(_, object)| ["view", "trigger"].contains(&&*object.kind))
    {
        let event = Trigger::parse(object).map(|trigger| trigger.event);
        if !compiled.insert((&object.owner, event.map(WriteVerb::keyword))) {
            continue;
        }
        let Err(error) = compile(&result, object, event) else { continue };
        let is_restored = preview.replaces(&object.kind, &object.name);
        if compile(if is_restored { &old.connection } else { &live.connection }, object, event)
            .is_ok()
        {
            let (kind, name) = (&object.kind, &object.name);
            return Err(RevertError::Failed(format!(
                "{kind} {name} would fail: {}",
                fault::message(&error)
            )));
        }
    }
    for (_, table) in script
        .result()
        .filter(|(_, object)| object.kind == "table" && object.has_word("references"))
    {
        let child = &table.name;
        let insert = |connection: &Connection| {
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
            connection
                .prepare(&format!("INSERT INTO {} DEFAULT VALUES", quote_name(child)))
                .map(drop)
        };
        if !preview.replaces("table", child)
            && let Err(error) = insert(&result)
            && insert(&live.connection).is_ok()
        {
            let message = fault::message(&error);
            return Err(RevertError::Failed(format!("writes to {child} would fail: {message}")));
        }
    }
    Ok(())
}

/// Compiles a statement that reads a view, or that fires a trigger with this event.
fn compile(
    connection: &Connection,
    object: &SchemaObject,
    event: Option<WriteVerb>,
) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
    // Foreign key actions would also compile the triggers of other tables.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    let table = quote_name(&object.owner);
    let sql = match event {
        Some(WriteVerb::Insert) => format!("INSERT INTO {table} DEFAULT VALUES"),
        Some(WriteVerb::Update) => {
            let columns =
                quoted_names(connection, "SELECT name FROM pragma_table_info(?1)", &object.owner)?;
            let sets: Vec<String> = columns.into_iter().map(|column| column + "=NULL").collect();
            format!("UPDATE {table} SET {}", sets.join(","))
        }
        Some(WriteVerb::Delete) => format!("DELETE FROM {table}"),
        None => format!("SELECT * FROM {table}"),
    };
    connection.prepare(&sql).map(drop)
}
