//! Remembers who has lost a `PRAGMA foreign_keys=OFF` with its session.
//!
//! Such a pragma cannot be refused, because each tool sends it before it rebuilds a table. Nor can
//! it hold for later sessions, which may be those of another program. They keep enforcing foreign
//! keys, but a cascade might then delete rows that the tool means to keep. For a short time, a
//! statement with such an action therefore fails.
//!
//! Two kinds of statement run without foreign keys instead, with a warning: those of a script, and
//! a DELETE without WHERE. This is a guess, and it is wrong if another program of the same kind has
//! sent them. It stays because released programs rely on it, and no fact can replace it:
//!
//! * Python's `libsql` discards every error of `executescript()`, so a refusal runs half a script.
//! * A refusal stops drizzle-seed, which empties all tables. A cascade would lose the child rows of
//!   a tool that empties a table to fill it again.
//! * JavaScript's client alternates between sockets, so the socket does not identify a program.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::os;

/// A script sends its statements at once. One that never turns the keys on again must not keep an
/// application from deleting for long.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Few programs run a migration at the same time.
const CLIENTS_MAX: usize = 32;

/// Longer names of programs are cut, so that the list stays small.
const AGENT_CHARACTERS_MAX: usize = 100;

/// A request's address says nothing, because any node may have forwarded it.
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

/// The newest comes first.
#[derive(Default)]
pub(in crate::api) struct LostPragmas(Mutex<VecDeque<(ClientKind, Instant)>>);

impl LostPragmas {
    /// Notes a `PRAGMA foreign_keys` that is ON, or that its session has not used.
    pub(super) fn note(&self, client: &ClientKind, is_on: bool) {
        let mut all = os::lock(&self.0);
        all.retain(|(other, _)| other != client);
        if !is_on {
            all.truncate(CLIENTS_MAX - 1);
            all.push_front((client.clone(), os::now()));
        }
    }

    pub(super) fn expects_keys_off(&self, client: &ClientKind) -> bool {
        os::lock(&self.0).iter().any(|(other, at)| other == client && os::since(*at) < KEPT_FOR)
    }
}
