//! Turns the bytes of each statement of a SQL file into the text that SQLite runs, so that a file
//! means the same to a load and to every command of the client.
//!
//! **Line ends.** Saving a file on Windows turns each LF into CR LF, even inside a value, so CR LF
//! is read as LF. But a dump or a schema contains definitions as they were stored, and a CR LF in a
//! name or a default value is then data. The end of a statement tells the two apart: a bare LF
//! after the semicolon shows that its line ends were not converted. Each statement is judged by
//! itself, because files of both kinds get concatenated.
//!
//! **Bytes that are not UTF-8.** `sqlite3` dumps a text as it is stored, so inside a dump such a
//! literal is rewritten (see `raw_bytes`). Elsewhere it is refused, because the file was probably
//! saved in a legacy code page, and its author meant letters. A comment may have any bytes.
//!
//! **Infinity.** `sqlite3` 3.53 dumps it as `Inf`, which SQLite reads as a column. Inside a dump,
//! that becomes a number.
//!
//! Text that SQLite would silently ignore is refused too. Decoding keeps the number of lines.

use std::io;

use memchr::memmem;

use super::class::StatementClass;
use super::lexer::{Kind, Tokens};
use super::raw_bytes::{self, Place};
use super::row;

/// Pairs of statements with which `.dump` and `.recover` of `sqlite3` begin.
const DUMP_STARTS: [[&[u8]; 2]; 2] = [
    [b"PRAGMA foreign_keys=OFF;", b"BEGIN TRANSACTION;"],
    [b"BEGIN;", b"PRAGMA writable_schema = on;"],
];

const DUMP_END: &[u8] = b"COMMIT;";

/// At least the length of each of those statements.
pub(in crate::engine) const TAIL_BYTES: usize = 32;

/// The remedy for a literal that is not UTF-8.
pub(in crate::engine) const ENCODING_ADVICE: &str = "convert it, for example with \"iconv -f \
    latin1 -t utf-8\". To store its bytes as they are, make it a dump: put \"PRAGMA \
    foreign_keys=OFF; BEGIN TRANSACTION;\" before it, and \"COMMIT;\" after it";

/// Why the bytes of a statement cannot be run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("the script is not UTF-8")]
    NotUtf8,
    #[error("the script is not UTF-8: {ENCODING_ADVICE}")]
    RawLiteral,
    #[error("the script contains a NUL character: is it a text file?")]
    Nul,
    #[error(
        "a comment continues after a carriage return, and would hide what follows: end the lines \
         with a line feed"
    )]
    HiddenText,
    #[error("a comment in this definition is not closed, and would hide what follows: add \"*/\"")]
    OpenComment,
}

/// A statement that cannot be decoded. It converts to [`io::ErrorKind::InvalidData`].
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub(crate) struct DecodeError {
    problem: Problem,
    /// The number of line breaks between the start of the statement's bytes and the problem.
    pub(crate) lines_before: u64,
}

impl DecodeError {
    fn after(before: &[u8], problem: Problem) -> Self {
        Self { problem, lines_before: memchr::memchr_iter(b'\n', before).count() as u64 }
    }
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes the statements of one file, in order.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Decoder {
    #[default]
    Plain,
    /// A dump begins if the next statement is this one.
    BeforeDump(&'static [u8]),
    InsideDump,
}

impl Decoder {
    /// Decodes everything from the end of the previous statement through this one's semicolon.
    /// `next` is the byte that follows, unless the input ends or pauses there.
    pub(crate) fn decode(
        &mut self,
        mut bytes: Vec<u8>,
        next: Option<u8>,
    ) -> Result<String, DecodeError> {
        self.follow(&bytes);
        let is_special = memchr::memchr2(b'\r', 0, &bytes).is_some();
        if is_special && has_windows_line_ends(&bytes, next) {
            remove_returns(&mut bytes);
        }
        let text = String::from_utf8(bytes).or_else(|error| self.escape(error.as_bytes()))?;
        if is_special {
            check_all_is_read(&text, next)?;
        }
        if next.is_none() {
            check_last_comment(&text)?;
        }
        Ok(if self.is_in_dump() && text.contains("Inf") { with_infinities(text) } else { text })
    }

    pub(crate) fn is_in_dump(self) -> bool {
        matches!(self, Self::InsideDump)
    }

    /// Tracks whether the file is inside a dump, which depends only on the last [`TAIL_BYTES`] of
    /// each statement.
    pub(in crate::engine) fn follow(&mut self, statement: &[u8]) {
        *self = match *self {
            Self::InsideDump if statement.ends_with(DUMP_END) => Self::Plain,
            Self::InsideDump => Self::InsideDump,
            Self::BeforeDump(second) if statement.ends_with(second) => Self::InsideDump,
            Self::BeforeDump(_) | Self::Plain => DUMP_STARTS
                .iter()
                .find(|[first, _]| statement.ends_with(first))
                .map_or(Self::Plain, |[_, second]| Self::BeforeDump(second)),
        };
    }

    /// Rewrites the literals and comments of a statement that is not UTF-8.
    fn escape(self, bytes: &[u8]) -> Result<String, DecodeError> {
        let (text, places) = raw_bytes::rewrite(bytes);
        for (at, place) in places {
            let problem = match place {
                Place::Comment => continue,
                Place::Value | Place::Message if self.is_in_dump() => continue,
                Place::Value | Place::Message => Problem::RawLiteral,
                Place::Name => Problem::NotUtf8,
            };
            return Err(DecodeError::after(&bytes[..at], problem));
        }
        Ok(text)
    }
}

/// Replaces each `Inf` among the values of a single-row INSERT with a number that overflows.
fn with_infinities(text: String) -> String {
    let Some((_, row)) = row::split_head(text.trim_ascii_start()) else { return text };
    let (mut depth, mut has_ended, mut offsets) = (0, false, Vec::new());
    let mut at = text.len() - row.len();
    for token in Tokens::of(row) {
        match token.text {
            "(" => depth += 1,
            ")" => (depth, has_ended) = (depth - 1, has_ended || depth == 1),
            "Inf" if depth == 1 && !has_ended => offsets.push(at),
            _ => {}
        }
        at += token.text.len();
    }
    offsets.into_iter().rev().fold(text, |mut text, at| {
        text.replace_range(at..at + "Inf".len(), "9e999");
        text
    })
}

/// Whether a statement was saved with CR LF. If its own line does not end right after it, the line
/// breaks before it and inside it decide.
fn has_windows_line_ends(bytes: &[u8], next: Option<u8>) -> bool {
    match next {
        Some(b'\n') => false,
        Some(b'\r') => true,
        _ => memchr::memchr_iter(b'\n', bytes).all(|at| bytes[..at].ends_with(b"\r")),
    }
}

/// Replaces each CR LF with LF, in place, because a statement may fill much of the memory.
fn remove_returns(bytes: &mut Vec<u8>) {
    let (mut from, mut to) = (0, 0);
    while let Some(length) = memmem::find(&bytes[from..], b"\r\n") {
        bytes.copy_within(from..from + length, to);
        (from, to) = (from + length + 1, to + length);
    }
    bytes.drain(to..from);
}

/// Fails if SQLite would stop at a NUL, or if a `--` comment swallows text after a bare carriage
/// return. Such a comment inside a definition that ends its line was stored that way.
fn check_all_is_read(text: &str, next: Option<u8>) -> Result<(), DecodeError> {
    if let Some(at) = text.find('\0') {
        return Err(DecodeError::after(&text.as_bytes()[..at], Problem::Nul));
    }
    if !text.contains('\r') {
        return Ok(());
    }
    let is_definition = matches!(next, Some(b'\n' | b'\r'))
        && StatementClass::from_sql(text) == StatementClass::Create;
    let mut at = 0;
    for token in Tokens::of(text).take_while(|token| !is_definition || token.kind == Kind::Blank) {
        let mut later_lines = token.text.split('\r').skip(1);
        if token.text.starts_with("--") && later_lines.any(|line| !line.trim().is_empty()) {
            return Err(DecodeError::after(&text.as_bytes()[..at], Problem::HiddenText));
        }
        at += token.text.len();
    }
    Ok(())
}

/// Fails if the rest of the file is inside a definition's unclosed block comment. SQLite stores
/// such a comment, and `sqlite3` puts its semicolon and all further statements into it.
fn check_last_comment(text: &str) -> Result<(), DecodeError> {
    if StatementClass::from_sql(text) != StatementClass::Create {
        return Ok(());
    }
    let last = Tokens::of(text).last().map_or("", |token| token.text);
    if last.starts_with("/*") && !last.ends_with("*/") && last.trim_end().contains(";\n") {
        let before = &text.as_bytes()[..text.len() - last.len()];
        return Err(DecodeError::after(before, Problem::OpenComment));
    }
    Ok(())
}
