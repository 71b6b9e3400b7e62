//! `quorlited rekey`, which locks out a lost or stolen host. Every member's disk holds the CA key
//! and the passwords, so the command gives new ones to the members that the operator keeps, and
//! removes the rest.
//!
//! 1. It requests a report from each kept member. A majority of the voters must respond, and each
//!    must be able to restart.
//! 2. It prints the members that it will remove. The kept members then execute the writes that were
//!    queued under the old passwords.
//! 3. It saves the logins for both the old and the new keys, so that it can reach every member if
//!    it is interrupted and run again.
//! 4. It sends the keys to each kept member, which restarts with them. The keys never enter the
//!    Raft log, and cannot be fetched with the old keys.
//! 5. Under the new keys, the leader removes the other members. The lost host cannot undo that.
//!
//! Each repeated run generates new keys again, because it may keep fewer members.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;

use super::key_steps::{KeyReport, KeyStep};
use super::keys::{RETIRED, SetupFiles, new_files, retired_line};
use super::requests::OwnerLogin;
use super::token::TokenSecret;
use super::{AUTHORITY, AUTHORITY_KEY, PASSWORD, SECRET, SetupDir, SetupError};
use crate::common::auth::NewSecret;
use crate::common::disk::durable;
use crate::node::Member;

/// The file that, during an unfinished rekey, holds a login for every set of keys that a member may
/// have.
const LOGINS: &str = "rekeying";

/// How long the members may take to restart and elect a leader. Before it stops, a node finishes
/// uploading its log archive.
const FINISH_MAX: Duration = Duration::from_mins(3);

/// How long a repeated run waits for a member that may be restarting with the keys of the previous
/// run.
const RESTART_MAX: Duration = Duration::from_secs(30);

const POLL_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub(super) enum RekeyError {
    #[error("nothing was changed: rekey needs a running node on this machine, but {0}")]
    OwnNode(SetupError),
    #[error(
        "nothing was changed: -keep must list the members that you still have, separated by commas \
         and including this node ({own}). -off lists those that are switched off. All others are \
         removed. The members are:\n\
         {members}"
    )]
    Kept { own: String, members: String },
    #[error(
        "nothing was changed: node {0} runs an older release. Upgrade and restart it, or leave it \
         out of -keep"
    )]
    Older(String),
    #[error(
        "nothing was changed: the flags of node {0} admit nodes without a certificate of \
         setup/ca.pem, so new keys would not lock anybody out. Give it -node-ca-cert=ca.pem and \
         -node-verify-client=true in setup/flags, without -node-no-verify"
    )]
    Unguarded(String),
    #[error(
        "nothing was changed: node {0} could not restart with new keys. Correct this there, and \
         repeat the command: {1}"
    )]
    NoRestart(String, String),
    #[error(
        "nothing was changed: the kept members that answer are not a majority of the voters.\n\
         {0}Start all nodes that you still have, and list them in -keep. If they are too few, \
         first run quorlite remove ID for the lost node, or quorlite takeover if there is no \
         leader. If rekey was interrupted on another machine, repeat it there"
    )]
    NoMajority(String),
    #[error(
        "the keys are not replaced everywhere yet: repeat this command on this machine. Node {0}: \
         {1}"
    )]
    Unfinished(String, SetupError),
    #[error("{0} is damaged: remove it, and repeat this command")]
    Damaged(PathBuf),
    #[error(transparent)]
    Setup(#[from] SetupError),
}

/// The ids of the members that the operator keeps.
#[derive(Default)]
pub(super) struct KeptIds {
    all: Vec<String>,
    /// The kept members that are switched off. They are never called, because the lost host could
    /// respond at their addresses.
    off: Vec<String>,
}

impl KeptIds {
    /// Parses `-keep` and `-off`. Returns `None` if there is any other argument.
    pub(super) fn parse(words: &[&str]) -> Option<Self> {
        let (mut kept, mut words) = (Self::default(), words.iter().copied());
        while let Some(word) = words.next() {
            let (flag, ids) = word.split_once('=').or_else(|| Some((word, words.next()?)))?;
            let ids = ids.split(',').map(str::to_owned);
            match flag {
                "-keep" | "--keep" => {}
                "-off" | "--off" => kept.off.extend(ids.clone()),
                _ => return None,
            }
            kept.all.extend(ids);
        }
        Some(kept)
    }
}

/// A kept member that has responded, with the login that it accepts.
struct KeptMember {
    address: String,
    login: OwnerLogin,
    report: KeyReport,
}

/// Replaces the keys, and returns the text for the operator.
pub(super) fn replace_keys(setup: &SetupDir, kept: &KeptIds) -> Result<String, RekeyError> {
    let path = setup.0.join(LOGINS);
    let mut logins: Vec<OwnerLogin> = match durable::read(&path).map_err(SetupError::from)? {
        Some(bytes) => serde_json::from_slice(&bytes).or(Err(RekeyError::Damaged(path.clone())))?,
        None => Vec::new(),
    };
    let timeout = if logins.is_empty() { Duration::ZERO } else { RESTART_MAX };
    logins.push(OwnerLogin::new(&setup.read(AUTHORITY)?, &setup.read(AUTHORITY_KEY)?));
    let find = |address: &str| retry(timeout, || KeptMember::connect(address, &logins));
    let local = find(&setup.local_address().unwrap_or_default()).map_err(RekeyError::OwnNode)?;
    let (reachable, absent) = survey(&local, kept, &find)?;
    let removed = local.report.members.iter().filter(|member| !kept.all.contains(&member.id));
    let removed: String = removed.map(member_line).collect();
    announce_removal(&removed);
    let unwritten = drain_queues(&reachable)?;

    let [admin, node] = [NewSecret::password(), NewSecret::password()];
    let mut files = new_files([&admin.text, &node.text], TokenSecret::parse(&setup.read(SECRET)?))?;
    files.insert(
        RETIRED.into(),
        logins.iter().map(|login| retired_line(&login.authority)).collect(),
    );
    let login = OwnerLogin::new(&files[AUTHORITY], &files[AUTHORITY_KEY]);
    logins.push(login.clone());
    durable::replace(&path, json!(logins).to_string().as_bytes()).map_err(SetupError::from)?;
    deliver(&reachable, files)?;
    let step = KeyStep::Finish { kept: kept.all.clone(), hashes: [admin.hash, node.hash] };
    let secrets = retry(FINISH_MAX, || finish(&reachable, &login, &step))?;
    durable::remove(&path).map_err(SetupError::from)?;

    let renewed =
        reachable.iter().map(|member| format!("  {} at {}\n", member.report.id, member.address));
    let dir = setup.0.display();
    let sections = [
        ("These members have a new CA certificate, token and passwords:", renewed.collect()),
        ("These are removed:", removed),
        (
            "warning: these members still accept the old keys, and are cut off. On each, run \
             quorlited join TOKEN DIR with this release and the new token, which keeps its data:",
            absent,
        ),
        ("warning: queued writes of admin may be lost on these members:", unwritten),
        (
            "Clients must renew:",
            format!(
                "  the CA certificate: {dir}/{AUTHORITY}, or lan-ca.pem. Delete the old one \
                 everywhere\n  \
                 the password of admin: {dir}/{PASSWORD}\n"
            ),
        ),
        ("The lost machine also holds these secrets, which were not replaced:", secrets),
    ];
    let sections = sections.iter().filter(|(_, lines)| !lines.is_empty());
    Ok(sections.flat_map(|(head, lines)| [*head, "\n", lines]).collect::<String>()
        + "The lost machine has all data up to the time of its loss. \
           See: quorlited help disaster\n")
}

/// Contacts the kept members. Returns those that respond, and a line of text for each that does
/// not. Fails unless they are a majority and all can restart.
fn survey(
    local: &KeptMember,
    KeptIds { all: kept, off }: &KeptIds,
    find: &dyn Fn(&str) -> Result<KeptMember, SetupError>,
) -> Result<(Vec<KeptMember>, String), RekeyError> {
    let KeyReport { id: own_id, members, .. } = &local.report;
    let are_members = kept.iter().all(|id| members.iter().any(|member| member.id == *id));
    if !kept.contains(own_id) || off.contains(own_id) || !are_members {
        let members: String = members.iter().map(member_line).collect();
        return Err(RekeyError::Kept { own: own_id.clone(), members: members.trim_end().into() });
    }
    let (mut reachable, mut absent) = (Vec::new(), String::new());
    for Member { id, http_address, .. } in members.iter().filter(|member| kept.contains(&member.id))
    {
        if off.contains(id) {
            absent += &format!("  {id} at {http_address}: it is named in -off\n");
            continue;
        }
        // Skip a member that shares its address with another, because a load balancer could pass
        // the keys to the lost host.
        let is_shared =
            members.iter().any(|member| member.id != *id && member.http_address == *http_address);
        let reason = match find(if id == own_id { &local.address } else { http_address }) {
            _ if is_shared && id != own_id => "another member has the same address".to_owned(),
            Ok(member) if member.report.id != *id => {
                format!("node {} answers there", member.report.id)
            }
            Ok(member) if !member.report.is_guarded => {
                return Err(RekeyError::Unguarded(id.clone()));
            }
            Ok(KeptMember { report: KeyReport { obstacle: Some(reason), .. }, .. }) => {
                return Err(RekeyError::NoRestart(id.clone(), reason));
            }
            Ok(member) => {
                reachable.push(member);
                continue;
            }
            Err(SetupError::OlderRelease) => return Err(RekeyError::Older(id.clone())),
            Err(SetupError::NotAMember) => "it has different keys".to_owned(),
            Err(error) => error.to_string(),
        };
        absent += &format!("  {id} at {http_address}: {reason}\n");
    }
    // Require a majority of every member's view of the membership, because this node may have
    // missed a change.
    let has_majority = |member: &KeptMember| {
        let voters = member.report.members.iter().filter(|member| member.is_voter);
        let present = voters
            .clone()
            .filter(|voter| reachable.iter().any(|other| other.report.id == voter.id));
        present.count() * 2 > voters.count()
    };
    if !reachable.iter().chain([local]).all(has_majority) {
        for Member { id, http_address, .. } in
            members.iter().filter(|member| !kept.contains(&member.id))
        {
            absent += &format!("  {id} at {http_address}: it is not named in -keep\n");
        }
        return Err(RekeyError::NoMajority(absent));
    }
    Ok((reachable, absent))
}

/// Prints the members that will be removed, because a read replica is easily forgotten. It does not
/// ask for confirmation, because a script may run on a terminal, and a removed member can join
/// again.
fn announce_removal(members: &str) {
    if !members.is_empty() {
        let text = format!("These members are not named, so they will be removed:\n{members}");
        // An error on stderr cannot be reported anywhere.
        io::stderr().write_all(text.as_bytes()).ok();
    }
}

/// Makes each member execute its queued writes, and returns a line for each member that still has
/// some. That is no reason to stop, because after an interrupted rekey only new keys bring a leader
/// back.
fn drain_queues(members: &[KeptMember]) -> Result<String, RekeyError> {
    let mut lines = String::new();
    for member in members {
        if !member.ask(&member.login, &KeyStep::Drain)?.is_finished {
            lines += &format!("  {} at {}\n", member.report.id, member.address);
        }
    }
    Ok(lines)
}

/// Sends the new keys in the order of the members' ids, so that the later of two concurrent
/// commands fails at the first member.
fn deliver(members: &[KeptMember], files: SetupFiles) -> Result<(), RekeyError> {
    let step = KeyStep::Take(files);
    members.iter().try_for_each(|member| member.ask(&member.login, &step).map(drop))
}

/// Sends the final step to all members, and succeeds if all have completed it. Returns the lines
/// that describe the secrets that were not replaced.
fn finish(all: &[KeptMember], login: &OwnerLogin, step: &KeyStep) -> Result<String, RekeyError> {
    // Send to all members before checking any result, because any of them may be the leader.
    let reports: Vec<_> = all.iter().map(|member| member.ask(login, step)).collect();
    let mut secrets = BTreeSet::new();
    for report in reports {
        let KeyReport { id, is_finished, other_secrets, .. } = report?;
        if !is_finished {
            return Err(RekeyError::Unfinished(id, SetupError::Alone));
        }
        secrets.extend(other_secrets);
    }
    Ok(secrets.iter().flat_map(|line| ["  ", line, "\n"]).collect())
}

impl KeptMember {
    /// Tries each login at `address`, until one matches the member's CA.
    fn connect(address: &str, logins: &[OwnerLogin]) -> Result<Self, SetupError> {
        for login in logins {
            match login.key_step(address, &KeyStep::Report) {
                Err(SetupError::NotAMember) => {}
                report => {
                    let (address, login) = (address.to_owned(), login.clone());
                    return Ok(Self { address, login, report: report? });
                }
            }
        }
        Err(SetupError::NotAMember)
    }

    fn ask(&self, login: &OwnerLogin, step: &KeyStep) -> Result<KeyReport, RekeyError> {
        let failed = |error| RekeyError::Unfinished(self.report.id.clone(), error);
        login.key_step(&self.address, step).map_err(failed)
    }
}

fn member_line(member: &Member) -> String {
    let role = if member.is_voter { "" } else { ", a read replica" };
    format!("  {} at {}{role}\n", member.id, member.http_address)
}

fn retry<T, E>(timeout: Duration, attempt: impl Fn() -> Result<T, E>) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < timeout => std::thread::sleep(POLL_EVERY),
            result => return result,
        }
    }
}
