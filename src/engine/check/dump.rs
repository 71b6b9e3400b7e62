//! Decides whether a file can replace the whole database: it must be a database, or a SQL dump that
//! builds one.

use std::io::Read as _;
use std::path::PathBuf;

use super::inventory::Element;
use super::load::LoadError;
use super::upload::{Kind, Room, Upload};
use crate::engine::sql::scan;

/// The number of leading bytes that [`classify`] needs. They include the first block of zstd.
pub(crate) const START_BYTES: u64 = 160 << 10;

/// The number of bytes of text in which the first statement is looked for.
const TEXT_BYTES: u64 = 16 << 10;

/// The words with which a statement of SQLite begins.
const FIRST_WORDS: &str = "ALTER ANALYZE ATTACH BEGIN COMMIT CREATE DELETE DETACH DROP END EXPLAIN \
    INSERT PRAGMA REINDEX RELEASE REPLACE ROLLBACK SAVEPOINT SELECT UPDATE VACUUM VALUES WITH";

/// The reason why a file cannot replace the database.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotABackup {
    #[error("the file is empty")]
    Empty,
    #[error(
        "the file is neither a SQLite database nor a SQL dump: its text does not begin with a SQL \
         statement"
    )]
    OtherText,
    #[error("the SQL text creates no table")]
    NoSchema,
    #[error(transparent)]
    Invalid(#[from] LoadError),
}

/// Returns the kind of a file, which may be compressed, from its first [`START_BYTES`].
pub(crate) fn classify(start: &[u8]) -> Result<Kind, NotABackup> {
    let upload = Upload::new(start, Room::new(PathBuf::from("/"), 0))?;
    match upload.kind() {
        Kind::Empty => return Err(NotABackup::Empty),
        Kind::Database => return Ok(Kind::Database),
        Kind::Script => {}
    }
    let mut text = Vec::new();
    let read = upload.take(TEXT_BYTES).read_to_end(&mut text).map_err(LoadError::from);
    if let Err(error @ (LoadError::Unknown { .. } | LoadError::Text(_))) = read {
        return Err(error.into());
    }
    let text = String::from_utf8_lossy(&text);
    let text = text.trim_start_matches('\u{feff}');
    // Long comments may precede the first statement.
    let Some(at) = scan::first_word(text).filter(|at| (*at as u64) < TEXT_BYTES / 2) else {
        return Ok(Kind::Script);
    };
    let word = text[at..].split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or("");
    let is_sql = FIRST_WORDS.split(' ').any(|first| first.eq_ignore_ascii_case(word));
    if is_sql { Ok(Kind::Script) } else { Err(NotABackup::OtherText) }
}

/// Refuses the result of a blank or truncated dump, which would only delete all data.
pub(crate) fn check_has_schema(elements: &[Element]) -> Result<(), NotABackup> {
    if elements.is_empty() { Err(NotABackup::NoSchema) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_begins_with_a_statement_is_sql() {
        for sql in ["PRAGMA foreign_keys=OFF;", "\u{feff}-- a\n/* b */;create table t(a)", "-- a"] {
            assert_eq!(classify(sql.as_bytes()).unwrap(), Kind::Script, "{sql}");
        }
        for text in ["<html>", "Created on Monday", "id,name\n1,a", "{\"a\": 1}"] {
            assert!(matches!(classify(text.as_bytes()), Err(NotABackup::OtherText)), "{text}");
        }
        assert!(matches!(classify(b"\x89PNG\0"), Err(NotABackup::Invalid(_))));
    }
}
