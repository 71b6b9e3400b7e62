//! Formats one value or name as `sqlite3` does: as text, CSV, JSON or SQL. The emulated output
//! modes and `.dump` use this.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::reals::{self, LONG_DIGITS, SHORT_DIGITS};
use crate::client::output::CellValue;
use crate::engine::export::dump::literal;
use crate::engine::run::raw::is_keyword;
use crate::engine::sql::schema_sql::quote_name;

/// The range in which `sqlite3` writes a whole-numbered real with all its digits, which is the
/// range of a 64-bit integer.
const WHOLE_REALS: std::ops::Range<f64> = i64::MIN as f64..-(i64::MIN as f64);

/// A value with its storage class.
pub(super) enum ShownValue<'a> {
    Null,
    Integer(&'a str),
    Real(f64),
    Text(Cow<'a, [u8]>),
    Blob(Vec<u8>),
}

impl<'a> ShownValue<'a> {
    pub(super) fn from_json(raw: &'a RawValue) -> Self {
        match CellValue::from_json(raw) {
            CellValue::Null => Self::Null,
            CellValue::Boolean(is_true) => Self::Integer(if is_true { "1" } else { "0" }),
            CellValue::Number(digits) if digits.parse::<i64>().is_ok() => Self::Integer(digits),
            CellValue::Number(digits) => digits.parse().map_or(Self::Integer(digits), Self::Real),
            CellValue::Text(Cow::Borrowed(text)) | CellValue::Other(text) => Self::from_text(text),
            CellValue::Text(Cow::Owned(text)) => Self::Text(text.into_bytes().into()),
            CellValue::Bytes(bytes) => Self::Text(bytes.into()),
            CellValue::Blob(bytes) => Self::Blob(bytes),
        }
    }

    pub(super) fn from_text(text: &'a str) -> Self {
        Self::Text(text.as_bytes().into())
    }

    /// Returns the value as plain text, or `null` for NULL. Text and blobs end at their first NUL
    /// byte.
    pub(super) fn text<'t>(&'t self, null: &'t [u8]) -> Cow<'t, [u8]> {
        match self {
            Self::Null => null.into(),
            Self::Integer(digits) => digits.as_bytes().into(),
            Self::Real(real) => reals::format(*real, SHORT_DIGITS).into_bytes().into(),
            Self::Text(bytes) => before_nul(bytes).into(),
            Self::Blob(bytes) => before_nul(bytes).into(),
        }
    }

    pub(super) fn push_csv(&self, out: &mut Vec<u8>, null: &[u8], separator: &[u8]) {
        let text = self.text(null);
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'');
        let is_bare =
            !text.is_empty() && text.iter().all(is_plain) && !contains_bytes(&text, separator);
        if is_bare || matches!(self, Self::Null) {
            out.extend_from_slice(&text);
        } else {
            literal::push_quoted(out, &text, b'"');
        }
    }

    pub(super) fn push_json(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Real(real) if real.is_infinite() => self.push_sql(out),
            Self::Integer(_) | Self::Real(_) => self.push_quoted(out),
            Self::Text(bytes) => push_json_string(out, before_nul(bytes)),
            Self::Blob(bytes) => push_json_string(out, bytes),
        }
    }

    /// Appends the value for the mode `quote`.
    pub(super) fn push_quoted(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null | Self::Integer(_) => out.extend_from_slice(&self.text(b"NULL")),
            Self::Real(real) => out.extend(reals::format(*real, LONG_DIGITS).as_bytes()),
            Self::Text(bytes) => literal::push_quoted(out, before_nul(bytes), b'\''),
            Self::Blob(bytes) => {
                let start = out.len();
                literal::push_blob(out, bytes);
                out[start + 1..].make_ascii_lowercase();
            }
        }
    }

    /// Appends the value for an INSERT.
    pub(super) fn push_sql(&self, out: &mut Vec<u8>) {
        match self {
            Self::Real(f64::INFINITY) => out.extend_from_slice(b"1e999"),
            Self::Real(f64::NEG_INFINITY) => out.extend_from_slice(b"-1e999"),
            Self::Real(real) if real.fract() == 0.0 && WHOLE_REALS.contains(real) => {
                out.extend(format!("{real:.1}").as_bytes());
            }
            // `sqlite3` would truncate a text at a NUL byte, and would print other bytes that only
            // a whole dump may contain.
            Self::Text(bytes) if bytes.contains(&0) || str::from_utf8(bytes).is_err() => {
                literal::push_text(out, bytes);
            }
            Self::Text(bytes) => push_on_one_line(out, bytes),
            Self::Null | Self::Integer(_) | Self::Real(_) | Self::Blob(_) => self.push_quoted(out),
        }
    }
}

/// Returns `name` for use in SQL, quoted unless it is a plain ASCII word that is not a keyword.
pub(super) fn sql_name(name: &str) -> String {
    let is_word = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_word && !is_keyword(name) { name.to_owned() } else { quote_name(name) }
}

/// Formats a table and its columns as `table(a,b)`.
pub(super) fn with_columns(table: &str, columns: &[String]) -> String {
    let names: Vec<String> = columns.iter().map(|name| sql_name(name)).collect();
    format!("{table}({})", names.join(","))
}

fn before_nul(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

fn contains_bytes(text: &[u8], part: &[u8]) -> bool {
    part.is_empty() || text.windows(part.len()).any(|window| window == part)
}

/// Appends a JSON string. Unlike `serde_json`, this passes through bytes that are not UTF-8.
fn push_json_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    for &byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            8..=10 | 12 | 13 => out.extend_from_slice(&[b'\\', b"btnvfr"[usize::from(byte - 8)]]),
            _ if byte < b' ' => out.extend(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

/// Appends `text` as an SQL expression on a single line. Line endings become placeholders, which
/// enclosing `replace()` calls restore, as in `replace('a\nb','\n',char(10))`.
fn push_on_one_line(out: &mut Vec<u8>, text: &[u8]) {
    let (mut escaped, mut endings) = (Cow::Borrowed(text), String::new());
    for (byte, short, octal) in [(b'\r', "\\r", "\\015"), (b'\n', "\\n", "\\012")] {
        if !text.contains(&byte) {
            continue;
        }
        let (mut placeholder, mut tries) = (short.to_owned(), 0_u64);
        while contains_bytes(text, placeholder.as_bytes()) {
            placeholder = if tries == 0 { octal.into() } else { format!("({short}{})", tries - 1) };
            tries += 1;
        }
        let lines: Vec<&[u8]> = escaped.split(|other| *other == byte).collect();
        escaped = Cow::Owned(lines.join(placeholder.as_bytes()));
        out.extend_from_slice(b"replace(");
        endings += &format!(",'{placeholder}',char({byte}))");
    }
    literal::push_quoted(out, &escaped, b'\'');
    out.extend(endings.as_bytes());
}
