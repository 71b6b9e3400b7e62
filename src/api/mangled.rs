//! Detects SQL text that curl has altered on its way from the sender's file, and tells the user how
//! to send it correctly.
//!
//! `curl -d @FILE` removes all line breaks. The result is often still valid SQL: a `--` comment
//! then hides the rest of the file, and a multi-line value becomes one line. The server cannot
//! distinguish this from text that was written on one line, so it runs the text as it is, and only
//! warns.
//!
//! Every warning is sent as a header. Because curl shows no headers by default, the JSON also gets
//! the key `warning` if statements were hidden by a comment or if the text is a dump. Otherwise the
//! text was probably written on one line, and the body stays as in earlier releases.

use crate::common::http::{Content, Reply, Request};
use crate::common::util::error_code::WARNING_HEADER;
use crate::engine::db::class::StatementClass;
use crate::engine::db::splitter::Splitter;

pub(super) const SEND_FILE: &str = "With curl, send a file with --data-binary @FILE";

pub(super) const USE_POST: &str =
    "this route does not accept PUT, so nothing was done. With curl -T, add -X POST";

const HIDDEN_STATEMENTS: &str = "statements after a -- comment did not run, because the SQL text \
    has no line breaks. curl -d removes them: send a file with --data-binary @FILE";

const JOINED_LINES: &str = "the SQL text has no line breaks. If it came from curl -d @FILE, values \
    have lost their line breaks too: send a file with --data-binary @FILE";

/// How every dump begins once its line breaks are gone.
const JOINED_DUMP_START: &[u8] = b"PRAGMA foreign_keys=OFF;BEGIN TRANSACTION;";

pub(super) fn is_from_curl(request: &Request<'_>) -> bool {
    request.header("User-Agent").is_some_and(|agent| agent.starts_with("curl/"))
}

/// Whether a body that begins with `start` looks like the result of `-d`, `-F` or a forgotten `@`.
pub(super) fn may_be_mangled(request: &Request<'_>, start: &[u8]) -> bool {
    let is_form = request.header("Content-Type").is_some_and(|kind| kind.starts_with("multipart/"));
    is_from_curl(request)
        && (is_form || !start.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n')))
}

/// Whether a body that begins with `start` has something other than SQL in place of its first
/// statement.
pub(super) fn is_not_sql(start: &[u8]) -> bool {
    StatementClass::from_sql(&String::from_utf8_lossy(start)) == StatementClass::Unknown
}

/// What the removal of line breaks may have done to SQL text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LineDamage {
    None,
    /// A semicolon is directly followed by more text.
    JoinedLines,
    /// A `--` comment contains the end of a statement.
    HiddenStatements,
}

/// Examines streamed SQL text for signs of removed line breaks. It stops early, usually at the end
/// of the first line.
pub(super) struct TextInspector {
    splitter: Splitter,
    /// The first bytes of the text, up to the length of [`JOINED_DUMP_START`].
    start: Vec<u8>,
    follows_semicolon: bool,
    has_statement: bool,
    /// The worst damage seen so far. It is `None` once a line break has been seen, and for a sender
    /// other than curl.
    damage: Option<LineDamage>,
}

impl TextInspector {
    pub(super) fn new(is_from_curl: bool) -> Self {
        let damage = is_from_curl.then_some(LineDamage::None);
        Self {
            splitter: Splitter::new(),
            start: Vec::new(),
            follows_semicolon: false,
            has_statement: false,
            damage,
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        // Skipping NUL and non-ASCII bytes ignores a byte order mark, and makes UTF-16 read like
        // ASCII.
        for &byte in bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0) {
            if self.has_statement && self.damage.is_none() {
                return;
            }
            if self.start.len() < JOINED_DUMP_START.len() {
                self.start.push(byte);
            }
            let observed = if byte == b';' && self.splitter.is_in_line_comment() {
                LineDamage::HiddenStatements
            } else if self.follows_semicolon && !byte.is_ascii_whitespace() {
                LineDamage::JoinedLines
            } else {
                LineDamage::None
            };
            let is_line_break = matches!(byte, b'\r' | b'\n');
            self.damage = self.damage.filter(|_| !is_line_break).map(|damage| damage.max(observed));
            self.follows_semicolon = self.splitter.ends_at(byte);
            self.has_statement |= self.splitter.is_in_statement();
        }
    }

    pub(super) fn has_statement(&self) -> bool {
        self.has_statement
    }

    pub(super) fn warning(&self) -> Option<&'static str> {
        match self.damage? {
            LineDamage::None => None,
            LineDamage::JoinedLines => Some(JOINED_LINES),
            LineDamage::HiddenStatements => Some(HIDDEN_STATEMENTS),
        }
    }

    /// Adds the [`Self::warning`], if any, to the response.
    pub(super) fn annotate(&self, reply: Reply) -> Reply {
        match self.warning() {
            None => reply,
            Some(warning) if warning == HIDDEN_STATEMENTS || self.start == JOINED_DUMP_START => {
                with_visible_warning(reply, warning)
            }
            Some(warning) => reply.with(WARNING_HEADER, warning),
        }
    }
}

/// Adds a warning as a header, and as the last key of a JSON object that is in memory.
pub(super) fn with_visible_warning(mut reply: Reply, warning: &'static str) -> Reply {
    if let Content::Bytes(json) = &mut reply.content
        && json.starts_with(b"{")
        && let Some(keys) = json.trim_ascii_end().strip_suffix(b"}")
    {
        let end = keys.trim_ascii_end().len();
        let key = format!(",\"warning\":{}", serde_json::Value::from(warning));
        json.splice(end..end, key.into_bytes());
    }
    reply.with(WARNING_HEADER, warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_is_independent_of_chunk_size() {
        for (text, has_statement, warning) in [
            ("", false, None),
            ("\u{feff} /* a; */;\n-- b;\n", false, None),
            ("-- a\nSELECT 1;SELECT 2; -- b;", true, None),
            ("SELECT '--;a'; SELECT 2; -- b", true, None),
            ("SELECT 1;SELECT 2;", true, Some(JOINED_LINES)),
            ("SELECT 1;-- aSELECT 2;", true, Some(HIDDEN_STATEMENTS)),
            ("-- aSELECT 1;", false, Some(HIDDEN_STATEMENTS)),
        ] {
            for (size, is_from_curl) in [(1, true), (100, true), (100, false)] {
                let mut watch = TextInspector::new(is_from_curl);
                text.as_bytes().chunks(size).for_each(|chunk| watch.feed(chunk));
                let expected = (has_statement, warning.filter(|_| is_from_curl));
                assert_eq!((watch.has_statement(), watch.warning()), expected, "{text}");
            }
        }
    }
}
