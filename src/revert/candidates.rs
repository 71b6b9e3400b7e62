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
use crate::command::sender::{CommandId, SenderMark};

/// The maximum number of candidates listed for an ambiguous choice, so that they fit on a screen
/// together with their commands.
const LISTED_MAX: usize = 8;

const MAY_BE_OWN: &str = "another write may be the last one of this terminal or script";

const OWN_HAS_FAILED: &str = "no write of this terminal or script has changed data";

const NONE_IS_OWN: &str = "no write is known to be the last one of this terminal or script, and \
    the newest may be an application's";

/// A request from the history that may have changed data and does not belong to another user.
#[derive(Clone, Default)]
pub(super) struct FoundWrite {
    pub(super) target: RevertTarget,
    pub(super) time: i64,
    pub(super) line: String,
    /// A hash that is equal for requests that differ only in their values.
    pub(super) kind: u64,
    pub(super) inserts_one_row: bool,
    pub(super) is_load: bool,
    /// The target that this request reverted, if the request is itself a revert.
    pub(super) reverted: Option<RevertTarget>,
    pub(super) mark: Option<SenderMark>,
    /// Whether the caller's user sent the request or, without users, the `quorlite` client did.
    pub(super) has_callers_name: bool,
}

/// Accumulates the writes that may be the caller's last one. They must be added newest first.
#[derive(Default)]
pub(super) struct WriteCandidates {
    caller: Option<SenderMark>,
    /// The newest foreground write of the innermost script that encloses the caller and has such a
    /// write.
    pub(super) own: Option<FoundWrite>,
    /// The newest write of the most recently started command, within the innermost enclosing script
    /// that has written.
    begun_last: Option<FoundWrite>,
    /// Writes that may or may not be the caller's.
    uncertain: Vec<FoundWrite>,
    pub(super) other_sessions: OtherSessions,
    /// Writes by background jobs of the caller's session.
    jobs: Vec<FoundWrite>,
    /// The `nearness` of the innermost enclosing script that has attempted a write.
    attempted: Option<usize>,
    /// The last write of each sender.
    of_each: Vec<FoundWrite>,
    pub(super) may_have_several_senders: bool,
}

impl WriteCandidates {
    pub(super) fn new(caller: Option<SenderMark>) -> Self {
        Self { caller, ..Self::default() }
    }

    pub(super) fn note(&mut self, found: &FoundWrite, is_reverted: bool) {
        if self.is_named() {
            if self.own.is_none() && (self.may_be_own(found) || found.is_load) {
                self.own = Some(found.clone());
            } else if self.own.is_none() && found.has_callers_name && !is_reverted {
                // This write is reported to the user, because `sudo` and `ssh` drop
                // `QUORLITE_CALLER`.
                self.other_sessions.note(found);
            }
            return;
        }
        if !self.of_each.iter().any(|newer| newer.follows(found)) {
            self.may_have_several_senders |= !self.of_each.is_empty();
            list(&mut self.of_each, found);
        }
        let nearness = self.nearness(found);
        match (&self.caller, &found.mark) {
            (Some(_), Some(_)) if nearness.is_none() => {
                if found.has_callers_name && !is_reverted {
                    self.other_sessions.note(found);
                }
            }
            (Some(caller), Some(mark)) => {
                if !mark.is_foreground_for(caller) {
                    list(&mut self.jobs, found);
                }
                let is_nearer = self.own.as_ref().is_none_or(|it| nearness > self.nearness(it));
                if is_nearer && mark.is_foreground_for(caller) {
                    self.own = Some(found.clone());
                }
                if self.begun_last.as_ref().is_none_or(|it| self.outranks(found, it)) {
                    self.begun_last = Some(found.clone());
                }
            }
            // A client that sends no caller id can only be recognised by its name.
            (None, None) if found.has_callers_name => {
                self.own.get_or_insert_with(|| found.clone());
            }
            _ => self.note_uncertain(found),
        }
    }

    pub(super) fn note_attempt(&mut self, mark: &SenderMark) {
        let caller = self.caller.as_ref().filter(|caller| mark.is_foreground_for(caller));
        self.attempted = self.attempted.max(caller.and_then(|caller| mark.shared_with(caller)));
    }

    pub(super) fn note_uncertain(&mut self, found: &FoundWrite) {
        list(&mut self.uncertain, found);
    }

    /// Returns the candidates, the likeliest first, and the reason if the choice is ambiguous.
    /// Returns `None` if there is no write at all. `skipped` is the newest request that may be the
    /// caller's and changed nothing.
    pub(super) fn choose(
        &self,
        passed: Option<&FoundWrite>,
    ) -> Option<(Vec<&FoundWrite>, Option<&'static str>)> {
        let named = self.of_each.iter().find(|it| it.has_callers_name);
        let chosen = self.own.as_ref().or(named).or(self.of_each.first())?;
        let later = self.uncertain.iter().filter(|it| it.is_after(chosen));
        let mut all = vec![chosen];
        if self.own.is_none() && self.may_have_several_senders {
            all.extend(self.of_each.iter().filter(|it| it.target != chosen.target));
            return Some((all, Some(NONE_IS_OWN)));
        }
        all.extend(self.begun_last.iter().filter(|it| self.outranks(it, chosen)).chain(later));
        for other in self.unusual_writes_after(chosen) {
            let is_new = all.iter().all(|listed| !listed.has_same_command(other));
            if is_new && all.len() < LISTED_MAX {
                all.push(other);
            }
        }
        for job in &self.jobs {
            let marks = job.mark.as_ref().zip(chosen.mark.as_ref());
            if marks.is_some_and(|(job, own)| job.is_job_since(own))
                && all.iter().all(|it| it.target != job.target)
            {
                all.push(job);
            }
        }
        let is_of_outer =
            passed.and_then(|it| self.nearness(it)).max(self.attempted) > self.nearness(chosen);
        let doubt = (all.len() > 1).then_some(MAY_BE_OWN).or(is_of_outer.then_some(OWN_HAS_FAILED));
        Some((all, doubt))
    }

    pub(super) fn may_be_own(&self, found: &FoundWrite) -> bool {
        match &found.mark {
            Some(mark) => self.caller.is_none() || self.is_in_foreground(mark),
            None => !self.is_named(),
        }
    }

    /// Whether `sender` belongs to the caller's session and is not a background job.
    pub(super) fn is_in_foreground(&self, mark: &SenderMark) -> bool {
        self.caller.as_ref().is_some_and(|caller| mark.is_foreground_for(caller))
    }

    /// Returns the non-routine writes of other sessions after `callers_write`, which the caller may
    /// have sent.
    pub(super) fn unusual_writes_after(&self, own: &FoundWrite) -> Vec<&FoundWrite> {
        let later = self.other_sessions.after(own).into_iter();
        later
            .filter(|(_, is_routine)| !is_routine && !self.is_named())
            .map(|(found, _)| found)
            .collect()
    }

    /// Whether the caller has set `QUORLITE_CALLER`.
    pub(super) fn is_named(&self) -> bool {
        self.caller.as_ref().is_some_and(SenderMark::is_named)
    }

    /// Returns how many ancestor processes the write's sender shares with the caller, or `None`
    /// unless the write belongs to the caller's session.
    pub(super) fn nearness(&self, found: &FoundWrite) -> Option<usize> {
        found.mark.as_ref()?.shared_with(self.caller.as_ref()?)
    }

    /// Whether `write` is nearer to the caller than `other`, or is equally near and began later.
    fn outranks(&self, one: &FoundWrite, other: &FoundWrite) -> bool {
        let marks = one.mark.as_ref().zip(other.mark.as_ref());
        let began_after = marks.is_some_and(|(one, other)| one.began_after(other));
        (self.nearness(one), began_after) > (self.nearness(other), false)
    }
}

impl FoundWrite {
    pub(super) fn is_after(&self, other: &Self) -> bool {
        (self.target.last, self.target.request) > (other.target.last, other.target.request)
    }

    pub(super) fn command(&self) -> Option<CommandId> {
        self.mark.as_ref()?.command()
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
        let marks = self.mark.as_ref().zip(older.mark.as_ref());
        marks.is_some_and(|(own, older)| own.is_foreground_for(older) && !older.began_after(own))
    }
}

/// Appends `write`, unless the list is full or already has a write of the same kind.
pub(super) fn list(all: &mut Vec<FoundWrite>, found: &FoundWrite) {
    if all.len() < LISTED_MAX && all.iter().all(|it| it.kind != found.kind) {
        all.push(found.clone());
    }
}
