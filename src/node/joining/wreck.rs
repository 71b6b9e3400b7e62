//! Brings back a member whose database is so damaged that it cannot be opened.
//!
//! It does what an operator would: `quorlited forget`, and then a join. It waits for a leader of
//! its cluster that has no known damage, because that one holds every committed entry. So a
//! cluster in which all are damaged stays as it is.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::info::Info;
use super::survivors;
use crate::db::mark::Mark;
use crate::db::state_machine::OpenError;
use crate::node::cluster::identity::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::directory::{Directory, StartError, forget, sentence};
use crate::node::settings::Settings;
use crate::storage::lock::DirectoryLock;

/// How many election timeouts the others get to elect a leader. This node may have led them.
const ELECTIONS_MAX: u32 = 10;

const ASK_EVERY: Duration = Duration::from_millis(200);

/// Moves the data aside and returns an empty directory, or else fails with `damage`.
pub(super) fn rejoin(settings: &Settings, damage: &OpenError) -> Result<Directory, StartError> {
    let folder = &settings.directory;
    let lock = DirectoryLock::take(folder).map_err(sentence)?;
    let own = IdentityFile::read(folder).ok().flatten();
    let leader = own.as_ref().and_then(|own| sound_leader(own.cluster()?, settings));
    let (own, leader) = own.zip(leader).ok_or_else(|| sentence(damage))?;
    let aside = forget::move_aside(folder)?;
    log::warn!(
        "{}: this node gets the data from the leader at {leader}; its old files in {} may be \
         deleted once it is ready",
        damage.cause(),
        aside.display()
    );
    drop(lock);
    let mut new = Directory::open(&Settings { id: Some(own.id), ..settings.clone() })?;
    new.identity.recall(&leader).map_err(sentence)?;
    Ok(new)
}

/// The address of the cluster's leader, if it has no known damage.
fn sound_leader(cluster: &str, settings: &Settings) -> Option<String> {
    let mark = Mark::read(&settings.directory.join("db")).ok();
    let known = mark.and_then(|mark| Membership::decode(mark.standing.membership.as_bytes()));
    let members = known.unwrap_or_default().members.into_values().map(|one| one.raft_address);
    let mut addresses: Vec<String> = members.chain(settings.cluster.join.clone()).collect();
    let until = Instant::now() + settings.election_timeout * ELECTIONS_MAX;
    loop {
        let mut found = survivors::ask_all(addresses.iter().map(String::as_str), settings);
        found.retain(|(_, info)| info.cluster.as_deref() == Some(cluster) && !info.superseded);
        let is_sound = |address: &str| {
            let answer = survivors::call(address, "sound", &Value::Null, settings);
            answer.is_some_and(|answer| answer["applied"].is_u64())
        };
        let leads = |info: &Info| info.leader.as_ref() == Some(&info.member.raft_address);
        if let Some((address, _)) = found.iter().find(|(at, info)| leads(info) && is_sound(at)) {
            return Some(address.clone());
        }
        if found.is_empty() || Instant::now() >= until {
            return None;
        }
        addresses.extend(found.into_iter().filter_map(|(_, info)| info.leader));
        sleep(ASK_EVERY);
    }
}
