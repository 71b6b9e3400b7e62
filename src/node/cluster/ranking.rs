//! Decides when a leader transfers leadership to a voter with a higher `-raft-priority`.
//!
//! This is a pure state machine, which `consensus::leadership_transfer` drives with ticks and reports.
//!
//! Priorities are not stored in the log. The leader asks each voter for a [`RankReport`] once per
//! term, and again after that voter restarts. It keeps polling only the voters that outrank it,
//! cannot lead yet, or have recently stepped down.
//!
//! A voter becomes the successor only after it has been eligible without interruption for a waiting
//! period. The period doubles whenever the voter again loses the leadership or fails to take it
//! over, so that a voter in a crash loop does little harm.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::node::settings::TICKS_PER_ELECTION;
use crate::replication::raft::{Index, NodeId};

/// The priority of a node without `-raft-priority`, and of a release that does not have the flag.
pub(crate) const PRIORITY_DEFAULT: u32 = 1;

/// An election timeout in ticks, which is one second by default. All durations here are multiples
/// of it.
const TIMEOUT: u64 = TICKS_PER_ELECTION as u64;

/// How long a voter must be eligible before it gets the leadership. Most crashes after a start
/// happen sooner.
const ELIGIBLE_WAIT: u64 = 10 * TIMEOUT;

/// The shorter wait that applies if the leader has priority 0. It leaves time for the reports of
/// all voters to arrive.
const ELIGIBLE_WAIT_PRIORITY_ZERO: u64 = 2 * TIMEOUT;

/// How many times repeated failures can double the wait. By default the longest wait is about ten
/// minutes.
const DOUBLINGS_MAX: u32 = 6;

/// Failures are forgotten after this time without another. It is well above the longest wait.
const FAILURES_KEPT: u64 = 1800 * TIMEOUT;

/// How long an operator's `stepdown` suspends transfers by priority. It leaves time to stop the
/// node for maintenance.
const STEPDOWN_LIFETIME: u64 = 600 * TIMEOUT;

/// The age beyond which a report cannot justify a leadership transfer. Two polls fit into this
/// time.
const REPORT_AGE_MAX: u64 = 3 * TIMEOUT;

/// A voter's response to the `rank` call: its priority, and whether it could lead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct RankReport {
    pub(in crate::node) priority: u32,
    /// Whether the voter could accept writes as the leader.
    pub(in crate::node) is_fit: bool,
    /// Whether the voter may have lost log entries or its vote. `is_fit` is then false.
    pub(in crate::node) is_in_doubt: bool,
    pub(in crate::node) applied: Index,
    /// Whether the current leader was elected as a result of this voter's recent `stepdown`.
    pub(in crate::node) has_stepped_down: bool,
    /// Whether the voter can reach all members that the leader listed in its request.
    pub(in crate::node) reaches_all: bool,
}

/// Why a voter should not lead now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::node) enum Ineligible {
    #[error("it cannot take writes now (see its /readyz)")]
    Unfit,
    #[error("it is behind")]
    Behind,
    #[error("it does not reach all members that this node reaches")]
    CutOff,
}

/// What a leader knows of another voter.
#[derive(Debug, Default)]
struct VoterState {
    /// The last report, and the tick of its arrival.
    report: Option<(RankReport, u64)>,
    /// Whether a request for a report is in flight.
    is_awaiting_report: bool,
    /// The earliest tick at which the voter may be polled again.
    next_poll_at: u64,
    /// The tick since which the voter has been eligible without interruption.
    eligible_since: Option<u64>,
    /// Whether the reason for the voter's ineligibility has been logged.
    is_logged: bool,
}

/// This node's last `stepdown`.
#[derive(Clone, Copy, Debug)]
struct Stepdown {
    /// The tick at which the stepdown was requested.
    at: u64,
    /// Whether a new leader has been seen since the stepdown.
    has_successor: bool,
}

/// The reports and failure counts from which a leader chooses its successor.
#[derive(Debug, Default)]
pub(in crate::node) struct Ranking {
    /// The number of ticks so far.
    now: u64,
    /// The other voters that respond, keyed by Raft id. Empty unless this node leads.
    others: BTreeMap<NodeId, VoterState>,
    /// How often each node has lost the leadership or failed to take it over, and the tick of the
    /// last such failure.
    failures: BTreeMap<NodeId, (u32, u64)>,
    /// The last leader that was recorded.
    leader: Option<NodeId>,
    stepdown: Option<Stepdown>,
}

impl Ranking {
    pub(in crate::node) fn tick(&mut self) {
        self.now += 1;
        self.failures.retain(|_, (_, at)| self.now - *at < FAILURES_KEPT);
        self.stepdown.take_if(|stepdown| self.now - stepdown.at >= STEPDOWN_LIFETIME);
    }

    /// Records the current leader. Every node must call this for each leader, because any voter may
    /// become the leader and then needs its predecessor's failure count.
    pub(in crate::node) fn record_leader(&mut self, id: &NodeId) {
        if self.leader.as_ref() == Some(id) {
            return;
        }
        if let Some(former) = self.leader.replace(id.clone()) {
            self.record_failure(&former);
        }
        // A stepdown holds for one successor only.
        match &mut self.stepdown {
            Some(stepdown) if !stepdown.has_successor => stepdown.has_successor = true,
            Some(_) | None => self.stepdown = None,
        }
    }

    /// Records that a node has lost the leadership or failed to take it over. Its waiting period
    /// starts again.
    pub(in crate::node) fn record_failure(&mut self, id: &NodeId) {
        let count = self.failures.get(id).map_or(0, |(count, _)| *count);
        self.failures.insert(id.clone(), (count.saturating_add(1), self.now));
        self.forget(id);
    }

    /// Sets whether this node is giving up the leadership at an operator's request.
    pub(in crate::node) fn set_stepping_down(&mut self, is_requested: bool) {
        self.stepdown = is_requested.then_some(Stepdown { at: self.now, has_successor: false });
    }

    pub(in crate::node) fn has_stepped_down(&self) -> bool {
        self.stepdown.is_some()
    }

    /// Forgets a voter that may have restarted, perhaps with another priority.
    pub(in crate::node) fn forget(&mut self, id: &NodeId) {
        self.others.remove(id);
    }

    /// Returns the voters that are due to be asked for a report, each with whether it outranks this
    /// node. `voters` are the other voters that respond, and must be empty unless this node leads.
    /// All others are forgotten.
    pub(in crate::node) fn voters_to_poll(
        &mut self,
        own_priority: u32,
        voters: &[&NodeId],
    ) -> Vec<(NodeId, bool)> {
        self.others.retain(|id, _| voters.contains(&id));
        for id in voters {
            if !self.others.contains_key(*id) {
                self.others.insert((*id).clone(), VoterState::default());
            }
        }
        let mut due = Vec::new();
        for (id, voter) in &mut self.others {
            let report = voter.report.as_ref().map(|(report, _)| report);
            let outranks = report.map_or(PRIORITY_DEFAULT, |report| report.priority) > own_priority;
            let may_change = report.is_none_or(|report| !report.is_fit || report.has_stepped_down);
            let is_due = (outranks || may_change)
                && !voter.is_awaiting_report
                && self.now >= voter.next_poll_at;
            if is_due {
                voter.is_awaiting_report = true;
                voter.next_poll_at = self.now + TIMEOUT;
                due.push((id.clone(), outranks));
            }
        }
        due
    }

    /// Records a voter's report, which is `None` if the call failed. The voter counts as behind
    /// unless it has applied the entry `min_applied`. If a voter with a higher priority stays
    /// ineligible, returns the reason once, for logging.
    pub(in crate::node) fn record_report(
        &mut self,
        own_priority: u32,
        id: &NodeId,
        report: Option<RankReport>,
        min_applied: Index,
    ) -> Option<Ineligible> {
        let voter = self.others.get_mut(id)?;
        voter.is_awaiting_report = false;
        let eligible_since = voter.eligible_since.take();
        let report = report?;
        let ineligible = match report {
            RankReport { is_fit: false, .. } => Some(Ineligible::Unfit),
            RankReport { applied, .. } if applied < min_applied => Some(Ineligible::Behind),
            RankReport { reaches_all: false, .. } => Some(Ineligible::CutOff),
            RankReport { .. } => None,
        };
        voter.eligible_since = ineligible.is_none().then(|| eligible_since.unwrap_or(self.now));
        // Most voters are briefly behind after an election, so one bad report is not worth logging.
        let is_lasting = voter.report.is_some() && eligible_since.is_none();
        let should_log = is_lasting && report.priority > own_priority;
        voter.report = Some((report, self.now));
        if ineligible.is_none() || !should_log || voter.is_logged {
            return None;
        }
        voter.is_logged = true;
        ineligible
    }

    /// Returns the voter to which this node should transfer the leadership now, if any.
    pub(in crate::node) fn successor(&self, own_priority: u32) -> Option<&NodeId> {
        let mut reports = self.others.values().filter_map(|voter| voter.report.as_ref());
        if reports.any(|(report, _)| report.has_stepped_down) {
            return None;
        }
        let wait = if own_priority == 0 { ELIGIBLE_WAIT_PRIORITY_ZERO } else { ELIGIBLE_WAIT };
        let candidates = self.others.iter().filter_map(|(id, voter)| {
            let (report, at) = voter.report.as_ref()?;
            // A single failure is usually a restart, and does not lengthen the wait.
            let doublings =
                self.failures.get(id).map_or(0, |(count, _)| count - 1).min(DOUBLINGS_MAX);
            let due = voter.eligible_since? + (wait << doublings);
            let is_fresh = self.now - at <= REPORT_AGE_MAX;
            (is_fresh && report.priority > own_priority).then_some((
                report.priority,
                Reverse(due),
                id,
            ))
        });
        // Wait for the best candidate even if another is ready sooner, to avoid a second transfer.
        let (_, Reverse(due), id) = candidates.max()?;
        (self.now >= due).then_some(id)
    }

    /// Whether the voter has reported that it may have lost log entries or its vote.
    pub(in crate::node) fn distrusts_log(&self, id: &NodeId) -> bool {
        let report = self.others.get(id).and_then(|voter| voter.report.as_ref());
        report.is_some_and(|(report, _)| report.is_in_doubt)
    }

    /// Returns the priority of a voter, the default if it has not reported, or 0 if it could not
    /// accept writes.
    pub(in crate::node) fn rank(&self, id: &NodeId) -> u32 {
        let report = self.others.get(id).and_then(|voter| voter.report.as_ref());
        report
            .map_or(PRIORITY_DEFAULT, |(report, _)| if report.is_fit { report.priority } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(priority: u32) -> RankReport {
        RankReport {
            priority,
            is_fit: true,
            is_in_doubt: false,
            applied: 5,
            has_stepped_down: false,
            reaches_all: true,
        }
    }

    /// Simulates a leader for up to `timeouts` election timeouts. Returns the chosen successor with
    /// the number of timeouts that had passed, and the number of polls.
    fn lead(
        ranking: &mut Ranking,
        own_priority: u32,
        voters: &[(&str, RankReport)],
        timeouts: u64,
    ) -> (Option<(String, u64)>, usize) {
        let voters: BTreeMap<NodeId, _> =
            voters.iter().map(|(id, report)| ((*id).into(), report)).collect();
        let mut polls = 0;
        for tick in 0..timeouts * TIMEOUT {
            ranking.tick();
            for (id, _) in ranking.voters_to_poll(own_priority, &voters.keys().collect::<Vec<_>>())
            {
                polls += 1;
                ranking.record_report(own_priority, &id, Some(voters[&id].clone()), 5);
            }
            if let Some(id) = ranking.successor(own_priority) {
                return (Some((id.clone(), tick / TIMEOUT)), polls);
            }
        }
        (None, polls)
    }

    fn choice(own_priority: u32, voters: &[(&str, RankReport)]) -> Option<(String, u64)> {
        lead(&mut Ranking::default(), own_priority, voters, 100).0
    }

    #[test]
    fn equal_voters_are_asked_once_and_never_take_over() {
        let voters = [("a", report(1)), ("b", report(PRIORITY_DEFAULT)), ("c", report(0))];
        assert_eq!(lead(&mut Ranking::default(), 1, &voters, 1000), (None, 3));
        assert_eq!(choice(0, &[("a", report(0))]), None);
    }

    #[test]
    fn the_eligible_voter_with_the_highest_priority_takes_over() {
        assert_eq!(choice(1, &[("a", report(3)), ("b", report(2))]), Some(("a".into(), 10)));
        assert_eq!(choice(0, &[("a", report(PRIORITY_DEFAULT))]), Some(("a".into(), 2)));
        for ineligible in [
            RankReport { is_fit: false, ..report(3) },
            RankReport { applied: 4, ..report(3) },
            RankReport { reaches_all: false, ..report(3) },
        ] {
            assert_eq!(choice(1, &[("a", ineligible.clone())]), None);
            assert_eq!(choice(1, &[("a", ineligible), ("b", report(2))]), Some(("b".into(), 10)));
        }
    }

    #[test]
    fn a_voter_that_keeps_restarting_never_takes_over() {
        let mut ranking = Ranking::default();
        for _ in 0..100 {
            assert_eq!(lead(&mut ranking, 1, &[("a", report(2))], 9).0, None);
            ranking.forget(&"a".into());
        }
    }

    #[test]
    fn repeated_failures_double_the_wait_until_they_expire() {
        let mut ranking = Ranking::default();
        let wait = |ranking: &mut Ranking| {
            let (_, waited) = lead(ranking, 1, &[("a", report(2))], 1000).0.unwrap();
            ranking.record_leader(&"a".into());
            ranking.record_leader(&"own".into());
            waited
        };
        assert_eq!([(); 9].map(|()| wait(&mut ranking)), [10, 10, 20, 40, 80, 160, 320, 640, 640]);
        lead(&mut ranking, 1, &[], FAILURES_KEPT / TIMEOUT);
        assert_eq!(wait(&mut ranking), 10);
    }

    #[test]
    fn a_stepdown_lasts_for_one_successor_and_a_limited_time() {
        let stepped_down = RankReport { has_stepped_down: true, ..report(1) };
        assert_eq!(choice(0, &[("a", stepped_down), ("b", report(2))]), None);
        let stepped_down = || {
            let mut ranking = Ranking::default();
            ranking.record_leader(&"own".into());
            ranking.set_stepping_down(true);
            ranking.record_leader(&"a".into());
            lead(&mut ranking, 1, &[], 599);
            assert!(ranking.has_stepped_down());
            ranking
        };
        let (mut later, mut elected) = (stepped_down(), stepped_down());
        lead(&mut later, 1, &[], 1);
        elected.record_leader(&"b".into());
        assert!(!later.has_stepped_down() && !elected.has_stepped_down());
    }
}
