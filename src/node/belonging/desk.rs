//! What a running node keeps in memory about where it belongs.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use super::files;
use crate::node::cluster::identity::IdentityFile;
use crate::node::directory::StartError;
use crate::node::joining::calls::{Caller, Doorstep};
use crate::node::settings::Settings;
use crate::os;

/// An error says why an order was dropped. The node then starts as it was.
pub(crate) type Outcome = Result<(), StartError>;

/// What the process around a node knows and can do.
pub(crate) struct Process {
    /// Makes it stop the node and start again.
    pub(crate) restart: Box<dyn Fn() + Send + Sync>,
    /// Tells its supervisor why the node no longer serves.
    pub(crate) report: fn(&str),
    /// Says why such a start would fail.
    pub(crate) obstacle: fn() -> Option<String>,
    /// Those flags for a leader's duties that it was started without.
    pub(crate) lacking_flags: Vec<&'static str>,
    /// The outcome of the order that this start has carried out.
    pub(crate) outcome: Option<Outcome>,
}

/// What a running node keeps for this module.
pub(in crate::node) struct Desk {
    pub(in crate::node) settings: Settings,
    pub(in crate::node) doorstep: Doorstep,
    pub(in crate::node) caller: Arc<dyn Caller + Send>,
    /// A node inside another program has none.
    pub(super) process: OnceLock<Process>,
    pub(super) is_ordered: Mutex<bool>,
    /// The Raft address of a node that has said that it has taken over.
    pub(super) told: Mutex<Option<String>>,
    /// The node that had called this one as its member before the start, and the time of the start.
    pub(super) claimed_before: Option<(String, Instant)>,
}

impl Desk {
    pub(in crate::node) fn new(
        settings: Settings,
        identity: IdentityFile,
        caller: Arc<dyn Caller + Send>,
    ) -> Self {
        let doorstep = Doorstep::new(settings.own_member(&identity), identity);
        let (process, is_ordered, told) = Default::default();
        let claimed_before = files::take_claim(&settings.directory).map(|id| (id, os::now()));
        Self { settings, doorstep, caller, process, is_ordered, told, claimed_before }
    }
}
