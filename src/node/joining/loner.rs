//! Decides at startup what becomes of a cluster of one whose flags now name other nodes.
//!
//! A server without flags founds a cluster, and a package starts it that way.
//!
//! | the flags | never written to | written to |
//! |---|---|---|
//! | `-join` reaches another cluster, and not this one | begins anew | does not start |
//! | `-bootstrap-expect` above 1 or discovery, after a start without | begins anew | stays |
//! | anything else | stays | stays |
//!
//! To begin anew is to do what `quorlited forget` does, so nothing is deleted. The node serves
//! nobody yet, so no write can arrive meanwhile, and two such nodes cannot give way to each other.

use super::survivors;
use crate::node::directory::{Directory, StartError, sentence};
use crate::node::settings::Settings;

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
    // Every other way of founding names the cluster after an incarnation or has several members.
    let began_alone = membership.cluster != own.incarnation && directory.was_always_alone();
    let expects_others = flags.bootstrap_expect > 1 || flags.discovery.is_some();
    if began_alone && expects_others && !directory.was_written_to()? {
        return directory.begin_anew(settings, "is now to find other nodes").map(|()| None);
    }
    let Some(address) = other_cluster(&membership.cluster, &own.incarnation, settings) else {
        return Ok(Some(directory));
    };
    if directory.was_written_to()? {
        let directory = settings.directory.display().to_string();
        return Err(sentence(HasData { address, directory }));
    }
    directory.begin_anew(settings, &format!("-join names the cluster at {address}")).map(|()| None)
}

/// Returns an address of `-join` with another cluster, unless one has this `cluster`.
fn other_cluster(cluster: &str, incarnation: &str, settings: &Settings) -> Option<String> {
    let addresses = settings.cluster.join.iter().map(String::as_str);
    let mut found = survivors::ask_all(addresses, settings);
    found.retain(|(_, info)| info.members > 0 && info.member.incarnation != incarnation);
    if found.iter().any(|(_, info)| info.cluster.as_deref() == Some(cluster)) {
        return None;
    }
    found.into_iter().next().map(|(address, _)| address)
}
