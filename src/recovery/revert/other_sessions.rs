//! Decides whether a later write from another terminal makes `revert last` ambiguous.
//!
//! A command that the user ran through `ssh` or `docker exec` has a session of its own, and so does
//! each run of a cron job. Nothing in the log distinguishes the two unless the user sets
//! `QUORLITE_CALLER`. Release 0.5.0 reverted such a write, and 0.6.0 ignored it. So that scripts
//! keep working while a logging job runs, a *routine* write is still ignored, and any other write
//! is listed as a candidate. A write is routine in either of these cases:
//!
//! * Another command has sent the same statements with other values, or the same command did so
//!   before the caller's write.
//! * It is a single request that inserted one row, like the first run of a logging job.
//!
//! This rule never selects the write to revert. It only decides whether to refuse.

use std::collections::BTreeMap;

use super::candidates::CandidateWrite;

/// The maximum number of kinds of request to track. Further kinds are ignored, because this many
/// kinds already include one that is not routine.
const KINDS_MAX: usize = 1024;

/// The writes of other sessions, grouped by kind (equal statements apart from their values). Writes
/// must be added newest first.
#[derive(Default)]
pub(super) struct OtherSessions(BTreeMap<u64, SimilarWrites>);

struct SimilarWrites {
    newest: CandidateWrite,
    /// The entry of the oldest write of this kind, if there are several.
    oldest: Option<u64>,
    has_several_commands: bool,
}

impl OtherSessions {
    pub(super) fn record(&mut self, write: &CandidateWrite) {
        if let Some(similar) = self.0.get_mut(&write.kind) {
            let command = write.command();
            similar.has_several_commands |=
                command.is_none() || command != similar.newest.command();
            similar.oldest = Some(write.target.first);
        } else if self.0.len() < KINDS_MAX {
            let newest = write.clone();
            let first = SimilarWrites { newest, oldest: None, has_several_commands: false };
            self.0.insert(write.kind, first);
        }
    }

    /// Returns the newest write of each kind that came after `callers_write`, newest first, each
    /// with whether it is routine.
    pub(super) fn after(&self, callers_write: &CandidateWrite) -> Vec<(&CandidateWrite, bool)> {
        let later = self.0.values().filter(|similar| similar.newest.is_after(callers_write));
        let mut writes: Vec<_> =
            later.map(|similar| (&similar.newest, similar.is_routine(callers_write))).collect();
        writes
            .sort_by_key(|(write, _)| std::cmp::Reverse((write.target.last, write.target.request)));
        writes
    }
}

impl SimilarWrites {
    fn is_routine(&self, callers_write: &CandidateWrite) -> bool {
        self.has_several_commands
            || self
                .oldest
                .map_or(self.newest.inserts_one_row, |entry| entry <= callers_write.target.last)
    }
}
