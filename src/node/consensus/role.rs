//! Publishes the node's role, leader, log position and membership for the other threads.
//!
//! The shared state is updated only when one of these has changed. Such a change is also logged
//! and counted here.

use std::time::{Duration, Instant};

use super::memberships::Memberships;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::node::cluster::membership::{Member, id_of};
use crate::node::shared::SharedState;
use crate::replication::raft::{Core, Index, LogSummary, NodeId, Role, Term};

/// Ticks between losing leadership and failing the waiting callers. The next leader usually commits
/// their writes sooner than this, in which case they get a normal response.
const GIVE_UP_TICKS: u32 = 20;

/// Notices changes of the node's role and position, and makes them known.
pub(super) struct RoleWatch {
    published: Option<LastPublished>,
    /// When to fail the waiting callers, after this node has lost the leadership.
    gives_up_at: Option<Instant>,
    /// The length of one tick.
    tick: Duration,
}

/// The values last published in the shared state.
#[derive(Clone, PartialEq, Eq)]
struct LastPublished {
    term: Term,
    log: LogSummary,
    commit: Index,
    is_leading: bool,
    is_candidate: bool,
    distrusts_log: bool,
    leader: Option<NodeId>,
    membership: Index,
}

impl RoleWatch {
    pub(super) fn new(tick: Duration) -> Self {
        Self { published: None, gives_up_at: None, tick }
    }

    /// Whether this node was an established leader at the last `update`.
    pub(super) fn was_leading(&self) -> bool {
        self.published.as_ref().is_some_and(|published| published.is_leading)
    }

    /// Returns true once, when the writes that wait on a former leader are to be failed.
    pub(super) fn take_give_up(&mut self) -> bool {
        self.gives_up_at.take_if(|at| os::now() >= *at).is_some()
    }

    /// Publishes the state if it has changed.
    pub(super) fn update(
        &mut self,
        core: &Core,
        memberships: &Memberships,
        is_leading: bool,
        own: &Member,
        shared: &SharedState,
    ) {
        let current = LastPublished {
            term: core.term(),
            log: core.log_summary(),
            commit: core.commit(),
            is_leading,
            is_candidate: !matches!(core.role(), Role::Follower { .. } | Role::Leader { .. }),
            distrusts_log: core.distrusts_log(),
            leader: core.leader().cloned(),
            membership: memberships.index(),
        };
        if self.published.as_ref() != Some(&current) {
            self.announce(&current, own);
            self.published = Some(current);
            publish(core, memberships, is_leading, shared);
        }
    }

    /// Logs and counts changes of leader and role. On a loss of leadership, starts the timer that
    /// fails the waiting callers.
    fn announce(&mut self, current: &LastPublished, own: &Member) {
        let was_leading = self.was_leading();
        if let Some(published) = &self.published
            && published.leader != current.leader
            && current.leader.is_some()
        {
            stats::add(Stat::LeaderChanges, 1);
        }
        let distrusted_log = self.published.as_ref().is_some_and(|last| last.distrusts_log);
        if current.distrusts_log && !distrusted_log {
            log::warn!(
                "this node may have lost entries or a vote: it votes again once it has caught up \
                 with a leader, or has heard from all other voters; if one of them is gone for \
                 good and no leader is elected, run quorlite takeover on the node with most data"
            );
        } else if distrusted_log && !current.distrusts_log {
            log::info!("this node is no longer missing entries, and votes again");
        }
        if current.is_leading != was_leading {
            let role = if current.is_leading { "now" } else { "no longer" };
            let (id, address) = (&own.id, &own.raft_address);
            log::info!("this node (ID={id}, addr={address}) is {role} Leader");
        }
        if was_leading && !current.is_leading {
            self.gives_up_at = Some(os::now() + self.tick * GIVE_UP_TICKS);
        }
        if current.is_leading {
            self.gives_up_at = None;
        }
    }
}

/// Publishes the role, the last entry and the membership in the shared state.
pub(super) fn publish(
    core: &Core,
    memberships: &Memberships,
    is_leading: bool,
    shared: &SharedState,
) {
    let role = match core.role() {
        Role::Follower { .. } => "Follower",
        Role::PreCandidate { .. } | Role::Candidate { .. } => "Candidate",
        Role::Leader { .. } => "Leader",
    };
    if is_leading {
        shared.set_catch_up_to(core.commit());
    }
    let latest = memberships.latest();
    // Do not report this node as leader until it knows the commit index.
    let leader = if core.is_leader() && !is_leading { None } else { core.leader() };
    let leader = leader.map(|node| id_of(node).to_owned());
    shared.consensus.update_raft(is_leading, |view| {
        view.role = role;
        view.distrusts_log = core.distrusts_log();
        view.term = core.term();
        view.leader = leader;
        view.commit = core.commit();
        view.last = core.last();
        view.log = core.log_summary();
        if view.membership_index != memberships.index() || view.membership != *latest {
            view.membership = latest.clone();
            view.membership_index = memberships.index();
        }
    });
}
