//! Splits a script or the shell's input into SQL statements and dot-commands, with their line
//! numbers.
//!
//! Only one statement is held in memory at a time. Before a read that may block, the reader yields
//! a `Pause` item, so that the caller can first send and print what it has buffered.

use std::io::{self, BufRead as _, BufReader, Read};

use crate::client::failure::Failure;
use crate::client::sql_text::SqlText;
use crate::client::statement_limit;
use crate::engine::db::decoder::Decoder;
use crate::engine::db::scan::first_word;
use crate::engine::db::splitter::{Splitter, count_lines};

/// The size of the read buffer. It is larger than a chunk of [`SqlText`], so that no pending line
/// stays hidden in that reader's own buffer. A longer line of SQL is processed in parts.
const BUFFER_BYTES: usize = 128 << 10;

/// The rules by which a dot-command is recognised between statements.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Syntax {
    /// A dot begins a command, even after a statement on the same line.
    Script,
    /// A command is a line that begins with a dot after any spaces, or is `quit` or `exit`.
    Shell,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(in crate::client) enum ItemKind {
    Statement,
    /// A statement that begins on the line where the previous one ends.
    Joined,
    Command,
    /// The next read may block, and the process that writes the input may be waiting for results.
    Pause,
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
        }
    }

    fn read_item(&mut self) -> io::Result<Option<InputItem>> {
        loop {
            let Some(at) = self.at else {
                let is_drained = self.source.buffer().is_empty();
                self.has_paused = is_drained && !self.has_paused && (self.may_wait)();
                if self.has_paused {
                    return Ok(Some(InputItem {
                        kind: ItemKind::Pause,
                        text: String::new(),
                        line: self.number,
                    }));
                }
                self.read_more()?;
                continue;
            };
            let rest = &self.line[at..];
            if rest.is_empty() && self.has_ended {
                // The last statement needs no semicolon.
                let is_blank = self.text.trim_ascii().is_empty();
                return if is_blank { Ok(None) } else { self.finish_statement().map(Some) };
            } else if rest.is_empty() {
                (self.starts_line, self.at) = (self.line.ends_with(b"\n"), None);
                self.line.clear();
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

    /// Counts the line breaks in the whitespace before the current statement.
    fn blank_lines(&self) -> u64 {
        count_lines(&self.text[..self.text.len() - self.text.trim_ascii_start().len()])
    }

    /// Applies the rules of `Syntax::Sqlite3` for `go`, `/` and `#` to `line`.
    fn rewrite_as_sqlite3(&mut self) {
        let words = self.line.trim_ascii();
        let is_end = words == b"/" || words.eq_ignore_ascii_case(b"go");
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
        let is_quit = || [b"quit", b"exit"].iter().any(|word| words.eq_ignore_ascii_case(*word));
        self.splitter.is_between()
            && match self.syntax {
                Syntax::Script => words.starts_with(b"."),
                Syntax::Shell => is_first && (words.starts_with(b".") || is_quit()),
                Syntax::Sqlite3 => is_first && self.line.starts_with(b"."),
            }
    }

    fn finish_statement(&mut self) -> io::Result<InputItem> {
        let mut item = self.finish(ItemKind::Statement)?;
        if std::mem::replace(&mut self.last_end, self.number) == item.line {
            item.kind = ItemKind::Joined;
        } else if first_word(&item.text).is_none() {
            // A lone semicolon does not run, so nothing is joined to it.
            self.last_end = 0;
        }
        Ok(item)
    }

    fn finish(&mut self, kind: ItemKind) -> io::Result<InputItem> {
        let blank_lines = self.blank_lines();
        let next = self.at.and_then(|at| self.line.get(at)).copied();
        let decoded = self.decoder.decode(std::mem::take(&mut self.text), next);
        let text = decoded.inspect_err(|error| self.number += error.lines_before)?;
        let text = statement_limit::finish(text).inspect_err(|_| self.number += blank_lines)?;
        let (before, rest) = text.as_bytes().split_at(first_word(&text).unwrap_or(text.len()));
        let line = self.number + count_lines(before);
        self.number = line + count_lines(rest);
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
    fn a_line_may_be_longer_than_the_buffer() {
        let parsed = items(&("SELECT ';.';".repeat(50_000) + "\n.quit"), Syntax::Script);
        assert!(parsed[1..50_000].iter().all(|item| item == "1 Joined SELECT ';.';"));
        assert_eq!(parsed[50_000..], ["2 Command .quit"]);
    }
}
