//! The `joining` thread joins a cluster and then keeps this node's addresses up to date in it.
//!
//! | state of this node | action |
//! |---|---|
//! | no membership, `-join` | tries each address in turn, up to the attempt limit |
//! | no membership, `-bootstrap-expect` | founds a cluster (see `bootstrap`) or joins one |
//! | no membership, `-disco-mode` | the same through a service (see `discovery`) |
//! | listed with other addresses | announces its addresses until they are updated |
//! | no leader for a while | announces its addresses, in case the peers use old ones |
//! | not listed at startup | asks to join through `-join`, or else only announces its addresses |
//! | left at its last stop | joins again (see `leave`) |
//! | a clone of a member that runs | stops (see `clones`) |
//! | left out by a takeover | none |
//! | listed correctly | none |
//!
//! A member no longer needs `-join`, but can keep the same command line. `identity` has the
//! exceptions, and runs on this thread too.
//!
//! All calls go through [`Caller`]. Joining is idempotent: an existing member gets a success
//! response.

pub(super) mod absence;
pub(super) mod calls;
mod clock_check;
pub(super) mod error;
pub(super) mod finding;
mod founding;
pub(super) mod info;
pub(super) mod neighbours;
pub(super) mod permissions;
mod priorities;
#[cfg(test)]
mod tests;
pub(super) mod twins;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde_json::{Value, json};

use self::absence::Absence;
use self::calls::{Caller, Door, Doorstep};
use self::error::{Fatal, Setback};
use self::founding::{Founding, Round};
use super::cluster::changes::ChangeRequest;
use super::cluster::membership::{Member, Membership};
use super::requests::MemberError;
use super::settings::ClusterSettings;
use crate::os;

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
const COMPLAINTS_MAX: usize = 16;

pub(super) struct Joining<'a> {
    pub(super) absence: &'a Absence,
    pub(super) settings: &'a ClusterSettings,
    pub(super) doorstep: &'a Doorstep,
    pub(super) door: &'a dyn Door,
    pub(super) caller: &'a dyn Caller,
    /// Closed when the node is to stop.
    pub(super) stop: &'a Receiver<()>,
}

/// How the membership lists this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// With its current addresses.
    AsItIs,
    /// With other addresses, or as it was before an upgrade.
    Elsewhere,
    /// With another incarnation, which has replaced this one.
    Replaced,
    /// Not at all, or there is no membership yet.
    Not,
}

impl Known {
    fn of(own: &Member, membership: &Membership) -> Self {
        match membership.members.get(&own.id) {
            None => Self::Not,
            Some(known) if known.incarnation != own.incarnation => Self::Replaced,
            Some(known) if known.is_set_up_like(own) => Self::AsItIs,
            Some(_) => Self::Elsewhere,
        }
    }
}

/// State kept between membership checks.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// This node has been listed or admitted since startup.
    has_belonged: bool,
    /// When the leader was lost. Restarts after each announcement.
    lost_since: Option<Instant>,
    /// Failures logged since a leader was last known.
    complaints: Complaints,
    /// The leader has refused this node as a clone of a member.
    twin: Option<Setback>,
}

/// Logs each failure once, because retries may go on for days.
#[derive(Debug, Default)]
pub(super) struct Complaints(BTreeSet<String>);

impl Complaints {
    pub(super) fn log(&mut self, text: String) {
        if self.0.len() < COMPLAINTS_MAX && !self.0.contains(&text) {
            log::warn!("{text}");
            self.0.insert(text);
        }
    }
}

/// Logs why calls fail. A wrong secret or certificate would otherwise look like a missing node.
struct Logged<'a>(&'a dyn Caller, Mutex<Complaints>);

impl Caller for Logged<'_> {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, Setback> {
        self.0.call(address, name, question).inspect_err(|why| {
            os::lock(&self.1).log(format!("still waiting for the node at {address}: {why}"));
        })
    }
}

impl Watch {
    fn is_lost(&mut self, has_leader: bool) -> bool {
        if has_leader {
            self.lost_since = None;
            self.complaints = Complaints::default();
            return false;
        }
        let is_lost = os::since(*self.lost_since.get_or_insert_with(os::now)) >= LOST_AFTER;
        if is_lost {
            self.lost_since = None;
        }
        is_lost
    }

    fn complain(&mut self, address: &str, why: &dyn Display) {
        let text = format!("cannot announce this node's addresses to {address}: {why}");
        self.complaints.log(text);
    }
}

impl Joining<'_> {
    /// Runs until the node stops. Fails if [`Joining::arrive`] does, or if this node is a clone.
    pub(super) fn run(&self, look: &mut dyn FnMut()) -> Result<(), Fatal> {
        let is_new = !self.has_members();
        self.arrive()?;
        let mut watch = Watch { has_belonged: is_new, ..Watch::default() };
        loop {
            look();
            if !self.door.is_superseded() {
                self.check_record(&mut watch);
            }
            if let Some(why) = watch.twin.take() {
                return Err(Fatal::Twin(why));
            }
            if self.is_stopped(POLL_EVERY) {
                return Ok(());
            }
        }
    }

    /// Joins or founds a cluster, unless the node stops first.
    pub(super) fn arrive(&self) -> Result<(), Fatal> {
        if self.has_members() {
            return Ok(());
        }
        if let Some(discovery) = &self.settings.discovery {
            return self.discover(discovery);
        }
        if self.settings.bootstrap_expect > 0 {
            let (expected, addresses) = (self.settings.bootstrap_expect, &self.settings.join);
            return self.gather(&|node| founding::round(expected, addresses, node));
        }
        if self.settings.join.is_empty() {
            // The node is already bound to a cluster and waits for its leader.
            return Ok(());
        }
        self.doorstep.give_up_founding(self.door)?;
        if self.settings.waits_for_names && !self.await_names() {
            return Ok(());
        }
        let mut attempts = 0;
        loop {
            // A leader may have added this node while it was calling others.
            if self.join_any(&self.settings.join) || self.has_members() {
                return Ok(());
            }
            attempts += 1;
            // A node that was admitted once is a member, so it keeps trying.
            if attempts >= self.settings.join_attempts && self.doorstep.cluster().is_none() {
                return Err(Fatal::AttemptsUsedUp);
            }
            if self.is_stopped(self.settings.join_interval) {
                return Ok(());
            }
        }
    }

    /// Waits until a name of `-join` resolves. Returns false if the node stops first.
    fn await_names(&self) -> bool {
        let addresses = &self.settings.join;
        let mut complaints = Complaints::default();
        while !addresses.iter().any(|one| self.caller.resolves(one)) && !self.has_members() {
            complaints.log(format!(
                "failed to join via node at {}: the name does not resolve; this node keeps trying",
                addresses.join(" or ")
            ));
            if self.is_stopped(self.settings.join_interval.max(ROUND_EVERY)) {
                return false;
            }
        }
        true
    }

    fn has_members(&self) -> bool {
        !self.door.membership().members.is_empty()
    }

    /// Runs bootstrap rounds until a cluster exists.
    fn gather(&self, round: &dyn Fn(Founding<'_>) -> Round) -> Result<(), Fatal> {
        let settings = self.settings;
        let begun = Instant::now();
        let is_late =
            || settings.bootstrap_expect_timeout.is_some_and(|max| begun.elapsed() >= max);
        let mut rounds = 0;
        let caller = Logged(self.caller, Mutex::default());
        let node = Founding { doorstep: self.doorstep, door: self.door, caller: &caller };
        while !self.has_members() {
            let waits_for = match round(node) {
                Round::Done => return Ok(()),
                Round::Join(addresses) if self.join_any(&addresses) => return Ok(()),
                Round::Join(addresses) => Setback::NotAdmitted(addresses),
                Round::Waits(why) => why,
            };
            if is_late() && !self.has_members() {
                return Err(Fatal::Late { waited: begun.elapsed(), why: waits_for });
            }
            if rounds % ROUNDS_PER_LINE == 0 {
                log::info!("waiting for {} nodes: {waits_for}", settings.bootstrap_expect);
            }
            rounds += 1;
            if self.is_stopped(ROUND_EVERY) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks this node's membership record and asks for a correction if needed.
    pub(super) fn check_record(&self, watch: &mut Watch) {
        let own = self.doorstep.own();
        let membership = self.door.membership();
        let known = Known::of(own, &membership);
        let is_lost = watch.is_lost(self.door.leader().is_some());
        if watch.has_belonged && known == Known::AsItIs && self.door.leader().is_some() {
            self.absence.end();
        }
        let has_left = self.absence.is_returning();
        let addresses = match known {
            // The log of a follower that left lacks the entry that removed it.
            Known::AsItIs | Known::Not if has_left && !watch.has_belonged => {
                self.addresses_of_others(&membership)
            }
            Known::AsItIs if !is_lost => {
                watch.has_belonged = true;
                return;
            }
            Known::Replaced => return,
            Known::AsItIs | Known::Elsewhere => self.addresses_of_others(&membership),
            // A node that was removed while running must not rejoin.
            Known::Not if watch.has_belonged || membership.members.is_empty() => return,
            Known::Not => self.settings.join.clone(),
        };
        let is_voter = self.absence.role().unwrap_or(own.is_voter);
        let (member, cluster) = (Member { is_voter, ..own.clone() }, self.doorstep.cluster());
        let request = ChangeRequest::Join { member, cluster, may_replace: false };
        match self.door.change(request) {
            Ok(()) => watch.has_belonged = true,
            Err(MemberError::Refused(why)) => watch.complain(&own.raft_address, &why),
            Err(MemberError::NotLeader | MemberError::Unknown(_)) => {
                let mut question = self.doorstep.introduction();
                // Discovery alone must not undo a removal.
                let asks_anew = known == Known::Not && (has_left || !self.settings.join.is_empty());
                question["known"] = json!(!asks_anew);
                question["member"]["voter"] = json!(is_voter);
                question["left"] = json!(has_left);
                question["history"] = json!(membership.history());
                if !self.announce(&addresses, &question, watch) {
                    match self.discover_members() {
                        Ok(found) => _ = self.announce(&found, &question, watch),
                        Err(why) => watch.complaints.log(why.to_string()),
                    }
                }
            }
        }
    }

    /// Tries the addresses in turn, and returns whether a leader settled the matter.
    fn announce(&self, addresses: &[String], question: &Value, watch: &mut Watch) -> bool {
        for address in addresses {
            match self.join_by_way_of(address, question) {
                Ok(_) => watch.has_belonged = true,
                Err(why) if twins::is_refusal(&why) => watch.twin = Some(why),
                Err(why) => {
                    watch.complain(address, &why);
                    continue;
                }
            }
            return true;
        }
        false
    }

    fn addresses_of_others(&self, membership: &Membership) -> Vec<String> {
        let others = membership.members.values().filter(|one| one.id != self.doorstep.own().id);
        let mut addresses: Vec<_> = others.map(|member| member.raft_address.clone()).collect();
        addresses.extend(self.settings.join.iter().cloned());
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Tries the addresses in turn, and returns whether a join succeeded.
    fn join_any(&self, addresses: &[String]) -> bool {
        let question = self.doorstep.introduction();
        addresses.iter().any(|address| match self.join_by_way_of(address, &question) {
            Ok(leader) => {
                log::info!("this node belongs to the cluster of {leader}");
                true
            }
            Err(why) => {
                log::warn!("failed to join via node at {address}: {why}");
                false
            }
        })
    }

    /// Sends a join and follows redirects. Returns the address of the leader that accepted it.
    fn join_by_way_of(&self, address: &str, question: &Value) -> Result<String, Setback> {
        let own = self.doorstep.own();
        let mut address = address.to_owned();
        for _ in 0..HOPS_MAX {
            if address == own.raft_address {
                return Err(Setback::OwnAddress);
            }
            let answer = self.caller.call(&address, "join", question)?;
            if let Some(cluster) = answer["cluster"].as_str() {
                self.doorstep.adopt(cluster, self.door)?;
                return Ok(address);
            }
            answer["leader"].as_str().ok_or(Setback::InvalidResponse)?.clone_into(&mut address);
        }
        Err(Setback::TooManyHops(HOPS_MAX))
    }

    /// Sleeps for `wait`, or returns true as soon as the node stops.
    fn is_stopped(&self, wait: Duration) -> bool {
        !matches!(self.stop.recv_timeout(wait), Err(RecvTimeoutError::Timeout))
    }
}
