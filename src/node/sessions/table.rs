//! Stores idle sessions on the leader between their requests.
//!
//! A session is the state of one client connection, such as its open transaction. Each request
//! takes its session out of the table and puts it back under a new key, so a key works only once.
//! When the table is full, the session that has been idle longest is evicted, unless it has a write
//! transaction.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::session::Session;
use super::write_lease::SessionLimits;
use crate::common::memory::{self, Reservation};
use crate::common::os;
use crate::node::shared::SharedValue;
use crate::replication::raft::Term;

/// Limit on the memory of all idle sessions, unless the memory budget allows less.
const BYTES_MAX: u64 = 128 << 20;

/// Limit on idle sessions with a snapshot or temporary objects. Each keeps up to three files open.
const CONNECTIONS_MAX: usize = 128;

/// A session up to this size is not charged to the memory pool, whose lock is slow with hundreds of
/// clients.
const UNCHARGED_BYTES: u64 = 4 << 10;

/// How long a session with a snapshot may stay idle while disk space is low, because the snapshot
/// keeps the WAL from shrinking.
const SHORT_OF_DISK_IDLE_MAX: Duration = Duration::from_secs(5);

/// Identifies an idle session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionKey {
    number: u64,
    /// A random value that keeps other clients from guessing the key.
    secret: u128,
}

#[derive(Default)]
pub(in crate::node) struct Sessions {
    pub(in crate::node) limits: SharedValue<SessionLimits>,
    table: Mutex<SessionTable>,
}

#[derive(Default)]
struct SessionTable {
    /// The sessions by the number in their key, so that the first has been idle longest.
    waiting: BTreeMap<u64, IdleSession>,
    last_number: u64,
    bytes: u64,
    /// The number of sessions that keep files open.
    connections: usize,
}

struct IdleSession {
    session: Session,
    secret: u128,
    user: Option<String>,
    /// The Raft term in which the session was stored. The session is valid only in that term.
    term: Term,
    since: Instant,
    bytes: u64,
    /// Charges the session to the memory pool until it is dropped.
    _held: Option<Reservation>,
}

impl Sessions {
    /// Stores a session and returns its new key. Evicts other idle sessions if the table is full.
    pub(in crate::node) fn put(
        &self,
        session: Session,
        user: Option<&str>,
        term: Term,
    ) -> SessionKey {
        let mut secret = [0; 16];
        os::fill_random(&mut secret);
        let (secret, bytes) = (u128::from_le_bytes(secret), session.bytes());
        let _held = (bytes > UNCHARGED_BYTES).then(|| memory::work().record(bytes));
        let bytes_max = BYTES_MAX.min(memory::shares().work.common / 2);
        let mut table = os::lock(&self.table);
        table.bytes += bytes;
        table.connections += usize::from(session.has_connection());
        let mut evicted = Vec::new();
        while table.bytes > bytes_max || table.connections > CONNECTIONS_MAX {
            let is_full = table.bytes > bytes_max;
            let helps =
                |session: &Session| !session.is_writing() && (is_full || session.has_connection());
            let oldest = table.waiting.iter().find(|(_, waiting)| helps(&waiting.session));
            let Some(number) = oldest.map(|(number, _)| *number) else { break };
            evicted.extend(table.remove(number));
        }
        table.last_number += 1;
        let (number, user, since) = (table.last_number, user.map(str::to_owned), os::now());
        table
            .waiting
            .insert(number, IdleSession { session, secret, user, term, since, bytes, _held });
        // Unlock before `evicted` is dropped, because closing connections is slow.
        drop(table);
        SessionKey { number, secret }
    }

    pub(in crate::node) fn take(
        &self,
        key: SessionKey,
        user: Option<&str>,
        term: Term,
    ) -> Option<Session> {
        let mut table = os::lock(&self.table);
        let is_match =
            |idle: &&IdleSession| idle.secret == key.secret && idle.user.as_deref() == user;
        table.waiting.get(&key.number).filter(is_match)?;
        let waiting = table.remove(key.number)?;
        drop(table);
        (waiting.term == term).then_some(waiting.session)
    }

    /// Drops the sessions that have expired. `term` is `None` unless this node leads.
    pub(in crate::node) fn sweep(&self, term: Option<Term>, is_short_of_disk: bool) {
        self.drop_killed();
        let idle_max = self.limits.get().idle_max.unwrap_or(Duration::MAX);
        self.drop_all(&|waiting| {
            let idle = os::since(waiting.since);
            let blocks_wal = is_short_of_disk && idle >= SHORT_OF_DISK_IDLE_MAX;
            Some(waiting.term) != term
                || idle >= idle_max
                || waiting.session.reader().is_some_and(|view| blocks_wal || view.is_aborted())
        });
    }

    /// Drops the transactions whose last request came through the node `forwarder`. Returns how
    /// many there were.
    pub(in crate::node) fn end_forwarded(&self, forwarder: u64) -> usize {
        self.drop_all(&|idle| {
            idle.session.forwarder == Some(forwarder) && !idle.session.is_autocommit()
        })
    }

    fn drop_all(&self, is_over: &dyn Fn(&IdleSession) -> bool) -> usize {
        let mut table = os::lock(&self.table);
        let over = table.waiting.iter().filter(|(_, waiting)| is_over(waiting));
        let over: Vec<u64> = over.map(|(number, _)| *number).collect();
        let over: Vec<IdleSession> =
            over.into_iter().filter_map(|number| table.remove(number)).collect();
        drop(table);
        over.len()
    }

    /// Releases the snapshots and the write lease of killed transactions. The sessions remain, so
    /// that their clients receive the reason.
    pub(in crate::node) fn drop_killed(&self) {
        let SessionTable { waiting, connections, .. } = &mut *os::lock(&self.table);
        for IdleSession { session, .. } in
            waiting.values_mut().filter(|idle| idle.session.is_open())
        {
            let had_connection = session.has_connection();
            session.notice_kill();
            *connections -= usize::from(had_connection && !session.has_connection());
            if !session.is_open() {
                session.permit = None;
            }
        }
    }

    /// Returns the number of idle sessions, and their memory in bytes.
    pub(in crate::node) fn size(&self) -> (usize, u64) {
        let table = os::lock(&self.table);
        (table.waiting.len(), table.bytes)
    }
}

impl SessionTable {
    fn remove(&mut self, number: u64) -> Option<IdleSession> {
        let waiting = self.waiting.remove(&number)?;
        self.bytes -= waiting.bytes;
        self.connections -= usize::from(waiting.session.has_connection());
        Some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::session::SessionContext;

    fn session(bytes: usize) -> Session {
        let mut session = Session::new(SessionContext::default());
        session.texts.insert(0, "x".repeat(bytes));
        session
    }

    #[test]
    fn a_key_works_once_for_its_user_in_its_term() {
        let sessions = Sessions::default();
        let key = sessions.put(session(1), Some("ann"), 3);
        assert!(sessions.take(SessionKey { secret: !key.secret, ..key }, Some("ann"), 3).is_none());
        assert!(sessions.take(key, Some("bob"), 3).is_none());
        assert!(sessions.take(key, Some("ann"), 3).is_some());
        assert!(sessions.take(key, Some("ann"), 3).is_none());
        assert!(sessions.take(sessions.put(session(1), None, 3), None, 4).is_none());
        sessions.put(session(1), None, 3);
        sessions.sweep(Some(3), true);
        assert_eq!(sessions.size().0, 1);
        sessions.sweep(None, false);
        assert_eq!(sessions.size(), (0, 0));
    }

    #[test]
    fn the_longest_idle_session_is_evicted() {
        let sessions = Sessions::default();
        let keys = [(); 3].map(|()| sessions.put(session(50 << 20), None, 1));
        assert_eq!(keys.map(|key| sessions.take(key, None, 1).is_some()), [false, true, true]);
    }
}
