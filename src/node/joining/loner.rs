//! Decides what becomes of a cluster of one whose flags now name other nodes.
//!
//! A server without flags founds a cluster, and a package starts it that way.
//!
//! | at the start | never written to | written to |
//! |---|---|---|
//! | `-join` reaches another cluster, and not this one | begins anew | does not start |
//! | the same, but it is unused and `-bootstrap-expect` is above 1 | begins anew | stays |
//! | `-bootstrap-expect` above 1 or discovery, after a start without | begins anew | stays |
//! | its former cluster has called it back (see `recall`) | begins anew | stays |
//! | anything else | stays | stays |
//!
//! To begin anew is to do what `quorlited forget` does, so nothing is deleted. The node serves
//! nobody yet, so no write can arrive meanwhile, and two such nodes cannot give way to each other.
//!
//! A node that stays keeps asking the nodes of `-join`. When another cluster answers, it restarts
//! if it was never written to, and else logs an error.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::info::Info;
use super::{Joining, survivors};
use crate::node::directory::{Directory, StartError, sentence};
use crate::node::settings::{ClusterSettings, Settings};

/// Interval between two looks for another cluster. A look costs a connection to each address.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// The same after an error was logged, so that the errors cannot fill the disk.
const LOOK_AGAIN_AFTER: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "this node is a cluster of its own and has data, but -join names another cluster, at \
     {address}. To keep this data, start without -join, and give the other nodes -join with \
     this node's address alone. To join the other cluster, run `quorlited forget \
     {directory}`, which moves the data here aside, and start again"
)]
struct HasData {
    address: String,
    directory: String,
}

/// The state of a running node's search for the cluster that `-join` names.
#[derive(Default)]
pub(super) struct Lookout {
    next: Option<Instant>,
    /// The last look has found an unused node that may be about to join this one.
    has_waited: bool,
}

impl Lookout {
    pub(super) fn is_due(&self) -> bool {
        self.next.is_none_or(|next| Instant::now() >= next)
    }
}

/// Returns the directory to start with: this one, or an empty one in its place.
pub(in crate::node) fn open(settings: &Settings) -> Result<Directory, StartError> {
    settle(Directory::open(settings)?, settings)?.map_or_else(|| Directory::open(settings), Ok)
}

/// Empties the directory if the node would begin anew, so that a restore finds it unused.
pub(in crate::node) fn make_way(settings: &Settings) -> Result<(), StartError> {
    if Directory::may_be_unwritten(&settings.directory) {
        settle(Directory::open(settings)?, settings)?;
    }
    Ok(())
}

/// Returns the directory, or `None` if its content was moved aside.
fn settle(directory: Directory, settings: &Settings) -> Result<Option<Directory>, StartError> {
    let (own, flags) = (&directory.identity, &settings.cluster);
    let Some((_, membership)) = directory.membership() else { return Ok(Some(directory)) };
    if !membership.members.keys().eq([&own.id]) {
        return Ok(Some(directory));
    }
    if let Some(address) = own.recalled().map(str::to_owned)
        && !directory.was_written_to()?
    {
        directory.begin_anew(settings, &format!("the cluster at {address} has called it back"))?;
        let mut new = Directory::open(settings)?;
        new.identity.recall(&address).map_err(sentence)?;
        return Ok(Some(new));
    }
    // Every other way of founding names the cluster after an incarnation or has several members.
    let began_alone = membership.cluster != own.incarnation && directory.was_always_alone();
    let expects_others = flags.bootstrap_expect > 1 || flags.discovery.is_some();
    if began_alone && expects_others && !directory.was_written_to()? {
        return directory.begin_anew(settings, "is now to find other nodes").map(|()| None);
    }
    let found = survivors::ask_all(flags.join.iter().map(String::as_str), settings);
    let others = other_clusters(found, &membership.cluster, &own.incarnation);
    let Some((address, _)) = others.first() else { return Ok(Some(directory)) };
    if !directory.was_written_to()? {
        let why = format!("-join names the cluster at {address}");
        return directory.begin_anew(settings, &why).map(|()| None);
    }
    // The flags of a survivor name the nodes that it has left out, and those may have new disks.
    match rival(others, flags).filter(|_| membership.takeover.is_none()) {
        Some(address) => {
            Err(sentence(HasData { address, directory: settings.directory.display().to_string() }))
        }
        None => Ok(Some(directory)),
    }
}

impl Joining<'_> {
    /// Asks the nodes of `-join` for their cluster, if this node is a cluster of its own.
    pub(super) fn look_for_cluster(&self, lookout: &mut Lookout) {
        let (own, membership) = (self.doorstep.own(), self.door.membership());
        let has_waited = std::mem::take(&mut lookout.has_waited);
        lookout.next = Some(Instant::now() + LOOK_EVERY);
        if !membership.is_only(&own.node_id()) {
            return;
        }
        let ask = |address: &String| {
            let answer = self.caller.call(address, "info", &Value::Null).ok()?;
            Some((address.clone(), Info::from_json(&answer)?))
        };
        let found = self.settings.join.iter().filter_map(ask).collect();
        let others = other_clusters(found, &membership.cluster, &own.incarnation);
        let Some((address, other)) = others.first() else { return };
        if self.door.is_unused() {
            // Two nodes that name each other would restart together, and miss each other again.
            lookout.has_waited = other.unused && other.member.incarnation > own.incarnation;
            if has_waited || !lookout.has_waited {
                self.door.restart(&format!("-join names the cluster at {address}"));
            }
        } else if membership.takeover.is_some() && others.iter().all(|(_, info)| info.unused) {
            // `recall` brings those back.
        } else if let Some(address) = rival(others, self.settings) {
            let has_data = HasData { address, directory: "DIR".to_owned() };
            log::error!("there are two clusters: {has_data}");
            lookout.next = Some(Instant::now() + LOOK_AGAIN_AFTER);
        }
    }
}

/// Returns the nodes that belong to other clusters, unless one belongs to this `cluster`.
fn other_clusters(
    mut found: Vec<(String, Info)>,
    cluster: &str,
    incarnation: &str,
) -> Vec<(String, Info)> {
    found.retain(|(_, info)| info.members > 0 && info.member.incarnation != incarnation);
    if found.iter().any(|(_, info)| info.cluster.as_deref() == Some(cluster)) {
        found.clear();
    }
    found
}

/// Returns the address of a cluster that stands against a node with data. An unused node does not
/// if all get the same flags, because it joins this one when it restarts with them.
fn rival(others: Vec<(String, Info)>, flags: &ClusterSettings) -> Option<String> {
    let stands = |(_, info): &(String, Info)| !info.unused || flags.bootstrap_expect <= 1;
    others.into_iter().find(stands).map(|(address, _)| address)
}
