//! The `joining` thread joins a cluster and then keeps this node's addresses up to date in it.
//!
//! | state of this node | action |
//! |---|---|
//! | no membership, `-join` | tries each address in turn, up to the attempt limit |
//! | no membership, `-bootstrap-expect` | founds a cluster (see `bootstrap`) or joins one |
//! | no membership, `-disco-mode` | founds or joins a cluster through a service (see `discovery`) |
//! | listed with other addresses | announces its addresses until they are updated |
//! | no leader for a while | announces its addresses, in case the peers use old ones |
//! | not listed at startup | asks to join through `-join`, or else only announces its addresses |
//! | left the cluster at its last shutdown | joins again (see `leave`) |
//! | runs from a copy of a running member's data directory | stops (see `clones`) |
//! | left out by a takeover (a manual failover to another node) | none |
//! | listed correctly | none |
//!
//! A member no longer needs `-join`, but can keep the same command line. `identity`, which also
//! runs on this thread, handles the cases in which `-join` leads to another cluster.
//!
//! All calls go through [`PeerCaller`]. Joining is idempotent: an existing member gets a success
//! response.

mod admission;
mod bootstrap;
pub(super) mod calls;
mod clock_check;
pub(super) mod clones;
pub(super) mod discovery;
pub(super) mod error;
pub(super) mod info;
pub(super) mod leave;
pub(super) mod messages;
pub(super) mod neighbours;
pub(super) mod permissions;
mod priorities;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde_json::{Value, json};

use self::bootstrap::{BootstrapNode, RoundOutcome};
use self::calls::{JoinHost, JoinState, PeerCaller};
use self::error::{FatalJoinError, JoinError};
use self::leave::LeaveMarker;
use self::messages::{MemberAnswer, MemberRequest};
use super::cluster::changes::ChangeRequest;
use super::cluster::membership::{Member, Membership};
use super::requests::MemberError;
use super::settings::ClusterSettings;
use crate::common::os;

/// Limit on redirects for one join, since the leader may change meanwhile.
const HOPS_MAX: usize = 5;

/// Interval between bootstrap polling rounds.
const ROUND_EVERY: Duration = Duration::from_millis(500);

/// Rounds between progress messages in the log.
const ROUNDS_PER_LINE: u32 = 10;

/// Interval between checks of this node's membership record. One check is not enough, because a
/// correct entry may be truncated or an older one may arrive.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Time without a leader before this node announces its addresses. Longer than most elections.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Limit on distinct failures logged while there is no leader, so that they cannot fill the disk.
const WARNINGS_MAX: usize = 16;

/// The state of the `joining` thread.
pub(super) struct Joiner<'a> {
    pub(super) leave_marker: &'a LeaveMarker,
    pub(super) settings: &'a ClusterSettings,
    pub(super) join_state: &'a JoinState,
    /// The local node.
    pub(super) host: &'a dyn JoinHost,
    /// Sends calls to other nodes.
    pub(super) caller: &'a dyn PeerCaller,
    /// Closed when the node is to stop.
    pub(super) stop: &'a Receiver<()>,
}

/// How the membership lists this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListedAs {
    /// With its current addresses.
    Current,
    /// With other addresses, or with the capabilities that it had before an upgrade.
    Outdated,
    /// With another incarnation (data directory), which has replaced this node's.
    Replaced,
    /// Not at all, or there is no membership yet.
    Absent,
}

impl ListedAs {
    fn new(own: &Member, membership: &Membership) -> Self {
        match membership.members.get(&own.id) {
            None => Self::Absent,
            Some(known) if known.incarnation != own.incarnation => Self::Replaced,
            Some(known) if known.is_set_up_like(own) => Self::Current,
            Some(_) => Self::Outdated,
        }
    }
}

/// State kept between membership checks.
#[derive(Debug, Default)]
pub(super) struct MembershipWatch {
    /// Whether this node has been listed or admitted since startup.
    was_member: bool,
    /// When the leader was lost. Reset after each announcement.
    lost_since: Option<Instant>,
    /// Failures logged since a leader was last known.
    warnings: WarnOnce,
    /// The error, if the leader has refused this node as a clone of a member.
    clone_refusal: Option<JoinError>,
}

/// Logs each distinct failure once, because retries may continue for days.
#[derive(Debug, Default)]
pub(super) struct WarnOnce(BTreeSet<String>);

impl WarnOnce {
    pub(super) fn log(&mut self, text: String) {
        if self.0.len() < WARNINGS_MAX && !self.0.contains(&text) {
            log::warn!("{text}");
            self.0.insert(text);
        }
    }
}

/// Logs why calls fail. A wrong secret or certificate would otherwise look like a missing node.
struct LoggingCaller<'a>(&'a dyn PeerCaller, Mutex<WarnOnce>);

impl PeerCaller for LoggingCaller<'_> {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError> {
        self.0.call(address, name, question).inspect_err(|error| {
            os::lock(&self.1).log(format!("still waiting for the node at {address}: {error}"));
        })
    }
}

impl MembershipWatch {
    /// Returns true once for every `LOST_AFTER` without a leader.
    fn is_announcement_due(&mut self, has_leader: bool) -> bool {
        if has_leader {
            self.lost_since = None;
            self.warnings = WarnOnce::default();
            return false;
        }
        let is_lost = os::since(*self.lost_since.get_or_insert_with(os::now)) >= LOST_AFTER;
        if is_lost {
            self.lost_since = None;
        }
        is_lost
    }

    fn warn(&mut self, address: &str, error: &dyn Display) {
        let text = format!("cannot announce this node's addresses to {address}: {error}");
        self.warnings.log(text);
    }
}

impl Joiner<'_> {
    /// Runs until the node stops, and calls `poll` before each membership check. Fails if
    /// [`Joiner::join_or_bootstrap`] does, or if this node is a clone.
    pub(super) fn run(&self, poll: &mut dyn FnMut()) -> Result<(), FatalJoinError> {
        let is_new = !self.has_members();
        self.join_or_bootstrap()?;
        let mut watch = MembershipWatch { was_member: is_new, ..MembershipWatch::default() };
        loop {
            poll();
            if !self.host.is_superseded() {
                self.check_record(&mut watch);
            }
            if let Some(error) = watch.clone_refusal.take() {
                return Err(FatalJoinError::CloneConflict(error));
            }
            if self.wait_or_stop(POLL_EVERY) {
                return Ok(());
            }
        }
    }

    /// Joins or founds a cluster, unless the node stops first.
    pub(super) fn join_or_bootstrap(&self) -> Result<(), FatalJoinError> {
        if self.has_members() {
            return Ok(());
        }
        if let Some(discovery) = &self.settings.discovery {
            return self.discover(discovery);
        }
        if self.settings.bootstrap_expect > 0 {
            let (expected, addresses) = (self.settings.bootstrap_expect, &self.settings.join);
            return self.run_bootstrap(&|node| bootstrap::round(expected, addresses, node));
        }
        if self.settings.join.is_empty() {
            // The identity file already specifies a cluster, so the node waits for that cluster's
            // leader.
            return Ok(());
        }
        self.join_state.give_up_bootstrap(self.host)?;
        if self.settings.waits_for_names && !self.await_names() {
            return Ok(());
        }
        let mut attempts = 0;
        loop {
            // A leader may have added this node while it was calling others.
            if self.join_any(&self.settings.join) || self.join_by_routes() || self.has_members() {
                return Ok(());
            }
            attempts += 1;
            // A node that was admitted once is a member, so it keeps trying.
            if attempts >= self.settings.join_attempts && self.join_state.cluster().is_none() {
                return Err(FatalJoinError::AttemptsExhausted);
            }
            if self.wait_or_stop(self.settings.join_interval) {
                return Ok(());
            }
        }
    }

    /// Tries to join at the addresses where peers were last located, because the members may have
    /// moved since `-join` was configured. Returns whether a join succeeded.
    fn join_by_routes(&self) -> bool {
        let addresses = self.join_state.routes().addresses();
        self.join_among(&addresses, self.join_state.cluster().as_deref()).is_ok()
    }

    /// Waits until one of the host names in `-join` resolves. Returns false if the node stops
    /// first.
    fn await_names(&self) -> bool {
        let addresses = &self.settings.join;
        let mut warnings = WarnOnce::default();
        while !addresses.iter().any(|address| self.caller.resolves(address)) && !self.has_members()
        {
            warnings.log(format!(
                "failed to join via node at {}: the name does not resolve; this node keeps trying",
                addresses.join(" or ")
            ));
            if self.wait_or_stop(self.settings.join_interval.max(ROUND_EVERY)) {
                return false;
            }
        }
        true
    }

    fn has_members(&self) -> bool {
        !self.host.membership().members.is_empty()
    }

    /// Runs bootstrap rounds until a cluster exists.
    fn run_bootstrap(
        &self,
        round: &dyn Fn(BootstrapNode<'_>) -> RoundOutcome,
    ) -> Result<(), FatalJoinError> {
        let settings = self.settings;
        let begun = Instant::now();
        let is_late =
            || settings.bootstrap_expect_timeout.is_some_and(|max| begun.elapsed() >= max);
        let mut rounds = 0;
        let caller = LoggingCaller(self.caller, Mutex::default());
        let node = BootstrapNode { join_state: self.join_state, host: self.host, caller: &caller };
        while !self.has_members() {
            let waits_for = match round(node) {
                RoundOutcome::Done => return Ok(()),
                RoundOutcome::Join(addresses) if self.join_any(&addresses) => return Ok(()),
                RoundOutcome::Join(addresses) => JoinError::NotAdmitted(addresses),
                RoundOutcome::Waits(error) => error,
            };
            if is_late() && !self.has_members() {
                return Err(FatalJoinError::BootstrapTimeout {
                    waited: begun.elapsed(),
                    reason: waits_for,
                });
            }
            if rounds % ROUNDS_PER_LINE == 0 {
                log::info!("waiting for {} nodes: {waits_for}", settings.bootstrap_expect);
            }
            rounds += 1;
            if self.wait_or_stop(ROUND_EVERY) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks this node's membership record and asks for a correction if needed.
    pub(super) fn check_record(&self, watch: &mut MembershipWatch) {
        let own = self.join_state.own();
        let membership = self.host.membership();
        let listed_as = ListedAs::new(&self.as_recordable(&membership), &membership);
        let is_lost = watch.is_announcement_due(self.host.leader().is_some());
        if watch.was_member && listed_as == ListedAs::Current && self.host.leader().is_some() {
            self.leave_marker.clear();
        }
        let has_left = self.leave_marker.is_returning();
        let addresses = match listed_as {
            // A follower that left may still list itself, because its log does not have the entry
            // that removed it.
            ListedAs::Current | ListedAs::Absent if has_left && !watch.was_member => {
                self.addresses_of_others(&membership)
            }
            ListedAs::Current if !is_lost => {
                watch.was_member = true;
                return;
            }
            ListedAs::Replaced => return,
            ListedAs::Current | ListedAs::Outdated => self.addresses_of_others(&membership),
            // A node that was removed while running must not rejoin.
            ListedAs::Absent if watch.was_member || membership.members.is_empty() => return,
            ListedAs::Absent => self.settings.join.clone(),
        };
        let is_voter = self.leave_marker.role().unwrap_or(own.is_voter);
        let (member, cluster) = (Member { is_voter, ..own.clone() }, self.join_state.cluster());
        let request = ChangeRequest::Join { member, cluster, may_replace: false };
        match self.host.change(request) {
            Ok(()) => watch.was_member = true,
            Err(error @ (MemberError::Refused(_) | MemberError::TransferTimedOut)) => {
                watch.warn(&own.raft_address, &error.to_string());
            }
            Err(MemberError::NotLeader | MemberError::Unknown(_)) => {
                // Only an explicit `-join` or a return after leaving may undo a removal. Neither
                // discovery nor a remembered list of members may.
                let has_explicit_join = !self.settings.join.is_empty() && !self.host.is_set_up();
                let joins_as_new = listed_as == ListedAs::Absent && (has_left || has_explicit_join);
                let question = MemberRequest {
                    member: Member { is_voter, ..own.clone() },
                    known: !joins_as_new,
                    left: has_left,
                    history: Some(membership.timeline().to_owned()),
                    ..self.join_state.introduction()
                };
                if !self.announce(&addresses, &question, watch) {
                    match self.discover_members() {
                        Ok(addresses) => _ = self.announce(&addresses, &question, watch),
                        Err(error) => watch.warnings.log(error.to_string()),
                    }
                }
            }
        }
    }

    /// Returns this node's record, as far as the leader can store it. A leader of release 0.8.0,
    /// which has no key itself, would be asked in vain to record this node's key.
    fn as_recordable(&self, membership: &Membership) -> Member {
        let own = self.join_state.own().clone();
        let key_of = |id: &String| membership.members.get(id)?.key.clone();
        let is_recordable = self.host.leader().as_ref().and_then(key_of).is_some();
        if is_recordable { own } else { Member { key: key_of(&own.id), ..own } }
    }

    /// Sends the request to the addresses in turn. Returns true once a leader has accepted it, or
    /// has refused this node as a clone.
    fn announce(
        &self,
        addresses: &[String],
        question: &MemberRequest,
        watch: &mut MembershipWatch,
    ) -> bool {
        for address in addresses {
            match self.join_via(address, question) {
                Ok(_) => watch.was_member = true,
                Err(error) if clones::is_refusal(&error) => watch.clone_refusal = Some(error),
                Err(error) => {
                    watch.warn(address, &error);
                    continue;
                }
            }
            return true;
        }
        false
    }

    /// Returns the addresses at which to look for the other members, those known to work first.
    fn addresses_of_others(&self, membership: &Membership) -> Vec<String> {
        let others =
            membership.members.values().filter(|member| member.id != self.join_state.own().id);
        let routes = self.join_state.routes().clone();
        let unrouted = others.filter(|member| !routes.by_node.contains_key(&member.node_id()));
        let mut untried: BTreeSet<_> = unrouted.map(|member| &member.raft_address).collect();
        // Calling a dead address costs seconds, so `-join` is used only until all members are
        // located.
        if routes.by_node.is_empty() || !untried.is_empty() {
            untried.extend(&self.settings.join);
        }
        routes.addresses().into_iter().chain(untried.into_iter().cloned()).collect()
    }

    /// Tries the addresses in turn, and returns whether a join succeeded.
    fn join_any(&self, addresses: &[String]) -> bool {
        let question = self.join_state.introduction();
        addresses.iter().any(|address| match self.join_via(address, &question) {
            Ok(leader) => {
                log::info!("this node belongs to the cluster of {leader}");
                true
            }
            Err(error) => {
                log::warn!("failed to join via node at {address}: {error}");
                false
            }
        })
    }

    /// Sends a join and follows redirects. Returns the address of the leader that accepted it.
    fn join_via(&self, address: &str, question: &MemberRequest) -> Result<String, JoinError> {
        let own = self.join_state.own();
        let mut address = address.to_owned();
        for _ in 0..HOPS_MAX {
            if address == own.raft_address {
                return Err(JoinError::OwnAddress);
            }
            let answer = self.caller.call(&address, "join", &json!(question))?;
            let MemberAnswer { cluster, settings, leader, ring, key, .. } =
                MemberAnswer::from_json(&answer)?;
            if let Some(cluster) = cluster {
                if !question.known
                    && let Some(version) = settings
                {
                    self.join_state.identity().record_settings_version(version)?;
                }
                self.join_state.bind(&cluster, self.host)?;
                // A member takes keys only from its log, because a removed node may answer here.
                if !question.known {
                    self.host.keys().record_admission(&cluster, ring, key.as_deref());
                }
                return Ok(address);
            }
            address = leader.ok_or(JoinError::InvalidResponse)?;
        }
        Err(JoinError::TooManyHops(HOPS_MAX))
    }

    /// Sleeps for `wait`, or returns true as soon as the node stops.
    fn wait_or_stop(&self, wait: Duration) -> bool {
        !matches!(self.stop.recv_timeout(wait), Err(RecvTimeoutError::Timeout))
    }
}
