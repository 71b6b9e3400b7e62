//! Logs slow statements with their duration and their user, for `-query-log`.
//!
//! The user is that of the running work to which the statement belongs. Any other SQL is the
//! server's own, and is never logged. While the log is off, nothing here reads a clock or
//! allocates.
//!
//! Statements that were sent as one text share a line, and so do consecutive rows of a loaded dump.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::common::util::hex;
use crate::engine::running::{self, WorkClient};
use crate::engine::sql::lexer::{Kind, Token, Tokens};
use crate::replication::command::{Statement, Value};

/// The length limit for the SQL in one line, and separately for its values. Even with all escapes,
/// a line then stays below the 48 KiB at which journald would split it.
const TEXT_BYTES_MAX: usize = 2048;

/// Only a name can follow these words.
const BEFORE_NAMES: [&str; 7] = ["AS", "FROM", "INDEX", "INTO", "JOIN", "TABLE", "UPDATE"];

/// The minimum duration that is logged, and whether values are shown.
static SETTINGS: OnceLock<(Duration, ShownSql)> = OnceLock::new();

/// A user's name, which is empty for an unknown client. With `None`, nothing is logged.
pub(in crate::engine) type SqlSender = Option<Arc<str>>;

/// How much of a statement is logged.
#[derive(Clone, Copy)]
pub(crate) enum ShownSql {
    WithoutValues,
    WithValues,
}

/// Turns the log on for the rest of the process.
pub(crate) fn start(duration_min: Duration, shown: ShownSql) {
    SETTINGS.get_or_init(|| (duration_min, shown));
}

/// Returns the name under which the statements of `client` are logged.
pub(in crate::engine) fn name_of(client: &WorkClient) -> SqlSender {
    let is_logged = SETTINGS.get().is_some() && !client.is_node;
    is_logged.then(|| client.user.as_deref().unwrap_or_default().into())
}

/// Returns the name under which the statements of this thread's work are logged.
pub(in crate::engine) fn sender() -> SqlSender {
    running::with_current(|work| work.logged_as.clone()).flatten()
}

/// Holds back the lines of statements that may have to run again, so that they are logged once.
#[derive(Default)]
pub(in crate::engine) struct HeldLines(RefCell<Option<Vec<String>>>);

impl HeldLines {
    /// Begins an attempt. Outside an attempt, lines are logged immediately.
    pub(in crate::engine) fn hold(&self) {
        self.0.replace(Some(Vec::new()));
    }

    /// Ends the attempt, and logs its lines if it `is_final`.
    pub(in crate::engine) fn release(&self, is_final: bool) {
        if let Some(lines) = self.0.take()
            && is_final
        {
            for line in lines {
                write_line(None, line);
            }
        }
    }
}

/// Logs a slow statement when it is dropped, so also after a failure or a timeout.
pub(in crate::engine) struct StatementTimer<'s> {
    statement: &'s Statement,
    user: Arc<str>,
    started: Instant,
    held: Option<&'s HeldLines>,
}

impl<'s> StatementTimer<'s> {
    /// Records the statement in the list of running work, and starts timing it. Returns `None` if
    /// it is not to be logged.
    pub(in crate::engine) fn start(
        statement: &'s Statement,
        held: Option<&'s HeldLines>,
    ) -> Option<Self> {
        running::with_current(|work| work.note_statement(statement));
        sender().map(|user| Self { statement, user, started: Instant::now(), held })
    }
}

impl Drop for StatementTimer<'_> {
    fn drop(&mut self) {
        let time = self.started.elapsed();
        if let Some((_, shown)) = SETTINGS.get().filter(|(least, _)| time >= *least) {
            let (seconds, text) = (time.as_secs_f64(), describe(self.statement, *shown));
            write_line(self.held, format!("seconds={seconds:.6} user={:?} {text}", self.user));
        }
    }
}

fn write_line(held: Option<&HeldLines>, line: String) {
    match held.map(|held| held.0.borrow_mut()).as_deref_mut() {
        Some(Some(lines)) => lines.push(line),
        _ => log::info!(target: "query", "{line}"),
    }
}

/// Formats a statement for the log. `Debug` escapes quotes, all kinds of line breaks, and terminal
/// control codes.
fn describe(Statement { sql, parameters }: &Statement, shown: ShownSql) -> String {
    match shown {
        ShownSql::WithoutValues => format!("sql={:?}", without_values(sql)),
        ShownSql::WithValues => {
            let (names, values) = parameters.parts();
            let pairs =
                names.iter().map(|(name, value)| format!("{}={}", head(name), literal(value)));
            let all = joined(pairs.chain(values.iter().map(literal)).map(|item| item + ", "));
            format!("sql={:?} values={:?}", joined([sql]), all.trim_end_matches(", "))
        }
    }
}

pub(in crate::engine) fn without_values(sql: &str) -> String {
    joined(masked(sql)).trim().to_owned()
}

/// Returns the tokens with comments removed, and with string and blob literals masked. SQLite
/// treats an unknown name in double quotes as a string, so such a token is kept only where it must
/// be a name.
fn masked(sql: &str) -> impl Iterator<Item = &str> {
    let (mut tokens, mut before) = (Tokens::of(sql).peekable(), [None::<Token<'_>>; 2]);
    std::iter::from_fn(move || {
        let token = tokens.next()?;
        let needs_name = |other: Token<'_>| {
            other.is_sign(".") || BEFORE_NAMES.iter().any(|word| other.is_word(word))
        };
        let is_name = tokens.peek().is_some_and(|other| other.is_sign("."))
            || before[1].is_some_and(needs_name)
                && !before[0].is_some_and(|other| other.is_word("DISTINCT"));
        if token.kind != Kind::Blank {
            before = [before[1], Some(token)];
        }
        Some(match token.kind {
            Kind::Blank => " ",
            Kind::Text => "'?'",
            Kind::Quoted if token.text.starts_with('"') && !is_name => "\"?\"",
            Kind::Quoted | Kind::Word | Kind::Value | Kind::Sign => token.text,
        })
    })
}

fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Text(text) => format!("'{}'", head(text).replace('\'', "''")),
        Value::Blob(bytes) => {
            format!("x'{}'", hex::encode(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]))
        }
    }
}

/// Returns a prefix of the text that is long enough for [`joined`] to notice if it is too long.
pub(in crate::engine) fn head(text: &str) -> &str {
    &text[..text.floor_char_boundary(2 * TEXT_BYTES_MAX)]
}

/// Concatenates the pieces up to the length limit, and appends three dots if they were truncated.
fn joined(pieces: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut text = String::new();
    for piece in pieces {
        text += head(piece.as_ref());
        if text.len() > TEXT_BYTES_MAX {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            return text + "...";
        }
    }
    text
}
