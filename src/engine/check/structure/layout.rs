//! Lists the b-trees of a database, and says for each which fields of its records are ordered,
//! which identify the row, and which an index shares with its table.
//!
//! SQLite parses the schema for this, but without its built-in functions, because the application
//! may define `lower` with two arguments, or `rank` as a scalar. A b-tree whose definition we still
//! cannot read gets an empty layout, so that only its pages are checked.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::functions::FunctionFlags;
use rusqlite::types::Null;
use rusqlite::{Connection, ErrorCode};

use crate::engine::check::definitions::{IndexDefinition, IndexPart, ROW_ID, TableDefinition};
use crate::engine::check::error::LoadError;
use crate::engine::check::inventory::Element;
use crate::engine::check::untrusted::CheckCancellation;
use crate::engine::files::header::DatabaseHeader;
use crate::engine::sql::column::lossy;
use crate::engine::sql::scan;

/// Parts of SQLite's messages about a limit that another build may have raised.
const LIMIT_MESSAGES: [&str; 2] = [" - too many ", " is too large"];

pub(super) struct FileLayout {
    pub(super) trees: Vec<TreeLayout>,
    /// The schema without SQLite's own objects, and without row counts.
    pub(super) elements: Vec<Element>,
}

#[derive(Default)]
pub(super) struct TreeLayout {
    pub(super) name: String,
    pub(super) root: u32,
    /// Whether the tree must consist of index pages. `None` if its definition is unknown.
    pub(super) has_index_pages: Option<bool>,
    /// The leading fields of a record, up to the last one that is compared with another tree.
    pub(super) fields: Vec<Field>,
    /// The positions of the fields that identify the row. Empty if the cell has a row id.
    pub(super) row_key: Vec<usize>,
    /// The leading fields by which the records are sorted.
    pub(super) order: Vec<SortField>,
    /// How many of those form a unique key.
    pub(super) unique: Option<usize>,
    pub(super) index: Option<IndexLayout>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Ignored,
    Value,
    /// A value of a REAL column. One tree may store a large integer, and the other its float.
    Real,
    /// The alias of the row id, for which a row stores NULL.
    RowId,
}

pub(super) struct SortField {
    pub(super) is_binary: bool,
    pub(super) is_descending: bool,
}

pub(super) struct IndexLayout {
    /// The table's position in [`FileLayout::trees`].
    pub(super) table: usize,
    pub(super) is_partial: bool,
    pub(super) shared: Vec<SharedField>,
    /// Whether each build of SQLite creates the same entries in the same order.
    pub(super) is_portable: bool,
}

/// A column that both an index and its table store.
pub(super) struct SharedField {
    pub(super) in_index: usize,
    pub(super) in_table: usize,
    /// If so, a row that is older than the column has a value that must be evaluated, not NULL.
    pub(super) has_default: bool,
}

impl FileLayout {
    pub(super) fn read(
        path: &Path,
        header: &DatabaseHeader,
        cancel: &CheckCancellation,
    ) -> Result<Self, LoadError> {
        let connection = open_schema(path, header, cancel)?;
        let sql = "SELECT CAST(type AS TEXT), CAST(name AS TEXT), CAST(sql AS TEXT), \
                   CAST(rootpage AS INTEGER) FROM main.sqlite_schema";
        let mut statement = connection.prepare(sql)?;
        let mut rows = statement.query([])?;
        let (mut layout, mut tables) = (Self { trees: vec![], elements: vec![] }, Vec::new());
        while let Some(row) = rows.next()? {
            let [kind, name, sql] = [0, 1, 2].map(|at| lossy(row, at).unwrap_or_default());
            let (kind, is_index) = (kind.to_ascii_lowercase(), sql.is_empty());
            let is_table = kind == "table" && !is_index && !scan::is_virtual_table(&sql);
            if is_table || is_index || kind == "index" {
                tables.extend(is_table.then_some(layout.trees.len()));
                let (name, has_index_pages) = (name.clone(), (!is_table).then_some(true));
                let root = row.get(3).unwrap_or(0);
                layout.trees.push(TreeLayout { name, root, has_index_pages, ..Default::default() });
            }
            if !is_index && !name.to_ascii_lowercase().starts_with("sqlite_") {
                layout.elements.push(Element { kind, name, sql, rows: None });
            }
        }
        let named = layout.trees.iter().map(|tree| tree.name.to_ascii_lowercase());
        let positions: BTreeMap<_, _> = named.zip(0..).collect();
        for table in tables {
            match TableDefinition::read(&connection, &layout.trees[table].name) {
                Ok(Some(definition)) => layout.describe(table, &definition, &positions)?,
                Err(error) if error.sqlite_error_code().is_some() => return Err(error.into()),
                // The table has no index, or has a name that is not UTF-8.
                Ok(None) | Err(_) => {}
            }
        }
        Ok(layout)
    }

    /// Fills in the layouts of a table and its indexes. `positions` finds a tree by its name.
    fn describe(
        &mut self,
        table: usize,
        definition: &TableDefinition,
        positions: &BTreeMap<String, usize>,
    ) -> Result<(), LoadError> {
        let rows = RowFields::new(definition);
        let mut fields = vec![Field::Ignored; rows.stored.len()];
        for index in definition.indexes.iter().filter(|index| !rows.is_row_index(index)) {
            let Some(&at) = positions.get(&index.name.to_ascii_lowercase()) else {
                return Err(LoadError::Damaged(format!("its schema lacks {}", index.name)));
            };
            let shared = if index.is_partial { Vec::new() } else { rows.shared_with(index) };
            for SharedField { in_table, .. } in &shared {
                let number = rows.stored[*in_table];
                fields[*in_table] =
                    if definition.is_row_id(number) { Field::RowId } else { rows.field(number) };
            }
            let (is_partial, is_portable) = (index.is_partial, rows.is_portable(index));
            let tree = &mut self.trees[at];
            tree.fields = index.parts.iter().map(|part| rows.field(part.number)).collect();
            tree.row_key = rows.key_in(&index.parts);
            tree.order = index.parts.iter().map(SortField::new).collect();
            tree.unique = index.is_unique.then(|| key_parts(index).count());
            tree.index = Some(IndexLayout { table, is_partial, shared, is_portable });
        }
        let tree = &mut self.trees[table];
        if let Some(index) = definition.row_index() {
            tree.row_key = rows.key_in(&index.parts);
            tree.row_key.iter().for_each(|at| fields[*at] = rows.field(rows.stored[*at]));
            tree.order = key_parts(index).map(SortField::new).collect();
            tree.unique = Some(tree.order.len());
        }
        fields.truncate(fields.iter().rposition(|it| *it != Field::Ignored).map_or(0, |at| at + 1));
        (tree.fields, tree.has_index_pages) = (fields, Some(!definition.has_row_id));
        Ok(())
    }
}

/// Opens the file, and makes SQLite parse as much of the schema as it can. Fails for a schema that
/// the application's SQLite cannot parse either.
fn open_schema(
    path: &Path,
    header: &DatabaseHeader,
    cancel: &CheckCancellation,
) -> Result<Connection, LoadError> {
    let connection = cancel.open(path)?;
    let mut names: Vec<String> = Vec::new();
    connection.pragma_query(None, "function_list", |row| row.get(0).map(|it| names.push(it)))?;
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    for name in names {
        let flags = flags | FunctionFlags::SQLITE_UTF8;
        connection.create_scalar_function(&*name, -1, flags, |_| Ok(Null))?;
    }
    let Err(error) = connection.prepare("SELECT 1 FROM main.sqlite_schema").map(drop) else {
        return Ok(connection);
    };
    let is_beyond_us = header.sqlite_version > rusqlite::version_number().unsigned_abs()
        || LIMIT_MESSAGES.iter().any(|part| error.to_string().contains(part));
    if error.sqlite_error_code() != Some(ErrorCode::DatabaseCorrupt) || !is_beyond_us {
        return Err(error.into());
    }
    // SQLite now skips the definitions that it cannot parse.
    connection.execute_batch("PRAGMA writable_schema=ON")?;
    Ok(connection)
}

impl TreeLayout {
    pub(super) fn schema_table() -> Self {
        let name = "sqlite_schema".to_owned();
        Self { name, root: 1, has_index_pages: Some(false), ..Self::default() }
    }
}

impl SortField {
    fn new(part: &IndexPart) -> Self {
        let is_binary = part.collation.eq_ignore_ascii_case("BINARY");
        Self { is_binary, is_descending: part.is_descending }
    }
}

fn key_parts(index: &IndexDefinition) -> impl Iterator<Item = &IndexPart> {
    index.parts.iter().filter(|part| part.is_key)
}

/// What the rows of a table store, as column numbers.
pub(super) struct RowFields<'a> {
    definition: &'a TableDefinition,
    /// The column of each field of a row.
    stored: Vec<i64>,
    /// The columns that identify a row.
    key: Vec<i64>,
}

impl<'a> RowFields<'a> {
    pub(super) fn new(definition: &'a TableDefinition) -> Self {
        let (stored, key) = if let Some(index) = definition.row_index() {
            let key = key_parts(index).map(|part| part.number).collect();
            (index.parts.iter().map(|part| part.number).collect(), key)
        } else {
            let stored = (0..).zip(&definition.columns).filter(|(_, column)| column.is_stored);
            (stored.map(|(number, _)| number).collect(), vec![ROW_ID])
        };
        Self { definition, stored, key }
    }

    fn is_row_index(&self, index: &IndexDefinition) -> bool {
        index.is_primary && !self.definition.has_row_id
    }

    /// See [`IndexLayout::is_portable`].
    pub(super) fn is_portable(&self, index: &IndexDefinition) -> bool {
        let is_stored = |number| number == ROW_ID || self.stored.contains(&number);
        let is_plain = |part: &IndexPart| SortField::new(part).is_binary && is_stored(part.number);
        !index.is_partial && index.parts.iter().all(is_plain)
    }

    fn field(&self, number: i64) -> Field {
        let Some(column) = self.definition.column(number) else { return Field::Value };
        // SQLite: datatype3.html, section 3.1.
        let declared = String::from_utf8_lossy(&column.declared_type).to_ascii_uppercase();
        let is_real = ["REAL", "FLOA", "DOUB"].iter().any(|word| declared.contains(word));
        if is_real { Field::Real } else { Field::Value }
    }

    /// Finds the columns that identify a row among those of an index, which always has them.
    fn key_in(&self, parts: &[IndexPart]) -> Vec<usize> {
        let position = |number: &i64| parts.iter().position(|part| part.number == *number);
        self.key.iter().filter_map(position).collect()
    }

    fn shared_with(&self, index: &IndexDefinition) -> Vec<SharedField> {
        let share = |(in_index, part): (usize, &IndexPart)| {
            let in_table = self.stored.iter().position(|number| *number == part.number)?;
            let has_default = self.definition.column(part.number)?.has_default;
            Some(SharedField { in_index, in_table, has_default })
        };
        index.parts.iter().enumerate().filter_map(share).collect()
    }
}
