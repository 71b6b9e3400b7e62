//! Describes the columns of a table for the dump, and predicts which values an INSERT would store
//! in them unchanged (SQLite: datatype3.html, stricttables.html). A stored value that an INSERT
//! would convert or reject needs special treatment: see `loose`.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};

use super::lexer::Tokens;

/// 2^63. A column with numeric affinity converts whole reals below this magnitude to integers.
const INTEGERS_END: f64 = 9_223_372_036_854_775_808.0;

/// A column as `PRAGMA table_xinfo` shows it.
pub(in crate::engine) struct DumpColumn {
    pub(in crate::engine) name: String,
    /// The declared type, as it is spelled.
    pub(in crate::engine) declared: String,
    /// The column's position in the primary key, from 1, or 0 if it is not part of the key.
    pub(in crate::engine) key: i64,
    /// 1 for a hidden column of a virtual table, 2 or 3 for a generated column.
    pub(in crate::engine) hidden: i64,
    /// Whether the column is NOT NULL.
    is_required: bool,
}

/// How a column converts or rejects an inserted value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) struct StorageRule {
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

/// Reads schema text, replacing invalid UTF-8. An old file may store Latin-1, but a script must be
/// UTF-8.
pub(in crate::engine) fn lossy(row: &Row<'_>, at: usize) -> rusqlite::Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(at)?.as_bytes()?).into_owned())
}

impl DumpColumn {
    pub(in crate::engine) fn all(
        connection: &Connection,
        table: &str,
    ) -> rusqlite::Result<Vec<Self>> {
        let sql = "SELECT name, type, pk, hidden, \"notnull\"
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

    pub(in crate::engine) fn rule(&self, is_strict: bool) -> StorageRule {
        let declared = self.declared.to_ascii_uppercase();
        let has = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
        let affinity = match declared.as_str() {
            "ANY" if is_strict => {
                return StorageRule { is_required: self.is_required, ..StorageRule::ANY };
            }
            _ if has(&["INT"]) => Affinity::Numeric,
            _ if has(&["CHAR", "CLOB", "TEXT"]) => Affinity::Text,
            declared if declared.is_empty() || has(&["BLOB"]) => Affinity::Blob,
            _ if has(&["REAL", "FLOA", "DOUB"]) => Affinity::Real,
            _ => Affinity::Numeric,
        };
        StorageRule { affinity, is_required: self.is_required, is_strict }
    }
}

impl StorageRule {
    /// Stores every value unchanged.
    pub(in crate::engine) const ANY: Self =
        Self { affinity: Affinity::Blob, is_required: false, is_strict: false };

    /// Whether an INSERT would neither refuse nor convert the value.
    pub(in crate::engine) fn keeps(self, value: ValueRef<'_>) -> bool {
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
    // SQLite ends a number at a NUL. Older versions did not, and stored such a value as text.
    let text = text.split(|byte| *byte == 0).next().unwrap_or(text);
    // Check the characters first, because Rust also parses words such as "inf".
    text.iter()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E' | 9..=13 | b' '))
        && std::str::from_utf8(text).is_ok_and(|text| text.trim().parse::<f64>().is_ok())
}

/// Whether `word` follows the columns of a `CREATE TABLE`, as STRICT and WITHOUT do.
pub(in crate::engine) fn has_option(sql: &str, word: &str) -> bool {
    let tokens = Tokens::of(sql).take_while(|token| !token.is_sign(";"));
    tokens.fold(false, |is_found, token| !token.is_sign(")") && (is_found || token.is_word(word)))
}
