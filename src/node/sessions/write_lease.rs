//! Decides when an open transaction loses the write lease, its exclusive right to write.
//!
//! Only one transaction can write at a time, so a slow or absent client would block all other
//! writes. The writer thread therefore checks the limits here between the transaction's statements.
//!
//! A running statement is never interrupted by these limits, and a COMMIT that follows it
//! immediately is still accepted. Otherwise a long migration could never succeed concurrently with
//! other writes.

use std::time::{Duration, Instant};

use crate::common::duration;

/// How long a transaction that has blocked others for too long may take to send its COMMIT.
const COMMIT_GRACE: Duration = Duration::from_secs(1);

/// The time limits of sessions. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionLimits {
    /// The longest pause between two requests of a session that the leader stores.
    pub(crate) idle_max: Option<Duration>,
    /// The longest pause in a write transaction while another write is waiting.
    pub(crate) blocking_idle_max: Option<Duration>,
    /// How long other writes may wait for one transaction.
    pub(crate) blocking_max: Option<Duration>,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            idle_max: Some(Duration::from_mins(10)),
            blocking_idle_max: Some(Duration::from_secs(5)),
            blocking_max: Some(Duration::from_secs(20)),
        }
    }
}

/// The limit that a transaction has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::node) enum LeaseExpiry {
    #[error("it was idle for {} (-tx-idle-timeout)", duration::print(*.0))]
    Idle(Duration),
    #[error(
        "it was idle for {} while another write waited (-tx-blocking-idle-timeout)",
        duration::print(*.0)
    )]
    BlockingIdle(Duration),
    #[error("other writes have waited for it for {} (-tx-blocking-timeout)", duration::print(*.0))]
    Blocking(Duration),
}

/// What the transaction does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum NextStatement {
    /// The client has not sent anything.
    Nothing,
    Statement,
    /// The transaction commits or rolls back.
    End,
}

/// The timers of the transaction that holds the write lease.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct WriteLease {
    /// When the transaction's client received its last response.
    answered_at: Instant,
    /// The time since which another write has been waiting.
    blocks_since: Option<Instant>,
}

impl WriteLease {
    pub(in crate::node) fn new(now: Instant) -> Self {
        Self { answered_at: now, blocks_since: None }
    }

    pub(in crate::node) fn record_answer(&mut self, now: Instant) {
        self.answered_at = now;
    }

    pub(in crate::node) fn record_waiters(&mut self, has_waiters: bool, now: Instant) {
        self.blocks_since = has_waiters.then(|| self.blocks_since.unwrap_or(now));
    }

    /// Returns the limit that the transaction has exceeded at `now`, if any.
    pub(in crate::node) fn expiry(
        &self,
        limits: &SessionLimits,
        next: NextStatement,
        now: Instant,
    ) -> Option<LeaseExpiry> {
        let since = |then: Instant| now.saturating_duration_since(then);
        let beyond = |limit: Option<Duration>, time| limit.filter(|limit| time >= *limit);
        let idle =
            if next == NextStatement::Nothing { since(self.answered_at) } else { Duration::ZERO };
        if let Some(limit) = beyond(limits.idle_max, idle) {
            return Some(LeaseExpiry::Idle(limit));
        }
        // The other limits apply only while another write waits.
        let blocking = since(self.blocks_since?);
        if let Some(limit) = beyond(limits.blocking_idle_max, idle.min(blocking)) {
            return Some(LeaseExpiry::BlockingIdle(limit));
        }
        match next {
            NextStatement::End => None,
            NextStatement::Nothing if idle < COMMIT_GRACE => None,
            NextStatement::Nothing | NextStatement::Statement => {
                beyond(limits.blocking_max, blocking).map(LeaseExpiry::Blocking)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates the default limits at `now`, with all times in seconds.
    fn expiry(
        answered: u64,
        waits: Option<u64>,
        next: NextStatement,
        now: u64,
    ) -> Option<LeaseExpiry> {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let lease = WriteLease { answered_at: at(answered), blocks_since: waits.map(at) };
        lease.expiry(&SessionLimits::default(), next, at(now))
    }

    #[test]
    fn an_idle_transaction_ends_sooner_if_a_write_waits() {
        assert_eq!(expiry(0, None, NextStatement::Nothing, 599), None);
        assert!(matches!(expiry(0, None, NextStatement::Nothing, 600), Some(LeaseExpiry::Idle(_))));
        assert_eq!(expiry(0, Some(100), NextStatement::Nothing, 104), None);
        assert!(matches!(
            expiry(0, Some(100), NextStatement::Nothing, 105),
            Some(LeaseExpiry::BlockingIdle(_))
        ));
        assert_eq!(expiry(0, Some(100), NextStatement::Statement, 105), None);
    }

    #[test]
    fn a_busy_transaction_that_blocks_others_may_only_end() {
        assert_eq!(expiry(19, Some(0), NextStatement::Statement, 19), None);
        assert!(matches!(
            expiry(20, Some(0), NextStatement::Statement, 20),
            Some(LeaseExpiry::Blocking(_))
        ));
        assert_eq!(expiry(300, Some(0), NextStatement::Nothing, 300), None);
        assert_eq!(expiry(300, Some(0), NextStatement::End, 300), None);
        assert!(matches!(
            expiry(300, Some(0), NextStatement::Nothing, 301),
            Some(LeaseExpiry::Blocking(_))
        ));
    }
}
