//! The state of a running node's takeover or rejoin.

use std::sync::{Mutex, OnceLock};
use std::time::Instant;

use crate::node::cluster::membership::Member;
use crate::node::directory::StartError;
use crate::node::settings::Settings;

/// An error says why an order was dropped. The node then starts as it was.
pub(crate) type Outcome = Result<(), StartError>;

pub(in crate::node) type Restart = Box<dyn Fn() + Send + Sync>;

/// What a running node keeps for `takeover`.
pub(in crate::node) struct Desk {
    pub(super) settings: Settings,
    pub(super) own: Member,
    /// The way to start again, and the outcome of the order that this start has carried out.
    pub(super) process: OnceLock<(Restart, Option<Outcome>)>,
    pub(super) is_ordered: Mutex<bool>,
    /// When the members that a takeover left out were last asked.
    pub(super) asked_former_at: Mutex<Option<Instant>>,
}

impl Desk {
    pub(in crate::node) fn new(settings: Settings, own: Member) -> Self {
        let (is_ordered, asked_former_at) = Default::default();
        Self { settings, own, process: OnceLock::new(), is_ordered, asked_former_at }
    }

    /// The way to stop the process's node and start again. A library's node has none.
    pub(in crate::node) fn restart(&self) -> Option<&Restart> {
        self.process.get().map(|(restart, _)| restart)
    }
}
