//! Summarises the statements of a request that is too long to be stored whole in its log entry.
//!
//! A revert must know about every later write, even one that changed no page. The summary lists
//! each distinct statement once, without its values. For example, a thousand plain INSERTs into `t`
//! become one `INSERT INTO t VALUES (?)`. A *text* is one SQL string of the request, which may hold
//! several statements.

use serde_json::json;

use crate::engine::sql::lexer::{self, Kind};
use crate::replication::command::SUMMARY_SEPARATOR;

/// A long request usually repeats a few statements. If its distinct statements exceed this size, it
/// gets no summary.
const BYTES_MAX: usize = 8 << 10;

/// The writer reads this many tokens in a few milliseconds. A request with more gets no summary.
const TOKENS_MAX: usize = 100_000;

/// A summary of a request's texts, from the position `first` on.
#[derive(Default)]
pub(crate) struct RequestSummary {
    first: usize,
    /// The number of texts added so far.
    count: usize,
    /// Each distinct statement, with the position of the last text that contains it.
    statements: Vec<(usize, String)>,
    /// The last plain INSERT up to its VALUES, and its index in `statements`.
    last_insert: Option<(String, usize)>,
    /// The total length of `statements`.
    bytes: usize,
    tokens: usize,
    /// Set once a text could not be summarised, after which the request gets no summary.
    is_incomplete: bool,
}

impl RequestSummary {
    pub(crate) fn from_position(first: usize) -> Self {
        Self { first, ..Self::default() }
    }

    /// Adds the next text.
    pub(crate) fn note(&mut self, sql: &str) {
        self.is_incomplete = self.is_incomplete || self.read(sql).is_none();
        self.count += 1;
    }

    /// Adds `times` texts that differ from `sql` only in their values.
    pub(super) fn note_like(&mut self, sql: &str, times: usize) {
        if let Some(others) = times.checked_sub(1) {
            self.count += others;
            self.note(sql);
        }
    }

    /// Returns the bytes that follow the request's JSON in the entry. Empty if there is no summary.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.is_incomplete {
            return Vec::new();
        }
        [&[SUMMARY_SEPARATOR], json!([self.first, self.statements]).to_string().as_bytes()].concat()
    }

    /// Adds the statements of one text. Returns `None` if the request cannot be summarised.
    fn read(&mut self, sql: &str) -> Option<()> {
        let is_plain = is_plain_insert(sql);
        if let Some((head, index)) = &self.last_insert
            && is_plain
            && sql.starts_with(head)
        {
            self.statements[*index].0 = self.first + self.count;
            return Some(());
        }
        let (mut normalized, mut takes_values) = (String::new(), false);
        let mut tokens = lexer::non_blank(sql).peekable();
        while let Some(token) = tokens.next() {
            self.tokens += 1;
            // SQLite treats a string as a name where a value is not allowed, so it cannot be
            // masked.
            let may_be_name = token.kind == Kind::Text
                && (!takes_values || tokens.peek().is_some_and(|next| next.is_sign("=")));
            if may_be_name || self.tokens > TOKENS_MAX || normalized.len() > BYTES_MAX {
                return None;
            }
            if token.is_sign(";") {
                self.add(std::mem::take(&mut normalized))?;
                takes_values = false;
            } else if is_plain && token.is_word("VALUES") {
                let end = token.text.as_ptr().addr() - sql.as_ptr().addr() + token.text.len();
                self.last_insert =
                    Some((sql[..end].to_owned(), self.add(normalized + "VALUES (?)")?));
                return Some(());
            } else {
                takes_values |= token.is_sign("=")
                    || ["VALUES", "SELECT", "WHERE"].iter().any(|word| token.is_word(word));
                let is_value = matches!(token.kind, Kind::Text | Kind::Value);
                push_once(&mut normalized, if is_value { "?" } else { token.text });
            }
        }
        self.add(normalized).map(drop)
    }

    /// Adds a statement and returns its index, or `None` if the summary has become too large.
    fn add(&mut self, statement: String) -> Option<usize> {
        let known = self.statements.iter().position(|(_, existing)| *existing == statement);
        let index = known.unwrap_or(self.statements.len());
        if known.is_none() {
            self.bytes += statement.len();
            self.statements.push((0, statement));
        }
        self.statements[index].0 = self.first + self.count;
        (self.bytes <= BYTES_MAX).then_some(index)
    }
}

/// Appends a token, and collapses a list of values or of rows to its first element.
fn push_once(normalized: &mut String, token: &str) {
    normalized.extend([token, " "]);
    for (twice, second) in [("? , ? ", ", ? "), ("( ? ) , ( ? ) ", ", ( ? ) ")] {
        if normalized.ends_with(twice) {
            normalized.truncate(normalized.len() - second.len());
        }
    }
}

/// Whether the text is a single INSERT without a query or an upsert. This quick check lets a bulk
/// load skip the lexer.
fn is_plain_insert(sql: &str) -> bool {
    let text = sql.trim().trim_end_matches(';').as_bytes();
    let has = |at: usize, word: &[u8]| {
        text.get(at..at + word.len()).is_some_and(|part| part.eq_ignore_ascii_case(word))
    };
    let is_more = |at: usize| {
        text[at] == b';' || has(at.saturating_sub(4), b"select") || has(at, b"conflict")
    };
    has(0, b"insert") && !memchr::memchr3_iter(b';', b'c', b'C', text).any(is_more)
}
