//! Searches the history for the write that `revert last` means.
//!
//! It passes over other users, other terminals, cron jobs, and jobs that were started with `&`
//! before that write. It also passes over locks, `VACUUM`, `ANALYZE`, `REINDEX`, and writes that
//! failed or changed nothing. It ends at the caller's last revert, and at a restore of the whole
//! database.

use super::candidates::{FoundWrite, WriteCandidates};
use super::refusal::{RevertFailure, RevertRefusal};
use super::report::RevertReport;
use super::requests::{self, is_idle, kind_of, line_of, target_of};
use super::sql::RevertTarget;
use crate::command::history::{HistoryPage, LOAD, LoggedStatement, is_no_op, is_partial};
use crate::command::sender::SenderMark;
use crate::db::lexer;
use crate::restore::local_time;

/// Statements that are searched. That takes about a second.
const SEARCHED_MAX: usize = 200_000;

/// Behind the caller's write, the search looks for commands that ran beside it. It ends after this
/// many statements in a row of other sessions, so that the usual case stays quick.
const UNRELATED_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct LastWrite {
    user: Option<String>,
    /// The commands that run beside the caller.
    jobs: Vec<SenderMark>,
    candidates: WriteCandidates,
    /// The reverts that still hold, with their entries.
    reverts: Vec<(RevertTarget, u64)>,
    /// The newest request that may be the caller's, and that has changed nothing.
    passed: Option<FoundWrite>,
    unrelated: usize,
}

impl LastWrite {
    pub(crate) fn of(
        user: Option<String>,
        mark: Option<SenderMark>,
        jobs: Vec<SenderMark>,
    ) -> Self {
        Self { user, jobs, candidates: WriteCandidates::of(mark), ..Self::default() }
    }

    /// These senders have tried to write, whether or not the history shows that.
    pub(crate) fn with_attempts(mut self, marks: impl Iterator<Item = SenderMark>) -> Self {
        marks.for_each(|mark| self.candidates.note_attempt(&mark.with_jobs(&self.jobs)));
        self
    }

    /// Notes the choice and any doubt in the `report`.
    pub(crate) fn find<E>(
        mut self,
        report: &mut RevertReport,
        mut page: impl FnMut(u64) -> Result<HistoryPage, E>,
    ) -> Result<RevertTarget, RevertFailure<E>> {
        let (mut last, mut searched) = (u64::MAX, 0);
        while last > 0 && searched < SEARCHED_MAX {
            let (mut changes, next, has_more) = page(last).map_err(RevertFailure::Host)?;
            changes.reverse();
            let mut entries = changes.chunk_by(|one, other| one.entry == other.entry).rev();
            if !entries.all(|entry| self.note_entry(entry)) || !has_more {
                break;
            }
            (last, searched) = (next, searched + changes.len());
        }
        self.candidates.may_have_several_senders |= searched >= SEARCHED_MAX;
        Ok(self.conclude(report)?)
    }

    /// Returns whether older entries matter.
    fn note_entry(&mut self, statements: &[LoggedStatement]) -> bool {
        self.unrelated += statements.len();
        let all = statements.chunk_by(LoggedStatement::is_of_same_request);
        let is_shared = all.clone().filter(|it| !is_idle(it, true)).count() > 1;
        all.rev().for_each(|request| self.note_request(request, is_shared));
        statements[0].sql != LOAD
            && (self.candidates.own.is_none() || self.unrelated < UNRELATED_MAX)
    }

    fn note_request(&mut self, request: &[LoggedStatement], is_shared: bool) {
        let (first, target) = (&request[0], target_of(request));
        let is_unchanged = first.is_unchanged || is_idle(request, true) || is_upkeep(request);
        let reverted = RevertTarget::of_comment(&first.sql).map(|it| it.0);
        if !is_unchanged && self.reverted_by(target).is_none() {
            self.reverts.extend(reverted.map(|it| (it, target.last)));
        }
        let users = self.user.as_deref().zip(first.user.as_deref());
        if users.is_some_and(|(own, other)| own != other) || requests::is_of_locks(request) {
            return;
        }
        let found = FoundWrite {
            target: if is_shared { target } else { RevertTarget { request: None, ..target } },
            time: first.unix_ms,
            line: line_of(request).replace('\n', " "),
            kind: kind_of(request),
            reverted,
            mark: first
                .sender
                .as_deref()
                .and_then(SenderMark::parse)
                .map(|it| it.with_jobs(&self.jobs)),
            has_callers_name: users.is_some() || self.user.is_none() && first.is_by_client,
        };
        if self.candidates.nearness(&found).is_some() {
            self.unrelated = 0;
        }
        // A trigger may have worked for a request that has counted no row. That is known only if
        // it is the only writer of its entry.
        let is_uncounted = is_shared && request.iter().all(|it| it.has_failed || is_no_op(it));
        match (is_unchanged, is_uncounted) {
            (false, false) => self.candidates.note(&found),
            _ if !self.candidates.may_be_own(&found) => {}
            (false, true) => self.candidates.note_uncertain(&FoundWrite {
                line: format!("{} (counted no row, but a trigger may have run)", found.line),
                ..found
            }),
            (true, _) => self.passed = self.passed.take().or(Some(found)),
        }
    }

    fn reverted_by(&self, target: RevertTarget) -> Option<(RevertTarget, u64)> {
        self.reverts.iter().copied().find(|(reverted, _)| reverted.overlaps(target))
    }

    fn conclude(&self, report: &mut RevertReport) -> Result<RevertTarget, RevertRefusal> {
        let (all, doubt) =
            self.candidates.choose(self.passed.as_ref()).ok_or(RevertRefusal::NoLastWrite)?;
        if let Some(why) = doubt {
            let lines = all.iter().map(|it| format!("\n  {}: {}", it.target, it.line));
            report.doubt = Some(format!("{why}. You may mean:{}", lines.collect::<String>()));
            report.candidates = all.iter().map(|it| self.revertible(it).ok()).collect();
        }
        let (target, time) = (self.revertible(all[0])?, local_time(all[0].time));
        let whose = if self.candidates.own.is_some() { "your" } else { "one sender's" };
        report.choice = format!("{whose} last write that changed data is {target} of {time}");
        if let Some(later) = self.passed.as_ref().filter(|it| it.is_after(all[0])) {
            let FoundWrite { target, line, .. } = later;
            report.choice += &format!("\nthis later one changed nothing: {target}: {line}");
        }
        Ok(target)
    }

    /// A command that is repeated must neither go further back nor bring the mistake back.
    fn revertible(&self, found: &FoundWrite) -> Result<RevertTarget, RevertRefusal> {
        let target = found.target;
        match found.reverted.map(|it| (it, target.last)).or_else(|| self.reverted_by(target)) {
            Some((target, by)) => Err(RevertRefusal::LastIsReverted { target, by }),
            None if found.line == LOAD => Err(RevertRefusal::IsLoad(target.last)),
            None => Ok(target),
        }
    }
}

/// Whether a request changes pages, but no row and no definition.
fn is_upkeep(request: &[LoggedStatement]) -> bool {
    request.iter().all(|statement| {
        let mut tokens = lexer::non_blank(&statement.sql);
        let verbs = ["vacuum", "analyze", "reindex"];
        tokens.next().is_some_and(|first| verbs.iter().any(|it| first.is_word(it)))
            && tokens.skip_while(|it| !it.is_sign(";")).all(|it| it.is_sign(";"))
            && !is_partial(&statement.sql)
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
        let all: Vec<LoggedStatement> = serde_json::from_value(all.into()).unwrap();
        let find = |user: &str| {
            let mut report = RevertReport::default();
            let page = |_| Ok::<_, ()>((all.clone(), 6, false));
            LastWrite::of(Some(user.into()), None, Vec::new())
                .find(&mut report, page)
                .map(|it| (it, report.doubt))
        };
        let (target, doubt) = find("ann").unwrap();
        assert_eq!(target, RevertTarget::entry(7, Some(1)));
        assert!(doubt.unwrap().contains("counted no row"));
        assert_eq!(find("app").unwrap().1, None);
        assert!(find("bob").is_err());
    }
}
