//! Plans the index scans, which compare each index with its table. For each index, this module
//! reads from the schema its root page and sort order, and builds the `SELECT` that computes from
//! the table the entries that the index should contain. Indexes that cover the same rows share one
//! `SELECT`, so that the table is read once. If a `SELECT` only lists stored columns, the plan also
//! says where they are in a row, so that the scan can read them from the table's pages.
//!
//! A definition that is unusual or unsupported yields `Unverified`, which leaves the table to
//! `PRAGMA integrity_check`.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::Unverified;
use crate::engine::check::definitions::{
    IndexDefinition, IndexPart, ROW_ID, TableColumn, TableDefinition,
};
use crate::engine::files::header::TextEncoding;
use crate::engine::run::extensions;
use crate::engine::sql::lexer::{Kind, Tokens};
use crate::engine::sql::schema_sql::quote_name;

/// The indexes of a database.
#[derive(Default)]
pub(super) struct IndexScanPlan {
    pub(super) indexes: Vec<IndexTree>,
    pub(super) queries: Vec<EntryQuery>,
    /// Tables with an index that cannot be scanned.
    pub(super) unverified: BTreeSet<String>,
}

/// An index b-tree.
pub(super) struct IndexTree {
    pub(super) table: String,
    pub(super) root: u32,
    /// The columns that order the entries.
    pub(super) columns: Vec<SortColumn>,
    /// For a unique index, the number of leading columns that form the unique key.
    pub(super) unique: Option<usize>,
    pub(super) content: TreeContent,
}

pub(super) enum TreeContent {
    /// The rows of a WITHOUT ROWID table. Their other columns follow the key.
    TableRows,
    IndexEntries {
        ends_with_row_id: bool,
    },
}

/// A query that computes from a table the entries of some of its indexes.
pub(super) struct EntryQuery {
    pub(super) table: String,
    /// In a UTF-16 database this selects each value twice, the second time as a blob, because
    /// SQLite returns text as UTF-8.
    pub(super) select: String,
    /// The root page of each index, and the positions of its values among those of a row.
    pub(super) entries: Vec<(u32, Vec<usize>)>,
    /// Where the values are stored, unless SQLite must compute any of them or filter the rows.
    pub(super) stored: Option<StoredValues>,
}

/// The places of a query's values in the rows of a table with row ids.
pub(super) struct StoredValues {
    /// The table's root page.
    pub(super) root: u32,
    /// For each field of a record up to the last one needed, the position of its value, if any.
    pub(super) fields: Vec<Option<usize>>,
    /// The positions of the row id, which a query can name in two ways.
    pub(super) row_ids: Vec<usize>,
}

/// The parts of an [`EntryQuery`] that each index adds to.
#[derive(Default)]
struct QueryParts {
    /// The position of each distinct expression.
    values: BTreeMap<String, usize>,
    /// For each position, the column's number as in [`IndexPart`].
    numbers: Vec<i64>,
    entries: Vec<(u32, Vec<usize>)>,
}

pub(super) struct SortColumn {
    pub(super) collation: Collation,
    pub(super) is_descending: bool,
    pub(super) may_be_null: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Collation {
    Binary,
    NoCase,
    RightTrim,
}

/// A table or an index in `sqlite_schema`.
struct BtreeObject {
    name: String,
    is_table: bool,
    root: u32,
    sql: String,
}

/// The tables and indexes, keyed by lower-case name.
type BtreeObjects = BTreeMap<String, BtreeObject>;

struct IndexedTable<'a> {
    /// The table's row in `sqlite_schema`.
    stored: &'a BtreeObject,
    definition: &'a TableDefinition,
    /// The index that holds the rows of a WITHOUT ROWID table.
    row_index: Option<&'a str>,
    encoding: TextEncoding,
    /// The queries for the indexes planned so far, by their WHERE clause.
    queries: BTreeMap<String, QueryParts>,
}

pub(super) fn read(
    connection: &Connection,
    encoding: TextEncoding,
) -> Result<IndexScanPlan, Unverified> {
    let schema = schema(connection)?;
    let mut plan = IndexScanPlan::default();
    for stored in schema.values().filter(|stored| stored.is_table) {
        match indexes_of(connection, &schema, stored, encoding) {
            Ok((indexes, queries)) => {
                plan.indexes.extend(indexes);
                plan.queries.extend(queries);
            }
            Err(Unverified) => plan.unverified.extend([stored.name.clone()]),
        }
    }
    Ok(plan)
}

/// Reads the tables and indexes from `sqlite_schema`. Fails if SQLite might interpret the rows
/// differently, and therefore use other root pages.
fn schema(connection: &Connection) -> Result<BtreeObjects, Unverified> {
    let mut statement =
        connection.prepare("SELECT type, name, rootpage, sql FROM sqlite_schema")?;
    let (mut schema, mut rows) = (BtreeObjects::new(), statement.query([])?);
    while let Some(row) = rows.next()? {
        let (kind, name): (String, String) = (row.get(0)?, row.get(1)?);
        let sql = row.get::<_, Option<String>>(3)?.unwrap_or_default();
        // SQLite treats any row without SQL as the automatic index of a constraint.
        if name.contains('\0') || sql.contains('\0') || (sql.is_empty() && kind != "index") {
            return Err(Unverified);
        }
        let is_table = match kind.as_str() {
            "table" => true,
            "index" => false,
            "view" | "trigger" => continue,
            _ => return Err(Unverified),
        };
        let stored = BtreeObject { name, is_table, root: row.get(2)?, sql };
        if schema.insert(stored.name.to_ascii_lowercase(), stored).is_some() {
            return Err(Unverified);
        }
    }
    Ok(schema)
}

fn indexes_of(
    connection: &Connection,
    schema: &BtreeObjects,
    stored: &BtreeObject,
    encoding: TextEncoding,
) -> Result<(Vec<IndexTree>, Vec<EntryQuery>), Unverified> {
    let Some(definition) = &TableDefinition::read(connection, &stored.name)? else {
        return Ok((Vec::new(), Vec::new()));
    };
    let row_index = definition.row_index().map(|index| &*index.name);
    let mut table =
        IndexedTable { stored, definition, row_index, encoding, queries: BTreeMap::new() };
    let plan =
        |index: &IndexDefinition| table.index(index, schema.get(&index.name.to_ascii_lowercase()));
    let indexes = definition.indexes.iter().map(plan).collect::<Result<_, _>>()?;
    Ok((indexes, table.into_queries()))
}

impl IndexedTable<'_> {
    /// Plans the scan of one index. `stored` is its row in `sqlite_schema`, if it has one.
    fn index(
        &mut self,
        listed: &IndexDefinition,
        stored: Option<&BtreeObject>,
    ) -> Result<IndexTree, Unverified> {
        let mut parts = &listed.parts[..];
        let keys = parts.iter().filter(|part| part.is_key).count();
        let (root, content) = if self.row_index == Some(&listed.name) {
            // The primary key of a WITHOUT ROWID table has no separate row in the schema.
            if stored.is_some() {
                return Err(Unverified);
            }
            parts = &parts[..keys];
            (self.stored.root, TreeContent::TableRows)
        } else {
            let stored = stored.ok_or(Unverified)?;
            self.add_to_query(listed, stored)?;
            (stored.root, TreeContent::IndexEntries { ends_with_row_id: self.row_index.is_none() })
        };
        let column = |part: &IndexPart| {
            Ok(SortColumn {
                collation: Collation::from_name(&part.collation)?,
                is_descending: part.is_descending,
                may_be_null: !self.column(part).is_some_and(|column| column.is_not_null),
            })
        };
        let columns = parts.iter().map(column).collect::<Result<_, Unverified>>()?;
        let unique = listed.is_unique.then_some(keys);
        Ok(IndexTree { table: self.stored.name.clone(), root, columns, unique, content })
    }

    fn column(&self, part: &IndexPart) -> Option<&TableColumn> {
        self.definition.column(part.number)
    }

    /// Makes one of the table's queries compute the entries of an index.
    fn add_to_query(
        &mut self,
        listed: &IndexDefinition,
        stored: &BtreeObject,
    ) -> Result<(), Unverified> {
        let (terms, condition) = split(&stored.sql);
        let (parts, mut values) = (&listed.parts, Vec::new());
        for (at, part) in parts.iter().enumerate() {
            values.push(match self.column(part) {
                Some(column) => quote_name(&column.name),
                None if part.number == ROW_ID => self.row_id()?.to_owned(),
                None => format!("({})", terms.get(at).ok_or(Unverified)?),
            });
        }
        let filter = if listed.is_partial { filter(&condition) } else { String::new() };
        let query = self.queries.entry(filter).or_default();
        let position = |(value, part): (String, &IndexPart)| {
            *query.values.entry(value).or_insert_with(|| {
                query.numbers.push(part.number);
                query.numbers.len() - 1
            })
        };
        let positions = values.into_iter().zip(parts).map(position).collect();
        query.entries.push((stored.root, positions));
        Ok(())
    }

    fn into_queries(mut self) -> Vec<EntryQuery> {
        // SQLite ignores NOT INDEXED on a WITHOUT ROWID table, and would read the index itself.
        let index_hint = self.row_index.map(|index| format!("INDEXED BY {}", quote_name(index)));
        let index_hint = index_hint.as_deref().unwrap_or("NOT INDEXED");
        let table = quote_name(&self.stored.name);
        let queries = std::mem::take(&mut self.queries);
        let build = |(filter, QueryParts { values, numbers, entries }): (String, QueryParts)| {
            let mut columns = vec![String::new(); values.len()];
            for (value, position) in values {
                columns[position] = match self.encoding {
                    TextEncoding::Utf8 => value,
                    TextEncoding::Utf16Little | TextEncoding::Utf16Big => {
                        format!("{value}, CAST({value} AS BLOB)")
                    }
                };
            }
            let columns = columns.join(", ");
            let select = format!("SELECT {columns} FROM main.{table} {index_hint} {filter}");
            let stored = if filter.is_empty() { self.stored_values(&numbers) } else { None };
            EntryQuery { table: self.stored.name.clone(), select, entries, stored }
        };
        queries.into_iter().map(build).collect()
    }

    /// Locates the columns with these numbers in a row. Returns `None` for an expression, and if
    /// the fields of a record are not simply the table's columns.
    fn stored_values(&self, numbers: &[i64]) -> Option<StoredValues> {
        if self.row_index.is_some()
            || self.definition.columns.iter().any(|column| column.is_generated)
        {
            return None;
        }
        let (mut fields, mut row_ids) = (Vec::new(), Vec::new());
        for (position, &number) in numbers.iter().enumerate() {
            if self.definition.is_row_id(number) {
                row_ids.push(position);
            } else {
                let field = usize::try_from(number).ok()?;
                fields.resize(fields.len().max(field + 1), None);
                fields[field] = Some(position);
            }
        }
        Some(StoredValues { root: self.stored.root, fields, row_ids })
    }

    /// Returns an alias of the row id that no column name shadows.
    fn row_id(&self) -> Result<&'static str, Unverified> {
        let is_taken = |name| {
            self.definition.columns.iter().any(|column| column.name.eq_ignore_ascii_case(name))
        };
        ["rowid", "_rowid_", "oid"].into_iter().find(|name| !is_taken(name)).ok_or(Unverified)
    }
}

impl Collation {
    fn from_name(name: &str) -> Result<Self, Unverified> {
        match name.to_ascii_uppercase().as_str() {
            "BINARY" => Ok(Self::Binary),
            // An extension may have replaced the other two.
            _ if extensions::are_loaded() => Err(Unverified),
            "NOCASE" => Ok(Self::NoCase),
            "RTRIM" => Ok(Self::RightTrim),
            _ => Err(Unverified),
        }
    }
}

/// The WHERE clause that selects the rows of a partial index. `None` for any other index.
pub(in crate::engine::check) fn partial_index_filter(sql: &str) -> Option<String> {
    let (_, condition) = split(sql);
    (!condition.is_empty()).then(|| filter(&condition))
}

/// Builds a WHERE clause in which CASE hides the condition from the query planner, so that every
/// row is tested.
fn filter(condition: &str) -> String {
    format!("WHERE CASE WHEN ({condition}) THEN 1 END")
}

/// Splits a valid CREATE INDEX statement into its indexed terms, without ASC and DESC, and its
/// WHERE condition, which is empty if there is none.
fn split(sql: &str) -> (Vec<String>, String) {
    let significant = Tokens::of(sql).filter(|token| token.kind != Kind::Blank);
    let mut tokens = significant.take_while(|token| !token.is_sign(";"));
    tokens.find(|token| token.is_sign("("));
    let (mut terms, mut depth, mut start) = (Vec::new(), 0_usize, None);
    let mut end = 0;
    for token in tokens.by_ref() {
        if depth == 0 && (token.is_sign(",") || token.is_sign(")")) {
            terms.push(sql[start.take().unwrap_or(end)..end].to_owned());
            if token.is_sign(")") {
                break;
            }
        } else if depth > 0 || !(token.is_word("ASC") || token.is_word("DESC")) {
            depth = depth + usize::from(token.is_sign("(")) - usize::from(token.is_sign(")"));
            start.get_or_insert(offset(sql, token.text));
            end = offset(sql, token.text) + token.text.len();
        }
    }
    let after_where = tokens.next().map(|token| offset(sql, token.text) + token.text.len());
    let last = tokens.last().map(|token| offset(sql, token.text) + token.text.len());
    let condition = after_where.zip(last).map(|(start, end)| sql[start..end].to_owned());
    (terms, condition.unwrap_or_default())
}

/// Returns the byte offset of `part` in `whole`, of which it must be a slice.
fn offset(whole: &str, part: &str) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
