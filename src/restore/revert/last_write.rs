//! Finds the write that `revert last` means.
//!
//! A user's writes have the user's name. Without users, the history shows only whether the command
//! `quorlite` has sent a write. Any other write may be the caller's too, or an application's.

use serde_json::Value;

use super::refusal::{RevertFailure, RevertRefusal};
use super::requests::{self, is_idle, kind_of, line_of, sql_of, target_of};
use super::source::HistoryPage;
use crate::command::history::{LOAD, has_changed, is_no_op, is_partial};
use crate::db::lexer;
use crate::db::revert::RevertTarget;
use crate::restore::moment::local_time;

/// Statements that are searched. That takes about a second.
const SEARCHED_MAX: usize = 200_000;

/// Without users, a write that is this much older than the newest is nobody's last one: an hour.
const ANONYMOUS_SPAN_MS: i64 = 3_600_000;

/// Writes that a doubt lists.
const LISTED_MAX: usize = 5;

pub(crate) struct LastWrite {
    pub(crate) target: Result<RevertTarget, RevertRefusal>,
    /// Says which write it is, and what was passed over.
    pub(crate) choice: String,
    /// Why the caller may mean another one.
    pub(crate) doubt: Option<String>,
}

/// A request that has changed data.
struct FoundWrite {
    target: RevertTarget,
    time: i64,
    line: String,
    kind: u64,
    /// The newest later request that may be the caller's, and that may have changed data.
    uncounted: Option<String>,
    /// What it has taken back.
    reverted: Option<RevertTarget>,
    /// The newest later request that may be the caller's, and that has changed nothing.
    passed: Option<String>,
}

#[derive(Default)]
struct WriteSearch<'u> {
    user: Option<&'u str>,
    own: Option<FoundWrite>,
    /// The newest of the writes after it whose sender is not known.
    unknown: Vec<FoundWrite>,
    /// Whether the first of those may be an application's: it repeats another, came with another,
    /// or follows a load, which may be the caller's last write.
    is_routine: bool,
    /// The reverts that still hold, with their entries.
    reverts: Vec<(RevertTarget, u64)>,
    passed: Option<String>,
    uncounted: Option<String>,
}

impl LastWrite {
    /// `user` is the name that the caller's writes have in the history.
    pub(crate) fn find<E>(
        user: Option<&str>,
        mut page: impl FnMut(u64) -> Result<HistoryPage, E>,
    ) -> Result<Self, RevertFailure<E>> {
        let mut search = WriteSearch { user, ..WriteSearch::default() };
        let (mut last, mut searched) = (u64::MAX, 0);
        while last > 0 && searched < SEARCHED_MAX {
            let (mut changes, next, has_more) = page(last).map_err(RevertFailure::Host)?;
            changes.reverse();
            let mut entries = changes.chunk_by(|one, other| one["entry"] == other["entry"]).rev();
            if !entries.all(|entry| search.note_entry(entry)) || !has_more {
                break;
            }
            (last, searched) = (next, searched + changes.len());
        }
        Ok(search.conclude()?)
    }
}

impl WriteSearch<'_> {
    /// Returns whether older entries matter.
    fn note_entry(&mut self, statements: &[Value]) -> bool {
        let time = statements[0]["unix_ms"].as_i64().unwrap_or(0);
        let newest = self.unknown.first().map_or(time, |it| it.time);
        if self.user.is_none() && newest.saturating_sub(time) > ANONYMOUS_SPAN_MS {
            return false;
        }
        let all = statements.chunk_by(requests::is_same_request);
        let is_shared = all.clone().filter(|it| !is_idle(it, true)).count() > 1;
        for request in all.rev() {
            let mut target = target_of(request);
            let is_unchanged =
                !has_changed(&request[0]) || is_idle(request, true) || is_upkeep(request);
            let reverted = RevertTarget::of_comment(sql_of(&request[0])).map(|it| it.0);
            if !is_unchanged && self.reverted_by(target).is_none() {
                self.reverts.extend(reverted.map(|it| (it, target.last)));
            }
            let sender = request[0]["user"].as_str();
            let is_foreign = self.user.zip(sender).is_some_and(|(own, sender)| own != sender);
            if is_foreign || requests::is_of_locks(request) {
                continue;
            }
            let is_own = if self.user.is_some() {
                sender.is_some()
            } else {
                request[0]["by_client"] == true
            };
            // A trigger may have worked for a request that has counted no row. That is known only
            // if it is the only writer of its entry.
            let counts_none = || request.iter().all(|it| it["failed"] == true || is_no_op(it));
            if is_unchanged || is_shared && counts_none() {
                let newest = if is_unchanged { &mut self.passed } else { &mut self.uncounted };
                newest.get_or_insert_with(|| format!("{target}: {}", line_of(request)));
                continue;
            }
            if !is_shared {
                target.request = None;
            }
            let (line, kind) = (line_of(request), kind_of(request));
            let (passed, uncounted) = (self.passed.clone(), self.uncounted.clone());
            let found = FoundWrite { target, time, line, kind, uncounted, reverted, passed };
            if is_own {
                self.own = Some(found);
                return false;
            }
            self.note_unknown(found);
        }
        sql_of(&statements[0]) != LOAD
    }

    fn note_unknown(&mut self, found: FoundWrite) {
        if let Some(newest) = self.unknown.first() {
            self.is_routine |= newest.kind == found.kind
                || newest.target.last == found.target.last
                || found.line == LOAD;
        }
        if self.unknown.len() < LISTED_MAX {
            self.unknown.push(found);
        }
    }

    fn reverted_by(&self, target: RevertTarget) -> Option<(RevertTarget, u64)> {
        self.reverts.iter().copied().find(|(reverted, _)| reverted.overlaps(target))
    }

    fn conclude(&self) -> Result<LastWrite, RevertRefusal> {
        let found = self.own.as_ref().or(self.unknown.first()).ok_or(RevertRefusal::NoLastWrite)?;
        let FoundWrite { target, time, line, reverted, passed, .. } = found;
        if line == LOAD {
            return Err(RevertRefusal::IsLoad(target.last));
        }
        // A command that is repeated must neither go further back nor bring the mistake back.
        let revert = reverted.map(|it| (it, target.last)).or_else(|| self.reverted_by(*target));
        let whose = if self.user.is_some() && self.own.is_some() { "your" } else { "the" };
        let how = if self.user.is_none() && self.own.is_some() { " by quorlite" } else { "" };
        let passed = passed.as_ref().map(|it| format!("\nthis later one changed nothing: {it}"));
        let choice = format!(
            "{whose} last write{how} that changed data is {target} of {}{}",
            local_time(*time),
            passed.unwrap_or_default()
        );
        let target = match revert {
            Some((target, by)) => Err(RevertRefusal::LastIsReverted { target, by }),
            None => Ok(*target),
        };
        Ok(LastWrite { target, choice, doubt: self.doubt(found, revert.map(|it| it.1)) })
    }

    /// `revert` is an entry that the refusal names already.
    fn doubt(&self, found: &FoundWrite, revert: Option<u64>) -> Option<String> {
        let others = self.unknown.iter().filter(|it| Some(it.target.last) != revert);
        let mut lines: Vec<_> = others.map(|it| format!("{}: {}", it.target, it.line)).collect();
        let why = if self.own.is_some() && !lines.is_empty() {
            "you may mean a later write, whose sender the history does not show"
        } else if self.own.is_none() && revert.is_none() && (self.user.is_some() || self.is_routine)
        {
            "it may be an application's write; the history does not show its sender"
        } else if found.uncounted.is_some() {
            "you may mean a later write, which has counted no row but may have changed data"
        } else {
            return None;
        };
        lines.extend(found.uncounted.clone());
        Some(format!("{why}. The newest are:\n  {}", lines.join("\n  ")))
    }
}

/// Whether a request changes pages, but no row and no definition.
fn is_upkeep(request: &[Value]) -> bool {
    request.iter().all(|statement| {
        let mut tokens = lexer::non_blank(sql_of(statement));
        let verbs = ["vacuum", "analyze", "reindex"];
        tokens.next().is_some_and(|first| verbs.iter().any(|it| first.is_word(it)))
            && tokens.skip_while(|it| !it.is_sign(";")).all(|it| it.is_sign(";"))
            && !is_partial(sql_of(statement))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_user_gets_the_own_request_of_a_shared_entry() {
        let request = |number: u64, user: &str, rows: u64| {
            let sql = "DELETE FROM t";
            json!({ "entry": 7, "request": number, "user": user, "rows": rows, "sql": sql })
        };
        let lock = json!({ "entry": 8, "user": "ann", "sql": "DELETE FROM quorlite_locks" });
        let all = vec![lock, request(3, "ann", 0), request(2, "app", 1), request(1, "ann", 1)];
        let find = |user| LastWrite::find(Some(user), |_| Ok::<_, ()>((all.clone(), 6, false)));
        let LastWrite { target, doubt, .. } = find("ann").unwrap();
        assert_eq!(target.unwrap(), RevertTarget::entry(7, Some(1)));
        assert!(doubt.unwrap().contains("counted no row"));
        assert_eq!(find("app").unwrap().doubt, None);
        assert!(find("bob").is_err());
    }
}
