//! Decides by the recorded senders which write is the caller's last one, or that this is not known.
//!
//! A caller that has set `QUORLITE_CALLER` gets the newest write with the same name. For any other
//! caller, the processes in the marks decide, because released scripts depend on that. Pipes,
//! wrappers and `sudo` then belong to their caller, and the write is not known in these cases:
//!
//! * All writes of this script have failed or changed nothing. The leader knows of a failed write
//!   only while it is among those of its last 128 senders.
//! * This terminal has not written, and there may be several senders.
//! * Another program has written since, and may have been the caller's `curl`.
//! * Another terminal has written since, and that is no routine write (see `other_sessions`).
//! * Two of the caller's commands ran at once, or the last one was started with `&`.
//! * A later request in a shared entry counted no row, and its triggers may have written.

use super::other_sessions::OtherSessions;
use super::sql::RevertTarget;
use crate::command::sender::{CommandId, SenderMark};

/// Writes that a doubt lists. With their commands, they fit on a screen.
const LISTED_MAX: usize = 8;

const MAY_BE_OWN: &str = "another write may be the last one of this terminal or script";

const OWN_HAS_FAILED: &str = "no write of this terminal or script has changed data";

const NONE_IS_OWN: &str = "no write is known to be the last one of this terminal or script, and \
    the newest may be an application's";

/// A request that may have changed data, and is not another user's.
#[derive(Clone, Default)]
pub(super) struct FoundWrite {
    pub(super) target: RevertTarget,
    pub(super) time: i64,
    pub(super) line: String,
    /// Equal for requests that differ only in their values.
    pub(super) kind: u64,
    pub(super) inserts_one_row: bool,
    pub(super) is_load: bool,
    /// What it has taken back.
    pub(super) reverted: Option<RevertTarget>,
    pub(super) mark: Option<SenderMark>,
    /// Whether it is of the caller's user or, without users, of the command `quorlite`.
    pub(super) has_callers_name: bool,
}

/// Takes the writes from the newest to the oldest.
#[derive(Default)]
pub(super) struct WriteCandidates {
    caller: Option<SenderMark>,
    /// The newest write in the foreground of the innermost script around the caller that has one.
    pub(super) own: Option<FoundWrite>,
    /// The newest write of the command that began last, in the innermost script that has written.
    begun_last: Option<FoundWrite>,
    /// Writes that may or may not be the caller's.
    uncertain: Vec<FoundWrite>,
    pub(super) other_sessions: OtherSessions,
    /// Writes in the background of the caller's session.
    jobs: Vec<FoundWrite>,
    /// The nearness of the innermost script around the caller that has tried to write.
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
                // The user learns of it, because `sudo` and `ssh` drop the variable.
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
            // A client that sends no mark is known only by its name.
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

    /// Returns the likeliest write and then the others that may be meant, and why there is a doubt.
    /// The caller's request `passed` has changed nothing.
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

    /// Whether the mark is of the caller's session, and not of a background job.
    pub(super) fn is_in_foreground(&self, mark: &SenderMark) -> bool {
        self.caller.as_ref().is_some_and(|caller| mark.is_foreground_for(caller))
    }

    /// The later writes of other sessions that the caller may have sent.
    pub(super) fn unusual_writes_after(&self, own: &FoundWrite) -> Vec<&FoundWrite> {
        let later = self.other_sessions.after(own).into_iter();
        later
            .filter(|(_, is_routine)| !is_routine && !self.is_named())
            .map(|(found, _)| found)
            .collect()
    }

    pub(super) fn is_named(&self) -> bool {
        self.caller.as_ref().is_some_and(SenderMark::is_named)
    }

    /// `None` unless the write is of the caller's session.
    pub(super) fn nearness(&self, found: &FoundWrite) -> Option<usize> {
        found.mark.as_ref()?.shared_with(self.caller.as_ref()?)
    }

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

    /// Whether the caller of the `later` write ran this write's command before that one.
    pub(super) fn precedes(&self, later: &Self) -> bool {
        later.follows(self) && !self.has_same_command(later)
    }

    /// Whether one terminal or script has sent the `older` write, and then this one.
    fn follows(&self, older: &Self) -> bool {
        let marks = self.mark.as_ref().zip(older.mark.as_ref());
        marks.is_some_and(|(own, older)| own.is_foreground_for(older) && !older.began_after(own))
    }
}

/// Adds a write, unless the list is full or has one of the same kind.
pub(super) fn list(all: &mut Vec<FoundWrite>, found: &FoundWrite) {
    if all.len() < LISTED_MAX && all.iter().all(|it| it.kind != found.kind) {
        all.push(found.clone());
    }
}
