//! Watches for the effects of `quorlited rekey`, which replaces the cluster's CA and passwords.
//!
//! A node that has received new keys restarts to install them. A node that missed the rekey is cut
//! off and finds no leader. It then fetches its peers' CA certificates, and if one is unknown,
//! tells the operator how to join again.

use std::path::Path;
use std::sync::Mutex;
use std::thread::JoinHandle;

use super::token::digest;
use super::{AUTHORITY, SetupDir, requests};
use crate::common::os;
use crate::node::{Cluster, Handle};
use crate::server::services::PollTask;
use crate::server::supervisor;

/// The number of polls without a leader after which the peers are first checked. Most elections end
/// sooner.
const FIRST_POLL: u64 = 3;

/// The number of polls between later checks. Each check may add a line to the log.
const POLLS_BETWEEN: u64 = 60;

pub(in crate::server) fn watch_keys(
    directory: &Path,
    node: Handle,
    restart: impl Fn() + Send + 'static,
) -> Option<PollTask> {
    let setup = SetupDir::find(directory)?;
    // The number of polls without a leader, and the thread that last checked the peers.
    let state = Mutex::new((0, None::<JoinHandle<()>>));
    Some(Box::new(move || {
        if setup.has_next_keys() {
            log::info!("this node has received new keys: restarting");
            return restart();
        }
        let (cluster, (polls, asking)) = (node.raft().cluster(), &mut *os::lock(&state));
        *polls = if cluster.leader.is_some() { 0 } else { *polls + 1 };
        if *polls == 0 {
            node.network().set_key_advice(None);
        } else if *polls % POLLS_BETWEEN == FIRST_POLL && asking.iter().all(JoinHandle::is_finished)
        {
            // Use a separate thread, so that an unreachable peer does not delay the other poll
            // tasks.
            let (setup, node) = (setup.clone(), node.clone());
            *asking =
                os::spawn("keys", move || node.network().set_key_advice(advise(&setup, &cluster)))
                    .ok();
        }
    }))
}

/// Logs and returns advice if a peer presents an unknown CA. Nothing else is done, because anyone
/// can present a CA certificate.
fn advise(setup: &SetupDir, cluster: &Cluster) -> Option<String> {
    let own_ca = setup.read(AUTHORITY).ok()?;
    let is_unknown = |pem: String| {
        pem.starts_with("-----BEGIN") && pem != own_ca && !setup.has_retired(&digest(&pem))
    };
    let mut others = cluster.members.values().filter(|member| member.id != cluster.id);
    let other =
        others.find(|member| requests::authority_at(&member.http_address).is_ok_and(is_unknown))?;
    let advice = format!(
        "the node at {} has different keys. If this node missed quorlited rekey, print the new \
         token there with quorlited init DIR, and run here: quorlited join TOKEN DIR. If that node \
         has lost its data, see quorlite help cluster",
        other.http_address
    );
    log::error!("{advice}");
    supervisor::notify_status(&advice);
    Some(advice)
}
