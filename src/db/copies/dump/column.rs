//! The columns of a table, and which values an INSERT stores in them unchanged (SQLite:
//! datatype3.html, stricttables.html).
//!
//! Lets a dump insert rows that their table would refuse or convert.
//!
//! An uploaded file can hold such rows if a program has edited its schema table. The dump gives the
//! table a loose definition, inserts the rows, and puts the true definition back. Both definitions
//! describe the same b-trees. A load computes the loose one itself and accepts no other, so its text
//! must never change.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, OptionalExtension as _, Row};

use super::literal::quote_name;
use super::{on_schema, quote};
use crate::db::sql::lexer::{Kind, Token, Tokens};

/// 2^63. A column of numeric affinity turns smaller whole reals into integers.
const INTEGERS_END: f64 = 9_223_372_036_854_775_808.0;

/// The words that end the type of a column that is not generated.
const CONSTRAINTS: &[&str] = &[
    "CHECK",
    "COLLATE",
    "CONSTRAINT",
    "DEFAULT",
    "DEFERRABLE",
    "NOT",
    "NULL",
    "PRIMARY",
    "REFERENCES",
    "UNIQUE",
];

/// A column as `PRAGMA table_xinfo` shows it.
pub(super) struct Column {
    pub(super) name: String,
    /// In upper case.
    pub(super) declared: String,
    pub(super) key: i64,
    /// 1 for a hidden column of a virtual table, 2 or 3 for a generated column.
    pub(super) hidden: i64,
    is_required: bool,
}

/// What a column does with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    affinity: Affinity,
    is_required: bool,
    /// Whether values of other types are refused.
    is_strict: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Affinity {
    Blob,
    Text,
    Real,
    /// NUMERIC and INTEGER, which store values alike.
    Numeric,
}

/// Reads text of the schema. An old file may have it in Latin-1, but a script must be UTF-8.
pub(in crate::db) fn lossy(row: &Row<'_>, at: usize) -> rusqlite::Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(at)?.as_bytes()?).into_owned())
}

impl Column {
    pub(super) fn all(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Self>> {
        let sql = "SELECT name, upper(type), pk, hidden, \"notnull\"
                   FROM pragma_table_xinfo(?1, 'main') ORDER BY cid";
        connection
            .prepare(sql)?
            .query_map([table], |row| {
                Ok(Self {
                    name: row.get(0)?,
                    declared: lossy(row, 1)?,
                    key: row.get(2)?,
                    hidden: row.get(3)?,
                    is_required: row.get(4)?,
                })
            })?
            .collect()
    }

    pub(super) fn rule(&self, is_strict: bool) -> Rule {
        let has = |parts: &[&str]| parts.iter().any(|part| self.declared.contains(part));
        let affinity = match self.declared.as_str() {
            "ANY" if is_strict => return Rule { is_required: self.is_required, ..Rule::ANY },
            _ if has(&["INT"]) => Affinity::Numeric,
            _ if has(&["CHAR", "CLOB", "TEXT"]) => Affinity::Text,
            declared if declared.is_empty() || has(&["BLOB"]) => Affinity::Blob,
            _ if has(&["REAL", "FLOA", "DOUB"]) => Affinity::Real,
            _ => Affinity::Numeric,
        };
        Rule { affinity, is_required: self.is_required, is_strict }
    }
}

impl Rule {
    pub(super) const ANY: Self =
        Self { affinity: Affinity::Blob, is_required: false, is_strict: false };

    /// Whether an INSERT would neither refuse nor convert the value.
    pub(super) fn keeps(self, value: ValueRef<'_>) -> bool {
        match (self.affinity, value) {
            (_, ValueRef::Null) => !self.is_required,
            (Affinity::Numeric, ValueRef::Integer(_))
            | (Affinity::Real, ValueRef::Real(_))
            | (Affinity::Text, ValueRef::Text(_))
            | (Affinity::Blob, ValueRef::Blob(_)) => true,
            _ if self.is_strict => false,
            (Affinity::Blob, _) | (_, ValueRef::Blob(_)) => true,
            (Affinity::Text, _) | (_, ValueRef::Integer(_)) => false,
            (_, ValueRef::Real(number)) => number.fract() != 0.0 || number.abs() >= INTEGERS_END,
            (_, ValueRef::Text(text)) => !is_number(text),
        }
    }
}

fn is_number(text: &[u8]) -> bool {
    // SQLite ends a number at a NUL. Older versions did not, and kept such a text.
    let text = text.split(|byte| *byte == 0).next().unwrap_or(text);
    // Rust also reads words such as "inf".
    text.iter()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E' | 9..=13 | b' '))
        && std::str::from_utf8(text).is_ok_and(|text| text.trim().parse::<f64>().is_ok())
}

/// Whether `word` follows the columns of a `CREATE TABLE`, as STRICT and WITHOUT do.
pub(super) fn has_option(sql: &str, word: &str) -> bool {
    let tokens = Tokens::of(sql).take_while(|token| !token.is_sign(";"));
    tokens.fold(false, |found, token| !token.is_sign(")") && (found || token.is_word(word)))
}

/// The table that a script has made loose.
#[derive(Default)]
pub(in crate::db) struct Loosened {
    name: String,
    sql: String,
    loose: String,
}

impl Loosened {
    /// Gives a table its loose definition, or the true one back. Returns false for any other change,
    /// and for a table with a `CREATE INDEX`, whose entries may depend on the types.
    pub(in crate::db) fn define(
        &mut self,
        connection: &Connection,
        name: &str,
        sql: &str,
    ) -> rusqlite::Result<bool> {
        let find =
            "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1 AND rootpage > 0
                    AND NOT EXISTS(SELECT 1 FROM pragma_index_list(?1, 'main') WHERE origin = 'c')";
        let found = connection.query_row(find, [name], |row| row.get::<_, String>(0)).optional()?;
        let Some(current) = found else { return Ok(false) };
        // The script's text is never stored, so a script cannot choose what the b-trees mean.
        let next = if self.name == name && self.loose == current {
            if loose_definition(connection, name, sql)? != current {
                return Ok(false);
            }
            std::mem::take(self).sql
        } else {
            let loose = loose_definition(connection, name, &current)?;
            if loose != sql {
                return Ok(false);
            }
            *self = Self { name: name.to_owned(), sql: current, loose: loose.clone() };
            loose
        };
        connection.execute_batch(&loosening(name, &next)).map(|()| true)
    }
}

/// The statements that give a table another definition.
pub(super) fn loosening(name: &str, sql: &str) -> String {
    let (name, sql) = (quote(name), quote(sql));
    on_schema(&format!("UPDATE sqlite_schema SET sql={sql} WHERE type='table' AND name={name};"))
}

/// Returns a table's SQL without types, NOT NULL, STRICT and comments.
pub(super) fn loose_definition(
    connection: &Connection,
    name: &str,
    sql: &str,
) -> rusqlite::Result<String> {
    let columns = Column::all(connection, name)?;
    let keys = columns.iter().filter(|column| column.key > 0).count();
    // The type decides whether a key is the row id, and what a generated column holds.
    let loses_type = |column: &Column| {
        column.hidden == 0 && !(keys == 1 && column.key == 1 && column.declared == "INTEGER")
    };
    let tokens: Vec<Token<'_>> = Tokens::of(sql).skip_while(|token| !token.is_sign("(")).collect();
    // SQLite rewrites what precedes the columns when it loads the dump.
    let mut text = format!("CREATE TABLE {}", quote_name(name));
    // `place` counts the tokens of the column, and `column` the commas between columns.
    let (mut depth, mut column, mut place, mut is_type) = (0_usize, 0, 0, false);
    for (at, token) in tokens.iter().enumerate() {
        if token.kind == Kind::Blank {
            text.push_str(if text.ends_with(' ') { "" } else { " " });
            continue;
        }
        let mut is_dropped = false;
        if depth == 1 {
            if token.is_sign(")") {
                break;
            }
            let next = tokens[at + 1..].iter().find(|next| next.kind != Kind::Blank);
            // What remains is the constraint NULL, which takes the same conflict clause.
            is_dropped = token.is_word("NOT") && next.is_some_and(|next| next.is_word("NULL"));
            is_type |= place == 1 && columns.get(column).is_some_and(loses_type);
            is_type &= !token.is_sign(",") && !CONSTRAINTS.iter().any(|word| token.is_word(word));
            (column, place) =
                if token.is_sign(",") { (column + 1, 0) } else { (column, place + 1) };
        }
        depth = depth + usize::from(token.is_sign("(")) - usize::from(token.is_sign(")"));
        text.push_str(match is_dropped || is_type {
            true if text.ends_with(' ') => "",
            true => " ",
            false => token.text,
        });
    }
    Ok(text + if has_option(sql, "WITHOUT") { ") WITHOUT ROWID" } else { ")" })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE: &str =
        "CREATE TABLE t(id INTEGER, a VARCHAR(1, 2) NOT NULL ON CONFLICT IGNORE, -- x
        b INT CHECK(b IS NOT NULL) UNIQUE, c TEXT AS (a), PRIMARY KEY(id)) WITHOUT ROWID";
    const LOOSE: &str = "CREATE TABLE \"t\"(id INTEGER, a NULL ON CONFLICT IGNORE, \
        b CHECK(b IS NOT NULL) UNIQUE, c TEXT AS (a), PRIMARY KEY(id)) WITHOUT ROWID";

    #[test]
    fn a_script_can_only_loosen_a_table_and_undo_that() {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch(TRUE).unwrap();
        assert_eq!(loose_definition(&connection, "t", TRUE).unwrap(), LOOSE);
        let mut loosened = Loosened::default();
        let mut define = |name, sql| loosened.define(&connection, name, sql).unwrap();
        assert!(!define("t", "CREATE TABLE t(a)") && !define("none", LOOSE));
        assert!(define("t", LOOSE));
        assert!(!define("t", "CREATE TABLE t(a)"));
        assert!(define("t", TRUE));
        connection.execute_batch("CREATE INDEX i ON t(b) WHERE b = '1'").unwrap();
        assert!(!define("t", LOOSE));
    }
}
