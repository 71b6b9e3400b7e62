//! Restarts a member that keeps refusing the leader's data because its disk is too full.
//!
//! A Raft snapshot needs space for a second database. A *refill* overwrites the old database in
//! place instead, but can run only before the node starts. If a refill would fit, the watch
//! requests one through a file and restarts the process.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::fetch::{REQUEST_FILE, Refill};
use crate::common::disk::durable;
use crate::common::os;
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::shared::SharedState;

/// How long the refusals must last. The writer thread may free space meanwhile, which avoids the
/// restart.
const RESTART_AFTER: Duration = Duration::from_secs(7);

/// The longer wait after a failed refill, so that the node is up and votes most of the time.
const RESTART_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// Tracks how long this node has been refusing data. The `joining` thread polls it.
pub(in crate::node) struct FreeSpaceWatch {
    /// How long the refusals must last before the node restarts.
    wait: Duration,
    refusing_since: Option<Instant>,
}

impl FreeSpaceWatch {
    pub(in crate::node) fn new(dir: &Path) -> Self {
        // A request file that still exists means that the refill at this start has failed.
        let has_failed = durable::unlink(&dir.join(REQUEST_FILE)).unwrap_or(true);
        let wait = if has_failed { RESTART_AGAIN_AFTER } else { RESTART_AFTER };
        Self { wait, refusing_since: None }
    }

    pub(in crate::node) fn poll(&mut self, monitor: &IdentityMonitor, shared: &SharedState) {
        if shared.snapshot_transfers.refusal().is_none() {
            self.refusing_since = None;
        } else if os::since(*self.refusing_since.get_or_insert_with(os::now)) >= self.wait {
            self.refusing_since = None;
            if let Err(error) = request_refill(monitor, shared) {
                log::debug!("the database is not overwritten in place: {error}");
            }
        }
    }
}

/// Requests a refill and restarts the process, if overwriting the database is safe and fits on the
/// disk.
fn request_refill(monitor: &IdentityMonitor, shared: &SharedState) -> io::Result<()> {
    let Some(process) = monitor.process.get() else { return Ok(()) };
    let identity = monitor.join_state.identity().clone();
    let (refill, raft) = (Refill::new(&monitor.settings, Some(&identity)), shared.consensus.raft());
    refill.add_voter_addresses(&raft.membership);
    let offers = refill.offers();
    let (offer, own) = refill.own.choose(&offers).map_err(io::Error::other)?;
    // An intact database is overwritten only if it is behind, and two other copies remain.
    let other_voters = offer.membership.voters() - usize::from(own.is_voter);
    if shared.damage().is_none() && (offer.applied <= raft.last.index || other_voters < 2) {
        return Ok(());
    }
    refill.check_free_space(offer.bytes + monitor.settings.disk.free_bytes_min, &shared.space)?;
    if let Some(reason) = (process.restart_error)() {
        return Err(io::Error::other(reason));
    }
    durable::replace(&monitor.settings.directory.join(REQUEST_FILE), b"")?;
    log::warn!(
        "there is not enough free space for a second database: this node restarts to fetch a delta"
    );
    (process.restart)();
    Ok(())
}
