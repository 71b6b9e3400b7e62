//! Requests a revert from the leader, which plans it, rehearses it and applies it, so that the
//! client need not download the database.
//!
//! There are usually two requests: one for the preview and, after confirmation, one that applies
//! exactly what was shown. Each response is a line with a JSON `RevertReport`, which the file of
//! `--conflicts` may follow.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use serde_json::Value;

use super::dialogue::{AfterPreview, RevertDialogue};
use crate::client::connection::{
    self, CallBody, Client, ClientCall, ConnectionSettings, ServerResponse, SideEffect,
    TimeoutPolicy,
};
use crate::client::failure::{Failure, Status};
use crate::client::output::screen;
use crate::client::point_in_time::{ArchiveOptions, POLL_EVERY, WAIT_MAX};
use crate::client::restore::upload::LOAD_TIMEOUT;
use crate::client::session::Session;
use crate::client::terminal::Spinner;
use crate::common::os;
use crate::common::os::Worker;
use crate::recovery::revert::{RefusalKind, RevertReport, RevertStep};

/// How often the leader's progress is polled. A spinner also appears after this time.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

impl RevertDialogue {
    /// Requests the preview from the leader and then, if it is to be applied, the revert.
    pub(super) fn run_on_node(&mut self, session: &mut Session) -> Result<(), Failure> {
        // Skip the preview request if no decision depends on it. The response to the revert shows
        // what was applied.
        if self.next != AfterPreview::Apply {
            self.request_report(SideEffect::None, session)?;
            if self.report.refusal.is_some() || !self.confirm(session)? {
                return Ok(());
            }
        }
        self.request_report(SideEffect::Some, session)
    }

    /// Requests the preview or, with `SideEffect::Some`, the revert itself, and stores the report.
    /// Retries for a while if the leader's archive is behind.
    pub(super) fn request_report(
        &mut self,
        effect: SideEffect,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (route, doing) = match effect {
            SideEffect::None => ("db/archive/preview", "rehearsing"),
            SideEffect::Some => ("db/archive/revert", "reverting"),
        };
        let (route, deadline) =
            (connection::with_query(route, &self.parameters()), os::now() + WAIT_MAX);
        let mut settings = session.client.settings().clone();
        (settings.timeout, settings.terminal.is_quiet) = (PROGRESS_EVERY, true);
        let _waiting = show_steps(session.terminal.spinner(doing), settings);
        loop {
            let call = ClientCall::post(&route, CallBody::Json(b""), effect);
            let response =
                session.client.send(call.with_timeout(TimeoutPolicy::Transfer(LOAD_TIMEOUT)))?;
            self.receive(response.successful()?, effect)?;
            let is_behind = matches!(self.report.refusal, Some((RefusalKind::Behind, _)));
            if !is_behind || os::now() >= deadline {
                return Ok(());
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Reads the report, and the conflicts file that may follow it.
    fn receive(&mut self, mut response: ServerResponse, effect: SideEffect) -> Result<(), Failure> {
        let (mut body, mut line) = (BufReader::new(response.reader()), Vec::new());
        body.read_until(b'\n', &mut line).map_err(|error| connection::cut_short(effect, &error))?;
        self.report = read_report(&line, effect)?;
        let (Some(file), bytes @ 1..) = (&mut self.file, self.report.conflicts_bytes) else {
            return Ok(());
        };
        let lost = |failure: Failure| {
            format!("the revert is done, but its file is missing: {}", failure.text)
        };
        file.fill(&mut body, bytes).map_err(|failure| Failure::new(Status::Unknown, lost(failure)))
    }

    /// Whether the node has done nothing, for a reason that may not apply if the client reads the
    /// archive itself.
    pub(super) fn may_use_archive(&self, result: &Result<(), Failure>) -> bool {
        let is_unable = match (result, &self.report.refusal) {
            (Err(failure), _) => matches!(failure.status, Status::Refused | Status::NotReady),
            (Ok(()), Some((RefusalKind::OutOfReach | RefusalKind::Unavailable, _))) => true,
            (Ok(()), _) => false,
        };
        is_unable && self.printed.is_none()
    }

    /// Returns the query parameters of the request. `shown` is the checksum of the preview that the
    /// user has seen.
    fn parameters(&self) -> Vec<String> {
        let (options, RevertReport { target, shown, .. }) = (&self.options, &self.report);
        let flags = [
            ("report", true),
            ("no_archive", ArchiveOptions::is_in_environment()),
            ("force", self.whole_entry),
            ("conflicts", options.conflicts),
            ("whole_command", options.whole_command),
        ];
        let mut params =
            Vec::from_iter(target.map(|target| format!("entries={}", target.numbers())));
        params.extend(flags.iter().filter(|(_, is_on)| *is_on).map(|(name, _)| (*name).to_owned()));
        params.extend(options.resolutions.iter().map(|option| option.parameter().to_owned()));
        params.extend(
            target.and_then(|target| target.request).map(|number| format!("request={number}")),
        );
        params.extend((!shown.is_empty()).then(|| format!("shown={shown}")));
        params
    }
}

fn request_progress(client: &mut Client) -> Result<ServerResponse, Failure> {
    client.send(ClientCall::post(
        "db/archive/preview?progress",
        CallBody::Json(b""),
        SideEffect::None,
    ))
}

/// Starts a thread that owns the spinner and shows the leader's current step next to it.
fn show_steps(spinner: Spinner, settings: ConnectionSettings) -> Option<Worker> {
    let mut client = spinner.is_shown().then(|| Client::new(settings))?.ok()?;
    let worker = Worker::spawn("steps", Duration::MAX, move |sleeper| {
        while sleeper.sleep(PROGRESS_EVERY) {
            let answer =
                request_progress(&mut client).and_then(ServerResponse::json).unwrap_or_default();
            if let Ok(RevertStep { step }) = serde_json::from_value(answer)
                && !step.is_empty()
            {
                spinner.set_message(screen::message(&step));
            }
        }
    });
    worker.ok()
}

fn read_report(body: &[u8], effect: SideEffect) -> Result<RevertReport, Failure> {
    let read = || {
        let mut answer: Value = serde_json::from_slice(body).ok()?;
        let report: RevertReport = serde_json::from_value(answer.get_mut("report")?.take()).ok()?;
        let is_done = report.target.is_some()
            && (report.is_reverted || report.conflicts_bytes > 0) == (effect == SideEffect::Some);
        (is_done || report.refusal.is_some()).then_some(report)
    };
    read().ok_or_else(|| match effect {
        SideEffect::None => Failure::not_of_this_api(),
        SideEffect::Some => connection::unknown(&Failure::not_of_this_api().text),
    })
}
