//! Searches the history for the client command that `revert last` refers to.
//!
//! The search reads the history (the statements recorded in the Raft log) from the newest entry
//! backwards. It passes each request to `candidates`, which chooses the caller's write, and to
//! `parts`, which collects the other entries of the same command.
//!
//! The search skips other users, other terminals, cron jobs, and jobs that were started with `&`
//! before that command. It also skips locks, `VACUUM`, `ANALYZE`, `REINDEX`, and commands that
//! failed or changed nothing, and reports those that the caller sent. It does not go back beyond
//! the caller's last revert or a load (a replacement of the whole database).

use super::candidates::{CandidateWrite, WriteCandidates, push_distinct};
use super::parts::{CommandParts, CommandRequest, PARTS_MAX};
use super::refusal::{RevertFailure, RevertRefusal};
use super::report::RevertReport;
use super::requests::{self, command_of, is_idle, kind_of, line_of, target_of};
use super::sql::RevertTarget;
use crate::engine::db::class::StatementClass;
use crate::engine::db::history::{HistoryPage, LoggedStatement};
use crate::recovery::restore::local_time;
use crate::replication::command::record::StatementOutcome;
use crate::replication::command::sender::CallerId;

/// The maximum number of statements to search, not counting those of the chosen command. Searching
/// this many takes about a second.
const SEARCHED_MAX: usize = 200_000;

/// After finding the caller's write, the search continues to look for commands that ran
/// concurrently. It stops after this many consecutive statements of other sessions, so that the
/// usual case stays fast.
const UNRELATED_MAX: usize = 10_000;

const BEGINNING_IS_MISSING: &str = "the history no longer shows whether your last command wrote \
    more before this";

/// The state of one search for the caller's last write.
#[derive(Default)]
pub(crate) struct LastWrite {
    user: Option<String>,
    /// The commands that run concurrently with the caller.
    jobs: Vec<CallerId>,
    /// The commands that have recently sent SQL to this leader, newest first.
    attempts: Vec<CallerId>,
    candidates: WriteCandidates,
    parts: CommandParts,
    /// The reverts that are still in effect, each as its target and the entry that reverted it.
    reverts: Vec<(RevertTarget, u64)>,
    /// The requests that may be the caller's but changed nothing, newest first.
    skipped: Vec<CandidateWrite>,
    /// The number of statements that count towards `SEARCHED_MAX`.
    searched: usize,
    /// The number of statements that count towards `UNRELATED_MAX`: those since the search last met
    /// a request of the caller's session.
    unrelated: usize,
    /// Whether the search has reached a request that precedes the start of the chosen command.
    has_seen_beginning: bool,
}

impl LastWrite {
    /// `caller` is the caller id of the `revert last` command. `attempts` are the commands that
    /// have tried to write, whether or not the history shows them.
    pub(crate) fn new(
        user: Option<String>,
        caller: Option<CallerId>,
        jobs: Vec<CallerId>,
        attempts: impl Iterator<Item = CallerId>,
    ) -> Self {
        let mut candidates = WriteCandidates::new(caller);
        let attempts: Vec<_> = attempts.map(|sender| sender.with_jobs(&jobs)).collect();
        attempts.iter().for_each(|sender| candidates.record_attempt(sender));
        Self { user, jobs, attempts, candidates, ..Self::default() }
    }

    /// Returns the newest part of the chosen command, and records the choice, the other parts and
    /// any ambiguity in `report`. `page` reads the history backwards from a given entry.
    pub(crate) fn find<E>(
        mut self,
        report: &mut RevertReport,
        mut page: impl FnMut(u64) -> Result<HistoryPage, E>,
    ) -> Result<RevertTarget, RevertFailure<E>> {
        let mut last = u64::MAX;
        while last > 0 && self.searched < SEARCHED_MAX && self.needs_older_entries() {
            let (mut changes, next, has_more) = page(last).map_err(RevertFailure::Host)?;
            changes.reverse();
            let mut entries = changes.chunk_by(|first, other| first.entry == other.entry).rev();
            if !entries.all(|entry| self.process_entry(entry)) {
                break;
            }
            self.has_seen_beginning |= next == 0;
            last = if has_more { next } else { 0 };
        }
        self.candidates.may_have_several_senders |= self.searched >= SEARCHED_MAX;
        Ok(self.conclude(report)?)
    }

    fn needs_older_entries(&self) -> bool {
        let Some(callers_write) = &self.candidates.callers_write else { return true };
        self.unrelated < UNRELATED_MAX
            || self.may_have_older_writes(callers_write)
            || !self.candidates.unusual_writes_after(callers_write).is_empty()
    }

    fn may_have_older_writes(&self, callers_write: &CandidateWrite) -> bool {
        let writes = callers_write.command().and_then(|command| self.parts.get(command));
        !self.has_seen_beginning && writes.is_some_and(|writes| writes.continues)
    }

    /// Processes the statements of one entry. Returns false at a load, because older entries cannot
    /// be reverted.
    fn process_entry(&mut self, statements: &[LoggedStatement]) -> bool {
        self.unrelated += statements.len();
        let requests = statements.chunk_by(LoggedStatement::is_in_same_request);
        let writes = requests.clone().filter(|request| is_listed_write(request));
        let commands: Vec<_> = writes.map(command_of).collect();
        let is_shared = commands.windows(2).any(|pair| pair[0].is_none() || pair[0] != pair[1]);
        requests.rev().for_each(|request| self.process_request(request, is_shared));
        !statements[0].is_load()
    }

    fn process_request(&mut self, request: &[LoggedStatement], is_shared: bool) {
        let (first, effect) = (&request[0], effect_of(request, is_shared));
        let mut candidate = self.identify(request, is_shared);
        if effect != RequestEffect::None && self.reverted_by(target_of(request)).is_none() {
            self.reverts.extend(candidate.reverted.map(|target| (target, first.entry)));
        }
        let users = self.user.as_deref().zip(first.user.as_deref());
        let is_of_other_user =
            users.is_some_and(|(callers, other)| callers != other) && !first.is_load();
        if !is_of_other_user && !requests::is_lock_request(request) {
            candidate.line = line_of(request).replace('\n', " ");
            (candidate.kind, candidate.inserts_one_row) =
                (kind_of(request), inserts_one_row(request));
            self.record_candidate(&candidate, request, effect);
        }
        let callers_write = self.candidates.callers_write.as_ref();
        let is_chosen = candidate.command().is_some()
            && callers_write.is_some_and(|own| own.command() == candidate.command());
        self.searched += if is_chosen { 0 } else { request.len() };
        self.record_part(&candidate, request, effect, is_chosen);
        if let Some(callers_write) = &self.candidates.callers_write {
            // A load ends the search, so only its sender shows whether the command began earlier.
            let precedes = candidate.precedes(callers_write) || first.is_load();
            self.has_seen_beginning = !is_chosen && (self.has_seen_beginning || precedes);
        }
    }

    /// Builds the candidate without the fields that need the SQL lexer, because most requests come
    /// from an application and never need them.
    fn identify(&self, request: &[LoggedStatement], is_shared: bool) -> CandidateWrite {
        let (first, target) = (&request[0], target_of(request));
        let sender = first.sender.as_deref().and_then(CallerId::parse);
        let is_by_caller =
            if self.user.is_some() { first.user.is_some() } else { first.is_by_client };
        CandidateWrite {
            target: if is_shared { target } else { RevertTarget { request: None, ..target } },
            time: first.unix_ms,
            is_load: first.is_load(),
            reverted: RevertTarget::reverted_by(first).map(|(target, _)| target),
            sender: sender.map(|sender| sender.with_jobs(&self.jobs)),
            has_callers_name: is_by_caller && !first.is_load(),
            ..CandidateWrite::default()
        }
    }

    fn record_candidate(
        &mut self,
        candidate: &CandidateWrite,
        request: &[LoggedStatement],
        effect: RequestEffect,
    ) {
        let is_of_session = self.candidates.nearness(candidate).is_some();
        if is_of_session {
            self.unrelated = 0;
        }
        let has_failed =
            || request.iter().any(|statement| statement.has_outcome(StatementOutcome::is_undone));
        let annotated = |note| CandidateWrite {
            line: format!("{} ({note})", candidate.line),
            ..candidate.clone()
        };
        match effect {
            RequestEffect::Changed => {
                self.candidates.record(candidate, self.reverted_by(candidate.target).is_some());
            }
            _ if !self.candidates.may_be_own(candidate) => {}
            RequestEffect::Uncertain => self
                .candidates
                .record_uncertain(&annotated("counted no row, but a trigger may have run")),
            RequestEffect::None if has_failed() => {
                if is_of_session || request[0].attempt.is_none() {
                    push_distinct(&mut self.skipped, &annotated("failed or was rolled back"));
                }
            }
            RequestEffect::None if request[0].attempt.is_none() => {
                push_distinct(&mut self.skipped, candidate);
            }
            RequestEffect::None => {}
        }
    }

    /// Adds a request to the parts (ranges of entries) of its command, or else ends the current
    /// part if the request lies in between.
    fn record_part(
        &mut self,
        candidate: &CandidateWrite,
        request: &[LoggedStatement],
        effect: RequestEffect,
        is_chosen: bool,
    ) {
        let is_unchanged_lock = requests::is_lock_request(request) && request[0].is_unchanged;
        if !is_listed_write(request) || is_unchanged_lock || candidate.is_load {
            return;
        }
        let Some((sender, command)) = candidate.sender.as_ref().zip(candidate.command()) else {
            return self.parts.interrupt();
        };
        let is_write =
            request.iter().any(|statement| statement.has_outcome(StatementOutcome::is_write));
        // A VACUUM at the end of the command is not part of what is reverted.
        if is_write || self.parts.get(command).is_some() {
            let (target, continues) = (candidate.target, sender.continues());
            let has_changed = effect == RequestEffect::Changed;
            self.parts
                .record(CommandRequest { command, target, has_changed, continues }, is_chosen);
        } else {
            self.parts.interrupt();
        }
    }

    /// Returns the target and the entry of a revert that covers `target`, if there is one.
    fn reverted_by(&self, target: RevertTarget) -> Option<(RevertTarget, u64)> {
        self.reverts.iter().copied().find(|(reverted, _)| reverted.overlaps(target))
    }

    /// Returns the parts of the command that sent `candidate`, newest first.
    fn parts_of<'s>(&'s self, candidate: &'s CandidateWrite) -> &'s [RevertTarget] {
        let writes = candidate.command().and_then(|command| self.parts.get(command));
        let parts = writes.map(|writes| writes.parts.as_slice()).unwrap_or_default();
        let has_write = parts.iter().any(|part| part.overlaps(candidate.target));
        if has_write { parts } else { std::slice::from_ref(&candidate.target) }
    }

    /// Chooses among the candidates, describes the choice in `report`, and returns the newest part
    /// of the chosen command.
    fn conclude(&self, report: &mut RevertReport) -> Result<RevertTarget, RevertRefusal> {
        let (candidates, ambiguity) =
            self.candidates.choose(self.skipped.first()).ok_or(RevertRefusal::NoLastWrite)?;
        let chosen = candidates[0];
        let lacks_beginning = self.may_have_older_writes(chosen) && self.unrelated < UNRELATED_MAX;
        if let Some(reason) = ambiguity.or(lacks_beginning.then_some(BEGINNING_IS_MISSING)) {
            let lines = candidates.iter().map(|candidate| match self.parts_of(candidate) {
                [only] => format!("\n  {only}: {}", candidate.line),
                parts => {
                    format!("\n  {}: {} (the last part of its command)", parts[0], candidate.line)
                }
            });
            report.doubt = Some(format!("{reason}. You may mean:{}", lines.collect::<String>()));
            report.candidates =
                candidates.iter().map(|candidate| self.revertible(candidate).ok()).collect();
        }
        let (target, parts) = (self.revertible(chosen)?, self.parts_of(chosen));
        if parts.len() > PARTS_MAX {
            return Err(RevertRefusal::TooManyParts { first: parts[parts.len() - 1].first });
        }
        report.earlier_parts = parts[1..].to_vec();
        let whose = if self.candidates.callers_write.is_some() { "your" } else { "one sender's" };
        let (time, first) = (local_time(chosen.time), parts[parts.len() - 1].first);
        report.choice = match parts.len() {
            1 if !target.is_range() => {
                format!("{whose} last write that changed data is {target} of {time}")
            }
            1 => format!("{whose} last command that changed data wrote {target}, until {time}"),
            count => format!(
                "{whose} last command that changed data wrote from entry {first} until {time}; \
                 other writes split it into {count} parts"
            ),
        };
        let skipped = self.describe_skipped(chosen);
        report.has_skipped = !skipped.is_empty();
        report.choice += &skipped;
        Ok(target)
    }

    /// Returns one line for each later command that the user might have expected `last` to mean.
    fn describe_skipped(&self, chosen: &CandidateWrite) -> String {
        let is_other = |command| chosen.command().is_none_or(|own| command != Some(own));
        let later = self.skipped.iter().filter(|candidate| candidate.is_after(chosen));
        let mut lines: Vec<_> = (later.filter(|candidate| is_other(candidate.command())))
            .map(|candidate| {
                format!(
                    "\nthis later one changed nothing: {}: {}",
                    candidate.target, candidate.line
                )
            })
            .collect();
        // A transaction that a session rolls back leaves no entry.
        let mut attempts = self.attempts.iter().take_while(|sender| is_other(sender.command()));
        let is_own = |sender: &CallerId| {
            // The inputs of one interactive shell may belong to one transaction.
            let is_later =
                chosen.sender.as_ref().is_some_and(|own| own.is_named() || sender.began_after(own));
            is_later && self.candidates.is_in_foreground(sender)
        };
        if lines.is_empty() && chosen.command().is_some() && attempts.any(is_own) {
            lines.push("\na later command of this terminal or script changed no data".to_owned());
        }
        let others = self.candidates.other_sessions.after(chosen);
        let is_ignored = |is_routine: bool| is_routine || self.candidates.is_named();
        let ignored = others.iter().filter(|(_, is_routine)| is_ignored(*is_routine));
        if let Some((candidate, _)) = ignored.min_by_key(|(_, is_routine)| *is_routine) {
            let CandidateWrite { target, line, .. } = candidate;
            lines.push(format!(
                "\nthis later write is from another caller, and stays: {target}: {line}"
            ));
        }
        lines.concat()
    }

    /// Returns the target to revert for `candidate`. Refuses a write that is a revert or is already
    /// reverted, because repeating `revert last` must neither go further back nor reapply the
    /// mistake.
    fn revertible(&self, candidate: &CandidateWrite) -> Result<RevertTarget, RevertRefusal> {
        let target = candidate.target;
        let own_revert = candidate.reverted.map(|reverted| (reverted, target.last));
        match own_revert.or_else(|| self.reverted_by(target)) {
            Some((target, by)) => Err(RevertRefusal::LastIsReverted { target, by }),
            None if candidate.is_load => Err(RevertRefusal::IsLoad(target.last)),
            None => Ok(self.parts_of(candidate)[0]),
        }
    }
}

/// Whether a request has changed any rows or schema definitions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestEffect {
    None,
    /// The request reported zero rows in an entry that it shares with other senders, and it is
    /// unknown whether a trigger has written.
    Uncertain,
    Changed,
}

fn effect_of(request: &[LoggedStatement], is_shared: bool) -> RequestEffect {
    let may_have_fired_trigger = |statement: &LoggedStatement| {
        statement.has_outcome(|outcome| match outcome {
            StatementOutcome::Unmatched => !statement.is_recorded(),
            outcome => matches!(outcome, StatementOutcome::Aborted | StatementOutcome::Unknown),
        })
    };
    let has_changed = |statement: &LoggedStatement| {
        let is_certain =
            |outcome| outcome != StatementOutcome::Unknown || statement.outcomes.is_empty();
        statement.has_outcome(|outcome| outcome.may_have_changed() && is_certain(outcome))
    };
    if request[0].is_unchanged {
        RequestEffect::None
    } else if request.iter().any(has_changed) {
        RequestEffect::Changed
    } else if !request.iter().any(may_have_fired_trigger) {
        RequestEffect::None
    } else if is_shared {
        RequestEffect::Uncertain
    } else {
        // The entry has changed data, and no other request can have done so.
        RequestEffect::Changed
    }
}

fn inserts_one_row(request: &[LoggedStatement]) -> bool {
    let statements = request.iter().flat_map(LoggedStatement::statements);
    let mut writes = statements.filter(|statement| statement.outcome.is_write());
    let (first, second) = (writes.next(), writes.next());
    let is_insert = |sql| StatementClass::from_sql(sql) == StatementClass::Insert;
    second.is_none() && first.is_some_and(|only| only.rows == Some(1) && is_insert(only.sql))
}

/// Whether a revert of the request's entry would list the request among those that it reverts.
fn is_listed_write(request: &[LoggedStatement]) -> bool {
    // The schema is not known here, so assume that a trigger may preserve the work of a failed
    // statement.
    request[0].attempt.is_none() && !is_idle(request, true)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Runs the search on `requests`, given oldest first. Returns the chosen target and the report.
    fn find(
        requests: &[Value],
        user: Option<&str>,
        sender: &str,
    ) -> Option<(String, RevertReport)> {
        let all = requests.iter().rev().cloned().collect();
        let all: Vec<LoggedStatement> = serde_json::from_value(all).unwrap();
        let (mut report, older) = (RevertReport::default(), all.last()?.entry - 1);
        let (user, sender) = (user.map(str::to_owned), CallerId::parse(sender));
        let search = LastWrite::new(user, sender, Vec::new(), std::iter::empty());
        let target = search.find(&mut report, |_| Ok::<_, ()>((all.clone(), older, false))).ok()?;
        let request = target.request.map(|number| format!("/{number}")).unwrap_or_default();
        Some((target.numbers() + &request, report))
    }

    fn write(entry: u64, sender: &str, sql: &str) -> Value {
        json!({ "entry": entry, "by_client": true, "sender": sender, "sql": sql, "rows": 1 })
    }

    #[test]
    fn each_user_gets_their_own_request_in_a_shared_entry() {
        let request = |number: usize, user: &str, rows: u64| {
            let sql = "DELETE FROM t";
            json!({ "entry": 7, "request": number, "user": user, "rows": rows, "sql": sql })
        };
        let lock = json!({ "entry": 8, "user": "ann", "sql": "DELETE FROM quorlite_locks" });
        let mut all = [request(1, "ann", 1), request(2, "app", 1), request(3, "ann", 0), lock];
        let (target, report) = find(&all, Some("ann"), "").unwrap();
        assert_eq!(target, "7/1");
        assert!(report.doubt.unwrap().contains("counted no row"));
        assert_eq!(find(&all, Some("app"), "").unwrap().1.doubt, None);
        assert!(find(&all, Some("bob"), "").is_none());
        // The recorded outcome shows that no trigger has run.
        (all[2]["origin"], all[2]["outcomes"]) =
            (json!("request"), json!([{ "outcome": "unmatched" }]));
        assert_eq!(find(&all, Some("ann"), "").unwrap().1.doubt, None);
    }

    #[test]
    fn a_command_whose_start_is_missing_from_the_history_is_ambiguous() {
        let search = |first| {
            let all = [write(7, first, "DELETE FROM a"), write(8, "a.200.+200", "DELETE FROM b")];
            let (target, report) = find(&all, None, "a.400.+0").unwrap();
            (target, report.doubt.is_some())
        };
        assert_eq!(search("a.200.+0"), ("7..8".to_owned(), false));
        assert_eq!(search("a.200.+200"), ("7..8".to_owned(), true));
        assert_eq!(search("a.1.+0"), ("8".to_owned(), false));
    }

    #[test]
    fn only_routine_writes_of_other_sessions_are_ignored() {
        let is_ambiguous = |earlier: [&str; 2], later: &str| {
            let own = write(2, "a.200.+0", "DELETE FROM a");
            let all = [write(1, earlier[0], earlier[1]), own, write(3, "b.+200", later)];
            let (target, report) = find(&all, None, "a.400.+0").unwrap();
            assert_eq!((target.as_str(), report.has_skipped), ("2", report.doubt.is_none()));
            report.doubt.is_some()
        };
        let beat = "UPDATE beat SET at = 1";
        assert!(is_ambiguous(["c.+0", "DELETE FROM b"], beat));
        assert!(is_ambiguous(["a.1.+0", beat], beat), "the caller's own write is no routine");
        assert!(!is_ambiguous(["c.+0", "UPDATE beat SET at = 2"], beat));
        assert!(!is_ambiguous(["b.+0", beat], beat), "the same command ran before");
        assert!(!is_ambiguous(["c.+0", beat], "INSERT INTO reading VALUES(1)"));
    }
}
