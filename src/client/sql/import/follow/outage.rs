//! Waits between the retries of `import --follow`, and reports when an outage begins and ends.
//!
//! A request is retried for as long as the cluster has no leader or its disk is full. A missing
//! table or permission is waited out only after the first row has been stored, because at the start
//! it is a mistake in the command.

use std::time::Duration;

use crate::client::connection::{ClientCall, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::sql::import::pipe::Pipe;
use crate::client::terminal;
use crate::common::os;

/// The first and the longest pause between retries. With these values, rows are stored again within
/// a second of the end of an outage.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));

/// A node that does not answer a probe within this time is skipped for one attempt.
const PROBE_TIME: Duration = Duration::from_secs(1);

/// The maximum number of causes to report for one outage. There are few, unless a proxy words each
/// response differently.
const REPORTS_MAX: usize = 20;

/// The failed attempts at one request.
#[derive(Default)]
pub(super) struct Outage {
    failures: u32,
    /// Each cause is reported once, so that a long outage does not fill a log.
    reported: Vec<String>,
}

impl Outage {
    /// Reports `failure` if its cause is new, switches to the next node, and sleeps until the next
    /// attempt is due. Fails if a signal has left no time for another attempt.
    pub(super) fn wait(
        &mut self,
        session: &mut Session,
        pipe: &Pipe,
        failure: &Failure,
    ) -> Result<(), Failure> {
        pipe.state().is_in_outage = true;
        // The usual message for an unknown outcome asks the user to check, but here the next
        // attempt does that.
        let message =
            if failure.status == Status::Unknown { "an answer is missing" } else { &failure.text };
        let cause: String = message.chars().filter(|letter| !letter.is_ascii_digit()).collect();
        if !self.reported.contains(&cause) && self.reported.len() < REPORTS_MAX {
            self.reported.push(cause);
            terminal::print_error(format_args!("{message}; keeping the lines and trying again"));
        }
        choose_next_node(session);
        std::thread::sleep(os::backoff(PAUSES.0, PAUSES.1, self.failures));
        self.failures = self.failures.saturating_add(1);
        pipe.check_grace()
    }

    /// Ends the outage, and tells the user if any attempt had failed.
    pub(super) fn end(self, pipe: &Pipe) {
        pipe.state().is_in_outage = false;
        if self.failures > 0 {
            terminal::print_error("the import goes on");
        }
    }
}

/// Switches to the next node. That node may be the frozen leader that caused the failure, so a
/// read-only probe is sent first, which makes the client move on if the node does not answer.
fn choose_next_node(session: &mut Session) {
    session.client.next_node();
    if session.client.settings().nodes.len() > 1 {
        let probe = ClientCall { method: "OPTIONS", ..ClientCall::get("readyz") };
        session.client.send(probe.with_timeout(TimeoutPolicy::Within(PROBE_TIME))).ok();
    }
}

/// Repeats `attempt` until it succeeds or fails with an error that is not retryable.
pub(super) fn retry<T>(
    session: &mut Session,
    pipe: &Pipe,
    mut attempt: impl FnMut(&mut Session) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut outage = Outage::default();
    loop {
        match attempt(session) {
            Err(error) if error.is_retryable() => outage.wait(session, pipe, &error)?,
            result => {
                outage.end(pipe);
                return result;
            }
        }
    }
}
