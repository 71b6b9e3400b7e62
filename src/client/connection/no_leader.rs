//! Explains the error "leader not found".
//!
//! The server cannot add the cause to this message, because the text comes from rqlite and HTTP
//! clients match on it. Instead, the client queries the node's `/readyz` once, just before it
//! prints the error.

use std::time::Duration;

use super::{Client, ClientCall, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::common::util::advice::advice;
use crate::common::util::error_code::NO_LEADER;

/// The timeout of the `/readyz` request. The node probes the other voters for up to a second, but a
/// frozen node must not delay the error for long.
const DIAGNOSIS_WAIT_MAX: Duration = Duration::from_secs(3);

/// How each line of `/readyz` begins.
const CHECK_PREFIX: &str = "[+]";

/// The last line of `/readyz` if the node knows no more specific cause.
const NO_KNOWN_CAUSE: &str = "leader does not exist";

impl Client {
    /// Returns the cause and a suggested command, if the failure is due to a missing leader.
    pub(in crate::client) fn explain_no_leader(&self, failure: &Failure) -> Option<String> {
        if !matches!(failure.status, Status::NotReady | Status::Unknown)
            || !failure.text.contains(NO_LEADER)
        {
            return None;
        }
        let doctor = self.settings().with_connection_options(advice!("quorlite doctor"));
        let wait = self.settings().with_connection_options(advice!("quorlite ready --wait 1m"));
        Some(match self.fetch_readiness() {
            Some((200, _)) => {
                format!("The node knows a leader again. If this happens often, run: {doctor}")
            }
            Some((_, check)) if check == NO_KNOWN_CAUSE => format!(
                "The voters are electing a leader, or the node has not joined a cluster yet. To \
                 wait for that, run: {wait}"
            ),
            Some((_, check)) => {
                format!("Cause: {check}\nFor the state of each member, run: {doctor}")
            }
            None => {
                // The likely reason is that this user may not see the state of the cluster.
                let admin = self.settings().user.is_some().then(|| advice!("-u ADMIN"));
                let doctor = advice!("quorlite doctor")
                    .and([self.settings().cluster_options.clone()])
                    .and(admin);
                format!(
                    "Either a majority of the voters is unreachable, or an election is running. To \
                     find out, run: {doctor}"
                )
            }
        })
    }

    /// Returns the HTTP status of `/readyz` and its last line, or `None` if the request fails or
    /// the response has another format.
    fn fetch_readiness(&self) -> Option<(u16, String)> {
        let wait = TimeoutPolicy::Within(DIAGNOSIS_WAIT_MAX.min(self.settings().timeout));
        let mut client = Self::new(self.settings_from_node()).ok()?;
        client.pin_node();
        let response =
            client.send_with_retries(ClientCall::get("readyz").with_timeout(wait)).ok()?;
        let status = response.status;
        let report = String::from_utf8(response.bytes().ok()?).ok()?;
        Some((status, report.lines().last()?.strip_prefix(CHECK_PREFIX)?.to_owned()))
    }
}
