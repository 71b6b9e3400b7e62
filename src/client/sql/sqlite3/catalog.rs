//! The dot-commands `.tables`, `.indexes` and `.schema`, with the output of `sqlite3`.
//!
//! Unlike in `sqlite3`, `.schema PATTERN` prints no comments for built-in tables such as
//! `json_each`.

use std::collections::BTreeMap;

use super::context::{DotContext, schema_text};
use super::values::{ShownValue, sql_name, with_columns};
use super::words::{check_no_options, expected, take_flag};
use crate::client::failure::{Failure, Status};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::raw_bytes::definition_text;
use crate::engine::sql::schema_sql::{terminated, terminator};

/// The line length up to which `sqlite3` lists names side by side.
const LINE_BYTES: usize = 80;

/// The names of the schema table. That table has no row that describes itself, so `.schema` prints
/// a made-up definition for these names.
const SCHEMA_TABLES: &str =
    "VALUES('sqlite_master'),('sqlite_schema'),('sqlite_temp_master'),('sqlite_temp_schema')";
const SCHEMA_COLUMNS: &str =
    "(\n  type text,\n  name text,\n  tbl_name text,\n  rootpage integer,\n  sql text\n)";

pub(in crate::client::sql) fn tables(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    list(context, "type IN ('table', 'view') AND name NOT LIKE 'sqlite_%' AND name", words)
}

pub(in crate::client::sql) fn indexes(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    if words.len() > 1 {
        return Err(expected(".indexes [PATTERN]"));
    }
    list(context, "type = 'index' AND tbl_name", words)
}

/// Prints the names of the matching objects in columns, from top to bottom. `filter` is an SQL
/// condition that ends with the column that the pattern must match.
fn list(context: &mut DotContext<'_>, filter: &str, words: &[String]) -> Result<(), Failure> {
    let (all, pattern) = (objects(context), literal_of(words.first().map_or("%", String::as_str)));
    let names = context.texts(&format!(
        "SELECT iif(db = 'main', '', 'temp.') || name FROM {all} WHERE {filter} LIKE {pattern} \
         ORDER BY 1"
    ))?;
    let width = names.iter().map(String::len).max().unwrap_or(0);
    let lines = names.len().div_ceil((LINE_BYTES / (width + 2)).max(1));
    for line in 0..lines {
        let padded = |name: &String| format!("{name}{}", " ".repeat(width - name.len()));
        let cells: Vec<String> = names[line..].iter().step_by(lines).map(padded).collect();
        writeln!(context.out(), "{}", cells.join("  "))?;
    }
    Ok(())
}

/// Returns a subquery that lists all schema objects. Temporary objects are included only if the
/// query runs in the session, because they exist only there.
fn objects(context: &DotContext<'_>) -> String {
    let temporary = " UNION ALL SELECT 'temp', rowid, * FROM sqlite_temp_schema";
    let more = if context.reads_in_session() { temporary } else { "" };
    format!("(SELECT 'main' AS db, rowid AS place, * FROM sqlite_schema{more})")
}

pub(in crate::client::sql) fn schema(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let (mut words, mut filter) = (words.to_vec(), "sql NOT NULL".to_owned());
    if take_flag(&mut words, "nosys") {
        filter += " AND name NOT GLOB 'sqlite_*'";
    }
    check_no_options(&words)?;
    if words.len() > 1 {
        return Err(expected(".schema [--nosys] [PATTERN]"));
    }
    if let Some(pattern) = words.first() {
        let quoted = literal_of(pattern.as_str());
        let like = format!("LIKE {quoted} ESCAPE '\\'");
        if !context
            .texts(&format!("SELECT 1 FROM ({SCHEMA_TABLES}) WHERE column1 {like}"))?
            .is_empty()
        {
            writeln!(context.out(), "CREATE TABLE {pattern} {SCHEMA_COLUMNS};")?;
        }
        let prefix = if pattern.contains('.') { "db || '.' || " } else { "" };
        let test = if pattern.contains(['*', '?', '[']) { format!("GLOB {quoted}") } else { like };
        filter += &format!(" AND lower({prefix}tbl_name) {test}");
    }
    let all = objects(context);
    let query = format!("SELECT db, name, sql FROM {all} WHERE {filter} ORDER BY db, place");
    for [db, name, sql] in &definitions(context, &query)? {
        let sql = annotated(context, db, name, sql)?;
        context.out().write_all(definition(&sql).as_bytes())?;
    }
    Ok(())
}

/// Runs a query for two names and the SQL of an object. Only the SQL may be other than UTF-8.
pub(super) fn definitions(
    context: &mut DotContext<'_>,
    query: &str,
) -> Result<Vec<[String; 3]>, Failure> {
    let mut objects = Vec::new();
    context.query(query, &mut |_, rows| {
        for row in rows.values.iter() {
            let [first, name, sql] = row else { continue };
            let sql = definition_text(&ShownValue::from_json(sql).text(b""));
            objects.push([schema_text(first)?, schema_text(name)?, sql]);
        }
        Ok(())
    })?;
    Ok(objects)
}

/// Adds `temp.` to the name of a temporary object, and lists the columns of a view or a virtual
/// table in a comment.
fn annotated(
    context: &mut DotContext<'_>,
    db: &str,
    name: &str,
    sql: &str,
) -> Result<String, Failure> {
    let prefix = if db == "main" { "" } else { "temp." };
    let has_adjective = sql.starts_with("CREATE UNIQUE") || sql.starts_with("CREATE VIRTUAL");
    let rest = sql.splitn(3 + usize::from(has_adjective), ' ').last().unwrap_or(sql);
    let marked = [&sql[..sql.len() - rest.len()], prefix, rest].concat();
    // This prefix matches both `CREATE VIEW` and `CREATE VIRTUAL TABLE`.
    if !sql.starts_with("CREATE VI") {
        return Ok(marked);
    }
    match columns(context, name, Some(db)) {
        Ok(columns) => {
            let list = with_columns(&sql_name(name), &columns);
            // A name must not end the comment, and the definition's own comment must not be open.
            let is_safe = !list.contains("*/") && !terminator(sql).starts_with("*/");
            Ok(if is_safe { format!("{marked}\n/* {prefix}{list} */") } else { marked })
        }
        // The view's table or the virtual table's module is missing, so omit the comment.
        Err(failure)
            if failure.status == Status::Refused && !context.sender.stream.has_lost_transaction =>
        {
            Ok(marked)
        }
        Err(failure) => Err(failure),
    }
}

/// Returns the columns that an INSERT fills. The list is empty if the table does not exist.
pub(super) fn columns(
    context: &mut DotContext<'_>,
    table: &str,
    db: Option<&str>,
) -> Result<Vec<String>, Failure> {
    Ok(columns_by_table(context, &[table], db)?.into_values().next().unwrap_or_default())
}

/// Like `columns`, for many tables in one request. A table that does not exist has no entry.
pub(super) fn columns_by_table(
    context: &mut DotContext<'_>,
    tables: &[&str],
    db: Option<&str>,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let mut columns: BTreeMap<_, Vec<_>> = BTreeMap::new();
    if tables.is_empty() {
        return Ok(columns);
    }
    let db = db.map_or(String::new(), |db| format!(", {}", literal_of(db)));
    let names: Vec<_> = tables.iter().map(|table| literal_of(*table)).collect();
    let query = format!(
        "SELECT column1, name FROM (VALUES({})) CROSS JOIN pragma_table_info(column1{db})",
        names.join("),(")
    );
    for [table, column] in context.texts(&query)?.as_chunks().0 {
        columns.entry(table.clone()).or_default().push(column.clone());
    }
    Ok(columns)
}

/// Returns an object's SQL, terminated and followed by a newline. A table with a quoted name gets
/// `IF NOT EXISTS`, because a virtual table may have created it already.
pub(super) fn definition(sql: &str) -> String {
    let sql = terminated(sql);
    match sql.strip_prefix("CREATE TABLE ").filter(|rest| rest.starts_with(['"', '\''])) {
        Some(rest) => format!("CREATE TABLE IF NOT EXISTS {rest}\n"),
        None => sql + "\n",
    }
}
