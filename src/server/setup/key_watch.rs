//! Restarts a node for new keys, and tells one that has missed `quorlited rekey` how to come back.

use std::path::Path;
use std::sync::Mutex;
use std::thread::JoinHandle;

use super::token::digest;
use super::{AUTHORITY, SetupFolder, requests};
use crate::node::{Cluster, Handle};
use crate::os;
use crate::server::services::PollTask;
use crate::server::supervisor;

/// The others are first asked at this poll without a leader. Most elections end sooner.
const FIRST_POLL: u64 = 3;

/// The polls until they are asked again. Each time may cost a line of the log.
const POLLS_BETWEEN: u64 = 60;

pub(in crate::server) fn watch_keys(
    directory: &Path,
    node: Handle,
    restart: impl Fn() + Send + 'static,
) -> Option<PollTask> {
    let setup = SetupFolder::of(directory)?;
    let state = Mutex::new((0, None::<JoinHandle<()>>));
    Some(Box::new(move || {
        if setup.has_next_keys() {
            log::info!("this box has got new keys: restarting");
            return restart();
        }
        let (cluster, (polls, asking)) = (node.cluster(), &mut *os::lock(&state));
        *polls = if cluster.leader.is_some() { 0 } else { *polls + 1 };
        if *polls == 0 {
            node.set_key_advice(None);
        } else if *polls % POLLS_BETWEEN == FIRST_POLL && asking.iter().all(JoinHandle::is_finished)
        {
            // A box that is off must not hold up the other polls.
            let (setup, node) = (setup.clone(), node.clone());
            *asking = os::spawn("keys", move || node.set_key_advice(advise(&setup, &cluster))).ok();
        }
    }))
}

/// Anybody can show an authority, so this only advises.
fn advise(setup: &SetupFolder, cluster: &Cluster) -> Option<String> {
    let own = setup.read(AUTHORITY).ok()?;
    let is_unknown = |pem: String| {
        pem.starts_with("-----BEGIN") && pem != own && !setup.has_retired(&digest(&pem))
    };
    let mut others = cluster.members.values().filter(|it| it.id != cluster.id);
    let other = others.find(|it| requests::authority_at(&it.http_address).is_ok_and(is_unknown))?;
    let advice = format!(
        "the box at {} has other keys. If this one has missed quorlited rekey, print the new token \
         there with quorlited init DIR, and run here: quorlited join TOKEN DIR. If that box has \
         lost its data, see quorlite help two-boxes",
        other.http_address
    );
    log::error!("{advice}");
    supervisor::notify_status(&advice);
    Some(advice)
}
