//! The state of a running node's takeover or rejoin.

use std::sync::{Mutex, OnceLock};
use std::time::Instant;

use crate::node::cluster::membership::Member;
use crate::node::directory::StartError;
use crate::node::settings::Settings;

/// An error says why an order was dropped. The node then starts as it was.
pub(crate) type Outcome = Result<(), StartError>;

/// What the process around a node knows and can do.
pub(crate) struct Process {
    /// Makes it stop the node and start again.
    pub(crate) restart: Box<dyn Fn() + Send + Sync>,
    /// Says why such a start would fail.
    pub(crate) obstacle: fn() -> Option<String>,
    /// Those flags for a leader's duties that it was started without.
    pub(crate) lacking_flags: Vec<&'static str>,
    /// The outcome of the order that this start has carried out.
    pub(crate) outcome: Option<Outcome>,
}

/// What a running node keeps for `takeover`.
pub(in crate::node) struct Desk {
    pub(super) settings: Settings,
    pub(super) own: Member,
    /// A node inside another program has none.
    pub(in crate::node) process: OnceLock<Process>,
    pub(super) is_ordered: Mutex<bool>,
    /// When the members that a takeover left out were last asked.
    pub(super) asked_former_at: Mutex<Option<Instant>>,
    /// The Raft address of a node that has said that it has taken over.
    pub(super) told: Mutex<Option<String>>,
}

impl Desk {
    pub(in crate::node) fn new(settings: Settings, own: Member) -> Self {
        let (is_ordered, asked_former_at, told) = Default::default();
        Self { settings, own, process: OnceLock::new(), is_ordered, asked_former_at, told }
    }
}
