//! Classifies a forwarded request that got no response, and decides whether to retry it.
//!
//! A request is retried only if it was certainly not executed. Client data depends on this logic,
//! so it is kept free of I/O.

/// The number of attempts if the request has no `retries` parameter. The second attempt covers a
/// recent change of leader.
const ATTEMPTS: u32 = 2;
/// The outcome of a request that got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Not executed, and the body can be sent again.
    Unsent,
    /// Not executed, because it was incomplete or rejected. The body cannot be sent again.
    Undone,
    /// The request may have been executed, may be executed later, or never.
    Unknown,
    /// Not executed, because the client did not send the whole body.
    CutByClient,
}

/// The facts known about a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AttemptFacts {
    /// The client's body could not be read.
    pub(super) has_client_failed: bool,
    /// The last byte of the request was handed to the kernel.
    pub(super) is_fully_sent: bool,
    /// The receiver rejected the request without executing it.
    pub(super) is_refused: bool,
    /// The body can be sent from its beginning again.
    pub(super) can_resend_body: bool,
}

impl AttemptFacts {
    pub(super) fn fate(self) -> Fate {
        // A partly sent request is never executed.
        let is_undone = self.is_refused || !self.is_fully_sent;
        if self.has_client_failed {
            Fate::CutByClient
        } else if !is_undone {
            Fate::Unknown
        } else if self.can_resend_body {
            Fate::Unsent
        } else {
            Fate::Undone
        }
    }
}

/// The retry budget of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryBudget {
    attempts_left: u32,
}

impl RetryBudget {
    pub(super) fn new(retries: u32) -> Self {
        Self { attempts_left: ATTEMPTS.saturating_add(retries) }
    }

    /// Counts a failed attempt and returns whether to retry.
    pub(super) fn allows_another(&mut self, fate: Fate) -> bool {
        self.attempts_left = self.attempts_left.saturating_sub(1);
        self.attempts_left > 0 && fate == Fate::Unsent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: AttemptFacts = AttemptFacts {
        has_client_failed: false,
        is_fully_sent: true,
        is_refused: false,
        can_resend_body: true,
    };

    #[test]
    fn fully_sent_request_is_never_retried() {
        assert_eq!(LOST.fate(), Fate::Unknown);
        assert!(!RetryBudget::new(9).allows_another(Fate::Unknown));
    }

    #[test]
    fn unexecuted_request_is_retried_if_its_body_can_be_resent() {
        let refused = AttemptFacts { is_refused: true, ..LOST };
        assert_eq!(refused.fate(), Fate::Unsent);
        assert_eq!(AttemptFacts { can_resend_body: false, ..refused }.fate(), Fate::Undone);
        let unsent = AttemptFacts { is_fully_sent: false, ..LOST };
        assert_eq!(unsent.fate(), Fate::Unsent);
        assert_eq!(AttemptFacts { has_client_failed: true, ..unsent }.fate(), Fate::CutByClient);
        for fate in [Fate::Undone, Fate::CutByClient] {
            assert!(!RetryBudget::new(9).allows_another(fate), "{fate:?}");
        }
    }

    #[test]
    fn retries_add_to_the_two_default_attempts() {
        for (retries, attempts) in [(0, 2), (3, 5)] {
            let mut budget = RetryBudget::new(retries);
            let more = (0..9).take_while(|_| budget.allows_another(Fate::Unsent)).count();
            assert_eq!(more + 1, attempts);
        }
    }
}
