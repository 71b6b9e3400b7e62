//! `import --follow --stamp COLUMN`: the value for the time at which a line was read.

use super::values::Value;
use crate::common::util::utc;

/// How a time is stored, which depends on the declared type of its column.
#[derive(Clone, Copy)]
pub(super) enum StampFormat {
    Seconds,
    SecondsWithFraction,
    /// The format of SQLite's `datetime('now', 'subsec')`.
    Text,
}

/// Maps substrings of a declared type to a format. The first match wins, and any other type gets
/// whole seconds.
const FORMATS: [(&[&str], StampFormat); 3] = [
    (&["INT"], StampFormat::Seconds),
    (&["CHAR", "CLOB", "TEXT", "DATE", "TIME"], StampFormat::Text),
    (&["REAL", "FLOA", "DOUB"], StampFormat::SecondsWithFraction),
];

impl StampFormat {
    pub(super) fn from_declared(declared: &str) -> Self {
        let declared = declared.to_ascii_uppercase();
        let known = FORMATS.iter().find(|(parts, _)| parts.iter().any(|p| declared.contains(p)));
        known.map_or(Self::Seconds, |(_, format)| *format)
    }

    /// Returns the value for a Unix time in milliseconds.
    pub(super) fn value(self, milliseconds: i64) -> Value<'static> {
        let (seconds, fraction) = (milliseconds / 1000, milliseconds % 1000);
        match self {
            Self::Seconds => Value::Integer(seconds),
            Self::SecondsWithFraction => Value::Real(milliseconds as f64 / 1000.0),
            Self::Text => {
                let time = utc::civil(i128::from(seconds) * 1_000_000_000).unwrap_or_default();
                Value::Text(format!("{time}.{fraction:03}").replace('T', " ").into())
            }
        }
    }
}
