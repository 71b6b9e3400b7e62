//! Splits input into dot-commands and statements, and runs them.
//!
//! [`InputSplitter`] ends a statement at its semicolon. [`LineJoiner`] reads input that may lack
//! semicolons.
//!
//! rqlite's shell runs each line at once, even a `DELETE` in a trigger body. Here an incomplete
//! statement waits for the next line. A complete one without a semicolon may also continue, for
//! example with `WHERE`. It ends if the next line starts with a statement keyword.
//!
//! A program may send one line and wait for the result. So the shell waits indefinitely for such a
//! continuation only if running early could change the wrong rows.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write as _};

use rustix::event::Timespec;

use super::statement::{self, NO_SESSIONS};
use super::{ErrorMode, Shell, ShellError, ShellResult, commands};
use crate::client::failure::Failure;
use crate::client::hrana::{InputSpool, InputStatement};
use crate::client::sql::{is_stdin_ready, unreadable};
use crate::client::sql_text::SqlText;
use crate::db::incomplete::is_incomplete;
use crate::db::lexer::{Token, non_blank};
use crate::db::splitter::{STATEMENT_BYTES_MAX, Splitter};

/// How long to wait for a continuation. Enough for a piped file, and too short to notice.
const GRACE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// Budget for reparsing a growing statement, about a second of work. Beyond it only a semicolon
/// ends the statement.
const PARSED_BYTES_MAX: usize = 32 << 20;

/// Larger than a chunk of [`SqlText`], so that no pending line stays hidden in its buffer.
const BUFFER_BYTES: usize = 128 << 10;

/// Keywords that start a statement.
const BEGINNINGS: &str = "ALTER ANALYZE ATTACH BEGIN COMMIT CREATE DELETE DETACH DROP END EXPLAIN \
    INSERT PRAGMA REINDEX RELEASE REPLACE ROLLBACK SAVEPOINT SELECT UPDATE VACUUM VALUES WITH";

/// A part of the input.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum InputItem {
    Statement(String),
    /// A line that is a dot-command, or `quit` or `exit`.
    Command(String),
}

/// Splits the input, buffering one statement at a time.
struct InputSplitter<'r> {
    source: &'r mut dyn BufRead,
    splitter: Splitter,
    /// The input buffer.
    text: Vec<u8>,
    /// The offset of the first byte not yet returned. The splitter has scanned up to `seen`.
    begin: usize,
    seen: usize,
    /// The number of lines returned.
    lines: usize,
}

/// The pieces of an input, with their lines.
type InputItems<'i> = Box<dyn Iterator<Item = Result<(usize, InputItem), Failure>> + 'i>;

/// Runs `source`, called `name` in errors. Only strict mode stops at the first error.
pub(super) fn run(shell: &mut Shell<'_>, source: &mut dyn BufRead, name: &str) -> ShellResult {
    let mut pieces = InputSplitter::new(source);
    let next = || pieces.next().map_err(|error| unreadable(name, &error)).transpose();
    run_all(shell, Box::new(std::iter::from_fn(next)), name)
}

/// Runs statements that have no semicolons: each ends where the next one begins.
pub(super) fn run_lines(
    shell: &mut Shell<'_>,
    source: &mut dyn BufRead,
    name: &str,
) -> ShellResult {
    let mut lines = LineJoiner::of(source);
    let next = || lines.next().map_err(|error| unreadable(name, &error)).transpose();
    let piece = |(number, text): (usize, String)| match commands::find(text.trim()) {
        Some(_) => (number, InputItem::Command(text)),
        None => (number, InputItem::Statement(text)),
    };
    run_all(shell, Box::new(std::iter::from_fn(next).map(|line| line.map(piece))), name)
}

fn run_all(shell: &mut Shell<'_>, mut input: InputItems<'_>, name: &str) -> ShellResult {
    let mut is_checked = false;
    while !shell.is_over {
        // A program may wait for a result before it sends its COMMIT.
        shell.session.output.flush()?;
        let Some((line, piece)) = input.next().transpose()? else { break };
        shell.is_checked = is_checked;
        let outcome = match &piece {
            InputItem::Statement(sql) => statement::run(shell, sql.trim()),
            InputItem::Command(line) => shell.run_line(line),
        };
        match outcome {
            Ok(()) => {}
            Err(ShellError::Unchecked) => {
                input = checked(std::iter::once(Ok((line, piece))).chain(input), name)?;
                is_checked = true;
            }
            Err(shell_error) if shell.error_mode == ErrorMode::Strict => {
                return Err(shell_error.at(&format!("{name}, line {line}")));
            }
            Err(shell_error) => shell.report_error(shell_error)?,
        }
    }
    Ok(())
}

/// Reads all of the input, and refuses it if it needs a session.
fn checked(
    input: impl Iterator<Item = Result<(usize, InputItem), Failure>>,
    name: &str,
) -> Result<InputItems<'static>, Failure> {
    let mut spool = InputSpool::new()?;
    for next in input {
        let next = next?;
        spool.push(&next)?;
        let (line, InputItem::Statement(sql)) = next else { continue };
        let what = match InputStatement::new(sql, 1) {
            InputStatement { need: Some(need), .. } => need.in_words(),
            InputStatement { class, .. } if class.begins() => "a transaction",
            _ => continue,
        };
        return Err(Failure::refused(format!("{name}, line {line}: {what} {NO_SESSIONS}")));
    }
    Ok(Box::new(spool.read()?))
}

impl<'r> InputSplitter<'r> {
    fn new(source: &'r mut dyn BufRead) -> Self {
        InputSplitter {
            source,
            splitter: Splitter::new(),
            text: Vec::new(),
            begin: 0,
            seen: 0,
            lines: 0,
        }
    }

    /// Returns the next piece and its line number. The last statement needs no semicolon.
    fn next(&mut self) -> io::Result<Option<(usize, InputItem)>> {
        loop {
            while self.seen < self.text.len() {
                self.seen += 1;
                if self.splitter.ends_at(self.text[self.seen - 1]) {
                    return self
                        .take(self.seen)
                        .map(|(at, sql)| Some((at, InputItem::Statement(sql))));
                }
            }
            self.text.drain(..self.begin);
            (self.begin, self.seen) = (0, self.text.len());
            let is_between = self.splitter.is_between();
            let end = self.seen;
            let bytes_left = (STATEMENT_BYTES_MAX - end.min(STATEMENT_BYTES_MAX)) as u64;
            if self.source.take(bytes_left).read_until(b'\n', &mut self.text)? == 0 {
                if end >= STATEMENT_BYTES_MAX {
                    return Err(invalid("a statement is too long"));
                }
                let (at, sql) = self.take(end)?;
                return Ok((!sql.trim().is_empty()).then_some((at, InputItem::Statement(sql))));
            }
            if is_between && is_command(&self.text[end..]) {
                // Discard whitespace and comments before the command.
                self.take(end)?;
                self.seen = self.text.len();
                return self.take(self.seen).map(|(at, line)| Some((at, InputItem::Command(line))));
            }
        }
    }

    /// Consumes the text up to `end` and returns it with its line number.
    fn take(&mut self, end: usize) -> io::Result<(usize, String)> {
        let bytes = self.text[self.begin..end].to_vec();
        self.begin = end;
        let text = String::from_utf8(bytes).map_err(|_| invalid("the text is not UTF-8"))?;
        let newlines = |text: &str| text.matches('\n').count();
        let blanks = &text[..text.len() - text.trim_start().len()];
        let at = self.lines + newlines(blanks) + 1;
        self.lines += newlines(&text);
        Ok((at, text))
    }
}

/// Whether a line between statements is a shell command.
fn is_command(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    let is_word = std::str::from_utf8(line).is_ok_and(|line| commands::find(line).is_some());
    line.starts_with(b".") || is_word
}

/// The lines of an input.
pub(super) struct LineJoiner<'r> {
    source: BufReader<SqlText<Box<dyn Read + 'r>>>,
    /// Polls for more input. `None` if reading never blocks.
    is_coming: Option<fn() -> bool>,
    /// Lines read ahead but not yet returned.
    ahead: VecDeque<String>,
    /// The number of lines returned.
    count: usize,
}

impl<'r> LineJoiner<'r> {
    /// Reads from a source that does not block, such as a file.
    pub(super) fn of(source: impl Read + 'r) -> LineJoiner<'r> {
        let source: Box<dyn Read + 'r> = Box::new(source);
        let source = BufReader::with_capacity(BUFFER_BYTES, SqlText::new(source));
        LineJoiner { source, is_coming: None, ahead: VecDeque::new(), count: 0 }
    }

    /// Reads from standard input, whose writer may be waiting for results.
    pub(super) fn of_stdin() -> LineJoiner<'r> {
        LineJoiner {
            is_coming: Some(|| is_stdin_ready(&GRACE)),
            ..LineJoiner::of(io::stdin().lock())
        }
    }

    /// Returns the next statement, dot-command or empty line with its line number. Fails if a
    /// statement is too long.
    pub(super) fn next(&mut self) -> io::Result<Option<(usize, String)>> {
        let at = self.count + 1;
        let Some(mut text) = self.line()? else { return Ok(None) };
        let mut splitter = Splitter::new();
        take(&mut splitter, &text);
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
            let Some(more) = (if is_open { self.line()? } else { self.rest_of(&text)? }) else {
                break;
            };
            if text.len() + more.len() > STATEMENT_BYTES_MAX {
                return Err(invalid("a statement is too long"));
            }
            text.push('\n');
            text.push_str(&more);
            take(&mut splitter, &more);
        }
        text.truncate(text.trim_end_matches('\r').len());
        Ok(Some((at, text)))
    }

    /// Reads up to the next line that is not blank or a comment. Returns these lines if they
    /// continue `text`, and otherwise pushes them back.
    fn rest_of(&mut self, text: &str) -> io::Result<Option<String>> {
        let mut found: Vec<String> = Vec::new();
        let goes_on = loop {
            let is_there = !self.ahead.is_empty() || !self.source.buffer().is_empty();
            if !is_there
                && !chooses_rows(text)
                && self.is_coming.is_some_and(|is_coming| !is_coming())
            {
                break false;
            }
            let Some(line) = self.line()? else { break false };
            let begins = may_be_command(&line) || first(&line).is_some_and(is_beginning);
            let says_nothing = first(&line).is_none() && !line.contains("/*");
            found.push(line);
            if !says_nothing {
                break !begins;
            }
        };
        if goes_on {
            return Ok(Some(found.join("\n")));
        }
        self.count -= found.len();
        for line in found.into_iter().rev() {
            self.ahead.push_front(line);
        }
        Ok(None)
    }

    /// A line without its end; `None` at the end of the input.
    fn line(&mut self) -> io::Result<Option<String>> {
        if let Some(line) = self.ahead.pop_front() {
            self.count += 1;
            return Ok(Some(line));
        }
        let mut line = Vec::new();
        let most = STATEMENT_BYTES_MAX as u64;
        if self.source.by_ref().take(most).read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        self.count += 1;
        let line = String::from_utf8(line)
            .map_err(|_| invalid(&format!("line {} is not UTF-8", self.count)))?;
        Ok(Some(line.strip_suffix('\n').unwrap_or(&line).to_owned()))
    }
}

/// Feeds a line and its newline to the splitter.
fn take(splitter: &mut Splitter, line: &str) {
    for byte in line.bytes().chain([b'\n']) {
        splitter.ends_at(byte);
    }
}

fn first(text: &str) -> Option<Token<'_>> {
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
    if first(text).is_some_and(|token| reads.iter().any(|word| token.is_word(word))) {
        return false;
    }
    outermost(text).any(|it| ["DELETE", "SELECT", "UPDATE"].iter().any(|word| it.is_word(word)))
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

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_span_lines_and_commands_stand_alone() {
        let mut source: &[u8] =
            b"-- a\n.tables\nSELECT 1,\n.5; SELECT 2;\n/* \n.no\n*/ .mode csv\n\
            ;\nCREATE TRIGGER r AFTER INSERT ON t BEGIN\n SELECT 1;\nEND;\n QUIT \nSELECT '\n.a";
        let mut pieces = InputSplitter::new(&mut source);
        let mut found = Vec::new();
        while let Some((at, piece)) = pieces.next().unwrap() {
            found.push(match piece {
                InputItem::Statement(text) => format!("{at} S {}", text.trim()),
                InputItem::Command(text) => format!("{at} C {}", text.trim()),
            });
        }
        let wanted = [
            "2 C .tables",
            "3 S SELECT 1,\n.5;",
            "4 S SELECT 2;",
            "5 S /* \n.no\n*/ .mode csv\n;",
            "9 S CREATE TRIGGER r AFTER INSERT ON t BEGIN\n SELECT 1;\nEND;",
            "12 C QUIT",
            "13 S SELECT '\n.a",
        ];
        assert_eq!(found, wanted);
    }

    fn statements(mut lines: LineJoiner<'_>) -> Vec<(usize, String)> {
        std::iter::from_fn(|| lines.next().unwrap()).collect()
    }

    #[test]
    fn the_line_ends_of_a_text_are_its_own() {
        let found = statements(LineJoiner::of(&b"SELECT 'a\r\nb';\r\n\r\nSELECT 1\r\n"[..]));
        let found: Vec<(usize, &str)> = found.iter().map(|(at, sql)| (*at, sql.as_str())).collect();
        assert_eq!(found, [(1, "SELECT 'a\r\nb';"), (3, ""), (4, "SELECT 1")]);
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
            let found = statements(LineJoiner::of(both.as_bytes()));
            let rest = text.lines().count();
            let wanted = [(1, text), (rest + 1, "SELECT 2"), (rest + 2, ".tables")];
            let wanted = wanted.map(|(at, text)| (at, text.to_owned()));
            assert_eq!(found[..3], wanted);
            assert_eq!(found[3..], [(rest + 3, String::new()), (rest + 4, "DROP TABLE x".into())]);
        }
    }

    #[test]
    fn who_waits_for_an_answer_gets_it_unless_rows_are_at_stake() {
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
        let silent =
            LineJoiner { is_coming: Some(|| false), ..LineJoiner::of("SELECT 1".as_bytes()) };
        assert_eq!(statements(silent), [(1, "SELECT 1".to_owned())]);
    }

    #[test]
    fn text_of_an_unknown_encoding_is_refused() {
        let mut lines = LineJoiner::of(&b"SELECT 1;\nSELECT 'K\xfcche';"[..]);
        assert!(lines.next().is_ok());
        assert_eq!(lines.next().unwrap_err().to_string(), "line 2 is not UTF-8");
    }

    #[test]
    fn text_of_windows_is_read_alike() {
        let text = "\u{feff}SELECT 'K\u{fc}che'\r\nFROM t;\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let wanted = [(1, "SELECT 'K\u{fc}che'\nFROM t;".to_owned())];
            assert_eq!(statements(LineJoiner::of(bytes)), wanted);
        }
    }
}
