//! Runs the shell's non-interactive input: implements `Dialect` (the hooks of
//! `client::interpreter`) for the shell, and splits input that may have no semicolons into
//! statements.
//!
//! rqlite's shell runs each line immediately, even a `DELETE` in a trigger body. Here, an
//! incomplete statement waits for the next line. A complete statement without a semicolon may also
//! continue, for example with `WHERE`. It ends if the next line starts with a statement keyword.
//!
//! A program may send one line and then wait for the result. The shell therefore waits only briefly
//! for such a continuation, unless running the statement early could change the wrong rows.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};

use rustix::event::Timespec;

use super::statement::{self, NO_SESSIONS};
use super::{ErrorMode, Shell, ShellError, commands};
use crate::client::failure::Failure;
use crate::client::interpreter::{Dialect, Input, InputItem, ItemKind, Syntax, unreadable};
use crate::client::sender::InputStatement;
use crate::client::sql::is_stdin_ready;
use crate::client::sql_text::SqlText;
use crate::client::statement_limit;
use crate::engine::db::incomplete::is_incomplete;
use crate::engine::db::lexer::{Token, non_blank};
use crate::engine::db::splitter::{Splitter, invalid};

/// How long to wait for a continuation line: long enough for a piped file, and too short to notice.
const GRACE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// The budget for reparsing a growing statement, about a second of work. Once it is used up, only a
/// semicolon ends the statement.
const PARSED_BYTES_MAX: usize = 32 << 20;

/// The size of the read buffer. It is larger than a chunk of [`SqlText`], so that no pending line
/// stays hidden in that reader's own buffer.
const BUFFER_BYTES: usize = 128 << 10;

/// Keywords that start a statement.
const BEGINNINGS: &str = "ALTER ANALYZE ATTACH BEGIN COMMIT CREATE DELETE DETACH DROP END EXPLAIN \
    INSERT PRAGMA REINDEX RELEASE REPLACE ROLLBACK SAVEPOINT SELECT UPDATE VACUUM VALUES WITH";

impl Dialect for Shell<'_> {
    fn input(&mut self) -> &mut Input {
        &mut self.input
    }

    /// Runs a statement or dot-command. Only strict mode stops at the first error.
    fn run_item(&mut self, item: InputItem) -> Result<(), Failure> {
        let outcome = if item.kind == ItemKind::Command {
            self.run_line(&item.text)
        } else {
            statement::run(self, item.text.trim())
        };
        match outcome {
            Ok(()) => {}
            Err(ShellError::Unchecked) => {
                let name = self.input.name.clone();
                check_needs_no_session(&name, &InputStatement::new(item.text.clone(), item.line))?;
                self.input.check_rest(&mut |statement| check_needs_no_session(&name, statement))?;
                return self.run_item(item);
            }
            Err(shell_error) if self.error_mode == ErrorMode::Strict => {
                return Err(shell_error
                    .at(&format!("{}, line {}", self.input.name, item.line))
                    .into());
            }
            Err(shell_error) => self.report_error(shell_error)?,
        }
        if self.is_over {
            self.input.end();
        }
        self.catch_up()
    }

    fn catch_up(&mut self) -> Result<(), Failure> {
        Ok(self.session.output.flush()?)
    }
}

fn check_needs_no_session(name: &str, statement: &InputStatement) -> Result<(), Failure> {
    let feature = match statement.need {
        Some(need) => need.description(),
        None if statement.class.begins() => "a transaction",
        None => return Ok(()),
    };
    Err(Failure::refused(format!("{name}, line {}: {feature} {NO_SESSIONS}", statement.line)))
}

/// Returns an input whose statements end with semicolons. It yields no pauses, because the shell
/// runs each statement immediately.
pub(super) fn by_semicolon(name: &str, source: Box<dyn Read>) -> Input {
    Input::new(name, source, Syntax::Shell, || false)
}

/// Returns an input without semicolons, in which each statement ends where the next one begins.
pub(super) fn by_line(name: &str, source: Box<dyn Read>) -> Input {
    let (mut lines, label) = (LineJoiner::from_reader(source), name.to_owned());
    let item = |(number, text): (usize, String)| {
        let kind = commands::find(text.trim()).map_or(ItemKind::Statement, |_| ItemKind::Command);
        InputItem { kind, text, line: number as u64 }
    };
    let next = move || {
        Some(lines.next().transpose()?.map(item).map_err(|error| unreadable(&label, &error)))
    };
    Input::from_items(name, Box::new(std::iter::from_fn(next)))
}

/// Joins the lines of an input into statements, with or without semicolons.
pub(super) struct LineJoiner<'r> {
    source: BufReader<SqlText<Box<dyn Read + 'r>>>,
    /// Polls whether more input arrives soon. `None` if reading never blocks.
    is_coming: Option<fn() -> bool>,
    /// Lines read ahead but not yet returned.
    ahead: VecDeque<String>,
    /// The number of lines returned.
    count: usize,
    /// The line where the current statement begins.
    first_line: usize,
}

impl<'r> LineJoiner<'r> {
    /// Reads from a source that does not block, such as a file.
    pub(super) fn from_reader(source: impl Read + 'r) -> LineJoiner<'r> {
        let source: Box<dyn Read + 'r> = Box::new(source);
        let source = BufReader::with_capacity(BUFFER_BYTES, SqlText::new(source));
        LineJoiner { source, is_coming: None, ahead: VecDeque::new(), count: 0, first_line: 1 }
    }

    /// Reads from standard input, whose writer may be waiting for results.
    pub(super) fn from_stdin() -> LineJoiner<'r> {
        LineJoiner {
            is_coming: Some(|| is_stdin_ready(&GRACE)),
            ..LineJoiner::from_reader(io::stdin().lock())
        }
    }

    /// Returns the next statement, dot-command or empty line with its line number. Fails if a
    /// statement is too long.
    pub(super) fn next(&mut self) -> io::Result<Option<(usize, String)>> {
        let at = self.count + 1;
        self.first_line = at;
        let Some(mut text) = self.line(0)? else { return Ok(None) };
        let mut splitter = Splitter::new();
        feed(&mut splitter, &text);
        if !splitter.is_inside() {
            // A carriage return is kept only inside quotes.
            text.truncate(text.trim_end_matches('\r').len());
        }
        if may_be_command(&text) {
            return Ok(Some((at, text)));
        }
        let mut parsed = 0;
        while !splitter.is_between() {
            let is_open = splitter.is_inside() || parsed > PARSED_BYTES_MAX || {
                parsed += text.len();
                is_incomplete(&text)
            };
            let Some(more) =
                (if is_open { self.line(text.len())? } else { self.continuation(&text)? })
            else {
                break;
            };
            statement_limit::check_length(text.len() + more.len())
                .map_err(|error| self.located(&error))?;
            text.push('\n');
            text.push_str(&more);
            feed(&mut splitter, &more);
        }
        text.truncate(text.trim_end_matches('\r').len());
        Ok(Some((at, statement_limit::finish(text).map_err(|error| self.located(&error))?)))
    }

    fn located(&self, error: &io::Error) -> io::Error {
        invalid(&format!("{error} (line {})", self.first_line))
    }

    /// Reads up to the next line that is not blank or a comment. Returns these lines if they
    /// continue `text`. Otherwise pushes them back and returns `None`.
    fn continuation(&mut self, text: &str) -> io::Result<Option<String>> {
        let mut lookahead: Vec<String> = Vec::new();
        let mut held = text.len();
        let continues = loop {
            let is_buffered = !self.ahead.is_empty() || !self.source.buffer().is_empty();
            if !is_buffered
                && !chooses_rows(text)
                && self.is_coming.is_some_and(|is_coming| !is_coming())
            {
                break false;
            }
            let Some(line) = self.line(held)? else { break false };
            held += line.len() + 2 * size_of::<String>();
            let begins = may_be_command(&line) || first_token(&line).is_some_and(is_beginning);
            let is_blank = first_token(&line).is_none() && !line.contains("/*");
            lookahead.push(line);
            if !is_blank {
                break !begins;
            }
        };
        if continues {
            return Ok(Some(lookahead.join("\n")));
        }
        self.count -= lookahead.len();
        for line in lookahead.into_iter().rev() {
            self.ahead.push_front(line);
        }
        Ok(None)
    }

    /// Returns the next line without its newline, or `None` at the end of the input. `held` is the
    /// length of the statement so far, for the length limit.
    fn line(&mut self, held: usize) -> io::Result<Option<String>> {
        if let Some(line) = self.ahead.pop_front() {
            self.count += 1;
            return Ok(Some(line));
        }
        let mut line = Vec::new();
        while !line.ends_with(b"\n")
            && self.source.by_ref().take(BUFFER_BYTES as u64).read_until(b'\n', &mut line)? > 0
        {
            statement_limit::check_length(held + line.len())
                .map_err(|error| self.located(&error))?;
        }
        if line.is_empty() {
            return Ok(None);
        }
        self.count += 1;
        line.pop_if(|last| *last == b'\n');
        line.shrink_to_fit();
        let line = String::from_utf8(line)
            .map_err(|_| invalid(&format!("line {} is not UTF-8", self.count)))?;
        Ok(Some(line))
    }
}

/// Feeds a line and its newline to the splitter.
fn feed(splitter: &mut Splitter, line: &str) {
    for byte in line.bytes().chain([b'\n']) {
        splitter.ends_at(byte);
    }
}

fn first_token(text: &str) -> Option<Token<'_>> {
    non_blank(text).next()
}

fn is_beginning(token: Token<'_>) -> bool {
    BEGINNINGS.split(' ').any(|word| token.is_word(word))
}

/// Whether a line is a dot-command, possibly misspelt.
pub(super) fn may_be_command(line: &str) -> bool {
    let line = line.trim();
    line.starts_with('.') || commands::find(line).is_some()
}

/// Whether a further clause could narrow the rows that this statement changes or stores.
fn chooses_rows(text: &str) -> bool {
    let reads = ["SELECT", "VALUES", "EXPLAIN", "PRAGMA"];
    if first_token(text).is_some_and(|token| reads.iter().any(|word| token.is_word(word))) {
        return false;
    }
    outermost(text)
        .any(|token| ["DELETE", "SELECT", "UPDATE"].iter().any(|word| token.is_word(word)))
}

/// The tokens that are not inside parentheses.
pub(super) fn outermost(text: &str) -> impl Iterator<Item = Token<'_>> {
    let mut depth = 0_usize;
    non_blank(text).filter(move |token| {
        match token.text {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statements(mut lines: LineJoiner<'_>) -> Vec<(usize, String)> {
        std::iter::from_fn(|| lines.next().unwrap()).collect()
    }

    #[test]
    fn line_endings_inside_strings_are_kept() {
        let actual =
            statements(LineJoiner::from_reader(&b"SELECT 'a\r\nb';\r\n\r\nSELECT 1\r\n"[..]));
        let actual: Vec<(usize, &str)> =
            actual.iter().map(|(at, sql)| (*at, sql.as_str())).collect();
        assert_eq!(actual, [(1, "SELECT 'a\r\nb';"), (3, ""), (4, "SELECT 1")]);
    }

    #[test]
    fn lines_wait_until_the_statement_is_whole() {
        let trigger = "CREATE TRIGGER r AFTER INSERT ON t\nBEGIN\n  DELETE FROM s;\nEND;";
        for text in [
            trigger,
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
            let both = format!("{text}\nSELECT 2\n.tables\n\nDROP TABLE x");
            let actual = statements(LineJoiner::from_reader(both.as_bytes()));
            let rest = text.lines().count();
            let wanted = [(1, text), (rest + 1, "SELECT 2"), (rest + 2, ".tables")];
            let wanted = wanted.map(|(at, text)| (at, text.to_owned()));
            assert_eq!(actual[..3], wanted);
            assert_eq!(actual[3..], [(rest + 3, String::new()), (rest + 4, "DROP TABLE x".into())]);
        }
    }

    #[test]
    fn only_statements_that_select_rows_to_change_wait_for_more() {
        for sql in ["SELECT 1", "INSERT INTO t VALUES(1)", "DROP TABLE t", "nonsense"] {
            assert!(!chooses_rows(sql), "{sql}");
        }
        for sql in [
            "DELETE FROM t WHERE a",
            "WITH x AS (SELECT 1) UPDATE t SET a = 1",
            "INSERT INTO t SELECT * FROM u",
            "CREATE TABLE t AS SELECT 1",
        ] {
            assert!(chooses_rows(sql), "{sql}");
        }
        let silent = LineJoiner {
            is_coming: Some(|| false),
            ..LineJoiner::from_reader("SELECT 1".as_bytes())
        };
        assert_eq!(statements(silent), [(1, "SELECT 1".to_owned())]);
    }

    #[test]
    fn text_of_an_unknown_encoding_is_refused() {
        let mut lines = LineJoiner::from_reader(&b"SELECT 1;\nSELECT 'K\xfcche';"[..]);
        assert!(lines.next().is_ok());
        assert_eq!(lines.next().unwrap_err().to_string(), "line 2 is not UTF-8");
    }

    #[test]
    fn windows_encodings_and_line_endings_are_accepted() {
        let text = "\u{feff}SELECT 'K\u{fc}che'\r\nFROM t;\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let wanted = [(1, "SELECT 'K\u{fc}che'\nFROM t;".to_owned())];
            assert_eq!(statements(LineJoiner::from_reader(bytes)), wanted);
        }
    }
}
