//! The `watch` command, which prints the result of a query again whenever it changes.
//!
//! It uses long polling: each request carries the ETag of the last result, and the server responds
//! when the result differs or the wait is over. The server needs no other state, so any node can
//! answer the next request, and the command survives restarts and leader changes.

use std::io::Write as _;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::level::ReadLevelOptions;
use super::parameters::ParameterOptions;
use super::printing::{self, PrintOptions};
use super::{query, source};
use crate::client::command_line::values::read_duration;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::output::{Printer, RowStyle};
use crate::client::sender::results::{PartPosition, ResponseBody, Results, Rows};
use crate::client::sender::{CODES, InputStatement, SqlBatch};
use crate::client::session::Session;
use crate::client::signals::interrupt;
use crate::common::duration;

/// How long the server may hold one request. Proxies commonly give up after a minute of silence.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How long after `--timeout` the last response may still arrive.
const GRACE: Duration = Duration::from_secs(5);

/// The minimum time between the start of a request that returned nothing new and the next request.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The minimum time between two results.
const RESULT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Help text below the options.
const DETAILS: &str = "\
The result is printed immediately, and again after each change. Changes in quick succession may be
combined, and an empty result may appear as an empty line. After the first result, watch keeps
running across restarts and leader changes.

Exits with status 0 when --once or --until is satisfied, and 10 if --timeout expires first.

  quorlite watch -f json 'SELECT name, value FROM settings'
  quorlite watch -f tsv --no-headers 'SELECT address, name FROM hosts' \\
      --exec 'cat > /run/hosts && systemctl reload dnsmasq'
  quorlite watch --until 'SELECT count(*) = 0 FROM jobs' --timeout 10m
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
#[command(group = clap::ArgGroup::new("printed").multiple(true).requires("sql").args([
    "format", "headers", "no_headers", "null", "table", "no_formulas", "timings",
]))]
pub(in crate::client) struct WatchCommand {
    /// The statement; - reads it from standard input
    #[arg(required_unless_present = "until")]
    sql: Option<String>,
    /// Wait for one change, print only the changed result, and exit
    #[arg(long, conflicts_with = "until")]
    once: bool,
    /// Exit once this query or expression is true
    #[arg(long, value_name = "SQL")]
    until: Option<String>,
    /// Pipe each result to this shell command; if it fails, exit with status 1
    #[arg(long, value_name = "COMMAND", requires = "sql")]
    exec: Option<String>,
    /// Stop waiting after this long
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    parameters: ParameterOptions,
    #[command(flatten)]
    levels: ReadLevelOptions,
    #[command(flatten)]
    printing: PrintOptions,
}

/// A long-polling request, which is repeated with the ETag of its last result.
pub(in crate::client) struct WatchRequest {
    target: String,
    body: Vec<u8>,
    /// The ETag of the last result.
    tag: Option<String>,
}

impl WatchCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let mut style = self.printing.style(session)?;
        if self.exec.is_some() {
            (style.is_terminal, style.has_colours) = (false, false);
        }
        let (mut request, count) = self.request()?;
        let began = Instant::now();
        let left =
            || self.timeout.map_or(Duration::MAX, |time| time.saturating_sub(began.elapsed()));
        let (mut shown, mut is_failing) = (None, false);
        loop {
            let (sent_at, is_first) = (Instant::now(), request.tag.is_none());
            let response = request.poll_rows(session, left());
            let was_failing = std::mem::replace(&mut is_failing, response.is_err());
            let is_new = matches!(response, Ok(Some(_)));
            match response {
                Ok(None) => {}
                Ok(Some(received)) => {
                    let results = received.results_of(count)?;
                    if self.show(session, &style, &results, &mut shown)? {
                        return Ok(());
                    }
                }
                Err(failure) => {
                    if is_first || !failure.is_retryable() || left() <= POLL_INTERVAL_MIN {
                        return Err(failure);
                    }
                    if !was_failing {
                        session.terminal.remark(format_args!("quorlite: {failure}; still trying"));
                    }
                    session.client.next_node();
                }
            }
            // Pause even after a new result, because a query such as `SELECT random()` has a new
            // result every time.
            let pause = if is_new { RESULT_INTERVAL_MIN } else { POLL_INTERVAL_MIN };
            sleep(pause.saturating_sub(sent_at.elapsed()).min(left()));
            if left().is_zero() {
                return self.time_out();
            }
        }
    }

    /// Returns the request, and the number of its statements. The condition of `--until`, if any,
    /// is the last statement.
    fn request(&self) -> Result<(WatchRequest, usize), Failure> {
        let mut url_parameters = vec!["transaction".to_owned()];
        url_parameters.extend(self.levels.parameters()?);
        self.printing.add_to(&mut url_parameters);
        url_parameters.extend(self.parameters.url_parameter());
        let mut batch = match &self.sql {
            Some(sql) => query::batch(Some(sql), &self.parameters)?,
            None => SqlBatch::default(),
        };
        if let Some(until) = &self.until {
            let [InputStatement { sql: condition, .. }] = &source::statements(Some(until))?[..]
            else {
                return Err(Failure::usage("--until takes one statement"));
            };
            ParameterOptions::default().check(condition)?;
            // The newline before the closing parenthesis ends any trailing `--` comment.
            let condition = condition.trim_end().trim_end_matches(';');
            batch.push(&format!("SELECT ({condition}\n) IS TRUE AS met"), "", 1);
        }
        let (target, count) = (format!("db/query?{}", url_parameters.join("&")), batch.len());
        Ok((WatchRequest::new(target, batch.into_body()), count))
    }

    /// Prints the rows unless they equal those in `shown`, and updates `shown`. Returns whether
    /// `--until` or `--once` is satisfied.
    fn show(
        &self,
        session: &mut Session,
        style: &RowStyle,
        results: &Results<'_>,
        shown: &mut Option<String>,
    ) -> Result<bool, Failure> {
        let mut all: Vec<_> = results.rows().collect();
        let is_true = |rows: &Rows<'_>| rows.values.iter().flatten().any(|cell| cell.get() == "1");
        let is_met = self.until.is_some() && all.pop().is_some_and(is_true);
        // Compare the rows themselves, because the ETag also changes when only the condition does.
        let now = all.iter().map(|rows| format!("{:?}{:?}", rows.columns, rows.values)).collect();
        let before = shown.replace(now);
        let is_due = before != *shown && (before.is_some() || !self.once);
        if is_due && !all.is_empty() {
            self.deliver(session, style, &all)?;
        }
        Ok(is_met || self.once && is_due)
    }

    /// Prints the rows, or passes them to the command of `--exec`.
    fn deliver(
        &self,
        session: &mut Session,
        style: &RowStyle,
        all: &[&Rows<'_>],
    ) -> Result<(), Failure> {
        let mut text = Vec::new();
        for rows in all {
            let mut printer = Printer::default();
            printer.write(&mut text, style, rows)?;
            printing::report_loss_and_timing(session, &mut printer, rows);
        }
        let Some(command) = &self.exec else {
            // Some formats print nothing for an empty result. Print an empty line then, so that a
            // reader learns that the rows are gone.
            session.output.write_all(if text.is_empty() { b"\n" } else { &text })?;
            return Ok(session.output.flush()?);
        };
        let ran = interrupt::run_command(Command::new("/bin/sh").args(["-c", command]), &text);
        let status = ran.map_err(|error| Failure::local("cannot run /bin/sh", &error))?;
        if !status.success() {
            return Err(Failure::refused(format!("the command of --exec has failed ({status})")));
        }
        Ok(())
    }

    /// Returns the outcome after `--timeout`: a failure if `--until` or `--once` is still unmet,
    /// and success otherwise.
    fn time_out(&self) -> Result<(), Failure> {
        let what = match &self.until {
            Some(_) => "the condition has not become true",
            None if self.once => "the result has not changed",
            None => return Ok(()),
        };
        let time = duration::print(self.timeout.unwrap_or_default());
        Err(Failure::new(Status::Unchanged, format!("{what} within {time} (--timeout)")))
    }
}

impl WatchRequest {
    /// `target` must already have a query parameter, because more are appended with `&`.
    pub(in crate::client) fn new(target: String, body: Vec<u8>) -> Self {
        Self { target, body, tag: None }
    }

    /// Sends the request once, and waits no longer than `left` for a change. Returns the result if
    /// it is new, and `None` otherwise.
    pub(in crate::client) fn poll(
        &mut self,
        session: &mut Session,
        left: Duration,
    ) -> Result<Option<ResponseBody>, Failure> {
        let wait = left.min(WAIT_MAX);
        let time = wait.saturating_add(session.client.settings().timeout);
        let time = time.min(left.saturating_add(GRACE));
        let headers: Vec<_> = self.tag.iter().map(|tag| ("If-None-Match", tag.clone())).collect();
        let timeout_policy = TimeoutPolicy::WhileAlive(time);
        let target = format!("{}&{CODES}&watch={}ns", self.target, wait.as_nanos());
        let call = ClientCall::post(&target, CallBody::Json(&self.body), SideEffect::None);
        let response =
            session.client.send(call.with_headers(&headers).with_timeout(timeout_policy))?;
        let is_gateway_error = matches!(response.status, 502 | 504);
        let response = match response.successful() {
            Ok(response) => response,
            Err(failure) if is_gateway_error => return Err(Failure::unreachable(failure.text)),
            // A statement's error arrives with an HTTP error status, but is returned as a result.
            Err(failure) => {
                let bytes = failure.text.clone().into_bytes();
                let body =
                    ResponseBody::from_part(bytes, SideEffect::None, PartPosition::default());
                let has_error = body.results().is_ok_and(|results| results.error().is_some());
                return if has_error { Ok(Some(body)) } else { Err(failure) };
            }
        };
        if response.status == 304 {
            return Ok(None);
        }
        let Some(tag) = response.header("etag").map(str::to_owned) else {
            return Err(Failure::refused(
                "this server cannot wait for a change: repeat \"quorlite query\" instead",
            ));
        };
        let received = ResponseBody::from_success(response, SideEffect::None)?;
        let is_new = self.tag.replace(tag) != self.tag;
        Ok(is_new.then_some(received))
    }

    /// Like `poll`, but returns a statement's error as a failure.
    fn poll_rows(
        &mut self,
        session: &mut Session,
        left: Duration,
    ) -> Result<Option<ResponseBody>, Failure> {
        let Some(body) = self.poll(session, left)? else { return Ok(None) };
        if let Some((_, error)) = body.results()?.error() {
            return Err(Failure::refused(printing::hinted(error)));
        }
        Ok(Some(body))
    }
}
