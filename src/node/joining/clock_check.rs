//! The `clocks` thread, which periodically asks the peers for their time.
//!
//! `node::clocks` evaluates the answers. A node whose clock is wrong avoids becoming the leader.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde_json::Value;

use super::calls::JoinHost as _;
use super::neighbours::Neighbours;
use crate::node::clocks::{self, SkewReading};
use crate::node::identity::facts::{PeerAnswers, ask_all};

impl Neighbours {
    /// Compares the local clock with the peers' clocks until the node stops.
    pub(super) fn compare_clocks(&self, stop: &Receiver<()>) {
        let mut is_logged = false;
        let mut last: Option<(SkewReading, Vec<String>)> = None;
        let mut wait = Duration::ZERO;
        while stop.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
            let mut peers = self.membership().members;
            peers.remove(&self.join_state().own().id);
            if last
                .as_ref()
                .is_some_and(|(reading, ids)| reading.is_current() && peers.keys().eq(ids))
            {
                continue;
            }
            last = None;
            // The round trip is negligible compared with the allowed skew.
            let questions = peers.values().map(|peer| (peer.raft_address.as_str(), Value::Null));
            let answers = ask_all(questions.collect(), &*self.handle.monitor().caller);
            let is_compared = !answers.is_empty();
            // The only voter keeps leading without its peers, so it accepts its own clock unless
            // the last comparison showed it to be wrong.
            let is_only_voter = !peers.values().any(|peer| peer.is_voter || peer.is_joining);
            let is_wrong = !peers.is_empty() && self.shared.is_clock_wrong();
            if is_compared || (is_only_voter && !is_wrong) {
                let reading = self.read_clocks(&answers);
                let fault = reading.fault();
                if !is_logged && let Some(fault) = &fault {
                    log::error!("{fault}: correct the clock; this node avoids leading until then");
                }
                is_logged = fault.is_some();
                self.shared.clock.set(Some(reading));
                let is_complete = is_compared && answers.len() == peers.len();
                last = is_complete.then(|| (reading, peers.into_keys().collect()));
            }
            // A node without answers checks again soon, because that costs a single node nothing,
            // and peers may join.
            wait = if is_compared { clocks::COMPARE_EVERY } else { clocks::FIRST_COMPARE_EVERY };
        }
    }

    fn read_clocks(&self, answers: &PeerAnswers) -> SkewReading {
        let times: Vec<i64> = answers.iter().filter_map(|(_, info)| info.time).collect();
        let stamped = self.shared.writer.disk().applied_unix_milliseconds;
        SkewReading::new(clocks::local_time(), &times, stamped)
    }
}
