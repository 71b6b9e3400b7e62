//! The thread that brings this node to its cluster, and then sees to it that the members find it.
//!
//! | this node | does |
//! |---|---|
//! | has no members, `-join` | asks each address in turn, attempt by attempt, then gives up |
//! | has no members, `-bootstrap-expect` | see `founding`; joins whoever has members already |
//! | has members that know it by other addresses | tells them, for as long as it takes |
//! | has heard of no leader for a while | tells them too: they may look for it elsewhere |
//! | has members that do not know it, at its start | asks them by way of `-join`, if that was given |
//! | has members that know it as it is | nothing |
//!
//! `-join` is for nodes without members: one that has some needs it no more, and the same command
//! line starts it for all its life.
//!
//! It asks by [`Caller`] and knows no sockets. Asking twice does no harm: a node that is a member
//! as it says is answered as if it had just become one.

pub(super) mod calls;
mod founding;
pub(super) mod neighbours;
pub(super) mod survivors;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde_json::{Value, json};

use self::calls::{Door, Doorstep};
use self::founding::Round;
use super::cluster::changes::ChangeRequest;
use super::cluster::membership::{Member, Membership};
use super::requests::MemberError;
use super::settings::ClusterSettings;

/// Times that a join is sent on to another node: the leader may change meanwhile, but not forever.
const HOPS_MAX: usize = 5;

/// Time between two rounds of asking who is here.
const ROUND_EVERY: Duration = Duration::from_millis(500);

/// Rounds between two lines in the log about what is waited for.
const ROUNDS_PER_LINE: u32 = 10;

/// Time between two looks at how the members know this node. An entry that says it right may yet
/// leave the log, and an older one may come: one look is not enough.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Time without a leader after which the members are told where this node is: longer than most
/// elections take.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Failures that are logged while there is no leader: two that take turns would fill the disk.
const COMPLAINTS_MAX: usize = 16;

/// How questions reach other nodes.
pub(super) trait Caller {
    /// Asks the node at `address`.
    ///
    /// # Errors
    /// A sentence: its own, or why there is no answer.
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, String>;
}

/// What the thread works with.
pub(super) struct Joining<'a> {
    pub(super) settings: &'a ClusterSettings,
    pub(super) doorstep: &'a Doorstep,
    pub(super) door: &'a dyn Door,
    pub(super) caller: &'a dyn Caller,
    /// Closed when the node is to stop.
    pub(super) stop: &'a Receiver<()>,
}

/// How the members know this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// By its addresses.
    AsItIs,
    /// By other addresses, or as it was before it was upgraded.
    Elsewhere,
    /// By another data directory, which has taken its place: this one is not wanted any more.
    Replaced,
    /// Not at all, or there are none yet.
    Not,
}

impl Known {
    fn of(own: &Member, membership: &Membership) -> Self {
        match membership.members.get(&own.id) {
            None => Self::Not,
            Some(known) if known.incarnation != own.incarnation => Self::Replaced,
            Some(known)
                if known.raft_address == own.raft_address
                    && known.http_address == own.http_address
                    && known.writes_pages == own.writes_pages =>
            {
                Self::AsItIs
            }
            Some(_) => Self::Elsewhere,
        }
    }
}

/// What the thread remembers between two looks.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The members have known this node, or have let it in.
    has_belonged: bool,
    /// Since when there has been no leader, or since it was last told then where this node is.
    lost_since: Option<Instant>,
    /// What was said of failures since all was well.
    complaints: BTreeSet<String>,
}

impl Watch {
    fn is_lost(&mut self, has_leader: bool) -> bool {
        if has_leader {
            self.lost_since = None;
            self.complaints.clear();
            return false;
        }
        let is_lost = self.lost_since.get_or_insert_with(Instant::now).elapsed() >= LOST_AFTER;
        if is_lost {
            self.lost_since = None;
        }
        is_lost
    }

    /// Says each thing once: it may be tried for days.
    fn complain(&mut self, address: &str, why: &str) {
        let text = format!("the node at {address} was not told where this node is: {why}");
        if self.complaints.len() < COMPLAINTS_MAX && !self.complaints.contains(&text) {
            log::warn!("{text}");
            self.complaints.insert(text);
        }
    }
}

impl Joining<'_> {
    /// Runs until this node is to stop.
    ///
    /// # Errors
    /// See [`Joining::arrive`].
    pub(super) fn run(&self) -> Result<(), String> {
        let is_new = !self.has_members();
        self.arrive()?;
        let mut watch = Watch { has_belonged: is_new, ..Watch::default() };
        loop {
            self.look(&mut watch);
            if self.is_stopped(LOOK_EVERY) {
                return Ok(());
            }
        }
    }

    /// Returns when this node belongs to its cluster, or is to stop.
    ///
    /// # Errors
    /// A sentence that is fatal to the process: it has no members, and found none to join.
    pub(super) fn arrive(&self) -> Result<(), String> {
        if self.has_members() {
            return Ok(());
        }
        if self.settings.bootstrap_expect > 0 {
            return self.gather();
        }
        if self.settings.join.is_empty() {
            // It was told once to which cluster it belongs, and waits to hear from it.
            return Ok(());
        }
        if self.doorstep.cluster().as_ref() == Some(&self.doorstep.own().incarnation) {
            // It was to found a cluster, has not, and is told now to join one.
            self.doorstep.take_back(self.door)?;
        }
        let mut attempts = 0;
        loop {
            // A leader may have made it a member while it asked others.
            if self.join_any(&self.settings.join) || self.has_members() {
                return Ok(());
            }
            attempts += 1;
            // Whoever was let in once is a member, though it has heard nothing since.
            if attempts >= self.settings.join_attempts && self.doorstep.cluster().is_none() {
                return Err(
                    "clustering failure: failed to join cluster: failed to join cluster".to_owned()
                );
            }
            if self.is_stopped(self.settings.join_interval) {
                return Ok(());
            }
        }
    }

    fn has_members(&self) -> bool {
        !self.door.membership().members.is_empty()
    }

    /// Asks round by round who is here, until there is a cluster.
    fn gather(&self) -> Result<(), String> {
        let settings = self.settings;
        let begun = Instant::now();
        let is_late =
            || settings.bootstrap_expect_timeout.is_some_and(|max| begun.elapsed() >= max);
        let mut rounds = 0;
        loop {
            let (expected, addresses) = (settings.bootstrap_expect, &settings.join);
            let waits_for =
                match founding::round(expected, addresses, self.doorstep, self.door, self.caller) {
                    Round::Done => return Ok(()),
                    Round::Join(address) if self.join_any(std::slice::from_ref(&address)) => {
                        return Ok(());
                    }
                    Round::Join(address) => {
                        format!("{address} has members and does not let it join")
                    }
                    Round::Waits(why) => why,
                };
            if is_late() && !self.has_members() {
                return Err(format!(
                    "clustering failure: bootstrap: no cluster within {:?}: {waits_for}",
                    begun.elapsed()
                ));
            }
            if rounds % ROUNDS_PER_LINE == 0 {
                log::info!("waiting for {expected} nodes: {waits_for}");
            }
            rounds += 1;
            if self.is_stopped(ROUND_EVERY) {
                return Ok(());
            }
        }
    }

    /// Looks once how the members know this node, and tells them if that is wrong.
    pub(super) fn look(&self, watch: &mut Watch) {
        let own = self.doorstep.own();
        let membership = self.door.membership();
        let known = Known::of(own, &membership);
        let is_lost = watch.is_lost(self.door.leader().is_some());
        let addresses = match known {
            Known::AsItIs if !is_lost => {
                watch.has_belonged = true;
                return;
            }
            Known::Replaced => return,
            Known::AsItIs | Known::Elsewhere => self.addresses_of_others(&membership),
            // Whoever removes it while it runs means it.
            Known::Not if watch.has_belonged || membership.members.is_empty() => return,
            Known::Not => self.settings.join.clone(),
        };
        let request = ChangeRequest::Join { member: own.clone(), cluster: self.doorstep.cluster() };
        match self.door.change(request) {
            Ok(()) => {}
            Err(MemberError::Refused(why)) => watch.complain(&own.raft_address, &why),
            Err(MemberError::NotLeader | MemberError::Unknown(_)) => {
                let mut question = self.doorstep.introduction();
                question["known"] = json!(known != Known::Not);
                let is_told = addresses.iter().any(|address| {
                    let answer = self.join_by_way_of(address, &question);
                    answer.map_err(|why| watch.complain(address, &why)).is_ok()
                });
                watch.has_belonged |= is_told;
            }
        }
    }

    fn addresses_of_others(&self, membership: &Membership) -> Vec<String> {
        let others = membership.members.values().filter(|one| one.id != self.doorstep.own().id);
        let mut addresses: Vec<_> = others.map(|member| member.raft_address.clone()).collect();
        addresses.extend(self.settings.join.iter().cloned());
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Whether one of these has let this node in.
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

    /// Asks one node, and the leader that it names. Returns who has said yes.
    fn join_by_way_of(&self, address: &str, question: &Value) -> Result<String, String> {
        let own = self.doorstep.own();
        let mut address = address.to_owned();
        for _ in 0..HOPS_MAX {
            if address == own.raft_address {
                return Err("a node cannot join itself".to_owned());
            }
            let answer = self.caller.call(&address, "join", question)?;
            if let Some(cluster) = answer["cluster"].as_str() {
                self.doorstep.adopt(cluster, self.door)?;
                return Ok(address);
            }
            answer["leader"].as_str().ok_or("its answer makes no sense")?.clone_into(&mut address);
        }
        Err(format!("the leader was not found at {HOPS_MAX} nodes"))
    }

    /// Waits; true when the node is to stop.
    fn is_stopped(&self, wait: Duration) -> bool {
        !matches!(self.stop.recv_timeout(wait), Err(RecvTimeoutError::Timeout))
    }
}
