//! Gives up the leadership when this node is unfit to lead, for example because its disk is full.
//!
//! A leader whose disk hangs, or that cannot apply entries, steps down. One that is intact but
//! should accept no writes offers the leadership to the other voters, and keeps it until one of
//! them takes over. Unlike `leadership_transfer`, neither waits for the running requests.

use std::time::{Duration, Instant};

use super::leadership_transfer::responds;
use crate::common::os;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::SharedState;
use crate::replication::raft::{Core, NodeId};

/// Minimum interval between step-downs of a leader that cannot write.
const RESIGN_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Backoff step between transfer attempts by a leader that cannot accept writes.
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Maximum backoff between transfer attempts, in multiples of `OFFER_AGAIN_AFTER`.
const OFFER_PAUSES_MAX: u32 = 15;

/// Tells the core whether this node is fit to lead, and makes an unfit leader give way.
pub(super) struct Fitness {
    own_id: NodeId,
    /// The length of one tick.
    tick: Duration,
    /// When this node last stepped down or offered leadership because of a local problem.
    resigned_at: Option<Instant>,
    /// Transfer attempts since the local problem began.
    offers: u32,
}

impl Fitness {
    pub(super) fn new(own_id: NodeId, tick: Duration) -> Self {
        Self { own_id, tick, resigned_at: None, offers: 0 }
    }

    /// Gives up the leadership if the disk hangs, entries cannot be applied or the node is
    /// otherwise unfit. If the node is re-elected because the others are no better, it steps down
    /// again later. `distrusts_log` tells whether a voter has reported that it may have lost
    /// entries.
    pub(super) fn step_down_if_unfit(
        &mut self,
        core: &mut Core,
        shared: &SharedState,
        is_repairing: bool,
        distrusts_log: impl Fn(&NodeId) -> bool,
    ) {
        let sync_time = shared.writer.longest_sync.get();
        let ticks = sync_time.as_micros().div_ceil(self.tick.as_micros().max(1));
        core.set_disk_ticks(u32::try_from(ticks).unwrap_or(u32::MAX));
        let hang = shared.writer.disk_hang();
        let fault = shared.writer.fault.get().map(|fault| fault.to_string());
        let fault = fault.or_else(|| shared.damage());
        let is_short = shared.writer.disk_space().is_short;
        let clock = shared.clock.get();
        let wrong_clock = clock.and_then(|reading| reading.fault());
        let is_clock_unreliable = clock.is_none() || wrong_clock.is_some();
        core.set_unfit(
            hang.is_some() || fault.is_some() || is_short || is_repairing || is_clock_unreliable,
        );
        if let Some(hang) = hang {
            // Without a successor, stepping down would only fail the reads and the waiting writes.
            if hang.0 > self.tick * TICKS_PER_ELECTION && core.can_others_commit(distrusts_log) {
                self.resign(core, &hang.to_string());
            }
            return;
        }
        if let Some(reason) = &wrong_clock
            && fault.is_none()
        {
            return self.offer_leadership(core, reason);
        }
        if is_repairing {
            return self.offer_leadership(core, "the database here is being replaced");
        }
        if is_short && fault.is_none() {
            return self.offer_leadership(core, "there is no free space on the disk");
        }
        self.offers = 0;
        let has_others = core.configuration().voters().len() > 1;
        let is_due = self.resigned_at.is_none_or(|at| os::since(at) >= RESIGN_AGAIN_AFTER);
        if let Some(reason) = fault
            && core.is_leader()
            && has_others
            && is_due
            && !shared.rebuild.get().keeps_lead
        {
            self.resign(core, &reason);
        }
    }

    fn resign(&mut self, core: &mut Core, reason: &str) {
        log::error!("another node should lead: {reason}");
        self.resigned_at = Some(os::now());
        core.step_down();
    }

    /// Offers the leadership to each voter in turn, with backoff, when this leader is intact but
    /// should not accept writes.
    ///
    /// This node remains the leader until a voter takes over, because reads need a leader, the
    /// other nodes may have the same problem, and a successor may have to catch up first.
    fn offer_leadership(&mut self, core: &mut Core, reason: &str) {
        let pause = OFFER_AGAIN_AFTER * self.offers.min(OFFER_PAUSES_MAX);
        let is_due = self.resigned_at.is_none_or(|at| os::since(at) >= pause);
        if !core.is_leader() || !is_due {
            return;
        }
        let voters = core.configuration().voters().iter().filter(|id| **id != self.own_id);
        let live: Vec<NodeId> = voters.filter(|id| responds(core, id)).cloned().collect();
        let position = usize::try_from(self.offers).unwrap_or(0) % live.len().max(1);
        let Some(to) = live.get(position) else { return };
        self.resigned_at = Some(os::now());
        self.offers += 1;
        if core.transfer(to).is_ok() {
            log::warn!("{reason}: {to} is asked to lead");
        }
    }
}
