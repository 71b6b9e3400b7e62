//! Plans a dump from the schema: which objects to write, and in which order. Tables that cannot be
//! dumped are rejected here, before any output is sent.
//!
//! For each virtual table, the plan decides whether CREATE and INSERT statements can reproduce it,
//! and if so reads its settings. Otherwise the dump contains its shadow tables (the ordinary tables
//! in which its module keeps the data).

use std::collections::BTreeMap;
use std::io;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _};

use super::literal::push_value;
use super::rows::InsertFormat;
use super::{Selection, table_error};
use crate::engine::keys;
use crate::engine::sql::column::{DumpColumn, lossy};
use crate::engine::sql::lexer::Tokens;
use crate::engine::sql::raw_bytes::definition_text;
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::virtual_module::{RowStorage, ShadowTables, VirtualModule};

/// The settings of FTS5 that SQLite 3.40 accepts.
const FTS5_SETTINGS: &[&str] =
    &["automerge", "crisismerge", "hashsize", "pgsz", "rank", "usermerge"];

/// The row of the `_stat` table in which FTS3 and FTS4 keep `automerge`.
const AUTOMERGE_ROW: i64 = 2;

/// A table, index, view or trigger from `sqlite_schema`.
#[derive(Clone, Debug)]
pub(super) struct DumpObject {
    kind: String,
    pub(super) name: String,
    /// The name in the database. It differs from `name` for a copy, and for the idempotency keys.
    pub(super) source: String,
    /// The table or view that the object belongs to (`tbl_name`).
    table: String,
    pub(super) sql: String,
    /// Whether the stored name is not UTF-8, in which case `name` contains U+FFFD.
    has_invalid_name: bool,
}

/// A virtual table.
#[derive(Debug)]
pub(super) struct DumpVirtualTable {
    pub(super) element: DumpObject,
    /// `None` if its shadow tables are dumped instead, as ordinary tables.
    pub(super) inserts: Option<VirtualInserts>,
}

/// The parts of a dump, each in the order it is written.
#[derive(Debug)]
pub(super) struct DumpPlan {
    /// The selection, with the shadow tables that are dumped for it.
    pub(super) selection: Selection,
    /// Ordinary tables, by name.
    pub(super) tables: Vec<DumpObject>,
    /// Virtual tables, by name.
    pub(super) virtuals: Vec<DumpVirtualTable>,
    /// Whether `sqlite_sequence` exists. `has_statistics` is the same for `sqlite_stat1`.
    pub(super) has_sequence: bool,
    pub(super) has_statistics: bool,
    /// Indexes, views and triggers, in order of creation.
    pub(super) others: Vec<DumpObject>,
    pub(super) encoding: String,
    pub(super) user_version: i64,
    pub(super) application_id: i64,
}

impl DumpPlan {
    /// Builds the plan. Fails if a selected table cannot be written as SQL.
    pub(super) fn read(connection: &Connection, selection: &Selection) -> io::Result<Self> {
        let mut plan = Self::empty(connection, selection).map_err(io::Error::other)?;
        let mut elements = elements(connection).map_err(io::Error::other)?;
        rename_keys(&mut elements)?;
        check_selection(&elements, selection)?;
        for element in elements.iter().filter(|element| selection.has(&element.table)) {
            element.check_names(connection)?;
        }
        let (virtuals, elements): (Vec<_>, Vec<_>) =
            elements.into_iter().partition(|element| scan::is_virtual_table(&element.sql));
        let shadows = ShadowTables::from_schema(
            virtuals.iter().chain(&elements).map(DumpObject::name_and_sql),
        );
        for element in virtuals.into_iter().filter(|element| selection.has(&element.name)) {
            plan.virtuals.push(DumpVirtualTable::new(connection, element, &shadows, selection)?);
        }
        let copied = plan.virtuals.iter().filter(|table| table.inserts.is_none());
        let copied = copied.map(|table| &table.element);
        let copied =
            ShadowTables::from_schema(copied.chain(&elements).map(DumpObject::name_and_sql));
        for element in elements {
            let is_table = element.kind == "table";
            if is_table && copied.has(&element.name) {
                plan.selection.add(&element.name);
            } else if is_table && shadows.has(&element.name) {
                continue;
            }
            match element.name.as_str() {
                "sqlite_sequence" => plan.has_sequence = true,
                "sqlite_stat1" => plan.has_statistics = true,
                name if name.starts_with("sqlite_") || element.sql.is_empty() => {}
                _ if !plan.selection.has(&element.table) => {}
                _ if is_table => plan.tables.push(element),
                _ => plan.others.push(element),
            }
        }
        plan.tables.sort_by(|left, right| left.name.cmp(&right.name));
        plan.virtuals.sort_by(|left, right| left.element.name.cmp(&right.element.name));
        Ok(plan)
    }

    fn empty(connection: &Connection, selection: &Selection) -> rusqlite::Result<Self> {
        let number = |sql: &str| connection.query_row(sql, [], |row| row.get(0));
        Ok(Self {
            selection: selection.clone(),
            tables: Vec::new(),
            virtuals: Vec::new(),
            has_sequence: false,
            has_statistics: false,
            others: Vec::new(),
            encoding: connection.query_row("PRAGMA encoding", [], |row| row.get(0))?,
            user_version: number("PRAGMA main.user_version")?,
            application_id: number("PRAGMA main.application_id")?,
        })
    }
}

impl DumpObject {
    /// A table that is defined by `sql` and receives the rows of `source`.
    pub(super) fn copy_of(source: &str, name: &str, sql: String) -> Self {
        let [kind, source, table, name] = ["table", source, name, name].map(str::to_owned);
        Self { kind, name, source, table, sql, has_invalid_name: false }
    }

    /// Whether the SQL contains `keyword`, which must be a word that SQLite never accepts as a
    /// name.
    pub(super) fn has_keyword(&self, keyword: &str) -> bool {
        Tokens::of(&self.sql).any(|token| token.is_word(keyword))
    }

    /// Rejects names that are not UTF-8. With U+FFFD substituted, the rows could not be read and
    /// two names might collide.
    fn check_names(&self, connection: &Connection) -> io::Result<()> {
        let has_columns = self.kind == "table" && self.sql.contains(char::REPLACEMENT_CHARACTER);
        let columns = has_columns.then(|| DumpColumn::all(connection, &self.name));
        let prefix = match columns {
            _ if self.has_invalid_name => "",
            Some(Err(rusqlite::Error::Utf8Error(..))) => "a column of ",
            Some(_) | None => return Ok(()),
        };
        let Self { kind, name, .. } = self;
        let message = format!(
            "the name of {prefix}the {kind} {name} is not UTF-8, which a dump must be: take a backup \
             as a SQLite file instead, or rename it in such a file with sqlite3 and restore that"
        );
        Err(io::Error::new(io::ErrorKind::Unsupported, message))
    }

    fn name_and_sql(&self) -> (&String, &String) {
        (&self.name, &self.sql)
    }
}

impl DumpVirtualTable {
    fn new(
        connection: &Connection,
        element: DumpObject,
        shadows: &ShadowTables,
        selection: &Selection,
    ) -> io::Result<Self> {
        let name = &element.name;
        let module = VirtualModule::parse(&element.sql)
            .ok_or_else(|| io::Error::other(format!("the schema of table {name} is damaged")))?;
        if module.storage() == RowStorage::Unknown && !selection.is_all() {
            let message = format!(
                "table {name} belongs to the extension module {}, whose other tables are unknown: \
                 dump the whole database",
                module.name
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        let inserts = VirtualInserts::new(connection, name, &module, shadows);
        Ok(Self { inserts: inserts.map_err(|error| table_error(name, &error))?, element })
    }
}

fn elements(connection: &Connection) -> rusqlite::Result<Vec<DumpObject>> {
    let sql =
        "SELECT type, name, tbl_name, coalesce(sql, '') FROM main.sqlite_schema ORDER BY rowid";
    let mut statement = connection.prepare(sql)?;
    let elements = statement.query_map([], |row| {
        let (name, table) = (lossy(row, 1)?, lossy(row, 2)?);
        let sql = definition_text(row.get_ref(3)?.as_bytes()?);
        let is_misnamed = row.get_ref(1)?.as_str().is_err();
        Ok(DumpObject {
            kind: row.get(0)?,
            source: name.clone(),
            name,
            table,
            sql,
            has_invalid_name: is_misnamed,
        })
    })?;
    let mut elements: Vec<DumpObject> = elements.collect::<Result<_, _>>()?;
    // A trigger may spell its table in a different case. SQL ignores case, but a selection does
    // not.
    let tables = elements.iter().filter(|element| element.kind != "trigger");
    let declared: BTreeMap<_, _> =
        tables.map(|table| (table.name.to_ascii_lowercase(), table.name.clone())).collect();
    for element in &mut elements {
        if let Some(name) = declared.get(&element.table.to_ascii_lowercase()) {
            element.table.clone_from(name);
        }
    }
    Ok(elements)
}

/// Fails if a selected name is unknown, because the dump would look complete without that table.
fn check_selection(elements: &[DumpObject], selection: &Selection) -> io::Result<()> {
    let Selection::Tables(names) = selection else { return Ok(()) };
    let is_known = |name: &String| elements.iter().any(|element| element.table == *name);
    names.iter().find(|name| !is_known(name)).map_or(Ok(()), |name| {
        Err(io::Error::new(io::ErrorKind::InvalidInput, super::UnknownTable(name.clone())))
    })
}

/// Renames the hidden table of idempotency keys to a name that plain SQL can create.
fn rename_keys(elements: &mut [DumpObject]) -> io::Result<()> {
    let is_free =
        |name: &&str| !elements.iter().any(|object| object.name.eq_ignore_ascii_case(name));
    let free = [keys::PLAIN, keys::SPARE].into_iter().find(is_free);
    let Some(table) = elements.iter_mut().find(|object| object.name == keys::HIDDEN) else {
        return Ok(());
    };
    let name = free.ok_or_else(|| {
        let message =
            format!("a dump needs the name {} for the idempotency keys: rename yours", keys::SPARE);
        io::Error::new(io::ErrorKind::Unsupported, message)
    })?;
    (table.name, table.table, table.sql) = (name.into(), name.into(), keys::definition(name));
    Ok(())
}

/// The statements that follow the CREATE of a virtual table.
#[derive(Debug)]
pub(super) struct VirtualInserts {
    /// The special INSERTs that change the settings of a full-text index.
    pub(super) settings: Vec<u8>,
    /// `None` if the table stores no rows.
    pub(super) format: Option<InsertFormat>,
}

impl VirtualInserts {
    /// Returns `None` if the table can only be reproduced by dumping its shadow tables.
    pub(super) fn new(
        connection: &Connection,
        name: &str,
        module: &VirtualModule,
        shadows: &ShadowTables,
    ) -> rusqlite::Result<Option<Self>> {
        if !module.is_portable() {
            return Ok(None);
        }
        let read = || {
            let format = InsertFormat::for_virtual_table(connection, name, &module.name)?;
            let settings = match module.name.as_str() {
                "fts5" => fts5_settings(connection, name)?,
                _ if shadows.has(&format!("{name}_stat")) => Some(automerge(connection, name)?),
                _ => Some(Vec::new()),
            };
            let format = (module.storage() == RowStorage::Internal).then_some(format);
            Ok::<_, rusqlite::Error>(settings.map(|settings| Self { settings, format }))
        };
        match read() {
            // The module rejects the table's arguments, or a shadow table is missing.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::Unknown) => Ok(None),
            other => other,
        }
    }
}

/// Returns the INSERTs that restore an FTS5 table's settings, or `None` if a setting is not
/// portable.
fn fts5_settings(connection: &Connection, name: &str) -> rusqlite::Result<Option<Vec<u8>>> {
    let (shadow, name) = (quote_name(&format!("{name}_config")), quote_name(name));
    let sql = format!("SELECT k, v FROM {shadow} WHERE k <> 'version' ORDER BY k");
    let mut statement = connection.prepare(&sql)?;
    let mut rows = statement.query([])?;
    let mut text = Vec::new();
    while let Some(row) = rows.next()? {
        let key = row.get_ref(0)?;
        let Some(key) = FTS5_SETTINGS.iter().find(|known| ValueRef::from(**known) == key) else {
            return Ok(None);
        };
        text.extend(format!("INSERT INTO {name}({name},rank) VALUES('{key}',").bytes());
        push_value(&mut text, row.get_ref(1)?);
        text.extend_from_slice(b");\n");
    }
    Ok(Some(text))
}

/// Returns the INSERT that restores the `automerge` setting of an FTS3 or FTS4 table, or nothing if
/// it is not set.
fn automerge(connection: &Connection, name: &str) -> rusqlite::Result<Vec<u8>> {
    let (shadow, name) = (quote_name(&format!("{name}_stat")), quote_name(name));
    let sql = format!("SELECT CAST(value AS INTEGER) FROM {shadow} WHERE id = {AUTOMERGE_ROW}");
    let segments: Option<i64> = connection.query_row(&sql, [], |row| row.get(0)).optional()?;
    let insert = |segments| format!("INSERT INTO {name}({name}) VALUES('automerge={segments}');\n");
    Ok(segments.map_or_default(insert).into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(sql: &str, selection: &Selection) -> DumpPlan {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch(sql).unwrap();
        DumpPlan::read(&connection, selection).unwrap()
    }

    #[test]
    fn user_tables_named_like_shadow_tables_are_dumped() {
        for (module, table) in [
            ("fts5(a)", "f_stat"),
            ("fts5(a, content=c)", "f_content"),
            ("fts5(a, con=c, col=0)", "F_Content"),
            ("fts5(a, columnsize=1, columnsize='0')", "f_docsize"),
            ("fts5(a, content='', contentless_unindexed=1)", "f_content"),
            ("fts5(a, b UNINDEXED, content='', contentless_unindexed=1)", "f_node"),
            ("fts4(a, content=c)", "f_content"),
            ("fts4(a, matchinfo=fts3)", "f_docsize"),
            ("fts3(a, content=c)", "f_stat"),
            ("fts3(a); INSERT INTO f(f) VALUES('automerge=2')", "f_docsize"),
            ("fts4(a); ALTER TABLE f RENAME TO g", "f_stat"),
            ("rtree(a, b, c)", "f_data"),
            ("geopoly(a)", "f_data"),
        ] {
            let sql = format!("CREATE TABLE c(a); CREATE VIRTUAL TABLE F USING {module};");
            let sql = format!("{sql} CREATE TABLE {table}(a)");
            for selection in [Selection::All, Selection::Tables(vec![table.to_owned()])] {
                let tables = plan(&sql, &selection).tables;
                assert!(tables.iter().any(|dumped| dumped.name == table), "{module}");
                assert!(selection.is_all() || tables.len() == 1, "{module}");
            }
        }
    }

    #[test]
    fn a_selected_table_may_be_referred_to_in_another_case() {
        let sql = "CREATE TABLE t(a); CREATE TRIGGER g AFTER INSERT ON T BEGIN SELECT 1; END";
        assert_eq!(plan(sql, &Selection::Tables(vec!["t".to_owned()])).others.len(), 1);
    }
}
