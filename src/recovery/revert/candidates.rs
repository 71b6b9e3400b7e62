//! Chooses the write that `revert last` refers to, or reports that the choice is ambiguous.
//!
//! `last_write` passes in the writes of the history, newest first. A write may have a caller id
//! (`CallerId`), which identifies the session and the chain of processes that sent it, or holds a
//! hash of `QUORLITE_CALLER`.
//!
//! A caller that has set `QUORLITE_CALLER` gets the newest write with the same name. For any other
//! caller the process chains decide, because released scripts depend on that. Pipes, wrappers and
//! `sudo` then count as part of their caller, and the choice is ambiguous in these cases:
//!
//! * All writes of the calling script have failed or changed nothing. The leader remembers failed
//!   writes only for its last 128 senders.
//! * The caller's terminal has not written, and there may be several senders.
//! * Another program has written since, and may have been a `curl` that the caller ran.
//! * Another terminal has written since, and that write is not routine (see `other_sessions`).
//! * Two of the caller's commands ran concurrently, or the last command was started with `&`.
//! * A later request shares its entry with others and reported zero rows, but its triggers may have
//!   written.

use super::other_sessions::OtherSessions;
use super::sql::RevertTarget;
use crate::replication::command::sender::{CallerId, CommandId};

/// The maximum number of candidates listed for an ambiguous choice, so that they fit on a screen
/// together with their commands.
const LISTED_MAX: usize = 8;

const MAY_BE_OWN: &str = "another write may be the last one of this terminal or script";

const OWN_HAS_FAILED: &str = "no write of this terminal or script has changed data";

const NONE_IS_OWN: &str = "no write is known to be the last one of this terminal or script, and \
    the newest may be an application's";

/// A request from the history that may have changed data and does not belong to another user.
#[derive(Clone, Default)]
pub(super) struct CandidateWrite {
    pub(super) target: RevertTarget,
    /// The time of the entry, in milliseconds since 1970.
    pub(super) time: i64,
    /// A one-line description of the request, for the user.
    pub(super) line: String,
    /// A hash that is equal for requests that differ only in their values.
    pub(super) kind: u64,
    pub(super) inserts_one_row: bool,
    pub(super) is_load: bool,
    /// The target that this request reverted, if the request is itself a revert.
    pub(super) reverted: Option<RevertTarget>,
    pub(super) sender: Option<CallerId>,
    /// Whether the caller's user sent the request or, without users, the `quorlite` client did.
    pub(super) has_callers_name: bool,
}

/// Accumulates the writes that may be the caller's last one. They must be added newest first.
#[derive(Default)]
pub(super) struct WriteCandidates {
    caller: Option<CallerId>,
    /// The newest foreground write of the innermost script that encloses the caller and has such a
    /// write.
    pub(super) callers_write: Option<CandidateWrite>,
    /// The newest write of the most recently started command, within the innermost enclosing script
    /// that has written.
    begun_last: Option<CandidateWrite>,
    /// Writes that may or may not be the caller's.
    uncertain: Vec<CandidateWrite>,
    pub(super) other_sessions: OtherSessions,
    /// Writes by background jobs of the caller's session.
    jobs: Vec<CandidateWrite>,
    /// The `nearness` of the innermost enclosing script that has attempted a write.
    attempted: Option<usize>,
    /// The last write of each sender.
    last_per_sender: Vec<CandidateWrite>,
    pub(super) may_have_several_senders: bool,
}

impl WriteCandidates {
    pub(super) fn new(caller: Option<CallerId>) -> Self {
        Self { caller, ..Self::default() }
    }

    pub(super) fn record(&mut self, write: &CandidateWrite, is_reverted: bool) {
        if self.is_named() {
            if self.callers_write.is_none() && (self.may_be_own(write) || write.is_load) {
                self.callers_write = Some(write.clone());
            } else if self.callers_write.is_none() && write.has_callers_name && !is_reverted {
                // This write is reported to the user, because `sudo` and `ssh` drop
                // `QUORLITE_CALLER`.
                self.other_sessions.record(write);
            }
            return;
        }
        if !self.last_per_sender.iter().any(|newer| newer.follows(write)) {
            self.may_have_several_senders |= !self.last_per_sender.is_empty();
            push_distinct(&mut self.last_per_sender, write);
        }
        let nearness = self.nearness(write);
        match (&self.caller, &write.sender) {
            (Some(_), Some(_)) if nearness.is_none() => {
                if write.has_callers_name && !is_reverted {
                    self.other_sessions.record(write);
                }
            }
            (Some(caller), Some(sender)) => {
                if !sender.is_foreground_for(caller) {
                    push_distinct(&mut self.jobs, write);
                }
                let is_nearer =
                    self.callers_write.as_ref().is_none_or(|best| nearness > self.nearness(best));
                if is_nearer && sender.is_foreground_for(caller) {
                    self.callers_write = Some(write.clone());
                }
                if self.begun_last.as_ref().is_none_or(|best| self.outranks(write, best)) {
                    self.begun_last = Some(write.clone());
                }
            }
            // A client that sends no caller id can only be recognised by its name.
            (None, None) if write.has_callers_name => {
                self.callers_write.get_or_insert_with(|| write.clone());
            }
            _ => self.record_uncertain(write),
        }
    }

    /// Records that `sender` has tried to write, whether or not the history shows a write of it.
    pub(super) fn record_attempt(&mut self, sender: &CallerId) {
        let caller = self.caller.as_ref().filter(|caller| sender.is_foreground_for(caller));
        self.attempted = self.attempted.max(caller.and_then(|caller| sender.shared_with(caller)));
    }

    pub(super) fn record_uncertain(&mut self, write: &CandidateWrite) {
        push_distinct(&mut self.uncertain, write);
    }

    /// Returns the candidates, the likeliest first, and the reason if the choice is ambiguous.
    /// Returns `None` if there is no write at all. `skipped` is the newest request that may be the
    /// caller's and changed nothing.
    pub(super) fn choose(
        &self,
        skipped: Option<&CandidateWrite>,
    ) -> Option<(Vec<&CandidateWrite>, Option<&'static str>)> {
        let same_name = self.last_per_sender.iter().find(|candidate| candidate.has_callers_name);
        let chosen = self.callers_write.as_ref().or(same_name).or(self.last_per_sender.first())?;
        let later = self.uncertain.iter().filter(|candidate| candidate.is_after(chosen));
        let mut candidates = vec![chosen];
        if self.callers_write.is_none() && self.may_have_several_senders {
            candidates.extend(
                self.last_per_sender.iter().filter(|candidate| candidate.target != chosen.target),
            );
            return Some((candidates, Some(NONE_IS_OWN)));
        }
        candidates.extend(
            self.begun_last
                .iter()
                .filter(|candidate| self.outranks(candidate, chosen))
                .chain(later),
        );
        for other in self.unusual_writes_after(chosen) {
            let is_new = candidates.iter().all(|listed| !listed.has_same_command(other));
            if is_new && candidates.len() < LISTED_MAX {
                candidates.push(other);
            }
        }
        for job in &self.jobs {
            let senders = job.sender.as_ref().zip(chosen.sender.as_ref());
            if senders.is_some_and(|(job, chosen_sender)| job.is_job_since(chosen_sender))
                && candidates.iter().all(|listed| listed.target != job.target)
            {
                candidates.push(job);
            }
        }
        let skips_nearer_attempt =
            skipped.and_then(|candidate| self.nearness(candidate)).max(self.attempted)
                > self.nearness(chosen);
        let ambiguity = (candidates.len() > 1)
            .then_some(MAY_BE_OWN)
            .or(skips_nearer_attempt.then_some(OWN_HAS_FAILED));
        Some((candidates, ambiguity))
    }

    pub(super) fn may_be_own(&self, write: &CandidateWrite) -> bool {
        match &write.sender {
            Some(sender) => self.caller.is_none() || self.is_in_foreground(sender),
            None => !self.is_named(),
        }
    }

    /// Whether `sender` belongs to the caller's session and is not a background job.
    pub(super) fn is_in_foreground(&self, sender: &CallerId) -> bool {
        self.caller.as_ref().is_some_and(|caller| sender.is_foreground_for(caller))
    }

    /// Returns the non-routine writes of other sessions after `callers_write`, which the caller may
    /// have sent.
    pub(super) fn unusual_writes_after(
        &self,
        callers_write: &CandidateWrite,
    ) -> Vec<&CandidateWrite> {
        let later = self.other_sessions.after(callers_write).into_iter();
        later
            .filter(|(_, is_routine)| !is_routine && !self.is_named())
            .map(|(write, _)| write)
            .collect()
    }

    /// Whether the caller has set `QUORLITE_CALLER`.
    pub(super) fn is_named(&self) -> bool {
        self.caller.as_ref().is_some_and(CallerId::is_named)
    }

    /// Returns how many ancestor processes the write's sender shares with the caller, or `None`
    /// unless the write belongs to the caller's session.
    pub(super) fn nearness(&self, write: &CandidateWrite) -> Option<usize> {
        write.sender.as_ref()?.shared_with(self.caller.as_ref()?)
    }

    /// Whether `write` is nearer to the caller than `other`, or is equally near and began later.
    fn outranks(&self, write: &CandidateWrite, other: &CandidateWrite) -> bool {
        let senders = write.sender.as_ref().zip(other.sender.as_ref());
        let began_after = senders.is_some_and(|(write, other)| write.began_after(other));
        (self.nearness(write), began_after) > (self.nearness(other), false)
    }
}

impl CandidateWrite {
    pub(super) fn is_after(&self, other: &Self) -> bool {
        (self.target.last, self.target.request) > (other.target.last, other.target.request)
    }

    pub(super) fn command(&self) -> Option<CommandId> {
        self.sender.as_ref()?.command()
    }

    fn has_same_command(&self, other: &Self) -> bool {
        self.target == other.target || self.command().is_some() && self.command() == other.command()
    }

    /// Whether the sender of `later` ran this write in a separate, earlier command.
    pub(super) fn precedes(&self, later: &Self) -> bool {
        later.follows(self) && !self.has_same_command(later)
    }

    /// Whether the same terminal or script sent `older` first and then this write.
    fn follows(&self, older: &Self) -> bool {
        let senders = self.sender.as_ref().zip(older.sender.as_ref());
        senders.is_some_and(|(newer, older)| {
            newer.is_foreground_for(older) && !older.began_after(newer)
        })
    }
}

/// Appends `write`, unless the list is full or already has a write of the same kind.
pub(super) fn push_distinct(writes: &mut Vec<CandidateWrite>, write: &CandidateWrite) {
    if writes.len() < LISTED_MAX && writes.iter().all(|listed| listed.kind != write.kind) {
        writes.push(write.clone());
    }
}
