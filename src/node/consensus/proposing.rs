//! How a proposal becomes a log entry, and when that entry counts as committed.
//!
//! 1. The writer thread runs a client's SQL, and proposes the changed pages. `propose_as_is` asks
//!    the Raft core for the next index, which only a leader gets. A proposal that is refused here
//!    has had no effect.
//! 2. The core lists the entry in its next `Ready` (its batch of pending work). `carry_out` passes
//!    the entry to the writer thread, which appends and syncs it. Without waiting for that sync,
//!    `carry_out` also sends the entry to the followers.
//! 3. The core learns of the local sync in `read_shared_state`, and of each follower's sync from
//!    its response. The entry is *committed* once a majority of the voters has synced it.
//! 4. A later `Ready` has the new commit index, which `carry_out` passes on. The writer thread then
//!    applies the entry and responds to its callers. If only its own sync is missing for a
//!    majority, as on a single node, `commit_once_durable` spares it the wait for that `Ready`.
//!
//! If the leadership is lost after step 2, the next leader may still commit the entry. Its callers
//! wait a short time for that, and are otherwise told that the outcome is unknown.
//!
//! Each entry has a stamp: the leader's time and a random seed. The writer stamps a page entry,
//! and other entries are stamped here.

use super::Consensus;
use crate::common::os;
use crate::node::messages::AppendBatch;
use crate::node::proposals::{NewEntry, PendingReply, Proposal, ReplyTo};
use crate::node::requests::ProposeError;
use crate::replication::command::{Command, Stamp, Work, restamp};
use crate::replication::raft::{Core, EntryId, EntryKind, NO_ID, Ready, Refusal, Role, noop_body};
use crate::replication::storage::Entry;

impl Consensus {
    /// Appends a proposal to the log, unless the node cannot accept more writes.
    pub(super) fn propose(&mut self, proposal: Proposal) {
        debug_assert!(
            !matches!(proposal.command.work, Work::Batch(_) | Work::Script { .. }),
            "SQL goes to the writer thread, because the other nodes must not run it"
        );
        // The requests that produced a page entry were already admitted before they ran.
        if !matches!(proposal.command.work, Work::Pages(_))
            && let Err(error) = self.shared.admit(&proposal)
        {
            return proposal.refuse(error);
        }
        self.propose_as_is(proposal);
    }

    /// Gives a command the next index of the log, or refuses it.
    pub(super) fn propose_as_is(&mut self, mut proposal: Proposal) {
        let id = match assign_index(&mut self.core, &proposal) {
            Ok(id) => id,
            Err(error) => return proposal.refuse(error),
        };
        if self.pending_pages.is_outdated(&proposal.command.work, self.core.term(), &self.shared) {
            proposal.discard_draft();
        }
        self.pending_pages.record(id, &proposal.command.work);
        if !matches!(proposal.command.work, Work::Pages(_)) {
            proposal.command.stamp = self.stamp();
        }
        self.clock_watch.record_stamped(id);
        restamp(&mut proposal.body, proposal.command.stamp);
        let Proposal { command, body, reply, staged, .. } = proposal;
        self.accepted.push(id, body, Some(PendingReply { command, reply, staged }), &self.shared);
    }

    /// Returns the time and the random seed for the next entry.
    pub(super) fn stamp(&mut self) -> Stamp {
        self.shared.next_stamp(&mut self.seed)
    }

    /// Carries out all of the core's pending work.
    pub(super) fn carry_out_all(&mut self) {
        if matches!(self.core.role(), Role::Candidate { .. }) {
            // Draw a fresh leadership id each time. An id drawn at startup would repeat in a
            // virtual machine that is rolled back.
            self.core.set_next_leadership(os::random_u64().max(NO_ID + 1));
        }
        while let Some(ready) = self.core.take_ready() {
            self.carry_out(ready);
        }
        // Any remaining entries were accepted just before the leadership was lost, so no `Ready`
        // will list them.
        self.accepted.refuse_after(0, &ProposeError::NotLeader, &self.shared);
    }

    /// Passes the new entries and the commit index to the writer thread, and then to the peers.
    fn carry_out(&mut self, ready: Ready) {
        self.notice_lost_leadership();
        self.reads.answer(&ready.reads, &ready.reads_refused);
        let install = ready.install.map(|install| self.install(install.last));
        let entries: Vec<_> =
            ready.entries.into_iter().map(|(id, kind)| self.entry(id, kind)).collect();
        if self.memberships.record_received(&entries) {
            self.members_changed();
        }
        self.writer.send_batch(AppendBatch {
            number: ready.number,
            failures: ready.failures,
            hard_state: ready.hard_state,
            install,
            entries,
            commit: ready.commit,
            commit_once_durable: ready.commit_once_durable,
        });
        let membership_index = self.memberships.index();
        for (to, message) in ready.messages {
            self.peers.send(&to, message, &self.core, membership_index);
        }
        for append in ready.appends {
            self.peers.send_append(append, &self.core, membership_index);
        }
        for to in ready.snapshots {
            self.peers.send_snapshot(&to, &self.core, membership_index);
        }
    }

    /// Attaches the body to an entry from a `Ready`: a local proposal, a received entry or a no-op.
    fn entry(&mut self, id: EntryId, kind: EntryKind) -> NewEntry {
        let new = self.accepted.take(id, kind).unwrap_or_else(|| {
            let body = self.arrivals.take_body(id).unwrap_or_else(|| {
                let point = self.core.history().point_at(id.index);
                noop_body(point.and_then(|point| point.leadership).unwrap_or(NO_ID)).into()
            });
            if kind == EntryKind::Command
                && let Ok(outline) = Command::outline(&body)
            {
                self.shared.follow_time(outline.stamp.unix_milliseconds);
            }
            NewEntry { entry: Entry { id, kind, body }, is_local: false, waiting: None }
        });
        self.reads.record_entry(&new);
        self.peers.keep_recent(&new.entry, self.core.durable());
        new
    }

    /// Drops all entries after `last` when an append fails, even those the writer has not seen.
    pub(super) fn on_append_failed(&mut self, last: EntryId) {
        self.core.append_failed(last);
        let text = "the disk was full when this was to be written";
        let error = ProposeError::NoRoom(text.to_owned());
        self.accepted.refuse_after(last.index, &error, &self.shared);
        self.peers.forget_recent(last.index);
        self.pending_pages.drop_after(self.core.last().index);
        if self.memberships.drop_after(self.core.last().index) {
            self.members_changed();
        }
        self.flags.retry_if_after(last.index);
    }
}

/// Asks the core for the next index. A proposal may be valid only in one term, or only directly
/// after one entry.
fn assign_index(core: &mut Core, proposal: &Proposal) -> Result<EntryId, ProposeError> {
    if let ReplyTo::Each(batch) = &proposal.reply
        && batch.required_term.is_some_and(|term| term != core.term())
    {
        return Err(ProposeError::NotLeader);
    }
    if proposal.follows().is_some_and(|last| last != core.last()) {
        return Err(ProposeError::LogHasGrown);
    }
    core.propose().map_err(to_propose_error)
}

pub(super) fn to_propose_error(refusal: Refusal) -> ProposeError {
    match refusal {
        Refusal::Transferring => ProposeError::Transferring,
        _ => ProposeError::NotLeader,
    }
}
