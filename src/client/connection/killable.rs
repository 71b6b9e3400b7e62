//! Adds Ctrl-C handling and timeout diagnosis to requests.
//!
//! The cluster lists database requests as running work (`quorlite ps`), and can kill them.
//! `Client::send` registers each such request with `client::cancel`, so that Ctrl-C kills it. If a
//! write times out, `send` asks the cluster what is blocking writes, and adds that to the error.

use std::sync::Arc;
use std::time::Duration;

use super::client::{Client, NO_ANSWER};
use super::request::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use super::response::ServerResponse;
use super::settings::ConnectionSettings;
use crate::client::failure::{Failure, Status};
use crate::client::signals::cancel::{self, CANCEL_WAIT_MAX, KillReply};
use crate::common::util::error_code::ErrorCode;

/// The timeout for asking what has blocked a write. A frozen member delays the answer by two
/// seconds.
const BLOCKER_WAIT_MAX: Duration = Duration::from_secs(3);

impl Client {
    /// Like [`Self::send_with_retries`], but Ctrl-C kills the request, and the error for a
    /// timed-out write includes the cause.
    ///
    /// A killed request is returned as `Err`, so that no caller mistakes its HTTP status for a
    /// reason to retry.
    pub(in crate::client) fn send(
        &mut self,
        call: ClientCall<'_>,
    ) -> Result<ServerResponse, Failure> {
        if call.uses_database() {
            let settings = self.settings_from_node();
            cancel::begin_request(Arc::new(move |tag| kill(settings.clone(), tag)));
        }
        match self.send_with_retries(call) {
            Ok(response) if response.error_code() == Some(ErrorCode::Killed) => {
                cancel::renew_tag();
                response.successful()
            }
            Err(mut failure)
                if failure.status == Status::Unknown && failure.text.contains(NO_ANSWER) =>
            {
                failure.text.extend(self.blocker().map(|sentence| format!("; {sentence}")));
                Err(failure)
            }
            other => other,
        }
    }

    /// Returns the settings for a second, quiet client that starts with the node in use.
    pub(super) fn settings_from_node(&self) -> ConnectionSettings {
        let mut settings = self.settings().clone();
        let position = settings.nodes.iter().position(|node| node == self.node());
        settings.nodes.rotate_left(position.unwrap_or(0));
        settings.terminal.is_quiet = true;
        settings
    }

    /// Asks the cluster for a sentence that describes what is blocking writes, if anything is.
    fn blocker(&self) -> Option<String> {
        let wait = TimeoutPolicy::Within(BLOCKER_WAIT_MAX.min(self.settings().timeout));
        let mut client = Self::new(self.settings_from_node()).ok()?;
        let list =
            client.send_with_retries(ClientCall::get("ps").with_timeout(wait)).ok()?.json().ok()?;
        Some(self.settings().aim_sentence(list["in_the_way"].as_str()?))
    }
}

/// Asks the cluster, over a new connection, to kill the work with this tag.
fn kill(settings: ConnectionSettings, tag: &str) -> KillReply {
    let (target, wait) = (format!("kill?tag={tag}"), TimeoutPolicy::Within(CANCEL_WAIT_MAX));
    let call = ClientCall::post(&target, CallBody::Empty, SideEffect::None).with_timeout(wait);
    match Client::new(settings)
        .and_then(|mut client| client.send_with_retries(call))
        .map(|reply| reply.status)
    {
        Ok(200) => KillReply::Killed,
        Ok(409 | 410 | 503) => KillReply::Missed,
        Ok(_) | Err(_) => KillReply::Failed,
    }
}
