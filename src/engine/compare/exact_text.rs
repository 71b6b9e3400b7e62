//! Reads, looks up and writes the texts of a UTF-16 database without changing them.
//!
//! SQLite converts each text that we read to UTF-8, and thereby merges a lone surrogate with the
//! next code unit. Queries on such a database therefore select the stored bytes, and a function
//! converts them to WTF-8, which is UTF-8 with three bytes for each lone surrogate. The result is
//! passed as a blob, whose first byte tells it from a real one. In a UTF-8 database, all values are
//! passed as they are.

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result, Row, Statement};

use crate::engine::export::dump::literal::{is_lost_in_utf8, push_encoded, push_value};
use crate::engine::files::header::TextEncoding;

const BLOB_TAG: u8 = 0;
const TEXT_TAG: u8 = 1;

/// How values are exchanged with one connection.
#[derive(Clone, Copy)]
pub(crate) struct ExactText(TextEncoding);

impl ExactText {
    pub(super) fn install(connection: &Connection) -> Result<Self> {
        let name: String = connection.pragma_query_value(None, "encoding", |row| row.get(0))?;
        let (encoding, unit): (_, fn([u8; 2]) -> u16) = match name.as_str() {
            "UTF-16le" => (TextEncoding::Utf16Little, u16::from_le_bytes),
            "UTF-16be" => (TextEncoding::Utf16Big, u16::from_be_bytes),
            _ => return Ok(Self(TextEncoding::Utf8)),
        };
        let tag = move |call: &mut Context<'_>| -> Result<Vec<u8>> {
            let stored = call.get_raw(1).as_bytes().unwrap_or_default();
            Ok(if call.get::<bool>(0)? {
                tagged_wtf8(stored.as_chunks().0.iter().copied().map(unit))
            } else {
                [&[BLOB_TAG], stored].concat()
            })
        };
        let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
        connection.create_scalar_function("quorlite_tagged", 2, flags, tag)?;
        Ok(Self(encoding))
    }

    pub(crate) fn is_utf16(self) -> bool {
        self.0 != TextEncoding::Utf8
    }

    /// Returns the result columns that give these expressions to [`Self::get`].
    pub(crate) fn select<'e>(self, expressions: impl IntoIterator<Item = &'e str>) -> String {
        let column = |value: &str| {
            if !self.is_utf16() {
                return value.to_owned();
            }
            let tagged = format!("quorlite_tagged(typeof({value})='text',CAST({value} AS BLOB))");
            format!("iif(typeof({value}) IN('text','blob'),{tagged},{value})")
        };
        Vec::from_iter(expressions.into_iter().map(column)).join(",")
    }

    pub(crate) fn get<'r>(self, row: &'r Row<'_>, at: usize) -> ValueRef<'r> {
        match row.get_ref_unwrap(at) {
            ValueRef::Blob([TEXT_TAG, text @ ..]) if self.is_utf16() => ValueRef::Text(text),
            ValueRef::Blob([BLOB_TAG, bytes @ ..]) if self.is_utf16() => ValueRef::Blob(bytes),
            value => value,
        }
    }

    pub(crate) fn values<'r>(self, row: &'r Row<'_>) -> Vec<ValueRef<'r>> {
        (0..row.as_ref().column_count()).map(|at| self.get(row, at)).collect()
    }

    /// Returns the expression for the value that [`Self::bind`] gives to the parameter `number`.
    pub(crate) fn parameter(self, number: usize) -> String {
        if !self.is_utf16() {
            return format!("?{number}");
        }
        let rest = format!("substr(?{number},2)");
        format!(
            "CASE WHEN typeof(?{number})<>'blob' THEN ?{number} \
             WHEN ?{number}<x'{TEXT_TAG:02x}' THEN {rest} ELSE CAST({rest} AS TEXT) END"
        )
    }

    pub(crate) fn bind(
        self,
        statement: &mut Statement<'_>,
        number: usize,
        value: ValueRef<'_>,
    ) -> Result<()> {
        let order = match self.0 {
            TextEncoding::Utf8 => return statement.raw_bind_parameter(number, value),
            TextEncoding::Utf16Little => u16::to_le_bytes,
            TextEncoding::Utf16Big => u16::to_be_bytes,
        };
        let tagged: Vec<u8> = match value {
            ValueRef::Blob(bytes) => [&[BLOB_TAG], bytes].concat(),
            ValueRef::Text(text) if let Some(units) = lost_units(text) => {
                [TEXT_TAG].into_iter().chain(units.into_iter().flat_map(order)).collect()
            }
            _ => return statement.raw_bind_parameter(number, value),
        };
        statement.raw_bind_parameter(number, ValueRef::Blob(&tagged))
    }
}

/// Appends a literal for a value from [`ExactText::get`].
pub(crate) fn push_exact(out: &mut Vec<u8>, value: ValueRef<'_>) {
    match value {
        ValueRef::Text(text) if let Some(units) = lost_units(text) => {
            push_encoded(out, &units, text);
        }
        _ => push_value(out, value),
    }
}

pub(crate) fn exact_literal(value: ValueRef<'_>) -> String {
    let mut text = Vec::new();
    push_exact(&mut text, value);
    String::from_utf8(text).expect("other bytes are written in hexadecimal")
}

/// Whether a UTF-16 database can hold this value, which other invalid UTF-8 than WTF-8 rules out.
pub(super) fn fits_utf16(value: ValueRef<'_>) -> bool {
    !matches!(value, ValueRef::Text(text) if code_units(text).is_none())
}

fn tagged_wtf8(units: impl Iterator<Item = u16>) -> Vec<u8> {
    let mut text = vec![TEXT_TAG];
    for letter in char::decode_utf16(units) {
        match letter.map_err(|error| error.unpaired_surrogate().to_be_bytes()) {
            Ok(letter) => text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
            Err([high, low]) => {
                text.extend([0xed, 0x80 | ((high & 0x0f) << 2) | (low >> 6), 0x80 | (low & 0x3f)]);
            }
        }
    }
    text
}

/// Converts WTF-8 to UTF-16.
fn code_units(mut text: &[u8]) -> Option<Vec<u16>> {
    let mut units = Vec::new();
    while let Some(chunk) = text.utf8_chunks().next() {
        units.extend(chunk.valid().encode_utf16());
        text = match &text[chunk.valid().len()..] {
            [] => break,
            [0xed, high @ 0xa0..=0xbf, low @ 0x80..=0xbf, rest @ ..] => {
                units.push(0xd000 | (u16::from(high & 0x3f) << 6) | u16::from(low & 0x3f));
                rest
            }
            _ => return None,
        };
    }
    Some(units)
}

/// Returns the code units of a text if SQLite might not convert it to them.
fn lost_units(text: &[u8]) -> Option<Vec<u16>> {
    // The first bytes of a surrogate, and of U+FFFE and U+FFFF.
    memchr::memchr2(0xed, 0xef, text)?;
    code_units(text).filter(|units| is_lost_in_utf8(units.iter().copied()))
}
