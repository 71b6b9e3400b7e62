//! Requests to a target's backup thread: to take a backup, or to look up the newest one.
//!
//! The lookup is for `/readyz`. The backup thread does it, so a target that hangs cannot hold a
//! probe. Nothing is asked of a target unless somebody probes.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::order::Report;
use super::run::Runner;
use crate::os::{self, lock};

/// Shortest pause between two lookups. Each is a request or a command.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// How long a probe waits for the lookup. Probes often time out after a second. A later result is
/// there for the next probe.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Why the newest backup does not count.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Doubt {
    /// The target answers, and has no such backup or another file of this name.
    #[error("the newest copy, {0}, was removed or changed")]
    Lost(String),
    /// The target fails with this message.
    #[error("the newest copy cannot be seen: {0}")]
    Unseen(String),
}

#[derive(Debug)]
pub(super) struct Watch {
    ask: Sender<Sender<()>>,
    /// The backup thread drops each message when the lookup is done.
    pub(super) asked: Receiver<Sender<()>>,
    asked_at: Mutex<Option<Instant>>,
    /// Requests for a backup, each with the channel for its report.
    pub(super) order: Sender<Sender<Report>>,
    pub(super) ordered: Receiver<Sender<Report>>,
}

impl Default for Watch {
    fn default() -> Self {
        let (ask, asked) = bounded(1);
        let (order, ordered) = unbounded();
        Self { ask, asked, asked_at: Mutex::default(), order, ordered }
    }
}

impl Watch {
    /// Asks for a lookup, unless one was asked for just now.
    pub(super) fn ask(&self) -> Option<Lookup> {
        let mut asked_at = lock(&self.asked_at);
        if asked_at.is_some_and(|at| os::since(at) < POLL_EVERY) {
            return None;
        }
        *asked_at = Some(os::now());
        let (running, done) = bounded(0);
        self.ask.try_send(running).ok().map(|()| done)
    }
}

/// A lookup that was asked for. The channel closes when it is done.
pub(super) type Lookup = Receiver<()>;

/// Waits briefly for these lookups.
pub(super) fn wait(lookups: Vec<Lookup>) {
    let deadline = Instant::now() + WAIT_MAX;
    for done in lookups {
        done.recv_deadline(deadline).ok();
    }
}

impl Runner {
    /// Looks for the newest backup at the target, and records the result in the status.
    pub(super) fn check_newest(&mut self) {
        let Some(newest) = self.board.newest() else { return };
        let checked = self.target.place.check().map_err(Into::into);
        let doubt = match checked.and_then(|()| self.is_stored(&newest)) {
            Ok(true) => None,
            Ok(false) => Some(Doubt::Lost(newest.name)),
            Err(why) => Some(Doubt::Unseen(why.to_string())),
        };
        if let Some(doubt @ Doubt::Lost(_)) = &doubt {
            if self.board.lost().is_none() {
                log::warn!("{doubt}");
            }
            // All files may be gone, or the target may only look empty.
            self.board.archive(|log| log.needs_index_check = true);
        }
        self.board.with(|it| it.doubt = doubt);
    }
}
