//! Splits a script or the shell's input into SQL statements and dot-commands, with their line
//! numbers.
//!
//! Only one statement is held in memory at a time. Before a read that may block, the reader yields
//! a `Pause` item, so that the caller can first send and print what it has buffered.

use std::io::{self, BufRead as _, BufReader, Read};

use super::lines;
use crate::client::failure::Failure;
use crate::client::runner::sql_text::SqlText;
use crate::client::runner::statement_limit;
use crate::engine::sql::decoder::Decoder;
use crate::engine::sql::incomplete::is_incomplete;
use crate::engine::sql::scan::first_word;
use crate::engine::sql::splitter::{Splitter, count_lines};

/// The size of the read buffer. It is larger than a chunk of [`SqlText`], so that no pending line
/// stays hidden in that reader's own buffer. A longer line of SQL is processed in parts.
const BUFFER_BYTES: usize = 128 << 10;

/// The budget for reparsing a statement that grows line by line, about a second of work. Once it is
/// used up, only a semicolon ends the statement.
const PARSED_BYTES_MAX: usize = 32 << 20;

/// The rules by which a dot-command is recognised between statements.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Syntax {
    /// A dot begins a command, even after a statement on the same line.
    Script,
    /// A command is a line that begins with a dot after any spaces, or is `quit` or `exit`.
    Shell,
    /// Like `Shell`, but a statement needs no semicolon at the end of a line; see `runner::lines`.
    Lines,
    /// A dot in the first column begins a command, and a `#` there begins a comment. A line with
    /// only `go` or `/` counts as a semicolon.
    Sqlite3,
}

pub(in crate::client) struct InputItem {
    pub(in crate::client) kind: ItemKind,
    pub(in crate::client) text: String,
    /// The line number of the item's first word.
    pub(in crate::client) line: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum ItemKind {
    Statement,
    /// A statement that begins on the line where the previous one ends.
    Joined,
    Command,
    /// The next read may block, and the process that writes the input may be waiting for results.
    Pause,
    /// With [`Syntax::Lines`]: a line has ended outside a statement.
    LineEnd,
}

pub(super) struct InputReader {
    name: String,
    source: BufReader<SqlText<Box<dyn Read>>>,
    syntax: Syntax,
    /// Returns whether a read would block right now.
    may_wait: fn() -> bool,
    /// Whether a `Pause` has been yielded for the next read, so that it is yielded only once.
    has_paused: bool,
    has_ended: bool,
    splitter: Splitter,
    decoder: Decoder,
    /// The current line, or a part of it.
    line: Vec<u8>,
    /// How many bytes of `line` have been split into items. `None` while `line` is still being
    /// read.
    at: Option<usize>,
    /// Whether `line` starts at the beginning of a line, and is not a later part of one.
    starts_line: bool,
    /// The statement read so far. `number` is the line on which this text starts.
    text: Vec<u8>,
    number: u64,
    /// The line on which the previous statement ended.
    last_end: u64,
    /// With [`Syntax::Lines`]: the length of `text` at which the statement is complete, if only
    /// blank lines and comments have followed since.
    possible_end: Option<usize>,
    /// How much of [`PARSED_BYTES_MAX`] the statement has used.
    parsed_bytes: usize,
    /// The number of `LineEnd` items that are due.
    line_ends: u64,
}

impl InputReader {
    pub(super) fn new(
        name: &str,
        source: Box<dyn Read>,
        syntax: Syntax,
        may_wait: fn() -> bool,
    ) -> InputReader {
        InputReader {
            name: name.to_owned(),
            source: BufReader::with_capacity(BUFFER_BYTES, SqlText::new(source)),
            syntax,
            may_wait,
            has_paused: false,
            has_ended: false,
            splitter: Splitter::new(),
            decoder: Decoder::default(),
            line: Vec::new(),
            at: None,
            starts_line: true,
            text: Vec::new(),
            number: 1,
            last_end: 0,
            possible_end: None,
            parsed_bytes: 0,
            line_ends: 0,
        }
    }

    fn read_item(&mut self) -> io::Result<Option<InputItem>> {
        loop {
            if self.line_ends > 0 {
                self.line_ends -= 1;
                return Ok(Some(self.marker(ItemKind::LineEnd)));
            }
            let Some(at) = self.at else {
                let is_drained = self.source.buffer().is_empty();
                self.has_paused = is_drained && !self.has_paused && (self.may_wait)();
                if !self.has_paused {
                    self.read_more()?;
                    continue;
                }
                let is_due = self.possible_end.is_some()
                    && self.line.is_empty()
                    && !lines::chooses_rows(&String::from_utf8_lossy(&self.text));
                let item = if is_due { self.finish_lines()? } else { self.marker(ItemKind::Pause) };
                return Ok(Some(item));
            };
            if self.possible_end.is_some() && at == 0 {
                let line = String::from_utf8_lossy(&self.line);
                if lines::begins_item(&line) {
                    return self.finish_lines().map(Some);
                }
                if self.possible_end.is_some() && !lines::is_blank(&line) {
                    self.possible_end = None;
                }
            }
            let rest = &self.line[at..];
            if rest.is_empty() && self.has_ended {
                return self.finish_input();
            } else if rest.is_empty() {
                self.end_line();
            } else if self.is_command(at) {
                self.number += count_lines(&std::mem::replace(&mut self.text, rest.to_vec()));
                self.at = Some(self.line.len());
                return self.finish(ItemKind::Command).map(Some);
            } else {
                let end = self.splitter.find_end(rest);
                let length = end.map_or(rest.len(), |end| end + 1);
                self.text.extend_from_slice(&rest[..length]);
                self.at = Some(at + length);
                if end.is_some() {
                    return self.finish_statement().map(Some);
                }
            }
        }
    }

    fn marker(&self, kind: ItemKind) -> InputItem {
        InputItem { kind, text: String::new(), line: self.number }
    }

    /// Moves on to the next line, or to the next part of a long one.
    fn end_line(&mut self) {
        (self.starts_line, self.at) = (self.line.ends_with(b"\n"), None);
        self.line.clear();
        if self.syntax != Syntax::Lines || !self.starts_line || self.possible_end.is_some() {
            return;
        }
        if self.splitter.is_between() {
            self.line_ends = 1;
        } else if !self.splitter.is_inside() && self.parsed_bytes <= PARSED_BYTES_MAX {
            self.parsed_bytes += self.text.len();
            let is_complete = !is_incomplete(&String::from_utf8_lossy(&self.text));
            self.possible_end = is_complete.then_some(self.text.len());
        }
    }

    /// Ends a statement that has no semicolon. Blank lines after it count as lines of their own.
    fn finish_lines(&mut self) -> io::Result<InputItem> {
        let rest = self.text.split_off(self.possible_end.take().unwrap_or(self.text.len()));
        let item = self.finish_statement()?;
        self.last_end = 0;
        (self.splitter, self.line_ends, self.text) =
            (Splitter::new(), 1 + count_lines(&rest), rest);
        Ok(item)
    }

    /// Returns what is left at the end of the input. The last statement needs no semicolon, and the
    /// last line no line feed.
    fn finish_input(&mut self) -> io::Result<Option<InputItem>> {
        if self.syntax != Syntax::Lines {
            let is_blank = self.text.trim_ascii().is_empty();
            return if is_blank { Ok(None) } else { self.finish_statement().map(Some) };
        }
        let is_in_line = !self.line.is_empty() || !self.starts_line;
        (self.at, self.starts_line) = (Some(0), true);
        self.line.clear();
        if !self.splitter.is_between() {
            return self.finish_lines().map(Some);
        }
        Ok(is_in_line.then(|| self.marker(ItemKind::LineEnd)))
    }

    /// Reads once, and makes `line` available for splitting if it is complete, ends with a
    /// semicolon, or is very long.
    fn read_more(&mut self) -> io::Result<()> {
        let buffer = self.source.fill_buf()?;
        let end = memchr::memchr(b'\n', buffer);
        let length = end.map_or(buffer.len(), |end| end + 1);
        self.line.extend_from_slice(&buffer[..length]);
        self.source.consume(length);
        self.has_ended = length == 0;
        statement_limit::check_length(self.text.len() + self.line.len())
            .inspect_err(|_| self.number += self.blank_lines())?;
        let words = self.line.trim_ascii();
        let is_sql = !matches!(words.first(), Some(b'.' | b'#'));
        let is_due = is_sql && (words.ends_with(b";") || self.line.len() > BUFFER_BYTES);
        if end.is_some() || self.has_ended || is_due {
            self.at = Some(0);
            if self.syntax == Syntax::Sqlite3 {
                self.rewrite_as_sqlite3();
            }
        }
        Ok(())
    }

    /// Counts the line breaks in the whitespace and comments before the current statement.
    fn blank_lines(&self) -> u64 {
        let valid = self.text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        count_lines(&self.text[..first_word(valid).unwrap_or(0)])
    }

    /// Applies the rules of `Syntax::Sqlite3` for `go`, `/` and `#` to `line`.
    fn rewrite_as_sqlite3(&mut self) {
        let words = self.line.trim_ascii();
        // A dump has its definitions as they were stored, and may have `/` alone on a line.
        let is_end =
            (words == b"/" || words.eq_ignore_ascii_case(b"go")) && !self.decoder.is_in_dump();
        if self.starts_line && is_end && !self.splitter.is_inside() {
            // The line end stays, because it shows how the statement was saved.
            let end: &[u8] = if self.line.ends_with(b"\r\n") { b";\r\n" } else { b";\n" };
            self.line = end.to_vec();
        } else if self.starts_line && self.line.starts_with(b"#") && self.splitter.is_between() {
            self.line = b"\n".to_vec();
        }
    }

    fn is_command(&self, at: usize) -> bool {
        let (words, is_first) = (self.line[at..].trim_ascii(), at == 0 && self.starts_line);
        self.splitter.is_between()
            && match self.syntax {
                Syntax::Script => words.starts_with(b"."),
                Syntax::Shell | Syntax::Lines => is_first && lines::may_be_command(words),
                Syntax::Sqlite3 => is_first && self.line.starts_with(b"."),
            }
    }

    fn finish_statement(&mut self) -> io::Result<InputItem> {
        let mut item = self.finish(ItemKind::Statement)?;
        self.parsed_bytes = 0;
        if std::mem::replace(&mut self.last_end, self.number) == item.line {
            item.kind = ItemKind::Joined;
        } else if first_word(&item.text).is_none() {
            // A lone semicolon does not run, so nothing is joined to it.
            self.last_end = 0;
        }
        Ok(item)
    }

    fn finish(&mut self, kind: ItemKind) -> io::Result<InputItem> {
        let next = self.at.and_then(|at| self.line.get(at)).copied();
        let decoded = self.decoder.decode(std::mem::take(&mut self.text), next);
        let text = decoded.inspect_err(|error| self.number += error.lines_before)?;
        let (before, rest) = text.as_bytes().split_at(first_word(&text).unwrap_or(text.len()));
        let (line, length) = (self.number + count_lines(before), count_lines(rest));
        self.number = line;
        let text = statement_limit::finish(text)?;
        self.number += length;
        Ok(InputItem { kind, text, line })
    }
}

impl Iterator for InputReader {
    type Item = Result<InputItem, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.read_item().transpose()?;
        Some(next.map_err(|error| unreadable(&format!("{}:{}", self.name, self.number), &error)))
    }
}

/// Maps a read error to `BadFile` for invalid data, and otherwise to `LocalFile`.
pub(in crate::client) fn unreadable(name: &str, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::InvalidData => Failure::bad_file(format!("{name}: {error}")),
        _ => Failure::unreadable(name, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::util::streams;

    fn items(text: &str, syntax: Syntax) -> Vec<String> {
        let reader =
            InputReader::new("", Box::new(io::Cursor::new(text.to_owned())), syntax, || false);
        let show = |item: InputItem| format!("{} {:?} {}", item.line, item.kind, item.text.trim());
        reader.map(|item| show(item.unwrap())).collect()
    }

    #[test]
    fn statements_span_lines_and_commands_stand_alone() {
        let text = "-- a\n.tables\nSELECT 1,\n.5; SELECT 2;\n/* \n.no\n*/ .mode csv\n\
            ;\nCREATE TRIGGER r AFTER INSERT ON t BEGIN\n SELECT 1;\nEND;\n QUIT \nSELECT '\n.a";
        let wanted = [
            "2 Command .tables",
            "3 Statement SELECT 1,\n.5;",
            "4 Joined SELECT 2;",
            "7 Statement /* \n.no\n*/ .mode csv\n;",
            "9 Statement CREATE TRIGGER r AFTER INSERT ON t BEGIN\n SELECT 1;\nEND;",
            "12 Command QUIT",
            "13 Statement SELECT '\n.a",
        ];
        assert_eq!(items(text, Syntax::Shell), wanted);
    }

    #[test]
    fn lines_wait_until_the_statement_is_whole() {
        for text in [
            "CREATE TRIGGER r AFTER INSERT ON t\nBEGIN\n  DELETE FROM s;\nEND;",
            "DELETE FROM t\nWHERE a = 1;",
            "DELETE FROM t\n\n-- only one\nWHERE a = 1\nAND b = 2",
            "UPDATE t SET a = 1 WHERE b = 2\n  AND c = 3;",
            "INSERT INTO t\nSELECT * FROM u\nWHERE a;",
            "INSERT INTO t VALUES(1)\n, (2)\n;",
            "INSERT INTO t VALUES('a\n.quit\nDROP TABLE t;');",
            "CREATE TABLE t(a INTEGER, -- one; two\n b\n)\nSTRICT;",
            "SELECT a\nFROM r /* no\nDELETE FROM t */\nORDER BY a",
            "WITH x AS (SELECT 1)\nDELETE FROM t\nWHERE a IN x",
            "SELECT 1 -- a;\n+ 1;",
            "SELECT 1 -- a,",
        ] {
            let both = format!("{text}\nSELECT 2\n\n.tables\nDROP TABLE x");
            for input in [both.clone(), both.replace('\n', "\r\n")] {
                let (rest, mut actual) = (text.lines().count(), items(&input, Syntax::Lines));
                let count = actual.len();
                actual.retain(|item| !item.contains("LineEnd"));
                let wanted = [
                    format!("1 Statement {text}"),
                    format!("{} Statement SELECT 2", rest + 1),
                    format!("{} Command .tables", rest + 3),
                    format!("{} Statement DROP TABLE x", rest + 4),
                ];
                assert_eq!((actual, count), (wanted.to_vec(), 9));
            }
        }
    }

    #[test]
    fn only_a_statement_that_selects_rows_to_change_waits_during_a_pause() {
        for (sql, waits) in [
            ("SELECT 1", false),
            ("INSERT INTO t VALUES(1)", false),
            ("DROP TABLE t", false),
            ("nonsense", false),
            ("DELETE FROM t WHERE a", true),
            ("WITH x AS (SELECT 1) UPDATE t SET a = 1", true),
            ("INSERT INTO t SELECT * FROM u", true),
            ("CREATE TABLE t AS SELECT 1", true),
        ] {
            // A read after the line would block, so here it fails.
            let blocked = streams::from_fn(|_: &mut [u8]| Err(io::Error::other("no more input")));
            let source = Box::new(io::Cursor::new(format!("{sql}\n")).chain(blocked));
            let first = InputReader::new("", source, Syntax::Lines, || true)
                .find(|item| !matches!(item, Ok(InputItem { kind: ItemKind::Pause, .. })));
            let text = first.unwrap().ok().map(|item| item.text);
            assert_eq!(text, (!waits).then(|| format!("{sql}\n")));
        }
    }

    #[test]
    fn a_line_may_be_longer_than_the_buffer() {
        let parsed = items(&("SELECT ';.';".repeat(50_000) + "\n.quit"), Syntax::Script);
        assert!(parsed[1..50_000].iter().all(|item| item == "1 Joined SELECT ';.';"));
        assert_eq!(parsed[50_000..], ["2 Command .quit"]);
    }
}
