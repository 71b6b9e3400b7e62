//! Splits SQL into statements by SQLite's rules, without compiling it.
//!
//! `Splitter` is a state machine over bytes that finds the semicolons that end statements. It skips
//! those in quotes, comments and trigger bodies.
//!
//! `Statements` uses it to read a script from a stream, holding only one statement in memory, so a
//! dump of any size can be loaded. It also counts lines for error messages, skips harmless commands
//! of the `sqlite3` shell, and passes each statement through `decoder`.

use std::fmt;
use std::io::{self, Read};

use super::decoder::Decoder;
use super::scan;
use crate::common::memory;
use crate::common::text::Utf8;

/// Bytes read at a time.
pub(in crate::engine) const CHUNK_BYTES: usize = 64 * 1024;

/// The maximum length of a script's statement in bytes. It is in memory several times while it
/// runs.
pub const STATEMENT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The maximum length of a statement in a loaded script. It fits the largest row, which a dump
/// writes with two hex digits per byte.
pub(crate) const DUMPED_BYTES_MAX: usize = 513 * 1024 * 1024;

pub(in crate::engine) const TOO_LONG: &str = "a statement of the script is too long";

/// A longer statement that ends inside quotes is refused before SQLite sees it, because SQLite's
/// error would repeat all of the quoted text.
pub(crate) const UNCLOSED_BYTES_MAX: usize = 1 << 20;

pub(crate) const UNCLOSED_QUOTE: &str =
    "the input ends inside a statement: look for an unclosed quote";

/// Fails if a statement may not grow to this many bytes.
pub(crate) type LengthCheck = fn(usize) -> io::Result<()>;

/// Ignored sqlite3 shell settings, as found in `.recover` output and hand-written scripts.
const SHELL_SETTINGS: &[&str] = &[
    ".bail",
    ".changes",
    ".dbconfig",
    ".echo",
    ".eqp",
    ".header",
    ".headers",
    ".mode",
    ".nullvalue",
    ".print",
    ".separator",
    ".stats",
    ".timeout",
    ".timer",
    ".width",
];

/// The lexical context of the next byte.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LexicalState {
    Plain,
    /// Inside quotes that this byte closes.
    Quoted(u8),
    LineComment,
    BlockComment,
}

/// The parser state, modelled on `sqlite3_complete` (SQLite: c3ref/complete.html). A trigger ends
/// only at `; END ;`, not at the semicolons in its body.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParserState {
    Blank,
    Explain,
    Create,
    Plain,
    Trigger,
    TriggerSemicolon,
    TriggerEnd,
}

/// Finds the ends of statements in a stream of bytes.
#[derive(derive_more::Debug)]
#[debug("Splitter")]
pub struct Splitter {
    lexical: LexicalState,
    phase: ParserState,
    previous: u8,
    /// The first letters of the word being read, in capitals.
    word: Vec<u8>,
}

impl Default for Splitter {
    fn default() -> Self {
        Self::new()
    }
}

/// Longer than any word the splitter looks for.
const WORD_BYTES_MAX: usize = 12;

impl Splitter {
    /// Creates a splitter positioned before the first statement.
    pub fn new() -> Self {
        let (lexical, phase) = (LexicalState::Plain, ParserState::Blank);
        Self { lexical, phase, previous: b' ', word: Vec::with_capacity(WORD_BYTES_MAX) }
    }

    /// The statements of a text, without those that are blank.
    pub fn pieces(sql: &str) -> Vec<&str> {
        let mut splitter = Self::new();
        let (mut pieces, mut start) = (Vec::new(), 0);
        while let Some(at) = splitter.find_end(&sql.as_bytes()[start..]) {
            pieces.extend(Some(&sql[start..=start + at]).filter(|piece| !scan::is_blank(piece)));
            start += at + 1;
        }
        pieces.extend(Some(&sql[start..]).filter(|piece| !scan::is_blank(piece)));
        pieces
    }

    /// Whether the last quote of a text is not closed.
    pub(crate) fn ends_in_quotes(sql: &str) -> bool {
        let (mut splitter, mut rest) = (Self::new(), sql.as_bytes());
        while let Some(end) = splitter.find_end(rest) {
            rest = &rest[end + 1..];
        }
        splitter.is_in_quotes()
    }

    pub(crate) fn is_in_quotes(&self) -> bool {
        matches!(self.lexical, LexicalState::Quoted(_))
    }

    pub(in crate::engine) fn is_in_comment(&self) -> bool {
        matches!(self.lexical, LexicalState::LineComment | LexicalState::BlockComment)
    }

    /// Whether more than whitespace and comments has followed the end of the last statement.
    pub(crate) fn is_in_statement(&self) -> bool {
        self.phase != ParserState::Blank || !self.word.is_empty()
    }

    /// Whether no statement has begun since the last one ended, and no comment is open.
    pub fn is_between(&self) -> bool {
        self.phase == ParserState::Blank
            && self.lexical == LexicalState::Plain
            && self.word.is_empty()
    }

    /// Whether a quote, block comment or trigger body is open.
    pub fn is_inside(&self) -> bool {
        matches!(self.lexical, LexicalState::Quoted(_) | LexicalState::BlockComment)
            || matches!(self.phase, ParserState::Trigger | ParserState::TriggerSemicolon)
    }

    /// Consumes the next byte, and returns whether it ends a statement.
    pub fn ends_at(&mut self, byte: u8) -> bool {
        let previous = std::mem::replace(&mut self.previous, byte);
        match self.lexical {
            LexicalState::Quoted(end) if byte == end => self.lexical = LexicalState::Plain,
            LexicalState::LineComment if byte == b'\n' => self.lexical = LexicalState::Plain,
            LexicalState::BlockComment if previous == b'*' && byte == b'/' => {
                self.lexical = LexicalState::Plain;
                self.previous = b' ';
            }
            LexicalState::Quoted(_) | LexicalState::LineComment | LexicalState::BlockComment => {}
            LexicalState::Plain => return self.plain(previous, byte),
        }
        false
    }

    /// Consumes bytes up to the end of a statement, and returns the index of its last byte. Returns
    /// `None` if the statement continues after `bytes`.
    pub(crate) fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        let matters = |byte: &u8| matches!(byte, b';' | b'\'' | b'"' | b'`' | b'[' | b'-' | b'*');
        let mut at = 0;
        loop {
            // Skip quickly to the next relevant byte. Most of a dump is in quotes, or in statements
            // that are already known not to be triggers.
            let rest = &bytes[at..];
            let skipped = match (self.lexical, self.phase) {
                (LexicalState::Quoted(end), _) => memchr::memchr(end, rest),
                (LexicalState::Plain, ParserState::Plain) => rest.iter().position(matters),
                _ => Some(0),
            };
            let skipped = &rest[..skipped.unwrap_or(rest.len())];
            self.previous = skipped.last().copied().unwrap_or(self.previous);
            at += skipped.len();
            if self.ends_at(*bytes.get(at)?) {
                return Some(at);
            }
            at += 1;
        }
    }

    /// Consumes a byte outside quotes and comments, and returns whether it ends a statement.
    fn plain(&mut self, previous: u8, byte: u8) -> bool {
        if byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii() {
            if self.word.len() < WORD_BYTES_MAX {
                self.word.push(byte.to_ascii_uppercase());
            }
            return false;
        }
        self.end_word();
        match byte {
            b';' => return self.semicolon(),
            // A leading dot starts a sqlite3 shell command, which runs to the end of the line.
            b'.' if self.phase == ParserState::Blank => {
                self.lexical = LexicalState::LineComment;
                return false;
            }
            b'\'' | b'"' | b'`' => self.lexical = LexicalState::Quoted(byte),
            b'[' => self.lexical = LexicalState::Quoted(b']'),
            b'-' if previous == b'-' => self.lexical = LexicalState::LineComment,
            b'*' if previous == b'/' => {
                self.lexical = LexicalState::BlockComment;
                self.previous = b' '; // `/*/` does not close the comment.
            }
            // These may start a comment. If not, the next token advances the phase.
            b'-' | b'/' => return false,
            _ if byte.is_ascii_whitespace() => return false,
            _ => {}
        }
        if !self.is_in_comment() {
            self.token(b"");
        }
        false
    }

    fn end_word(&mut self) {
        if !self.word.is_empty() {
            let word = std::mem::take(&mut self.word);
            self.token(&word);
            self.word = word;
            self.word.clear();
        }
    }

    /// Advances the parser state past a token. `word` is empty for a token that is not a word.
    fn token(&mut self, word: &[u8]) {
        self.phase = match (self.phase, word) {
            (ParserState::Blank, b"EXPLAIN") => ParserState::Explain,
            (ParserState::Explain, b"QUERY" | b"PLAN") => ParserState::Explain,
            (ParserState::Blank | ParserState::Explain, b"CREATE") => ParserState::Create,
            (ParserState::Create, b"TEMP" | b"TEMPORARY") => ParserState::Create,
            (ParserState::Create, b"TRIGGER") => ParserState::Trigger,
            (ParserState::TriggerSemicolon, b"END") => ParserState::TriggerEnd,
            (ParserState::Trigger | ParserState::TriggerSemicolon | ParserState::TriggerEnd, _) => {
                ParserState::Trigger
            }
            (
                ParserState::Blank
                | ParserState::Explain
                | ParserState::Create
                | ParserState::Plain,
                _,
            ) => ParserState::Plain,
        };
    }

    /// Advances the parser state past a semicolon, and returns whether it ends a statement.
    fn semicolon(&mut self) -> bool {
        match self.phase {
            ParserState::Trigger | ParserState::TriggerSemicolon => {
                self.phase = ParserState::TriggerSemicolon;
                false
            }
            ParserState::Blank
            | ParserState::Explain
            | ParserState::Create
            | ParserState::Plain
            | ParserState::TriggerEnd => {
                self.phase = ParserState::Blank;
                true
            }
        }
    }
}

/// Whether `sql` ends inside a quote, block comment or trigger body.
pub fn is_open(sql: &str) -> bool {
    let mut splitter = Splitter::new();
    for byte in sql.bytes() {
        splitter.ends_at(byte);
    }
    splitter.end_word();
    splitter.is_inside()
}

/// Statements read from a stream.
#[derive(derive_more::Debug)]
#[debug("Statements")]
pub struct Statements<'r> {
    source: Utf8<&'r mut dyn Read>,
    splitter: Splitter,
    decoder: Decoder,
    chunk: Vec<u8>,
    /// The position of the first unread byte in `chunk`.
    at: usize,
    /// The 1-based line at which the remaining input starts.
    line_next: u64,
    /// The line of the first word of the last statement returned.
    line: u64,
    /// How many statements were returned or skipped.
    pub(in crate::engine) count: u64,
    /// Whether errors include the line number. Those of `/db/load` must not, because clients parse
    /// them.
    pub(in crate::engine) names_line: bool,
    /// Whether a CR LF is always data, because the text is an argument and not a file.
    pub(crate) is_argument: bool,
    /// Bytes charged to the memory budget for the last statement.
    charged: usize,
    check_length: LengthCheck,
}

impl<'r> Statements<'r> {
    /// Starts reading at the current position of `source`.
    pub fn new(source: &'r mut dyn Read) -> Self {
        let (source, splitter) = (Utf8::new(source), Splitter::new());
        Self {
            source,
            splitter,
            decoder: Decoder::default(),
            chunk: Vec::new(),
            at: 0,
            line_next: 1,
            line: 1,
            count: 0,
            names_line: false,
            is_argument: false,
            charged: 0,
            check_length: |_| Ok(()),
        }
    }

    /// Adds a length limit, for a program that has no memory budget and would abort if it ran out
    /// of memory.
    pub(crate) fn with_limit(self, check_length: LengthCheck) -> Self {
        Self { check_length, ..self }
    }

    /// The 1-based line of the last statement's first word, or of the last error.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// Returns the next non-blank statement, with its leading whitespace and its semicolon.
    ///
    /// # Errors
    /// A read error, or [`io::ErrorKind::InvalidData`] for invalid or overlong text.
    #[expect(clippy::should_implement_trait, reason = "an iterator would give its errors again")]
    pub fn next(&mut self) -> io::Result<Option<String>> {
        let mut text = Vec::new();
        memory::refund(std::mem::take(&mut self.charged));
        self.line = self.line_next;
        loop {
            if self.peek()?.is_none() {
                if text.len() > UNCLOSED_BYTES_MAX && self.splitter.is_in_quotes() {
                    return Err(self.unfinished(&text, UNCLOSED_QUOTE));
                }
                return self.statement(text, None);
            }
            let rest = &self.chunk[self.at..];
            let end = self.splitter.find_end(rest);
            let length = end.map_or(rest.len(), |position| position + 1);
            (self.check_length)(text.len() + length)
                .map_err(|error| self.unfinished(&text, error))?;
            memory::charge(length).map_err(|short| self.unfinished(&text, short.message()))?;
            self.charged += length;
            text.extend_from_slice(&rest[..length]);
            self.at += length;
            if text.len() > DUMPED_BYTES_MAX {
                return Err(self.unfinished(&text, TOO_LONG));
            }
            if end.is_some() {
                let next = self.peek()?;
                let statement = self.statement(std::mem::take(&mut text), next)?;
                if statement.is_some() {
                    return Ok(statement);
                }
            }
        }
    }

    /// Returns the first unread byte, and reads the next chunk if necessary.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        if self.at == self.chunk.len() {
            self.chunk.resize(CHUNK_BYTES, 0);
            let length = self.source.read(&mut self.chunk)?;
            self.chunk.truncate(length);
            self.at = 0;
        }
        Ok(self.chunk.get(self.at).copied())
    }

    /// The error for a statement that cannot be read to its end. It reports the statement's first
    /// line, which is where a stray quote usually is.
    fn unfinished(&self, text: &[u8], problem: impl fmt::Display) -> io::Error {
        let valid = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let before = &text[..scan::first_word(valid).unwrap_or(0)];
        invalid(&format!("{problem} (line {})", self.line_next + count_lines(before)))
    }

    /// The buffered text that follows the last statement.
    pub(in crate::engine) fn ahead(&self) -> &[u8] {
        &self.chunk[self.at..]
    }

    /// Skips `count` whole statements, which are the first `bytes` of [`Self::ahead`].
    pub(in crate::engine) fn skip(&mut self, count: u64, bytes: usize) {
        self.line_next += count_lines(&self.ahead()[..bytes]);
        self.count += count;
        self.at += bytes;
    }

    /// Decodes a piece, which the byte `next` follows, and strips shell commands. Returns `None` if
    /// the rest is blank.
    fn statement(&mut self, piece: Vec<u8>, next: Option<u8>) -> io::Result<Option<String>> {
        let decoded = self.decoder.decode(piece, if self.is_argument { Some(b'\n') } else { next });
        let mut text =
            decoded.inspect_err(|error| self.line = self.line_next + error.lines_before)?;
        loop {
            let first = scan::first_word(&text);
            let begin = first.unwrap_or(text.len());
            self.line = self.line_next + count_lines(&text.as_bytes()[..begin]);
            let command = text[begin..].starts_with('.').then(|| text[begin..].lines().next());
            let Some(command) = command.flatten() else {
                self.line_next += count_lines(text.as_bytes());
                self.count += u64::from(first.is_some());
                return Ok(first.map(|_| text));
            };
            if !is_shell_setting(command) {
                return Err(invalid(&format!(
                    "{command:?} is a command of the sqlite3 shell, not SQL: remove it"
                )));
            }
            let end = (begin + command.len() + 1).min(text.len());
            self.line_next += count_lines(&text.as_bytes()[..end]);
            text.drain(..end);
        }
    }
}

pub(crate) fn is_shell_setting(command: &str) -> bool {
    let name = command.split_whitespace().next().unwrap_or_default();
    SHELL_SETTINGS.iter().any(|setting| name.eq_ignore_ascii_case(setting))
}

pub(crate) fn count_lines(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

pub(crate) fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests;
