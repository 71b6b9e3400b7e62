//! The target table of an import: its columns, how the names in a file match them, and the SQL with
//! which `--create` adds them.
//!
//! Matching is tolerant, so that the header `Sold On` finds the column `sold_on`.

use std::collections::HashMap;

use super::options::ImportCommand;
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::sender::SqlBatch;
use crate::client::sender::results::ResponseBody;
use crate::client::session::Session;
use crate::client::sql::catalog;
use crate::client::sql::level::ReadLevelOptions;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::schema_sql::quote_name;

/// The identifier of the primary key in `Column::keys`.
const PRIMARY: &str = "primary";

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) declared: String,
    pub(super) is_primary: bool,
    /// Whether an INSERT without column names has no value for it, as for a generated column.
    is_hidden: bool,
    has_default: bool,
    is_not_null: bool,
    /// An identifier for each primary or unique key that includes the column.
    keys: Vec<String>,
    /// Whether the column may be in a key that `keys` does not show.
    pub(super) may_be_key: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    /// Empty if the table does not exist, until `--create` defines it.
    pub(super) columns: Vec<Column>,
    /// The index of each column, by its name in lower case.
    exact: HashMap<String, usize>,
    /// The index of each column, by its `loose_name`. `None` if several columns share that name.
    loose: HashMap<String, Option<usize>>,
    /// What the name `rowid` stands for. SQLite's other names for it, such as `oid`, are more likely
    /// to be fields of the application. `None` if `--create` would add a column of that name.
    row_id: Option<Column>,
}

impl Table {
    pub(super) fn fetch(import: &ImportCommand, session: &mut Session) -> Result<Self, Failure> {
        let columns = match read_schema(import, session) {
            Err(error) if error.status == Status::Unauthorised => probe(import, session)?,
            columns => columns?,
        };
        let mut table = Self::default();
        for column in columns {
            let shared = table.loose.entry(loose_name(&column.name));
            shared.and_modify(|index| *index = None).or_insert(Some(table.columns.len()));
            table.push(column);
        }
        if table.exists() && !table.can_grow(import) {
            let declared = table.columns.iter().find(|column| table.is_row_id(&[column])).cloned();
            let (name, integer) = ("rowid".to_owned(), "INTEGER".to_owned());
            let implicit =
                Column { name, declared: integer, may_be_key: true, ..Column::default() };
            table.row_id = Some(declared.unwrap_or(implicit));
        }
        Ok(table)
    }

    fn push(&mut self, column: Column) {
        self.exact.insert(column.name.to_ascii_lowercase(), self.columns.len());
        self.columns.push(column);
    }

    pub(super) fn exists(&self) -> bool {
        !self.columns.is_empty()
    }

    /// Returns the column called `name`, or else the only column that differs from it just in case,
    /// whitespace, `-` and `_`.
    pub(super) fn find(&self, name: &str) -> Option<Column> {
        let lower = name.to_ascii_lowercase();
        if let Some(index) = self.exact.get(&lower) {
            Some(self.columns[*index].clone())
        } else if lower == "rowid" {
            self.row_id.clone()
        } else {
            Some(self.columns[(*self.loose.get(&loose_name(name))?)?].clone())
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Returns the lists of columns that a line without a header may have: all columns, and with
    /// `--follow` also all but an INTEGER PRIMARY KEY.
    pub(super) fn headerless_names(&self, import: &ImportCommand) -> Vec<Vec<String>> {
        let stamp = import.stamp.as_ref().and_then(|name| self.find(name)).map(|stamp| stamp.name);
        let filled = || {
            let is_filled =
                |column: &&Column| !column.is_hidden && Some(&column.name) != stamp.as_ref();
            self.columns.iter().filter(is_filled)
        };
        let names = |without: Option<&Column>| {
            let kept = filled().filter(|column| without.is_none_or(|id| id.name != column.name));
            kept.map(|column| column.name.clone()).collect()
        };
        match self.columns.iter().filter(|column| column.is_primary).collect::<Vec<_>>()[..] {
            [id] if import.follow
                && id.declared.eq_ignore_ascii_case("INTEGER")
                && filled().count() > 1 =>
            {
                vec![names(None), names(Some(id))]
            }
            _ => vec![names(None)],
        }
    }

    /// Whether the table is as `--create` makes it for JSON, so that a new key becomes a column.
    pub(super) fn can_grow(&self, import: &ImportCommand) -> bool {
        let is_stamp = |name: &str| import.stamp.as_ref().is_some_and(|stamp| stamp == name);
        let is_plain = |column: &Column| column.declared.is_empty() || is_stamp(&column.name);
        import.create && self.columns.iter().all(is_plain)
    }

    /// Defines the table with these columns and that of `--stamp`, if it does not exist. Returns
    /// the statement that creates it.
    pub(super) fn create(
        &mut self,
        import: &ImportCommand,
        names: &[String],
        declared: &str,
    ) -> String {
        let stamp = import.stamp.iter().map(|name| (name, "INTEGER"));
        let (is_new, mut definitions) = (!self.exists(), Vec::new());
        for (name, declared) in names.iter().map(|name| (name, declared)).chain(stamp) {
            definitions.push(format!("{} {declared}", quote_name(name)).trim_end().to_owned());
            if is_new {
                let (name, declared) = (name.clone(), declared.to_owned());
                self.push(Column { name, declared, ..Column::default() });
            }
        }
        let table = quote_name(&import.table);
        format!("CREATE TABLE IF NOT EXISTS {table}({})", definitions.join(","))
    }

    /// Defines an untyped column, and returns the statement that adds it.
    pub(super) fn add_column(&mut self, import: &ImportCommand, name: &str) -> String {
        self.push(Column { name: name.to_owned(), ..Column::default() });
        format!("ALTER TABLE {} ADD COLUMN {}", quote_name(&import.table), quote_name(name))
    }

    /// Returns the keys by which a row with values for `columns` can be recognised, the primary key
    /// first. A key with a column that is left NULL cannot, because NULL differs from every value.
    pub(super) fn keys_within(&self, columns: &[Column]) -> Vec<Vec<&Column>> {
        let is_given = |column: &&Column| column.is_hidden || column.is_in(columns);
        let mut names = Vec::from_iter(self.columns.iter().flat_map(|column| &column.keys));
        names.sort_by_key(|name| *name != PRIMARY);
        let mut keys = Vec::new();
        for name in names {
            let key = Vec::from_iter(self.columns.iter().filter(|own| own.keys.contains(name)));
            let is_complete = key.iter().all(|column| column.has_default || is_given(column));
            if is_complete && key.iter().any(is_given) && !keys.contains(&key) {
                keys.push(key);
            }
        }
        keys
    }

    /// Whether `key` is the row id, which SQLite chooses for a row that has none.
    pub(super) fn is_row_id(&self, key: &[&Column]) -> bool {
        let primary = self.columns.iter().filter(|column| column.is_primary).count();
        matches!(key, [id] if id.is_primary && primary == 1 && id.declared.eq_ignore_ascii_case("INTEGER"))
    }

    /// Returns the columns other than `columns` without which SQLite refuses a new row.
    pub(super) fn required_besides(&self, columns: &[Column]) -> Vec<&Column> {
        let is_required = |column: &&Column| {
            column.is_not_null
                && !(column.has_default || column.is_hidden || self.is_row_id(&[column]))
        };
        self.columns.iter().filter(is_required).filter(|column| !column.is_in(columns)).collect()
    }
}

impl Column {
    fn is_in(&self, columns: &[Column]) -> bool {
        columns.iter().any(|other| other.name == self.name)
    }
}

fn loose_name(name: &str) -> String {
    name.to_lowercase().replace(|letter: char| letter.is_whitespace() || "-_".contains(letter), "")
}

fn read_schema(import: &ImportCommand, session: &mut Session) -> Result<Vec<Column>, Failure> {
    let table = literal_of(import.table.as_str());
    // A partial index and one on an expression may depend on any column.
    let is_plain =
        "NOT l.partial AND NOT EXISTS(SELECT 1 FROM pragma_index_info(l.name) WHERE name IS NULL)";
    let indexed = format!(
        "FROM pragma_index_list({table}) l, pragma_index_info(l.name) i WHERE l.\"unique\""
    );
    let sql = format!(
        "SELECT name, type, coalesce((SELECT group_concat(l.seq, ' ') {indexed} AND \
         i.name = c.name AND {is_plain}), ''), pk, hidden, dflt_value IS NOT NULL, \"notnull\", \
         EXISTS(SELECT 1 {indexed} AND NOT ({is_plain})) FROM pragma_table_xinfo({table}) c"
    );
    let column = |row: Vec<String>| {
        let [name, declared, keys, flags @ ..] = <[String; 8]>::try_from(row).ok()?;
        let [is_primary, is_hidden, has_default, is_not_null, may_be_key] =
            flags.map(|flag| flag != "0");
        // An INTEGER PRIMARY KEY has no index.
        let keys = keys.split_whitespace().chain(is_primary.then_some(PRIMARY));
        let keys = keys.map(str::to_owned).collect();
        Some(Column {
            name,
            declared,
            is_primary,
            is_hidden,
            has_default,
            is_not_null,
            keys,
            may_be_key,
        })
    };
    let rows = catalog::query_as_text(session, &sql, &ReadLevelOptions::default())?;
    Ok(rows.into_iter().filter_map(column).collect())
}

/// Finds the columns for a user who may only write. The result of a write that affects no row still
/// has the names and types of its RETURNING clause.
fn probe(import: &ImportCommand, session: &mut Session) -> Result<Vec<Column>, Failure> {
    let table = quote_name(&import.table);
    // The first form fails if the table has generated columns, and the second if it is virtual.
    let forms =
        [format!("INSERT INTO {table} SELECT * FROM {table}"), format!("DELETE FROM {table}")];
    let mut failure = Failure::not_of_this_api();
    for form in forms {
        let mut batch = SqlBatch::default();
        batch.push(&format!("{form} WHERE 0 RETURNING *"), "", 1);
        let response = batch.post(session, "db/execute", &[], SideEffect::None)?;
        let received = ResponseBody::from_response(response, SideEffect::None)?;
        let results = received.results_of(1)?;
        if let Some(rows) = results.rows().next() {
            let column = |(name, declared): (&String, &String)| {
                let (name, declared) = (name.clone(), declared.clone());
                Column { name, declared, may_be_key: true, ..Column::default() }
            };
            return Ok(rows.columns.iter().zip(&rows.types).map(column).collect());
        }
        match results.error() {
            Some((_, error)) if error.cause == Some(SqlCause::NoTable) => return Ok(Vec::new()),
            Some((_, error)) => failure = Failure::refused(error),
            None => {}
        }
    }
    Err(failure)
}
