//! Checks which cluster a node belongs to, before the node runs.
//!
//! `decide` chooses the action, such as to bootstrap, to join, or to *reset*: to move an unused
//! data directory aside in order to join another cluster. At this stage no write can arrive, and
//! two starting nodes cannot both reset to join each other.
//!
//! A pending `RecoveryOrder` is also carried out here: a *takeover* (this node continues as a
//! cluster of its own) or a *rejoin* (it saves its data and joins the node that took over). Every
//! step is idempotent, so the start after a crash completes the order.

use std::collections::BTreeSet;
use std::path::Path;

use super::decide::{IdentityAction, decide};
use super::facts::{NodeFacts, NodePhase, PeerAnswers};
use super::files::{self, RecoveryOrder};
use super::monitor::RecoveryOutcome;
use super::rules;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os;
use crate::common::os::fs;
use crate::common::util::advice::advice;
use crate::engine::files::fork::Fork;
use crate::engine::files::{alone, owner};
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::{Member, Membership, Takeover};
use crate::node::cluster::peers_file;
use crate::node::directory::archive_recovery::ArchiveSource;
use crate::node::directory::plan::{ForcedBy, StartPlan};
use crate::node::directory::{DataDirectory, StartError, forget, start_error};
use crate::node::joining::calls::PeerCaller;
use crate::node::rescue;
use crate::node::settings::Settings;
use crate::replication::raft::EntryId;

/// Opens the data directory. If the node must reset, its files are moved aside first, and the
/// result is an empty directory.
pub(in crate::node) fn open(
    settings: &Settings,
    caller: &dyn PeerCaller,
    archives: Option<&dyn ArchiveSource>,
) -> Result<DataDirectory, StartError> {
    let plan = StartPlan::new(settings, archives)?;
    let facts = read_facts(&plan, settings)?;
    let action = match ask_and_decide(&facts, settings, caller) {
        IdentityAction::Reset { reason, .. } => {
            reset(plan, &reason, settings)?;
            return open(settings, caller, archives);
        }
        IdentityAction::Refuse(refusal) => {
            let command = advice!("quorlited forget {}", settings.directory.display()).to_string();
            return Err(start_error(refusal.to_string().replace("quorlited forget DIR", &command)));
        }
        action => action,
    };
    let mut directory = DataDirectory::carry_out(plan, settings)?;
    // After a manual recovery, record that the voters left behind must never supply this node's
    // database.
    if let Some(forced) = directory.identity.forced() {
        alone::write(directory.machine.folder(), EntryId { term: forced.since, index: 0 });
    }
    match action {
        IdentityAction::Fence(successor) => successor.write(&settings.directory),
        IdentityAction::Bootstrap => {
            directory.bootstrap(facts.own)?;
            log::info!("bootstrapping single new node");
        }
        IdentityAction::Join => match facts.recalled {
            Some(address) => log::info!(
                "this node rejoins the cluster at {address}, which has called it as its member; if \
                 that cluster is gone for good, run `quorlited forget DIR`"
            ),
            None => log::info!("no members yet: waiting for a cluster to belong to"),
        },
        _ => log_ignored_flags(&facts, settings),
    }
    // Store the incarnation next to the database, so that a refill can identify this node if its
    // identity file is lost.
    owner::write(directory.machine.folder(), &directory.identity.incarnation);
    Ok(directory)
}

/// Empties the directory if the node would reset, so that a restore finds it unused.
pub(in crate::node) fn reset_if_unused(settings: &Settings) -> Result<(), StartError> {
    if !StartPlan::may_be_unwritten(&settings.directory) {
        return Ok(());
    }
    let plan = StartPlan::new(settings, None)?;
    match ask_and_decide(&read_facts(&plan, settings)?, settings, &settings.cluster) {
        IdentityAction::Reset { reason, .. } => reset(plan, &reason, settings),
        _ => Ok(()),
    }
}

/// Queries the peers if necessary, and decides. A query makes the start wait for unresponsive
/// nodes, so it is made only if this node could do harm before its first poll: as the only voter,
/// or as a possible clone at a new address.
fn ask_and_decide(
    facts: &NodeFacts,
    settings: &Settings,
    caller: &dyn PeerCaller,
) -> IdentityAction {
    let needs_no_vote = facts.membership.configuration().is_only_voter(&facts.own.node_id());
    let has_moved = facts.listed().is_some_and(|own| own.raft_address != settings.raft_address);
    let must_ask = needs_no_vote || has_moved;
    let answers =
        if must_ask { facts.ask(&settings.cluster.join, caller) } else { PeerAnswers::new() };
    decide(facts, &settings.cluster, &answers)
}

/// Moves the node's files aside. The new identity file keeps the address of a cluster that has
/// asked the node to rejoin.
fn reset(plan: StartPlan, reason: &str, settings: &Settings) -> Result<(), StartError> {
    let recalled = plan.identity.recalled().map(str::to_owned);
    plan.reset(settings, reason)?;
    let Some(address) = recalled else { return Ok(()) };
    DataDirectory::open(settings)?.identity.recall(&address).map_err(start_error)
}

fn log_ignored_flags(facts: &NodeFacts, settings: &Settings) {
    let flags = &settings.cluster;
    let own = facts.membership.members.get(&facts.own.id);
    if own.is_some_and(|own| (own.is_voter || own.is_joining) != flags.is_voter) {
        let (role, command) = if flags.is_voter {
            ("a read replica", advice!("quorlite promote {}", facts.own.id))
        } else {
            ("a voter", advice!("quorlite demote {}", facts.own.id))
        };
        log::info!(
            "this node stays {role}: -raft-non-voter counts only for a new member, and {command} \
             changes the role"
        );
    }
    let names_others = flags.join.iter().any(|address| *address != settings.raft_address);
    if facts.is_alone() && names_others && flags.bootstrap_expect == 0 {
        log::warn!(
            "this node is the only one of its cluster and goes on as that, because -join reaches \
             no other cluster; -join is for nodes without data, and this node keeps asking"
        );
    }
}

/// Reads the facts of a node that does not run yet from its files.
fn read_facts(plan: &StartPlan, settings: &Settings) -> Result<NodeFacts, StartError> {
    let (identity, last) = (&plan.identity, plan.last());
    let membership = plan.membership().cloned().unwrap_or_default();
    Ok(NodeFacts {
        own: settings.local_member(identity),
        membership: Membership { changed: membership.changed_by(last.index), ..membership },
        last: (last.term, last.index),
        log: plan.log_summary(),
        distrusts_log: plan.distrusts_log(),
        local_data: plan.local_data()?,
        has_settings: plan.applied_state().cluster_state().has_settings(),
        is_bound: identity.cluster().is_some() || plan.membership().is_some(),
        recalled: identity.recalled().map(str::to_owned),
        successor: files::read_successor(&settings.directory).map_err(start_error)?,
        announced_takeover: None,
        opponents: Vec::from_iter(files::read_witness(&settings.directory)),
        ignored_leader: None,
        phase: NodePhase::Start { was_always_alone: plan.was_always_alone() },
    })
}

/// Carries out the pending takeover or rejoin, and returns `None` if there is none. After an outer
/// error the node must not start. An inner error means that the order was abandoned, and the node
/// starts unchanged.
pub(in crate::node) fn run_recovery_order(
    settings: &Settings,
    caller: &dyn PeerCaller,
) -> Result<Option<RecoveryOutcome>, StartError> {
    let directory = &settings.directory;
    let outcome = match files::read_order(directory).map_err(start_error)? {
        None => return Ok(None),
        Some(RecoveryOrder::Takeover { history, ends_fork }) => {
            let mut plan = StartPlan::new(settings, None)?;
            let (outcome, _lock) =
                match takeover_membership(&plan, history, ends_fork, settings, caller)? {
                    Ok(forced) => {
                        plan.force(forced, ForcedBy::Takeover);
                        (Ok(()), DataDirectory::carry_out(plan, settings)?.lock)
                    }
                    Err(error) => (Err(start_error(error)), plan.close()),
                };
            files::remove_order(directory).map_err(start_error)?;
            outcome
        }
        Some(RecoveryOrder::Rejoin {
            id,
            incarnation,
            cluster,
            address,
            file,
            is_listed,
            loss,
        }) => {
            let file = directory.join(file);
            let outcome = export_and_clear(directory, &incarnation, &file)?;
            if outcome.is_ok() {
                if let Some(loss) = loss {
                    files::record_loss(&file, &loss);
                }
                // A node whose identity file specifies a cluster never founds another, regardless
                // of its flags.
                let mut new = DataDirectory::open(&Settings { id: Some(id), ..settings.clone() })?;
                if is_listed && new.identity.cluster().is_none() {
                    // A leader lets a node replace a member only if the node does not specify a
                    // cluster.
                    new.identity.recall(&address).map_err(start_error)?;
                } else {
                    new.identity.bind(&cluster).map_err(start_error)?;
                }
            }
            outcome
        }
    };
    if let Err(error) = &outcome {
        log::error!("the order is dropped, and nothing was changed: {error}");
    }
    Ok(Some(outcome))
}

/// Returns the membership after a takeover, with this node alone on the new timeline `history`. The
/// inner error is a refusal, for example because the other members have come back since the command
/// was accepted.
fn takeover_membership(
    plan: &StartPlan,
    history: String,
    ends_fork: bool,
    settings: &Settings,
    caller: &dyn PeerCaller,
) -> Result<Result<Membership, rules::RecoveryRefusal>, StartError> {
    if let Some(forced) = plan.identity.forced().filter(|forced| forced.timeline() == history) {
        return Ok(Ok(forced.clone()));
    }
    let facts = read_facts(plan, settings)?;
    let answers = facts.ask(&settings.cluster.join, caller);
    // After a restart, this node may not know the nodes and commits that showed the fork.
    let check = if ends_fork { rules::check_no_successor } else { rules::check_takeover };
    if let Err(error) = check(&facts, &answers) {
        return Ok(Err(error));
    }
    let diverged = facts.successor_in(&answers).map(|(diverged, _)| diverged);
    let NodeFacts { own, membership: known, successor, last, .. } = facts;
    // A takeover starts in a later term than any other takeover that it knows of, and so outranks
    // it.
    let outranked = || successor.iter().chain(&diverged);
    let term = outranked().fold(plan.term(), |term, other| term.max(other.since));
    let histories =
        outranked().flat_map(|other| &other.histories).chain(known.replaced_timelines());
    let histories: BTreeSet<&str> =
        histories.map(String::as_str).chain([known.timeline()]).collect();
    let replaces = histories.into_iter().map(str::to_owned).collect();
    let since = peers_file::next_since(term);
    let others = known.members.values().filter(|member| member.id != own.id);
    let former = others.chain(known.left_out()).cloned().collect();
    let unix_ms = os::unix_milliseconds();
    let fork = Box::new(Fork {
        history: known.timeline().to_owned(),
        last,
        unix_ms,
        incarnation: own.incarnation.clone(),
    });
    let node = own.id.clone();
    let takeover = Some(Takeover { node, since, history, replaces, former, fork, ends_fork });
    let alone = Membership::alone(known.cluster, Member { is_voter: true, ..own });
    Ok(Ok(Membership { since, takeover, removed: known.removed, ..alone }))
}

/// Saves the database in `file`, and then empties the directory. Does nothing if the directory no
/// longer has this `incarnation` (its random name), which means that an earlier start has emptied
/// it.
fn export_and_clear(
    directory: &Path,
    incarnation: &str,
    file: &Path,
) -> Result<RecoveryOutcome, StartError> {
    let _lock = DirectoryLock::take(directory).map_err(start_error)?;
    let identity = IdentityFile::read(directory).map_err(start_error)?;
    if identity.is_none_or(|identity| identity.incarnation != incarnation) {
        return Ok(Ok(()));
    }
    // If the file exists, a crash interrupted an earlier attempt, and the file may be incomplete.
    let saved = if fs::is_present(file) {
        Ok(false)
    } else {
        rescue::in_place(directory, file).map(|rescued| rescued.is_whole)
    };
    let is_complete = match saved {
        Ok(is_complete) => is_complete,
        Err(error) => {
            files::remove_order(directory).map_err(start_error)?;
            return Ok(Err(StartError(format!(
                "this node's data cannot be saved: {error}. Free some disk space and run `quorlite \
                 rejoin` again. To join without that file, stop the node, run `{}`, and start it \
                 with -join",
                advice!("quorlited forget {}", directory.display())
            ))));
        }
    };
    let aside = forget::move_aside(directory)?;
    log::warn!("this node rejoins; its former data is in {}", file.display());
    if !is_complete || fs::remove_dir_all(&aside).is_err() {
        log::warn!("its former files, which may hold more, are in {}", aside.display());
    }
    Ok(Ok(()))
}
