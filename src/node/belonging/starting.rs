//! Acts on the decision before the node runs. No write can arrive meanwhile, and two such nodes
//! cannot give way to each other.

use super::decide::{Action, decide};
use super::files;
use super::record::{Answers, Phase, Record};
use crate::node::directory::{Directory, StartError, sentence};
use crate::node::joining::calls::Caller;
use crate::node::settings::Settings;

/// Returns the directory to start with: this one, or an empty one in its place.
pub(in crate::node) fn open(
    settings: &Settings,
    caller: &dyn Caller,
) -> Result<Directory, StartError> {
    let mut directory = Directory::open(settings)?;
    let record = Record::of_directory(&directory, settings)?;
    match look(&record, settings, caller) {
        Action::BeginAnew { why, .. } => {
            begin_anew(directory, &why, settings)?;
            return open(settings, caller);
        }
        Action::Refuse(obstacle) => {
            let named = format!("forget {}`", settings.directory.display());
            return Err(sentence(obstacle.to_string().replace("forget DIR`", &named)));
        }
        Action::StepAside(successor) => successor.write(&settings.directory),
        Action::Found => {
            directory.bootstrap(record.own)?;
            log::info!("bootstrapping single new node");
        }
        Action::Join => match record.recalled {
            Some(address) => log::info!(
                "this node rejoins the cluster at {address}, which has called it as its member; if \
                 that cluster is gone for good, run `quorlited forget DIR`"
            ),
            None => log::info!("no members yet: waiting for a cluster to belong to"),
        },
        Action::Serve | Action::Recall(_) | Action::Warn(_) => {
            tell_of_idle_flags(&record, settings);
        }
    }
    Ok(directory)
}

/// Empties the directory if the node would begin anew, so that a restore finds it unused.
pub(in crate::node) fn make_way(settings: &Settings) -> Result<(), StartError> {
    if !Directory::may_be_unwritten(&settings.directory) {
        return Ok(());
    }
    let directory = Directory::open(settings)?;
    match look(&Record::of_directory(&directory, settings)?, settings, &settings.cluster) {
        Action::BeginAnew { why, .. } => begin_anew(directory, &why, settings),
        _ => Ok(()),
    }
}

/// A start waits for silent nodes. So it asks only if the node could do harm before its first look.
fn look(record: &Record, settings: &Settings, caller: &dyn Caller) -> Action {
    let needs_no_vote = record.membership.configuration().is_only_voter(&record.own.node_id());
    let has_moved = record.listed().is_some_and(|own| own.raft_address != settings.raft_address);
    let asks = needs_no_vote || has_moved;
    let answers = if asks { record.ask(&settings.cluster.join, caller) } else { Answers::new() };
    decide(record, &settings.cluster, &answers)
}

fn begin_anew(directory: Directory, why: &str, settings: &Settings) -> Result<(), StartError> {
    let recalled = directory.identity.recalled().map(str::to_owned);
    directory.begin_anew(settings, why)?;
    let Some(address) = recalled else { return Ok(()) };
    Directory::open(settings)?.identity.recall(&address).map_err(sentence)
}

fn tell_of_idle_flags(record: &Record, settings: &Settings) {
    let flags = &settings.cluster;
    let own = record.membership.members.get(&record.own.id);
    if own.is_some_and(|own| (own.is_voter || own.is_joining) != flags.is_voter) {
        let (role, order) =
            if flags.is_voter { ("a read replica", "promote") } else { ("a voter", "demote") };
        log::info!(
            "this node stays {role}: -raft-non-voter counts only for a new member, and quorlite \
             {order} changes the role"
        );
    }
    let names_others = flags.join.iter().any(|address| *address != settings.raft_address);
    if record.is_alone() && names_others && flags.bootstrap_expect == 0 {
        log::warn!(
            "this node is the only one of its cluster and goes on as that, because -join reaches \
             no other cluster; -join is for nodes without data, and this node keeps asking"
        );
    }
}

impl Record {
    pub(super) fn of_directory(
        directory: &Directory,
        settings: &Settings,
    ) -> Result<Self, StartError> {
        let (identity, last) = (&directory.identity, directory.log.last());
        Ok(Self {
            own: settings.own_member(identity),
            membership: directory.membership().map(|(_, known)| known.clone()).unwrap_or_default(),
            last: (last.term, last.index),
            stake: directory.stake()?,
            is_bound: identity.cluster().is_some(),
            recalled: identity.recalled().map(str::to_owned),
            successor: files::successor(&settings.directory).map_err(sentence)?,
            told: None,
            phase: Phase::Start { was_always_alone: directory.was_always_alone() },
        })
    }
}
