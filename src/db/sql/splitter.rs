//! Splits SQL into statements by SQLite's rules, holding only one statement in memory.

use std::fmt;
use std::io::{self, Read};

use super::lexer::{Kind, Tokens};
use super::scan;
use crate::memory;
use crate::text::Utf8;

/// Bytes read at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// The longest statement of a script in bytes: it is in memory several times while it runs.
pub const STATEMENT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The same for a script that is loaded. A dump writes the largest row with two digits a byte.
pub(in crate::db) const DUMPED_BYTES_MAX: usize = 513 * 1024 * 1024;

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

impl fmt::Debug for Splitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Splitter")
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

    /// Takes the next byte and tells whether a statement ends with it.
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

    /// Takes bytes up to the end of a statement, and returns the place of its last one.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        let matters = |byte: &u8| matches!(byte, b';' | b'\'' | b'"' | b'`' | b'[' | b'-' | b'*');
        let mut at = 0;
        loop {
            // Most of a dump is in quotes, or behind the words that tell a trigger from the rest.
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
        if !matches!(self.lexical, LexicalState::LineComment | LexicalState::BlockComment) {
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

impl fmt::Debug for Statements<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Statements")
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
pub struct Statements<'r> {
    source: Utf8<&'r mut dyn Read>,
    splitter: Splitter,
    chunk: Vec<u8>,
    at: usize,
    /// The 1-based line at which the remaining input starts.
    line_next: u64,
    /// The line of the first word of the last statement returned.
    line: u64,
    /// Passes shell commands, NULs and carriage returns on to SQLite, as release 0.1.0 did.
    pub(in crate::db) is_legacy: bool,
    /// Bytes charged to the memory budget for the last statement.
    charged: usize,
}

impl<'r> Statements<'r> {
    /// Starts reading at the current position of `source`.
    pub fn new(source: &'r mut dyn Read) -> Self {
        let (source, splitter) = (Utf8::new(source), Splitter::new());
        Self {
            source,
            splitter,
            chunk: Vec::new(),
            at: 0,
            line_next: 1,
            line: 1,
            is_legacy: false,
            charged: 0,
        }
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
            if self.at == self.chunk.len() {
                self.chunk.resize(CHUNK_BYTES, 0);
                let length = self.source.read(&mut self.chunk)?;
                self.chunk.truncate(length);
                self.at = 0;
                if length == 0 {
                    return self.statement(text);
                }
            }
            let rest = &self.chunk[self.at..];
            let end = self.splitter.find_end(rest);
            let length = end.map_or(rest.len(), |position| position + 1);
            memory::charge(length).map_err(|short| invalid(short.message()))?;
            self.charged += length;
            text.extend_from_slice(&rest[..length]);
            self.at += length;
            let bytes_max = if self.is_legacy { STATEMENT_BYTES_MAX } else { DUMPED_BYTES_MAX };
            if text.len() > bytes_max {
                return Err(invalid("a statement of the script is too long"));
            }
            if end.is_some() {
                let found = self.statement(std::mem::take(&mut text))?;
                if found.is_some() {
                    return Ok(found);
                }
            }
        }
    }

    /// Shows `read` the text behind the last statement, as far as it is in memory. That returns the
    /// length of the whole statements that it has taken.
    pub(in crate::db) fn take(&mut self, read: impl FnOnce(&[u8]) -> usize) {
        let rest = &self.chunk[self.at..];
        let length = read(rest);
        self.line_next += count_lines(&rest[..length]);
        self.at += length;
    }

    /// Validates a piece and strips shell commands. Returns `None` if the rest is blank.
    fn statement(&mut self, piece: Vec<u8>) -> io::Result<Option<String>> {
        let mut text = String::from_utf8(piece).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            self.line = self.line_next + count_lines(valid);
            invalid("the script is not UTF-8")
        })?;
        if self.is_legacy {
            return Ok(scan::first_word(&text).map(|_| text));
        }
        if let Some(at) = text.find('\0') {
            self.line = self.line_next + count_lines(&text.as_bytes()[..at]);
            return Err(invalid("the script contains a NUL character: is it a text file?"));
        }
        if hides_lines(&text) {
            return Err(invalid(
                "a comment continues after a carriage return, and would hide what follows: end the \
                 lines with a line feed",
            ));
        }
        loop {
            let found = scan::first_word(&text);
            let begin = found.unwrap_or(text.len());
            self.line = self.line_next + count_lines(&text.as_bytes()[..begin]);
            let command = text[begin..].starts_with('.').then(|| text[begin..].lines().next());
            let Some(command) = command.flatten() else {
                self.line_next += count_lines(text.as_bytes());
                return Ok(found.map(|_| text));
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

/// Whether a `--` comment swallows text after a bare carriage return.
fn hides_lines(text: &str) -> bool {
    let hides = |comment: &str| {
        let mut rest = comment.split('\r').skip(1);
        comment.starts_with("--") && rest.any(|line| !line.trim().is_empty())
    };
    text.contains('\r')
        && Tokens::of(text).any(|token| token.kind == Kind::Blank && hides(token.text))
}

fn is_shell_setting(command: &str) -> bool {
    let name = command.split_whitespace().next().unwrap_or_default();
    SHELL_SETTINGS.iter().any(|setting| name.eq_ignore_ascii_case(setting))
}

fn count_lines(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_finds_the_ends_that_single_bytes_find() {
        let parts = ["a ", ";", "'", "[", "]", "-", "/", "*", "\n", ".", "CREATE TRIGGER ", "END"];
        let mut seed = 1_usize;
        let mut part = |_| {
            seed = seed.wrapping_mul(1_103_515_245).wrapping_add(12_345);
            parts[(seed >> 16) % parts.len()]
        };
        for chunk_bytes in (1..40).cycle().take(5000) {
            let text: String = (0..24).map(&mut part).collect();
            let (mut single, mut skipping) = (Splitter::new(), Splitter::new());
            for mut chunk in text.as_bytes().chunks(chunk_bytes) {
                while !chunk.is_empty() {
                    let end = chunk.iter().position(|byte| single.ends_at(*byte));
                    assert_eq!(skipping.find_end(chunk), end, "{text:?}");
                    chunk = &chunk[end.map_or(chunk.len(), |at| at + 1)..];
                }
            }
        }
    }

    #[test]
    fn statements_end_where_sqlite_ends_them() {
        let statements = [
            "CREATE TABLE \"a;b\"(c DEFAULT ';', [d;e]) -- x;\n;",
            "/*;*/ INSERT INTO t VALUES('it''s; fine', 1 -- 2;\n /2/*/;*/);",
            " CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; \
             DELETE FROM t; END;",
            "EXPLAIN QUERY PLAN CREATE TRIGGER y DELETE ON t BEGIN SELECT 1; END ;",
            " SELECT `;`, 1-1; ",
            "SELECT 'no end",
        ];
        let text = statements.concat().replace("; SELECT 'no", ";;-- ;\n SELECT 'no");
        let pieces: Vec<String> =
            Splitter::pieces(&text).into_iter().map(|piece| piece.trim().to_owned()).collect();
        let wanted: Vec<&str> = statements.iter().map(|piece| piece.trim()).collect();
        assert_eq!(pieces[..5], wanted[..5]);
        assert!(pieces[5].ends_with(wanted[5]));
        assert_eq!(pieces.len(), wanted.len());
    }

    #[test]
    fn a_stream_is_cut_like_a_text() {
        let text = "SELECT 1;; SELECT '\u{e4}\n;';\n;\n-- two\nSELECT 3";
        let mut source = text.as_bytes();
        let mut statements = Statements::new(&mut source);
        let mut found = Vec::new();
        while let Some(statement) = statements.next().unwrap() {
            found.push((statements.line(), statement.trim().to_owned()));
        }
        let found: Vec<_> = found.iter().map(|(line, text)| (*line, text.as_str())).collect();
        let last = "-- two\nSELECT 3";
        assert_eq!(found, [(1, "SELECT 1;"), (1, "SELECT '\u{e4}\n;';"), (5, last)]);
    }

    #[test]
    fn settings_of_the_sqlite3_shell_are_passed_over() {
        let read = |text: &str| {
            let mut source = text.as_bytes();
            let mut statements = Statements::new(&mut source);
            let mut found = Vec::new();
            while let Some(statement) = statements.next()? {
                found.push((statements.line(), statement));
            }
            io::Result::Ok(found)
        };
        let text = ".dbconfig defensive off\r\n-- it's\n.print it's;\nSELECT 1;\n.timer on";
        assert_eq!(read(text).unwrap(), [(4, "SELECT 1;".to_owned())]);
        let error = read("SELECT 1;\n.read more.sql\nSELECT 2;").unwrap_err().to_string();
        assert!(error.contains(".read more.sql"), "{error}");
    }

    #[test]
    fn text_of_windows_is_cut_alike() {
        let text = "\u{feff}SELECT 'K\u{fc}che';\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let mut source = bytes;
            let found = Statements::new(&mut source).next().unwrap();
            assert_eq!(found.as_deref(), Some("SELECT 'K\u{fc}che';"));
        }
    }

    #[test]
    fn nothing_is_left_out_without_a_word() {
        let read = |text: &str| {
            let mut source = text.as_bytes();
            let mut statements = Statements::new(&mut source);
            let found = std::iter::from_fn(|| statements.next().transpose());
            found.collect::<io::Result<Vec<String>>>().map_err(|error| error.to_string())
        };
        assert!(read("SELECT 1;\0\nSELECT 2;").unwrap_err().contains("NUL"));
        assert!(read("-- one\rSELECT 1;\rSELECT 2;").unwrap_err().contains("carriage return"));
        assert_eq!(read("-- one\r\r\nSELECT 1;\rSELECT 2;").unwrap().len(), 2);
    }

    #[test]
    fn what_lacks_its_end_is_open() {
        let trigger = "CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT 1;";
        for text in ["SELECT 'a", "SELECT \"a;", "/* x", "SELECT [a", trigger] {
            assert!(is_open(text), "{text}");
        }
        for text in ["", "SELECT 1", "SELECT 'a';", "-- x", &format!("{trigger} END;")] {
            assert!(!is_open(text), "{text}");
        }
    }
}
