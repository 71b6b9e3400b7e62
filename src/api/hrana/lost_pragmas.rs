//! Remembers the Hrana clients whose `PRAGMA foreign_keys=OFF` was lost because their session
//! closed.
//!
//! libSQL's clients may close their session after every statement. Such a pragma cannot be refused,
//! because every migration tool sends it before it rebuilds a table. Nor can it apply to later
//! sessions, which may belong to another program. Those sessions keep enforcing foreign keys, but a
//! cascade might then delete rows that the tool intends to keep. For a short time, a statement from
//! the same kind of client therefore fails if it has such a foreign key action.
//!
//! Two kinds of statement run without foreign keys instead, with a warning: those in a script, and
//! a DELETE without WHERE. This is a guess, which is wrong if another program of the same kind has
//! sent them. It remains because released programs rely on it, and no reliable information is
//! available to replace it:
//!
//! * Python's `libsql` discards every error of `executescript()`, so a refusal would leave a script
//!   half executed.
//! * A refusal stops drizzle-seed, which empties all tables. A cascade would lose the child rows of
//!   a tool that empties a table in order to fill it again.
//! * The JavaScript client alternates between sockets, so the socket does not identify a program.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::common::os;

/// How long a lost pragma is remembered. A migration sends its statements in quick succession, and
/// one that never re-enables foreign keys must not block an application's deletes for long.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The number of clients remembered. Few programs run a migration at the same time.
const CLIENTS_MAX: usize = 32;

/// A longer `User-Agent` is truncated, so that the list stays small.
const AGENT_CHARACTERS_MAX: usize = 100;

/// Identifies a program by its user and `User-Agent`. The request's address is of no use, because
/// any node may have forwarded the request.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ClientKind {
    user: Option<String>,
    agent: String,
}

impl ClientKind {
    pub(super) fn new(user: Option<String>, agent: &str) -> Self {
        Self { user, agent: agent.chars().take(AGENT_CHARACTERS_MAX).collect() }
    }
}

/// The clients that have recently lost the pragma, newest first.
#[derive(Default)]
pub(in crate::api) struct LostPragmas(Mutex<VecDeque<(ClientKind, Instant)>>);

impl LostPragmas {
    /// Records an unused `PRAGMA foreign_keys=OFF` of this client or, if `is_on`, forgets the
    /// client.
    pub(super) fn record(&self, client: &ClientKind, is_on: bool) {
        let mut all = os::lock(&self.0);
        all.retain(|(other, _)| other != client);
        if !is_on {
            all.truncate(CLIENTS_MAX - 1);
            all.push_front((client.clone(), os::now()));
        }
    }

    /// Whether this client has lost the pragma within `KEPT_FOR`, and so may believe that foreign
    /// keys are off.
    pub(super) fn expects_keys_off(&self, client: &ClientKind) -> bool {
        os::lock(&self.0).iter().any(|(other, at)| other == client && os::since(*at) < KEPT_FOR)
    }
}
