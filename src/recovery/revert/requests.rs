//! Lists the requests that a revert would undo, and decides whether they belong together.
//!
//! A log entry can hold the requests of several clients, and a range of entries can include other
//! people's writes. Such a target is reverted only if the user confirms it, so this module detects
//! mixed requests and describes them for the preview and the refusal. A request is represented as
//! the list of its statements, as recorded in the history.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Value, json};

use super::entry_rows::EntryRows;
use super::sql::RevertTarget;
use crate::common::util::words::shortened;
use crate::engine::history::LoggedStatement;
use crate::engine::locks;
use crate::engine::sql::lexer::{self, Kind};
use crate::replication::command::record::StatementOutcome;
use crate::replication::command::sender::{CallerId, CommandId};

/// The maximum number of requests listed in a refusal, so that they fit on a screen.
const LISTED_MAX: usize = 20;
/// The maximum number of characters shown of each request.
const CHARACTERS_MAX: usize = 100;

/// The requests of an entry or, for a range, one example of each kind of request (see `kind_of`).
#[derive(Default)]
pub(crate) struct RevertedRequests {
    requests: Vec<Vec<LoggedStatement>>,
    /// For a range: the similar requests that each element of `requests` represents.
    repeats: Vec<RequestRepeats>,
    /// The number of requests in a range whose kinds did not fit into `requests`.
    unlisted: usize,
    /// The first two distinct client commands that sent requests. `None` is an unknown command.
    commands: Vec<Option<CommandId>>,
}

struct RequestRepeats {
    /// The result of `kind_of` that these requests share.
    kind: u64,
    count: u64,
    /// The range from the oldest to the newest entry with such a request.
    entries: RevertTarget,
}

impl RevertedRequests {
    /// Collects the requests of one entry, without those that are [`is_idle`].
    pub(super) fn for_entry(
        mut requests: Vec<Vec<LoggedStatement>>,
        may_hide_changes: bool,
    ) -> Self {
        requests.retain(|request| !is_idle(request, may_hide_changes));
        let mut all = Self::default();
        requests.iter().for_each(|request| all.record_command(request));
        Self { requests, ..all }
    }

    /// Entries of a protected file have no requests, so their rows are shown instead.
    pub(super) fn for_file(rows: &EntryRows) -> Self {
        let describe = |sql| vec![LoggedStatement { sql, ..LoggedStatement::default() }];
        Self { requests: Vec::from_iter(rows.comment().map(describe)), ..Self::default() }
    }

    /// Adds a request of a range. Requests must be added newest first. A request that changed
    /// nothing counts too, because it may have rewritten a value that the revert resets.
    pub(super) fn count(&mut self, request: Vec<LoggedStatement>, may_hide_changes: bool) {
        if is_idle(&request, may_hide_changes)
            || is_lock_request(&request) && request[0].is_unchanged
        {
            return;
        }
        self.record_command(&request);
        let (kind, entry) = (kind_of(&request), target_of(&request).first);
        if let Some(repeats) = self.repeats.iter_mut().find(|repeats| repeats.kind == kind) {
            (repeats.count, repeats.entries.first) = (repeats.count + 1, entry);
        } else if self.requests.len() < LISTED_MAX {
            let entries = RevertTarget::entry(entry, None);
            self.repeats.push(RequestRepeats { kind, count: 1, entries });
            self.requests.push(request);
        } else {
            self.unlisted += 1;
        }
    }

    fn record_command(&mut self, request: &[LoggedStatement]) {
        let command = command_of(request);
        if self.commands.len() < 2 && !self.commands.contains(&command) {
            self.commands.push(command);
        }
    }

    /// Whether the requests may come from different senders.
    pub(crate) fn is_shared(&self) -> bool {
        self.requests.len() > 1 && self.only_command().is_none()
    }

    /// The command that has sent all the requests, if there is one.
    pub(super) fn only_command(&self) -> Option<CommandId> {
        if let [only] = self.commands[..] { only } else { None }
    }

    pub(super) fn to_json(&self) -> Value {
        let describe = |statement: &LoggedStatement| {
            if statement.is_gap() { json!({ "sql": statement.sql }) } else { json!(statement) }
        };
        let request = |statements: &Vec<_>| statements.iter().map(describe).collect::<Value>();
        let mut output: Value = self.requests.iter().map(request).collect();
        for (index, repeats) in self.repeats.iter().enumerate() {
            output[index][0]["times"] = json!(repeats.count);
        }
        output
    }

    /// Returns the numbers of the requests that [`Self::lines`] shows, or nothing for a range. The
    /// only request of an entry has no number.
    pub(crate) fn numbers(&self) -> Vec<Option<usize>> {
        let listed = if self.repeats.is_empty() { LISTED_MAX } else { 0 };
        self.requests.iter().take(listed).map(|statements| statements[0].request).collect()
    }

    /// One indented line for each request.
    pub(crate) fn lines(&self) -> String {
        let mut lines = String::new();
        for (index, request) in self.requests.iter().take(LISTED_MAX).enumerate() {
            let label = match (self.repeats.get(index), target_of(request).request) {
                (Some(RequestRepeats { count: 1, entries, .. }), _) => format!("{entries}: "),
                (Some(RequestRepeats { count, entries, .. }), _) => {
                    format!("{entries}, {count} like this: ")
                }
                (None, Some(number)) => format!("request {number}: "),
                (None, None) => String::new(),
            };
            writeln!(lines, "  {label}{}", line_of(request)).expect("a String takes everything");
        }
        if let more @ 1.. = self.requests.len().saturating_sub(LISTED_MAX) + self.unlisted {
            writeln!(lines, "  and {more} more").expect("a String takes everything");
        }
        lines
    }
}

/// Whether a request only read, or was rolled back. A request that matched no row is not idle,
/// because it may be the one that the user means. A trigger can preserve the work of a failed
/// statement, so `may_hide_changes` specifies whether the schema allows that.
pub(super) fn is_idle(request: &[LoggedStatement], may_hide_changes: bool) -> bool {
    let may_have_worked = |outcome: StatementOutcome| {
        outcome.is_write()
            || outcome == StatementOutcome::Maintenance
            || outcome == StatementOutcome::Aborted && may_hide_changes
    };
    request.iter().all(|text| text.is_bookkeeping() || !text.has_outcome(may_have_worked))
}

/// Returns the client command that sent a request, if the client identified it.
pub(super) fn command_of(request: &[LoggedStatement]) -> Option<CommandId> {
    CallerId::parse(request.first()?.sender.as_deref()?)?.command
}

pub(super) fn is_lock_request(request: &[LoggedStatement]) -> bool {
    request.iter().all(|statement| locks::is_lock_sql(&statement.sql))
}

/// Returns a hash that is equal for requests of one sender whose statements differ only in their
/// values and in how often they occur.
pub(super) fn kind_of(request: &[LoggedStatement]) -> u64 {
    let shape = |statement: &LoggedStatement| {
        let mut hasher = DefaultHasher::new();
        (statement.user.as_deref(), statement.is_by_client).hash(&mut hasher);
        let mut tokens = lexer::non_blank(&statement.sql).peekable();
        let mut follows_operand = false;
        while let Some(token) = tokens.next() {
            let is_value = matches!(token.kind, Kind::Text | Kind::Value)
                || token.is_word("null")
                || token.is_sign("-") && !follows_operand
                || token.is_word("x") && tokens.peek().is_some_and(|next| next.kind == Kind::Text);
            if !is_value && !["(", ")", ",", ";", "."].contains(&token.text) {
                token.text.hash(&mut hasher);
            }
            follows_operand = token.kind != Kind::Sign || token.is_sign(")");
        }
        hasher.finish()
    };
    request.iter().map(shape).collect::<BTreeSet<_>>().into_iter().fold(0, u64::wrapping_add)
}

/// Returns the entry and request number of `request`, which must not be empty.
pub(super) fn target_of(request: &[LoggedStatement]) -> RevertTarget {
    RevertTarget::entry(request[0].entry, request[0].request)
}

/// Returns the start of a request's SQL and its user, on one line.
pub(super) fn line_of(request: &[LoggedStatement]) -> String {
    let texts = request.iter().filter(|statement| !statement.is_bookkeeping()).map(|statement| {
        let sql = statement.sql.trim_end().trim_end_matches(';');
        if statement.parameters.is_empty() {
            statement.script_comment().unwrap_or(sql).to_owned()
        } else {
            format!("{sql} {}", statement.parameters_text())
        }
    });
    let text = texts.collect::<Vec<_>>().join("; ");
    let text = shortened(&text.split_whitespace().collect::<Vec<_>>().join(" "), CHARACTERS_MAX);
    match request.first().and_then(|first| first.user.as_deref()) {
        Some(user) => format!("{text} (by {user})"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_may_have_changed_data_share_an_entry() {
        let shares = |other: Value, may_hide_changes| {
            let mistake = json!({ "sql": "DELETE FROM t", "rows": 9 });
            let requests = serde_json::from_value(json!([[mistake], [other]])).unwrap();
            RevertedRequests::for_entry(requests, may_hide_changes).is_shared()
        };
        assert!(shares(json!({ "sql": "INSERT INTO u VALUES(1)", "rows": 1 }), false));
        assert!(shares(json!({ "sql": "DROP TABLE u", "rows": null }), false));
        assert!(shares(json!({ "sql": "DELETE FROM u; DELETE FROM v", "rows": 0 }), false));
        assert!(shares(json!({ "sql": "UPDATE OR FAIL u SET a=1", "failed": true }), false));
        assert!(shares(json!({ "sql": "DELETE FROM a_view", "rows": 0 }), true));
        assert!(shares(json!({ "sql": "DELETE FROM u;", "rows": 0 }), false));
        assert!(!shares(json!({ "sql": "INSERT INTO u VALUES(1)", "failed": true }), false));
        assert!(!shares(json!({ "sql": "SELECT 1" }), true));
    }
}
