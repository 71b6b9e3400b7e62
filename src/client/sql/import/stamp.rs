//! `import --follow --stamp COLUMN`: adds to each row the time at which its line was read.
//!
//! The time is written as Unix seconds or as UTC text, depending on the column's declared type.

use super::columns::find_column;
use crate::client::failure::Failure;
use crate::common::util::utc;

/// The column that receives the time of arrival. It is the last column of each INSERT.
#[derive(Clone)]
pub(super) struct ArrivalStamp {
    pub(super) column: String,
    form: TimestampFormat,
}

#[derive(Clone, Copy)]
enum TimestampFormat {
    Seconds,
    SecondsWithFraction,
    /// The format of SQLite's `datetime('now', 'subsec')`.
    Text,
}

/// Maps substrings of a declared type to a format. The first match wins, and any other type gets
/// whole seconds.
const FORMS: [(&[&str], TimestampFormat); 3] = [
    (&["INT"], TimestampFormat::Seconds),
    (&["CHAR", "CLOB", "TEXT", "DATE", "TIME"], TimestampFormat::Text),
    (&["REAL", "FLOA", "DOUB"], TimestampFormat::SecondsWithFraction),
];

/// The input has its own value for the column of `--stamp`. SQLite would silently use only one of
/// the two values.
#[derive(Debug, thiserror::Error)]
#[error("the input has the column {0:?} itself: give --stamp another column, or leave it out")]
pub(super) struct StampedTwice(String);

impl ArrivalStamp {
    /// Finds the column `name` in `table`, which lists the names and types of the columns and is
    /// empty if they are unknown.
    pub(super) fn new(name: &str, table: &[(String, String)]) -> Result<Self, Failure> {
        let names: Vec<&str> = table.iter().map(|(name, _)| name.as_str()).collect();
        let Some(column) = find_column(name, &names).or(names.is_empty().then_some(name)) else {
            let names = names.join(", ");
            return Err(Failure::usage(format!("--stamp {name} is none of the columns: {names}")));
        };
        let declared = table.iter().find(|(name, _)| name == column);
        let declared =
            declared.map(|(_, declared)| declared.to_ascii_uppercase()).unwrap_or_default();
        let form = FORMS.iter().find(|(parts, _)| parts.iter().any(|part| declared.contains(part)));
        let form = form.map_or(TimestampFormat::Seconds, |(_, form)| *form);
        Ok(Self { column: column.to_owned(), form })
    }

    pub(super) fn push_name(&self, names: &mut Vec<String>) -> Result<(), StampedTwice> {
        if names.iter().any(|name| name.eq_ignore_ascii_case(&self.column)) {
            return Err(StampedTwice(self.column.clone()));
        }
        names.push(self.column.clone());
        Ok(())
    }

    /// Adds the Unix time `milliseconds` as the last value of `statement`, which must end with
    /// `);`.
    pub(super) fn push_value(&self, statement: &mut String, milliseconds: i64) {
        let (seconds, fraction) = (milliseconds / 1000, milliseconds % 1000);
        let value = match self.form {
            TimestampFormat::Seconds => seconds.to_string(),
            TimestampFormat::SecondsWithFraction => format!("{seconds}.{fraction:03}"),
            TimestampFormat::Text => {
                let time = utc::civil(i128::from(seconds) * 1_000_000_000).unwrap_or_default();
                format!("'{time}.{fraction:03}'").replace('T', " ")
            }
        };
        let comma = if statement.ends_with("();") { "" } else { "," };
        statement.insert_str(statement.len() - ");".len(), &format!("{comma}{value}"));
    }
}
