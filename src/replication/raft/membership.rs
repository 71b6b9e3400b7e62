//! Cluster bootstrap, membership changes and leadership transfer (Ongaro's Raft thesis, 3.10 and
//! chapter 4).
//!
//! Each change adds or removes at most one voter, so that the majorities of the old and the new
//! configuration overlap, and only one change may be uncommitted at a time. Following the 2015
//! correction to the thesis, a leader must also commit an entry of its own term before it proposes
//! any change.
//!
//! To transfer leadership, the leader stops accepting proposals, waits until the target has its
//! whole log, and then sends the target `TimeoutNow`.

use super::configuration::Configuration;
use super::core::{Core, LeaderTransfer, Refusal};
use super::injected_bugs::{RaftBug, planted};
use super::message::{Content, Payload};
use super::types::{EntryId, HardState, NodeId, Term};

/// The term of a cluster's first entry. This term has no leader.
const FIRST_TERM: Term = 1;

impl Core {
    /// Proposes a configuration. It is in force as soon as it is in the log (thesis, 4.1).
    pub fn reconfigure(&mut self, to: Configuration) -> Result<EntryId, Refusal> {
        self.check_leads()?;
        let is_too_early = !self.is_established() && !planted(RaftBug::ConfigurationTooEarly);
        let is_pending = self.configuration_index() > self.commit;
        if is_too_early || (is_pending && !planted(RaftBug::TwoConfigurations)) {
            return Err(Refusal::Pending);
        }
        let changed = self.configuration().voters_changed(&to);
        if to.voters().is_empty() || (changed > 1 && !planted(RaftBug::TwoVotersAtOnce)) {
            return Err(Refusal::Unsafe);
        }
        Ok(self.push(self.hard_state.term, Content::Configuration(to)))
    }

    /// Bootstraps a cluster by writing `members` as the first entry. Only one member may do this.
    /// The cluster becomes available once a majority elects a leader that holds the entry.
    ///
    /// # Errors
    /// [`Refusal::Unsafe`] if this node is not new, or is not a voter in `members`.
    pub fn found(&mut self, members: Configuration) -> Result<EntryId, Refusal> {
        let is_new = self.log.last() == EntryId::default()
            && self.hard_state.term <= FIRST_TERM
            && self.hard_state.vote.is_none()
            && self.configuration().members().next().is_none();
        if !is_new || !members.is_voter(&self.id) {
            return Err(Refusal::Unsafe);
        }
        if self.hard_state.term < FIRST_TERM {
            self.enter_term(HardState { term: FIRST_TERM, vote: None });
        }
        Ok(self.push(FIRST_TERM, Content::Configuration(members)))
    }

    /// Transfers leadership to `to` once its log has caught up. Proposals are refused until the
    /// transfer ends or an election timeout passes.
    pub fn transfer(&mut self, to: &NodeId) -> Result<(), Refusal> {
        self.check_leads()?;
        if *to == self.id || !self.configuration().is_voter(to) {
            return Err(Refusal::NoSuchVoter);
        }
        self.transfer = Some(LeaderTransfer { to: to.clone(), ticks: 0, is_sent: false });
        self.transfer_if_caught_up();
        Ok(())
    }

    /// Whether a leadership transfer is in progress.
    pub fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    pub(super) fn tick_transfer(&mut self) {
        let Some(transfer) = &mut self.transfer else { return };
        transfer.ticks += 1;
        // Resend `TimeoutNow` after each heartbeat interval, because the message may be lost, and
        // because a node that has just started briefly ignores it.
        transfer.is_sent &= transfer.ticks % self.heartbeat_ticks != 0;
        let (is_late, to) = (transfer.ticks >= self.election_ticks, transfer.to.clone());
        if is_late || !self.configuration().is_voter(&to) {
            self.transfer = None;
        }
    }

    pub(super) fn transfer_if_caught_up(&mut self) {
        let last = self.log.last().index;
        let Some(transfer) = &mut self.transfer else { return };
        let progress = self.peers.get(&transfer.to);
        if !transfer.is_sent && progress.is_some_and(|progress| progress.matched == last) {
            transfer.is_sent = true;
            let to = transfer.to.clone();
            self.send(&to, Payload::TimeoutNow);
        }
    }

    /// Steps down once this leader's removal or demotion is committed (thesis, 4.2.2).
    pub(super) fn leave_if_removed(&mut self) {
        let is_committed = self.configuration_index() <= self.commit;
        if is_committed && !self.configuration().is_voter(&self.id) {
            self.step_down();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{HardState, Role, Start};
    use super::*;

    fn core(id: &str) -> Core {
        Core::new(Start {
            id: id.to_owned(),
            hard_state: HardState::default(),
            log_start: EntryId::default(),
            terms: Vec::new(),
            commit: 0,
            configurations: vec![(0, Configuration::default())],
            election_ticks: 10,
            heartbeat_ticks: 1,
            seed: 0,
        })
    }

    #[test]
    fn a_low_priority_voter_campaigns_late_unless_its_log_is_newer() {
        let ticks_to_campaign = |sees_older_log| {
            let mut a = core("a");
            a.found(Configuration::new(["a", "b", "c"].map(str::to_owned), [])).unwrap();
            a.set_low_priority(true);
            if sees_older_log {
                let payload = Payload::PreVote { last: EntryId::default() };
                a.step(&"b".to_owned(), super::super::Message { term: 2, payload });
            }
            let campaigns = |_: &u32| {
                a.tick();
                matches!(a.role(), Role::PreCandidate { .. })
            };
            (1..100).find(campaigns).unwrap()
        };
        assert!((30..60).contains(&ticks_to_campaign(false)));
        assert!((10..20).contains(&ticks_to_campaign(true)));
    }

    #[test]
    fn the_bootstrapping_node_leads_once_a_majority_has_voted() {
        let voters = Configuration::new(["a", "b", "c"].map(str::to_owned), []);
        let (mut a, mut b) = (core("a"), core("b"));
        for _ in 0..100 {
            b.tick();
        }
        assert_eq!(b.take_ready(), None, "without members nobody campaigns");
        assert_eq!(a.found(voters.clone()), Ok(EntryId { term: 1, index: 1 }));
        assert_eq!(a.found(voters.clone()), Err(Refusal::Unsafe), "once");
        let stranger = Configuration::new(["b".to_owned()], []);
        assert_eq!(core("a").found(stranger), Err(Refusal::Unsafe), "without itself");
        for turn in 0..100 {
            a.tick();
            for (from, to, from_id) in [(0, 1, "a"), (1, 0, "b")] {
                let cores = [&mut a, &mut b];
                let Some(ready) = cores[from].take_ready() else { continue };
                cores[from].saved(ready.number);
                for (id, message) in ready.messages {
                    if id == ["a", "b"][to] {
                        cores[to].step(&from_id.to_owned(), message);
                    }
                }
            }
            if matches!(a.role(), Role::Leader { .. }) {
                assert_eq!((a.term(), a.last().index), (2, 2), "turn {turn}: its no-op follows");
                return;
            }
        }
        panic!("nobody leads");
    }
}
