//! Splits input into dot-command lines and statements that end with `;`.

use std::io::{self, BufRead, Read as _, Write as _};

use super::lines::Lines;
use super::transaction::NO_SESSIONS;
use super::{Manner, Outcome, Shell, Trouble, commands, statement};
use crate::client::failure::Failure;
use crate::client::sql::unreadable;
use crate::client::stream::{Spool, Statement};
use crate::db::splitter::{STATEMENT_BYTES_MAX, Splitter};

/// A part of the input.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Piece {
    Statement(String),
    /// A line that is a dot-command, or `quit` or `exit`.
    Command(String),
}

/// Splits the input, buffering one statement at a time.
struct Pieces<'r> {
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
type Input<'i> = Box<dyn Iterator<Item = Result<(usize, Piece), Failure>> + 'i>;

/// Runs `source`, called `name` in errors. Only strict mode stops at the first error.
pub(super) fn run(shell: &mut Shell<'_>, source: &mut dyn BufRead, name: &str) -> Outcome {
    let mut pieces = Pieces::new(source);
    let next = || pieces.next().map_err(|error| unreadable(name, &error)).transpose();
    run_all(shell, Box::new(std::iter::from_fn(next)), name)
}

/// Runs statements that have no semicolons: each ends where the next one begins.
pub(super) fn run_lines(shell: &mut Shell<'_>, source: &mut dyn BufRead, name: &str) -> Outcome {
    let mut lines = Lines::of(source);
    let next = || lines.next().map_err(|error| unreadable(name, &error)).transpose();
    let piece = |(number, text): (usize, String)| match commands::find(text.trim()) {
        Some(_) => (number, Piece::Command(text)),
        None => (number, Piece::Statement(text)),
    };
    run_all(shell, Box::new(std::iter::from_fn(next).map(|line| line.map(piece))), name)
}

fn run_all(shell: &mut Shell<'_>, mut input: Input<'_>, name: &str) -> Outcome {
    let mut is_checked = false;
    while !shell.is_over {
        // A program may wait for a result before it sends its COMMIT.
        shell.session.output.flush()?;
        let Some((line, piece)) = input.next().transpose()? else { break };
        shell.is_checked = is_checked;
        let outcome = match &piece {
            Piece::Statement(sql) => statement::run(shell, sql.trim()),
            Piece::Command(line) => shell.answer(line),
        };
        match outcome {
            Ok(()) => {}
            Err(Trouble::Unchecked) => {
                input = checked(std::iter::once(Ok((line, piece))).chain(input), name)?;
                is_checked = true;
            }
            Err(trouble) if shell.manner == Manner::Strict => {
                return Err(trouble.at(&format!("{name}, line {line}")));
            }
            Err(trouble) => shell.complain(trouble)?,
        }
    }
    Ok(())
}

/// Reads all of the input, and refuses it if it needs a session.
fn checked(
    input: impl Iterator<Item = Result<(usize, Piece), Failure>>,
    name: &str,
) -> Result<Input<'static>, Failure> {
    let mut spool = Spool::new()?;
    for next in input {
        let next = next?;
        spool.push(&next)?;
        let (line, Piece::Statement(sql)) = next else { continue };
        let what = match Statement::new(sql, 1) {
            Statement { need: Some(need), .. } => need.in_words(),
            Statement { class, .. } if class.begins() => "a transaction",
            _ => continue,
        };
        return Err(Failure::refused(format!("{name}, line {line}: {what} {NO_SESSIONS}")));
    }
    Ok(Box::new(spool.read()?))
}

impl<'r> Pieces<'r> {
    fn new(source: &'r mut dyn BufRead) -> Self {
        Pieces { source, splitter: Splitter::new(), text: Vec::new(), begin: 0, seen: 0, lines: 0 }
    }

    /// Returns the next piece and its line number. The last statement needs no semicolon.
    fn next(&mut self) -> io::Result<Option<(usize, Piece)>> {
        loop {
            while self.seen < self.text.len() {
                self.seen += 1;
                if self.splitter.ends_at(self.text[self.seen - 1]) {
                    return self.take(self.seen).map(|(at, sql)| Some((at, Piece::Statement(sql))));
                }
            }
            self.text.drain(..self.begin);
            (self.begin, self.seen) = (0, self.text.len());
            let is_between = self.splitter.is_between();
            let end = self.seen;
            let room = (STATEMENT_BYTES_MAX - end.min(STATEMENT_BYTES_MAX)) as u64;
            if self.source.take(room).read_until(b'\n', &mut self.text)? == 0 {
                if end >= STATEMENT_BYTES_MAX {
                    return Err(invalid("a statement is too long"));
                }
                let (at, sql) = self.take(end)?;
                return Ok((!sql.trim().is_empty()).then_some((at, Piece::Statement(sql))));
            }
            if is_between && is_command(&self.text[end..]) {
                // Discard whitespace and comments before the command.
                self.take(end)?;
                self.seen = self.text.len();
                return self.take(self.seen).map(|(at, line)| Some((at, Piece::Command(line))));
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
        let mut pieces = Pieces::new(&mut source);
        let mut found = Vec::new();
        while let Some((at, piece)) = pieces.next().unwrap() {
            found.push(match piece {
                Piece::Statement(text) => format!("{at} S {}", text.trim()),
                Piece::Command(text) => format!("{at} C {}", text.trim()),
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
}
