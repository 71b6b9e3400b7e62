//! Adds the virtual tables to a salvaged database, after their shadow tables have been copied as
//! ordinary tables.
//!
//! Each definition is inserted directly into `sqlite_schema`, because `CREATE VIRTUAL TABLE` would
//! try to create the shadow tables again. A virtual table whose shadow tables or content have lost
//! rows is rebuilt. If that fails, the virtual table is omitted and its shadow tables remain as
//! ordinary tables, so that the file is valid and keeps their data.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::survey::{SchemaRecord, rejection};
use crate::engine::sql::schema_sql::{quote, quote_name};
use crate::engine::sql::virtual_module::{RowStorage, VirtualModule};

/// Adds all virtual tables in `schema`. `damaged` lists the ordinary and shadow tables that have
/// lost rows. Returns a sentence for each virtual table that may have lost rows as a result.
pub(super) fn add(
    connection: &Connection,
    schema: &[SchemaRecord],
    damaged: &[&SchemaRecord],
    is_schema_intact: bool,
) -> rusqlite::Result<Vec<String>> {
    let is_damaged = |table: &str| damaged.iter().any(|obj| obj.name.eq_ignore_ascii_case(table));
    let rows_lost = !is_schema_intact || damaged.iter().any(|obj| !obj.is_derived(schema));
    // A view may select from any table, so any lost row may affect it.
    let is_view = |name: &str| {
        schema.iter().any(|obj| obj.kind == "view" && obj.name.eq_ignore_ascii_case(name))
    };
    let may_differ = |content: &str| is_damaged(content) || (rows_lost && is_view(content));
    // The content of a full-text index may be a view.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
    let mut changes = Vec::new();
    for table in schema.iter().filter(|obj| obj.kind == "table" && obj.root == 0) {
        let (name, text, sql) = (&table.name, quote(&table.name), quote(&table.sql));
        edit(
            connection,
            &format!("INSERT INTO sqlite_schema VALUES('table',{text},{text},0,{sql})"),
        )?;
        let Some(module) = VirtualModule::parse(&table.sql) else { continue };
        let suffixes = module.shadow_suffixes();
        let has_lost = suffixes.iter().any(|suffix| is_damaged(&format!("{name}_{suffix}")))
            || matches!(module.storage(), RowStorage::External(content) if may_differ(&content));
        if !has_lost && (is_schema_intact || suffixes.is_empty() || is_intact(connection, name)?) {
            continue;
        }
        let rebuilt = match module.name.as_str() {
            "fts3" | "fts4" | "fts5" => rebuild_full_text(connection, name, &module),
            // Auxiliary columns are stored in the damaged `_rowid` table, so a rebuild would set
            // them to NULL. Fail instead.
            _ if is_damaged(&format!("{name}_rowid"))
                && (module.name == "geopoly" || table.sql.contains('+')) =>
            {
                Err(rusqlite::Error::InvalidQuery)
            }
            _ => rebuild_r_tree(connection, table),
        };
        changes.push(if rejection(rebuilt)?.is_none() && is_intact(connection, name)? {
            if !rows_lost {
                continue;
            }
            format!("The virtual table {name} was rebuilt from the rows that are left")
        } else {
            edit(connection, &format!("DELETE FROM sqlite_schema WHERE name = {text}"))?;
            format!("The virtual table {name} is left out, and its own tables stay: {}", table.sql)
        });
    }
    Ok(changes)
}

/// Runs SQL that writes to `sqlite_schema`, and then reloads the schema.
fn edit(connection: &Connection, sql: &str) -> rusqlite::Result<()> {
    connection
        .execute_batch(&format!("PRAGMA writable_schema=ON; {sql}; PRAGMA writable_schema=RESET"))
}

fn is_intact(connection: &Connection, table: &str) -> rusqlite::Result<bool> {
    let sql = format!("PRAGMA integrity_check({})", quote(table));
    match connection.query_row(&sql, [], |row| row.get::<_, String>(0)) {
        Ok(verdict) => Ok(verdict == "ok"),
        failed => rejection(failed).map(|_| false),
    }
}

fn rebuild_full_text(
    connection: &Connection,
    name: &str,
    module: &VirtualModule,
) -> rusqlite::Result<()> {
    let [table, config, index] =
        ["", "_config", "_data"].map(|suffix| quote_name(&format!("{name}{suffix}")));
    if module.name == "fts5" {
        // An FTS5 table does not open without its version and its structure record, so supply the
        // version and an empty structure record if they are lost.
        connection.execute_batch(&format!(
            "INSERT OR IGNORE INTO {config} VALUES('version', 4);
             INSERT OR IGNORE INTO {index} VALUES(10, zeroblob(7))"
        ))?;
    }
    connection.execute_batch(&format!("INSERT INTO {table}({table}) VALUES('rebuild')"))
}

/// Recreates an R-Tree table from its readable rows. A row is found by its id if its leaf node has
/// survived, or by a scan if no node is lost.
fn rebuild_r_tree(connection: &Connection, table: &SchemaRecord) -> rusqlite::Result<()> {
    let [name, ids, nodes] =
        ["", "_rowid", "_node"].map(|suffix| quote_name(&format!("{}{suffix}", table.name)));
    let columns = r#"SELECT group_concat(format('"%w"', name)) FROM temp.pragma_table_info(?1)"#;
    // An R-Tree does not open without its root node, which has the same size as every other node.
    connection.execute_batch(&format!(
        "INSERT OR IGNORE INTO {nodes} SELECT 1, zeroblob(length(data)) FROM {nodes} LIMIT 1"
    ))?;
    let columns: String = connection.query_row(columns, [&table.name], |row| row.get(0))?;
    let keep = |rows: &str| {
        connection.execute_batch(&format!(
            "DROP TABLE IF EXISTS temp.kept; CREATE TEMP TABLE kept AS SELECT r.rowid, r.* FROM {rows}"
        ))
    };
    let by_id = format!(
        "{ids} i CROSS JOIN {nodes} USING(nodeno) CROSS JOIN main.{name} r ON r.rowid = i.rowid"
    );
    if rejection(keep(&format!("{by_id} UNION SELECT rowid, * FROM main.{name}")))?.is_some() {
        keep(&by_id)?;
    }
    connection.execute_batch(&format!("DROP TABLE main.{name}"))?;
    connection.execute(&table.sql, [])?;
    connection.execute_batch(&format!(
        "INSERT INTO main.{name}(rowid, {columns}) SELECT * FROM temp.kept; DROP TABLE temp.kept"
    ))
}
