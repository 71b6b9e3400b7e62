//! Decodes one value of a row from JSON, and formats it as text or as an SQL literal.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::RowStyle;
use crate::common::util::hex;
use crate::common::util::separated::BLOB_PREFIX;
use crate::engine::export::dump::literal;

/// The only key of an object that holds a blob, in base64.
pub(super) const BLOB: &str = "$blob";

/// The only key of an object that holds the bytes of a text value, in base64.
pub(super) const TEXT: &str = "$text";

/// A value from an API response or a JSON file.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::client) enum CellValue<'a> {
    Null,
    Boolean(bool),
    /// The exact digits from the response.
    Number(&'a str),
    Text(Cow<'a, str>),
    /// Text that is not UTF-8.
    Bytes(Vec<u8>),
    Blob(Vec<u8>),
    /// Any other JSON, unchanged.
    Other(&'a str),
}

impl<'a> CellValue<'a> {
    #[inline]
    pub(in crate::client) fn from_json(raw: &'a RawValue) -> CellValue<'a> {
        let json = raw.get();
        let other = CellValue::Other(json);
        match json.as_bytes().first() {
            Some(b'n') => CellValue::Null,
            Some(b't') => CellValue::Boolean(true),
            Some(b'f') => CellValue::Boolean(false),
            Some(b'"') if json.contains('\\') => serde_json::from_str(json)
                .map_or(other, |text: String| CellValue::Text(text.into())),
            Some(b'"') => CellValue::Text(json[1..json.len() - 1].into()),
            Some(b'[') => serde_json::from_str(json).map_or(other, CellValue::Blob),
            Some(b'{') => CellValue::from_object(json).unwrap_or(other),
            None => other,
            Some(_) => CellValue::Number(json),
        }
    }

    fn from_object(json: &str) -> Option<CellValue<'a>> {
        /// Borrowed unless it has an escape, because it may be very long.
        #[derive(Deserialize)]
        struct Base64<'j>(#[serde(borrow)] Cow<'j, str>);

        let mut object: BTreeMap<&str, Base64<'_>> = serde_json::from_str(json).ok()?;
        if object.len() != 1 {
            return None;
        }
        let (key, base64) = object.pop_first()?;
        let bytes = STANDARD.decode(&*base64.0).ok()?;
        match key {
            BLOB => Some(CellValue::Blob(bytes)),
            TEXT => Some(match String::from_utf8(bytes) {
                Ok(text) => CellValue::Text(text.into()),
                Err(error) => CellValue::Bytes(error.into_bytes()),
            }),
            _ => None,
        }
    }

    /// Appends the value as an SQL literal, written as in a dump.
    pub(in crate::client) fn push_literal(&self, out: &mut Vec<u8>) {
        match self {
            CellValue::Null => out.extend_from_slice(b"NULL"),
            CellValue::Boolean(value) => out.push(if *value { b'1' } else { b'0' }),
            CellValue::Number(digits) => {
                out.extend_from_slice(digits.as_bytes());
                let is_whole = !digits.contains(['.', 'e', 'E']);
                // Whole numbers beyond 64 bits and -0 must be REAL.
                if is_whole && (*digits == "-0" || digits.parse::<i64>().is_err()) {
                    out.extend_from_slice(b".0");
                }
            }
            CellValue::Text(text) => literal::push_text(out, text.as_bytes()),
            CellValue::Bytes(bytes) => literal::push_text(out, bytes),
            CellValue::Blob(bytes) => literal::push_blob(out, bytes),
            CellValue::Other(text) => literal::push_text(out, text.as_bytes()),
        }
    }

    /// Formats the value, using `null` for NULL. Text keeps its bytes, even if they are not UTF-8.
    pub(super) fn printed(self, style: &RowStyle, null: &'a str) -> Cow<'a, [u8]> {
        let text = match self {
            CellValue::Null => null.into(),
            CellValue::Boolean(value) => if value { "1" } else { "0" }.into(),
            CellValue::Number(text) | CellValue::Other(text) => text.into(),
            CellValue::Text(text) => text,
            CellValue::Bytes(bytes) => return bytes.into(),
            // Prints `[0 255]`, as Go prints bytes.
            CellValue::Blob(bytes) if style.has_blob_arrays => {
                format!("{bytes:?}").replace(',', "").into()
            }
            CellValue::Blob(bytes) => {
                let mut text = BLOB_PREFIX.as_bytes().to_vec();
                hex::push_lower(&mut text, &bytes);
                return text.into();
            }
        };
        match text {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        }
    }
}
