//! Waits between the attempts of `--follow`, and says when an outage begins and ends.
//!
//! Lines wait while there is no leader or the disk is full. They wait for a missing table or
//! permission only after the first stored row.

use std::time::Duration;

use crate::client::connection::{ClientCall, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::sql::import::pipe::Pipe;
use crate::client::terminal;
use crate::os;

/// The first and the longest pause. Rows then flow within a second of an outage's end.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));

/// A node that takes longer to show that it runs is passed over for one attempt.
const PROBE_TIME: Duration = Duration::from_secs(1);

/// Causes that one outage reports. Few exist, unless a proxy words each answer differently.
const REPORTS_MAX: usize = 20;

/// The failed attempts at one request.
#[derive(Default)]
pub(super) struct Outage {
    failures: u32,
    /// Each cause is reported once, so that a long outage does not fill a log.
    reported: Vec<String>,
}

impl Outage {
    /// Returns when the next attempt is due. Fails if a signal leaves no time for it.
    pub(super) fn wait(
        &mut self,
        session: &mut Session,
        pipe: &Pipe,
        why: &Failure,
    ) -> Result<(), Failure> {
        pipe.state().is_in_outage = true;
        // The usual text asks the user to look, which the next attempt does.
        let why = if why.status == Status::Unknown { "an answer is missing" } else { &why.text };
        let cause: String = why.chars().filter(|letter| !letter.is_ascii_digit()).collect();
        if !self.reported.contains(&cause) && self.reported.len() < REPORTS_MAX {
            self.reported.push(cause);
            terminal::print_error(format_args!("{why}; keeping the lines and trying again"));
        }
        choose_next_node(session);
        std::thread::sleep(os::backoff(PAUSES.0, PAUSES.1, self.failures));
        self.failures = self.failures.saturating_add(1);
        pipe.check_grace()
    }

    pub(super) fn end(self, pipe: &Pipe) {
        pipe.state().is_in_outage = false;
        if self.failures > 0 {
            terminal::print_error("the import goes on");
        }
    }
}

/// The next node may be the frozen leader that has caused the failure. A read passes it over.
fn choose_next_node(session: &mut Session) {
    session.client.next_node();
    if session.client.settings().nodes.len() > 1 {
        let probe = ClientCall { method: "OPTIONS", ..ClientCall::get("readyz") };
        session.client.send(probe.with_timeout(TimeoutPolicy::Within(PROBE_TIME))).ok();
    }
}

/// Repeats `attempt` until it succeeds or is refused.
pub(super) fn outlast<T>(
    session: &mut Session,
    pipe: &Pipe,
    mut attempt: impl FnMut(&mut Session) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut outage = Outage::default();
    loop {
        match attempt(session) {
            Err(why) if why.is_retryable() => outage.wait(session, pipe, &why)?,
            answer => {
                outage.end(pipe);
                return answer;
            }
        }
    }
}
