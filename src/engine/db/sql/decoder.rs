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
//! literal is rewritten to an expression with the same bytes. Elsewhere it is refused, because the
//! file was probably saved in a legacy code page, and its author meant letters. In a comment, such
//! bytes become U+FFFD.
//!
//! Text that SQLite would silently ignore is refused too. Decoding keeps the number of lines.

use std::io;

use memchr::memmem;

use super::class::StatementClass;
use super::lexer::{Kind, Tokens};
use crate::common::util::hex;

/// Pairs of statements with which `.dump` and `.recover` of `sqlite3` begin.
const DUMP_STARTS: [[&[u8]; 2]; 2] = [
    [b"PRAGMA foreign_keys=OFF;", b"BEGIN TRANSACTION;"],
    [b"BEGIN;", b"PRAGMA writable_schema = on;"],
];

const DUMP_END: &[u8] = b"COMMIT;";

/// Why the bytes of a statement cannot be run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("the script is not UTF-8")]
    NotUtf8,
    #[error(
        "the script is not UTF-8: convert it, for example with \"iconv -f latin1 -t utf-8\". To \
         store its bytes as they are, make it a dump: put \"PRAGMA foreign_keys=OFF; BEGIN \
         TRANSACTION;\" before it, and \"COMMIT;\" after it"
    )]
    RawLiteral,
    #[error("the script contains a NUL character: is it a text file?")]
    Nul,
    #[error(
        "a comment continues after a carriage return, and would hide what follows: end the lines \
         with a line feed"
    )]
    HiddenText,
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
    OutsideDump,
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
        Ok(text)
    }

    /// Tracks whether the file is inside a dump. Comments may precede each statement.
    fn follow(&mut self, statement: &[u8]) {
        *self = match *self {
            Self::InsideDump if statement.trim_ascii() == DUMP_END => Self::OutsideDump,
            Self::InsideDump => Self::InsideDump,
            Self::BeforeDump(second) if statement.ends_with(second) => Self::InsideDump,
            Self::BeforeDump(_) | Self::OutsideDump => DUMP_STARTS
                .iter()
                .find(|[first, _]| statement.ends_with(first))
                .map_or(Self::OutsideDump, |[_, second]| Self::BeforeDump(second)),
        };
    }

    /// Rewrites the literals and comments of a statement that is not UTF-8.
    fn escape(self, bytes: &[u8]) -> Result<String, DecodeError> {
        // SQLite treats every byte above ASCII like a letter, so this text has the same tokens.
        let as_letter = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { 'z' };
        let outline: String = bytes.iter().map(as_letter).collect();
        let (mut text, mut at) = (String::with_capacity(bytes.len()), 0);
        for token in Tokens::of(&outline) {
            let raw = &bytes[at..at + token.text.len()];
            match (str::from_utf8(raw), token.kind) {
                (Ok(valid), _) => text += valid,
                (Err(_), Kind::Blank) => text += &String::from_utf8_lossy(raw),
                (Err(_), Kind::Text) if matches!(self, Self::InsideDump) => text += &as_cast(raw),
                (Err(error), kind) => {
                    let problem =
                        if kind == Kind::Text { Problem::RawLiteral } else { Problem::NotUtf8 };
                    return Err(DecodeError::after(&bytes[..at + error.valid_up_to()], problem));
                }
            }
            at += raw.len();
        }
        Ok(text)
    }
}

/// Returns an expression that, like the quoted `literal`, has no affinity and is allowed after
/// DEFAULT. A UTF-16 database cannot hold the bytes, so it gets U+FFFD, as it does from `sqlite3`.
fn as_cast(literal: &[u8]) -> String {
    let (mut value, mut is_doubled) = (Vec::with_capacity(literal.len()), false);
    for &byte in &literal[1..literal.len() - 1] {
        is_doubled = byte == b'\'' && !is_doubled;
        value.extend((!is_doubled).then_some(byte));
    }
    let (digits, lossy) = (hex::encode(&value), String::from_utf8_lossy(literal));
    format!("(CASE hex('a') WHEN '61' THEN CAST(X'{digits}' AS TEXT) ELSE {lossy} END)")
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
