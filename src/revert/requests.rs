//! The requests that a revert takes back, and whether they belong together.
//!
//! A request is the list of its statements, as the history shows them.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Value, json};

use super::sql::RevertTarget;
use crate::command::record::StatementOutcome;
use crate::command::sender::{CommandId, SenderMark};
use crate::db::history::LoggedStatement;
use crate::db::lexer::{self, Kind};
use crate::db::locks;

/// Requests that a refusal names, and characters of each. They fit on a screen.
const NAMED_MAX: usize = 20;
const CHARACTERS_MAX: usize = 100;

/// The requests of an entry, or one of each kind in a range.
#[derive(Default)]
pub(crate) struct RevertedRequests {
    requests: Vec<Vec<LoggedStatement>>,
    /// For a range: what each of `requests` stands for.
    repeats: Vec<RequestRepeats>,
    /// The requests of a range that are of further kinds.
    unnamed: usize,
    /// The first two different commands that have sent requests. `None` is an unknown one.
    commands: Vec<Option<CommandId>>,
}

struct RequestRepeats {
    kind: u64,
    count: u64,
    entries: RevertTarget,
}

impl RevertedRequests {
    /// Leaves out the requests that are [`is_idle`].
    pub(super) fn of_entry(
        mut requests: Vec<Vec<LoggedStatement>>,
        may_hide_changes: bool,
    ) -> Self {
        requests.retain(|request| !is_idle(request, may_hide_changes));
        let mut all = Self::default();
        requests.iter().for_each(|request| all.note_command(request));
        Self { requests, ..all }
    }

    /// Counts a request of a range. The newest must come first. One that changed nothing counts
    /// too: it may have set a value that the revert sets back.
    pub(super) fn count(&mut self, request: Vec<LoggedStatement>, may_hide_changes: bool) {
        if is_idle(&request, may_hide_changes) || is_of_locks(&request) && request[0].is_unchanged {
            return;
        }
        self.note_command(&request);
        let (kind, entry) = (kind_of(&request), target_of(&request).first);
        if let Some(known) = self.repeats.iter_mut().find(|it| it.kind == kind) {
            (known.count, known.entries.first) = (known.count + 1, entry);
        } else if self.requests.len() < NAMED_MAX {
            let entries = RevertTarget::entry(entry, None);
            self.repeats.push(RequestRepeats { kind, count: 1, entries });
            self.requests.push(request);
        } else {
            self.unnamed += 1;
        }
    }

    fn note_command(&mut self, request: &[LoggedStatement]) {
        let command = command_of(request);
        if self.commands.len() < 2 && !self.commands.contains(&command) {
            self.commands.push(command);
        }
    }

    /// Whether the requests may be of different people.
    pub(crate) fn is_shared(&self) -> bool {
        self.requests.len() > 1 && self.only_command().is_none()
    }

    /// The command that has sent all the requests, if there is one.
    pub(super) fn only_command(&self) -> Option<CommandId> {
        if let [only] = self.commands[..] { only } else { None }
    }

    pub(super) fn to_json(&self) -> Value {
        let describe =
            |it: &LoggedStatement| if it.is_gap() { json!({ "sql": it.sql }) } else { json!(it) };
        let request = |all: &Vec<_>| all.iter().map(describe).collect::<Value>();
        let mut all: Value = self.requests.iter().map(request).collect();
        for (place, repeats) in self.repeats.iter().enumerate() {
            all[place][0]["times"] = json!(repeats.count);
        }
        all
    }

    /// The numbers of those that [`Self::lines`] shows. A request that is alone has none.
    pub(crate) fn numbers(&self) -> Vec<Option<usize>> {
        let named = if self.repeats.is_empty() { NAMED_MAX } else { 0 };
        self.requests.iter().take(named).map(|all| all[0].request).collect()
    }

    /// One indented line for each request.
    pub(crate) fn lines(&self) -> String {
        let mut lines = String::new();
        for (place, request) in self.requests.iter().take(NAMED_MAX).enumerate() {
            let label = match (self.repeats.get(place), target_of(request).request) {
                (Some(RequestRepeats { count: 1, entries, .. }), _) => format!("{entries}: "),
                (Some(RequestRepeats { count, entries, .. }), _) => {
                    format!("{entries}, {count} like this: ")
                }
                (None, Some(number)) => format!("request {number}: "),
                (None, None) => String::new(),
            };
            writeln!(lines, "  {label}{}", line_of(request)).expect("a String takes everything");
        }
        if let more @ 1.. = self.requests.len().saturating_sub(NAMED_MAX) + self.unnamed {
            writeln!(lines, "  and {more} more").expect("a String takes everything");
        }
        lines
    }
}

/// Whether a request has only read, or was undone. One that matched no row is not idle: it may be
/// the one that the user means. A trigger can keep work of a statement that failed, so the caller
/// says whether the schema `may_hide_changes`.
pub(super) fn is_idle(request: &[LoggedStatement], may_hide_changes: bool) -> bool {
    let may_have_worked = |outcome: StatementOutcome| {
        outcome.is_write()
            || outcome == StatementOutcome::Maintenance
            || outcome == StatementOutcome::Aborted && may_hide_changes
    };
    request.iter().all(|text| text.is_bookkeeping() || !text.has_outcome(may_have_worked))
}

/// The client command that has sent a request, if its client said so.
pub(super) fn command_of(request: &[LoggedStatement]) -> Option<CommandId> {
    SenderMark::parse(request.first()?.sender.as_deref()?)?.command()
}

pub(super) fn is_of_locks(request: &[LoggedStatement]) -> bool {
    request.iter().all(|statement| locks::is_lock_sql(&statement.sql))
}

/// The same for requests of one sender whose statements differ only in their values and number.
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
                || token.is_word("x") && tokens.peek().is_some_and(|it| it.kind == Kind::Text);
            if !is_value && !["(", ")", ",", ";", "."].contains(&token.text) {
                token.text.hash(&mut hasher);
            }
            follows_operand = token.kind != Kind::Sign || token.is_sign(")");
        }
        hasher.finish()
    };
    request.iter().map(shape).collect::<BTreeSet<_>>().into_iter().fold(0, u64::wrapping_add)
}

/// The request must have a statement.
pub(super) fn target_of(request: &[LoggedStatement]) -> RevertTarget {
    RevertTarget::entry(request[0].entry, request[0].request)
}

/// The beginning of a request, and its user.
pub(super) fn line_of(request: &[LoggedStatement]) -> String {
    let texts = request.iter().filter(|one| !one.is_bookkeeping()).map(|one| {
        let sql = one.sql.trim_end().trim_end_matches(';');
        if one.parameters.is_empty() {
            one.own_comment().unwrap_or(sql).to_owned()
        } else {
            format!("{sql} {}", one.parameters_text())
        }
    });
    let text = texts.collect::<Vec<_>>().join("; ");
    let mut text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = text.char_indices().nth(CHARACTERS_MAX) {
        text.replace_range(end.., "...");
    }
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
            RevertedRequests::of_entry(requests, may_hide_changes).is_shared()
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
