//! Rewrites SQL that is not UTF-8, which an old database may store and `sqlite3` may dump.
//!
//! SQLite accepts any bytes in SQL, but Quorlite's requests, its log and its dumps carry UTF-8. A
//! literal value is therefore replaced by an expression with the same bytes. Everywhere else the
//! invalid bytes become U+FFFD, and the caller decides whether that is acceptable.

use super::lexer::{Kind, Tokens};
use super::scan;
use crate::common::util::hex;

/// The keywords after which a literal is a value. After others, SQLite may read it as a name.
const BEFORE_VALUES: &[&str] = &[
    "ALL", "AND", "BETWEEN", "BY", "CASE", "DEFAULT", "DISTINCT", "ELSE", "ESCAPE", "GLOB",
    "HAVING", "IS", "LIKE", "MATCH", "NOT", "OR", "REGEXP", "SELECT", "THEN", "WHEN", "WHERE",
];

/// The words that precede the message of a RAISE.
const RAISE_ACTIONS: &[&str] = &["ABORT", "FAIL", "ROLLBACK"];

/// The kind of token in which invalid bytes were found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Comment,
    /// A literal whose bytes are preserved.
    Value,
    /// The message of a RAISE, which older versions of SQLite require to be a plain literal.
    Message,
    /// A name, a type, or an argument of a virtual table.
    Name,
}

/// Returns the SQL of a schema object as UTF-8 that means the same, except for names.
pub(crate) fn definition_text(stored: &[u8]) -> String {
    str::from_utf8(stored).map_or_else(|_| rewrite(stored).0, str::to_owned)
}

/// Returns one statement as UTF-8 with the same number of lines, and the offset and the place of
/// the first invalid byte of each rewritten token.
pub(super) fn rewrite(bytes: &[u8]) -> (String, Vec<(usize, Place)>) {
    // SQLite treats every byte above ASCII like a letter, so this text has the same tokens.
    let as_letter = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { 'z' };
    let outline: String = bytes.iter().map(as_letter).collect();
    let is_virtual = scan::is_virtual_table(&outline);
    let (mut text, mut places) = (String::with_capacity(bytes.len()), Vec::new());
    let (mut at, mut before) = (0, ["", ""]);
    for token in Tokens::of(&outline) {
        let raw = &bytes[at..at + token.text.len()];
        match str::from_utf8(raw) {
            Ok(valid) => text += valid,
            Err(error) => {
                let place = match token.kind {
                    Kind::Blank => Place::Comment,
                    Kind::Text if !is_virtual => place_of_literal(before),
                    _ => Place::Name,
                };
                let lossy = String::from_utf8_lossy(raw);
                text += &if place == Place::Value { as_cast(raw, &lossy).into() } else { lossy };
                places.push((at + error.valid_up_to(), place));
            }
        }
        if token.kind != Kind::Blank {
            before = [before[1], token.text];
        }
        at += raw.len();
    }
    (text, places)
}

/// Classifies a literal by the two tokens before it.
fn place_of_literal([second_last, last]: [&str; 2]) -> Place {
    let is_among =
        |words: &[&str], text: &str| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if last == "," && is_among(RAISE_ACTIONS, second_last) {
        Place::Message
    } else if "(,=<>|+-*/%&~".contains(last) || is_among(BEFORE_VALUES, last) {
        Place::Value
    } else {
        Place::Name
    }
}

/// Returns an expression that, like the quoted `literal`, has no affinity and is allowed after
/// DEFAULT. A UTF-16 database cannot hold the bytes, so it gets the `lossy` literal.
fn as_cast(literal: &[u8], lossy: &str) -> String {
    let (mut value, mut is_doubled) = (Vec::with_capacity(literal.len()), false);
    for &byte in &literal[1..literal.len() - 1] {
        is_doubled = byte == b'\'' && !is_doubled;
        value.extend((!is_doubled).then_some(byte));
    }
    let digits = hex::encode(&value);
    format!("(CASE hex('a') WHEN '61' THEN CAST(X'{digits}' AS TEXT) ELSE {lossy} END)")
}
