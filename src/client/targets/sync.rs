//! Commands that wait for the backup targets (the configured destinations of scheduled backups):
//! `backups sync`, `backups accept`, and the wait of `backups add` for the first backups.
//!
//! All three send one long-running request to the leader, and repeat it if the leader changes. If
//! `add` ends through a timeout or a signal, it reports whether the cluster has stored the target.
//!
//! Before a sync, the members flush their queues of queued writes. A member may have lost queued
//! writes if, since the last sync, it has abandoned a batch (as in a failover) or crashed while its
//! queue was in use. Such a loss makes one sync fail. Queued writes with `wait` do not count.

use std::io::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use crate::client::answers::read;
use crate::client::connection::{
    CallBody, Client, ClientCall, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::{Failure, Status};
use crate::client::output::screen::message;
use crate::client::session::Session;
use crate::client::signals::interrupt;
use crate::client::terminal::{Spinner, warn};
use crate::common::duration;
use crate::common::util::advice::advice;
use crate::recovery::backup::{SyncAnswer, SyncProgress, SyncRequest, TargetOutcome};

const ROUTE: &str = "backups/sync";

/// Default time limit for the leader's work. A terabyte takes some hours over a slow link.
pub(crate) const WORK_MAX: Duration = Duration::from_hours(24);

/// How long to keep retrying while there is no leader. An election takes a few seconds.
const FAILOVER_MAX: Duration = Duration::from_secs(45);

/// The pause between two attempts, and between two progress requests.
const PAUSE: Duration = Duration::from_secs(1);

/// This and the next three messages describe the state that a failed or interrupted command leaves
/// behind.
const NOT_SYNCED: &str = "the targets may be missing acknowledged writes. The uploads are retried";

const NOT_ACCEPTED: &str = "no backup has been read back from that target";

const QUEUE_LOST: &str = "the targets are up to date, but the database may be missing queued \
    writes. Check them, and send the missing ones again. The next sync does not repeat this";

const NOT_READ: &str = "the cluster keeps the target and retries, but no backup has been read \
    back. Repeat the command to check it, or run:";

#[derive(Clone, Copy)]
pub(crate) struct SyncOptions {
    /// The value of `--timeout`. The default is `WORK_MAX`.
    pub(crate) timeout: Option<Duration>,
    pub(crate) as_json: bool,
}

impl SyncOptions {
    /// Waits until the targets have all acknowledged writes.
    pub(crate) fn sync(self, session: &mut Session) -> Result<(), Failure> {
        interrupt::set_progress_message(NOT_SYNCED.to_owned());
        self.run(&SyncRequest::default(), NOT_SYNCED, session, &mut |answer| answer)
    }

    /// Starts the backups at a new, emptied or swapped target, and reads the newest one back.
    pub(crate) fn accept(self, label: &str, session: &mut Session) -> Result<(), Failure> {
        interrupt::set_progress_message(NOT_ACCEPTED.to_owned());
        let request = SyncRequest { read_back: vec![label.to_owned()], accept: true };
        self.run(&request, NOT_ACCEPTED, session, &mut |answer| answer)
    }

    /// Waits until a backup has been read back from each of the newly added `targets`. `added` is
    /// the server's response to adding them.
    ///
    /// `announce` runs first, but only after the message for an interrupting signal has been set.
    pub(crate) fn read_back(
        self,
        added: &Value,
        targets: &[TargetOutcome],
        announce: impl FnOnce(&mut Session) -> Result<(), Failure>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let labels: Vec<_> = targets.iter().map(|target| target.label.clone()).collect();
        let label = if let [label] = &labels[..] { label.as_str() } else { "LABEL" };
        let remove = session
            .client
            .settings()
            .with_connection_options(advice!("quorlite backups remove {}", label));
        let aftermath = format!("{NOT_READ} {remove}");
        interrupt::set_progress_message(aftermath.clone());
        announce(session)?;
        let request = SyncRequest { read_back: labels, accept: false };
        self.run(&request, &aftermath, session, &mut |mut answer| {
            let mut report = added.clone();
            report["read_back"] = answer["targets"].take();
            report
        })
    }

    /// Sends the request and prints the outcome for each target. `aftermath` describes the state
    /// that a failure leaves behind. `to_json` converts the response into the `--json` output.
    fn run(
        self,
        request: &SyncRequest,
        aftermath: &str,
        session: &mut Session,
        to_json: &mut dyn FnMut(Value) -> Value,
    ) -> Result<(), Failure> {
        let (body, read_back) = (json!(request).to_string(), &request.read_back);
        let result = self.send_with_progress(&body, session).and_then(|answer| {
            let synced: SyncAnswer = read(&answer)?;
            synced.targets.first().ok_or_else(Failure::not_of_this_api)?;
            Ok((synced, answer))
        });
        let (SyncAnswer { targets, warnings, lost_queues }, answer) =
            result.map_err(|failure| {
                let is_complete = read_back.is_empty() && failure.status != Status::NotReady;
                if is_complete {
                    failure
                } else {
                    Failure::new(failure.status, format!("{failure}; {aftermath}"))
                }
            })?;

        let mut has_failed = false;
        for target in &targets {
            let [label, result] = [&target.label, &target.result].map(message);
            let backup = message(target.backup.as_deref().unwrap_or_default());
            if let Some(error) = target.error.as_ref().map(message) {
                has_failed = true;
                warn(format_args!("target {label}: {error}"));
            } else if !self.as_json && !session.terminal.is_quiet {
                let backup =
                    if read_back.is_empty() { String::new() } else { format!(", {backup}") };
                writeln!(session.output, "target {label}: {result}{backup}")?;
            }
        }
        warnings.iter().for_each(warn);
        warn_of_targets(&targets);
        let has_lost = !lost_queues.is_empty();
        if self.as_json {
            writeln!(session.output, "{}", to_json(answer))?;
        }
        session.output.flush()?;
        let reason = has_failed.then_some(aftermath).or(has_lost.then_some(QUEUE_LOST));
        reason.map_or(Ok(()), |reason| Err(Failure::refused(reason)))
    }

    /// Like `send`, but a second thread polls the progress and shows it in the spinner.
    fn send_with_progress(self, body: &str, session: &mut Session) -> Result<Value, Failure> {
        let spinner = &session.terminal.spinner("backing up");
        let mut settings = session.client.settings().clone();
        (settings.timeout, settings.terminal.is_quiet) = (PAUSE, true);
        thread::scope(|scope| {
            let (_stop_on_drop, ended) = bounded::<()>(0);
            if spinner.is_shown() {
                let mut client = Client::new(settings)?;
                scope.spawn(move || {
                    while ended.recv_timeout(PAUSE).is_err_and(|error| error.is_timeout()) {
                        show_progress(&mut client, spinner);
                    }
                });
            }
            self.send(body, &mut session.client)
        })
    }

    /// Sends the request, and repeats it when the leader changes.
    fn send(self, body: &str, client: &mut Client) -> Result<Value, Failure> {
        let (began, time_max) = (Instant::now(), self.timeout.unwrap_or(WORK_MAX));
        let mut failing_since = None;
        loop {
            let (sent_at, remaining) = (Instant::now(), time_max.saturating_sub(began.elapsed()));
            let call = ClientCall::post(ROUTE, CallBody::Json(body.as_bytes()), SideEffect::None);
            let answer =
                client.send(call.with_timeout(TimeoutPolicy::Within(remaining.max(PAUSE))));
            let failure = match answer.and_then(parse_report) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if began.elapsed() >= time_max {
                let time = duration::print(time_max);
                return Err(Failure::not_ready(format!("not done after {time} ({failure})")));
            }
            // A request that ran this long must have reached a leader, so restart the timer.
            failing_since.take_if(|_| sent_at.elapsed() > FAILOVER_MAX);
            let is_over = failing_since.get_or_insert_with(Instant::now).elapsed() > FAILOVER_MAX;
            if failure.status != Status::NotReady || is_over {
                return Err(failure);
            }
            thread::sleep(PAUSE);
        }
    }
}

/// Parses the JSON report about the targets, even if some of them have failed.
pub(crate) fn parse_report(mut response: ServerResponse) -> Result<Value, Failure> {
    // With status 424, the body reports which target has failed.
    if response.status == 424 {
        response.status = 200;
    }
    response.json()
}

/// Prints the warnings of the targets that have not failed.
pub(crate) fn warn_of_targets(targets: &[TargetOutcome]) {
    for target in targets.iter().filter(|target| target.error.is_none()) {
        if let Some(warning) = &target.warning {
            warn(format_args!("target {}: {}", message(&target.label), message(warning)));
        }
    }
}

/// Fetches the progress of the transfers, and shows the first one in the spinner.
fn show_progress(client: &mut Client, spinner: &Spinner) {
    let Ok(SyncProgress { transfers }) = client.fetch(ROUTE).and_then(|json| read(&json)) else {
        return;
    };
    spinner.set_message(match transfers.first() {
        Some(first) => format!("{} {}", message(&first.step), HumanBytes(first.bytes)),
        None => "backing up".to_owned(),
    });
}
