//! Describes how a table or an index stores its rows as records (see SQLite's `fileformat2.html`,
//! sections 2.3 to 2.5).
//!
//! The salvage of a damaged database reads raw records from pages. It uses a `RecordLayout` to
//! decide whether a record can belong to a table, and to map the record's fields to the columns of
//! an INSERT. The layout is read from the new database, after the table was created there.

use rusqlite::types::ValueRef;
use rusqlite::{CachedStatement, Connection, OptionalExtension as _};

/// Lists the fields of an index or of a WITHOUT ROWID table. It returns no rows for other tables.
const INDEX_FIELDS: &str = "SELECT cid FROM temp.pragma_index_xinfo(?1, 'main') ORDER BY seqno";

/// Lists the stored columns, which excludes virtual generated ones (`hidden = 2`). Each row has the
/// column's number and quoted name, and then the flags `is_generated` (`hidden = 3`), `is_rowid`,
/// `is_text`, `is_not_null` and `is_original` of `StoredField`. A primary key that has no index is
/// an alias of the row id.
const COLUMNS: &str = r#"SELECT cid, format('"%w"', name), hidden = 3,
        pk AND NOT EXISTS(SELECT 1 FROM temp.pragma_index_list(?1, 'main') WHERE origin = 'pk'),
        type NOT LIKE '%INT%' AND (type LIKE '%CHAR%' OR type LIKE '%CLOB%' OR type LIKE '%TEXT%'),
        "notnull", pk OR hidden = 3 OR ("notnull" AND dflt_value IS NULL)
    FROM temp.pragma_table_xinfo(?1, 'main') WHERE hidden != 2"#;

/// Lists the aliases of the row id that are not shadowed by a column of the same name.
const ROWID: &str = "SELECT column1 FROM (VALUES('rowid'), ('_rowid_'), ('oid'))
    WHERE column1 NOT IN (SELECT lower(name) FROM temp.pragma_table_xinfo(?1, 'main'))";

pub(super) struct RecordLayout {
    fields: Vec<StoredField>,
    has_rowids: bool,
    /// The name under which an INSERT can set the row id, if there is one.
    rowid_name: Option<String>,
}

#[derive(Clone, Default)]
struct StoredField {
    /// The quoted column name.
    name: String,
    is_generated: bool,
    /// Whether the column is an alias of the row id, in which case the record stores NULL for it.
    is_rowid: bool,
    is_text: bool,
    is_not_null: bool,
    /// Whether `ADD COLUMN` cannot have added this field, so that every record must contain it.
    is_original: bool,
}

/// The most recently prepared INSERT, and the number of record fields that it was prepared for.
pub(super) type CachedInsert<'c> = Option<(usize, CachedStatement<'c>)>;

impl RecordLayout {
    /// Returns `None` if there is no such table or index.
    pub(super) fn read(connection: &Connection, name: &str) -> rusqlite::Result<Option<Self>> {
        let mut columns = Vec::<(i64, StoredField)>::new();
        for column in connection.prepare(COLUMNS)?.query_map([name], |row| row.try_into())? {
            let (id, name, is_generated, is_rowid, is_text, is_not_null, is_original) = column?;
            let field =
                StoredField { name, is_generated, is_rowid, is_text, is_not_null, is_original };
            columns.push((id, field));
        }
        let mut fields = Vec::new();
        for id in connection.prepare(INDEX_FIELDS)?.query_map([name], |row| row.get(0))? {
            let id: i64 = id?;
            let column = columns.iter().find(|column| column.0 == id).map(|pair| pair.1.clone());
            fields.push(column.unwrap_or(StoredField { is_original: true, ..Default::default() }));
        }
        if !fields.is_empty() {
            return Ok(Some(Self { fields, has_rowids: false, rowid_name: None }));
        }
        fields.extend(columns.into_iter().map(|(_, field)| field));
        let key = fields.iter().find(|field| field.is_rowid).map(|field| field.name.clone());
        let rowid_name =
            key.or(connection.query_row(ROWID, [name], |row| row.get(0)).optional()?);
        Ok((!fields.is_empty()).then_some(Self { fields, has_rowids: true, rowid_name }))
    }

    /// Whether the record is of the right kind (with or without a row id), and has no more values
    /// than the layout has fields.
    pub(super) fn can_hold(&self, rowid: Option<i64>, values: &[ValueRef<'_>]) -> bool {
        self.has_rowids == rowid.is_some() && values.len() <= self.fields.len()
    }

    /// Whether SQLite can have stored this record in this table or index, judging by the types of
    /// its values.
    pub(super) fn admits(&self, rowid: Option<i64>, values: &[ValueRef<'_>]) -> bool {
        let fits = |(at, field): (usize, &StoredField)| match values.get(at) {
            None => !field.is_original,
            Some(ValueRef::Null) => field.is_rowid || !field.is_not_null,
            Some(ValueRef::Integer(_) | ValueRef::Real(_)) => !field.is_rowid && !field.is_text,
            Some(ValueRef::Text(_) | ValueRef::Blob(_)) => !field.is_rowid,
        };
        self.can_hold(rowid, values) && self.fields.iter().enumerate().all(fits)
    }

    /// Inserts a record into the quoted `table`. Columns that were added later get their defaults.
    pub(super) fn insert<'c>(
        &self,
        (connection, table): (&'c Connection, &str),
        cached: &mut CachedInsert<'c>,
        rowid: Option<i64>,
        values: &[ValueRef<'_>],
    ) -> rusqlite::Result<usize> {
        let stored = self.fields.iter().zip(values);
        let given = stored.filter(|(field, _)| !field.is_generated && !field.is_rowid);
        let given = given.map(|(field, value)| (field.name.as_str(), *value));
        let given = given.chain(self.rowid_name.as_deref().zip(rowid.map(ValueRef::Integer)));
        let (_, statement) = match cached {
            Some(cached) if cached.0 == values.len() => cached,
            _ => {
                let names: Vec<&str> = given.clone().map(|(name, _)| name).collect();
                let (params, names) = (vec!["?"; names.len()].join(","), names.join(","));
                let sql = format!("INSERT OR ABORT INTO {table}({names}) VALUES({params})");
                cached.insert((values.len(), connection.prepare_cached(&sql)?))
            }
        };
        for (at, (_, value)) in given.enumerate() {
            statement.raw_bind_parameter(at + 1, value)?;
        }
        statement.raw_execute()
    }
}
