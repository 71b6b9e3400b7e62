//! Converts a JSON value. JSON has types, so a string is checked against its column, but is not
//! interpreted.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::misfit::Problem;
use super::{Converter, Misfit, Value, dates, numbers};
use crate::common::util::column_kind::ColumnKind;

/// The objects in which `query` prints, as base64, the values that JSON has no type for.
#[derive(Deserialize)]
enum Encoded {
    #[serde(rename = "$blob")]
    Blob(String),
    #[serde(rename = "$text")]
    Text(String),
}

impl Converter {
    /// Converts `raw`, which is one valid JSON value, for the column at `index`.
    pub(in crate::client::sql::import) fn convert_json<'a>(
        &mut self,
        index: usize,
        raw: &'a str,
        line: u64,
    ) -> Result<Value<'a>, Misfit> {
        let text = match raw.as_bytes().first() {
            Some(b'n') => return Ok(Value::Null),
            Some(b't') => return Ok(Value::Integer(1)),
            Some(b'f') => return Ok(Value::Integer(0)),
            Some(b'"') if raw.contains('\\') => Cow::Owned(
                serde_json::from_str(raw)
                    .map_err(|_| self.misfit(index, raw, Problem::HalfSurrogate))?,
            ),
            Some(b'"') => Cow::Borrowed(&raw[1..raw.len() - 1]),
            Some(b'{' | b'[') => match decode(raw) {
                Some(value) => return Ok(value),
                None => Cow::Borrowed(raw),
            },
            _ => return self.convert_json_number(index, raw, line),
        };
        self.convert_text(index, text, true, line)
    }

    fn convert_json_number<'a>(
        &mut self,
        index: usize,
        digits: &'a str,
        line: u64,
    ) -> Result<Value<'a>, Misfit> {
        let read = match self.kind(index) {
            // SQLite would round the digits of a number before it turned them into text.
            ColumnKind::Text => Ok(Value::Text(digits.into())),
            ColumnKind::Date if dates::is_day_count(digits) => Err(Problem::DayCount),
            _ if digits == "-0" => Ok(Value::Real(-0.0)),
            _ => numbers::plain(digits),
        };
        read.or_else(|problem| self.settle(index, digits.into(), problem, line))
    }
}

fn decode(json: &str) -> Option<Value<'static>> {
    match serde_json::from_str(json).ok()? {
        Encoded::Blob(base64) => STANDARD.decode(base64).ok().map(Value::Blob),
        Encoded::Text(base64) => STANDARD.decode(base64).ok().map(Value::Bytes),
    }
}
