//! `--once`: sends a write with an idempotency key, and retries it until its outcome is known.
//!
//! The server runs a request with a given key only once, and answers a repeat with the first
//! result. A write whose response was lost can therefore be sent again, to any node.

use std::ffi::OsStr;
use std::io::{Cursor, Read as _};
use std::time::{Duration, Instant};

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use sha2::{Digest as _, Sha256};

use crate::client::command_line::values::read_duration;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::sender::parts::ResponseParts;
use crate::client::sender::results::{PartPosition, ResponseBody};
use crate::client::session::Session;
use crate::client::signals::interrupt;
use crate::client::temporary::spool::Spool;
use crate::common::util::advice::shell_word;
use crate::common::util::hex;
use crate::common::{duration, os};
use crate::engine::write::idempotency::is_key;

/// The first and the longest pause between two attempts. An election takes about a second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The minimum timeout of an attempt, so that a healthy cluster can answer even the last one.
const ATTEMPT_MIN: Duration = Duration::from_secs(5);

/// The HTTP status for a key that belongs to a different request, so that this one can never run.
const KEY_TAKEN: u16 = 422;

const KEY_APART: &str = "the word after --once is not taken as its key: write --once=KEY, or put \
                         --once just before the SQL";

#[derive(Clone, Debug, Default, clap::Args)]
pub(in crate::client) struct OnceOptions {
    /// Write exactly once, retrying until the outcome is known. A later run with the same KEY
    /// changes nothing, and prints the first result
    #[arg(long, value_name = "KEY", num_args = 0..=1, require_equals = true)]
    #[arg(value_parser = OsStringValueParser::new().try_map(|name| read_key(&name)))]
    #[expect(clippy::option_option, reason = "that is how clap gives an optional value")]
    once: Option<Option<String>>,
    /// With --once: how long to retry before printing the key and exiting with status 6
    #[arg(long, value_name = "DURATION", value_parser = read_duration, default_value = "1m")]
    #[arg(requires = "once")]
    once_for: Duration,
}

/// Parses the value of `--once`. A name that cannot be sent in the header is replaced by its hash.
fn read_key(name: &OsStr) -> Result<String, &'static str> {
    match name.to_str() {
        Some("") => Err("a key cannot be empty"),
        Some(key) if is_key(key) => Ok(key.to_owned()),
        _ => Ok(format!("sha256:{}", hex::encode(&Sha256::digest(name.as_encoded_bytes())))),
    }
}

impl OnceOptions {
    pub(in crate::client) fn is_on(&self) -> bool {
        self.once.is_some()
    }

    /// Refuses `--once KEY`, which would make KEY the SQL or a parameter.
    pub(in crate::client) fn check(
        &self,
        sql: Option<&str>,
        has_parameters: bool,
    ) -> Result<(), Failure> {
        let next = std::env::args_os().skip_while(|word| word != "--once").nth(1);
        let next = next.as_ref().and_then(|word| word.to_str());
        let is_sql = |word: &str| Some(word) == sql && word.contains(char::is_whitespace);
        if self.once == Some(None)
            && has_parameters
            && next.is_some_and(|word| !word.starts_with('-') && !is_sql(word))
        {
            return Err(Failure::usage(KEY_APART));
        }
        Ok(())
    }

    /// Appends advice on how to resolve an unknown outcome, unless the write had a key.
    pub(in crate::client) fn advise(&self, mut failure: Failure) -> Failure {
        if failure.status == Status::Unknown && !self.is_on() {
            failure.text += "; look with query --level strong, or write with --once";
        }
        failure
    }

    /// Sends a write for `db/execute` or `db/request`, with retries.
    pub(super) fn send(
        &self,
        session: &mut Session,
        target: &str,
        body: &Spool,
    ) -> Result<ResponseParts, Failure> {
        let key = self.once.clone().flatten().unwrap_or_else(os::random_name);
        let advice = format!("to settle it, repeat the command with --once={}", shell_word(&key));
        interrupt::set_progress_message(advice.clone());
        // Use a separate path, so that a server without idempotency keys refuses the request
        // instead of ignoring the header.
        let target = target.replacen("db/", "db/once/", 1);
        let headers = [("Idempotency-Key", format!("\"{key}\""))];
        let (began, mut is_unknown, mut failures) = (Instant::now(), false, 0);
        loop {
            let left = self.once_for.saturating_sub(began.elapsed()).max(ATTEMPT_MIN);
            let is_hurried = left < session.client.settings().timeout;
            let timeout_policy =
                if is_hurried { TimeoutPolicy::Within(left) } else { TimeoutPolicy::Configured };
            let call = ClientCall::post(&target, CallBody::SpooledJson(body), SideEffect::Some);
            let (failure, is_settled) =
                match attempt(session, call.with_headers(&headers).with_timeout(timeout_policy)) {
                    Ok(parts) => return Ok(parts),
                    Err(failed) => failed,
                };
            is_unknown = !is_settled && (is_unknown || failure.status == Status::Unknown);
            let left = self.once_for.saturating_sub(began.elapsed());
            if !is_unknown && (left.is_zero() || !failure.is_retryable()) {
                return Err(failure);
            } else if failure.is_killed() {
                let text =
                    format!("a repeat was killed, and an earlier attempt has no answer; {advice}");
                return Err(Failure::new(Status::Unknown, text));
            } else if left.is_zero() {
                let time = duration::print(self.once_for);
                let text = format!("the outcome is unknown after {time} ({failure}); {advice}");
                return Err(Failure::new(Status::Unknown, text));
            }
            session.client.next_node();
            std::thread::sleep(os::backoff(PAUSES.0, PAUSES.1, failures).min(left));
            failures += 1;
        }
    }
}

/// Sends the write once, and returns the whole response. On failure, the `bool` is true if the
/// failure proves that the earlier attempts were not applied either.
fn attempt(session: &mut Session, call: ClientCall<'_>) -> Result<ResponseParts, (Failure, bool)> {
    let effect = call.effect;
    let response = session.client.send(call).map_err(|failure| (failure, false))?;
    let is_settled = response.status == KEY_TAKEN;
    let is_repeat = response.header("idempotent-replayed").is_some();
    let whole = response.successful().and_then(|response| {
        let bytes = response.bytes()?;
        ResponseBody::from_part(bytes.clone(), effect, PartPosition::default()).results()?;
        Ok(bytes)
    });
    let mut bytes = Cursor::new(whole.map_err(|failure| (failure, is_settled))?);
    if is_repeat {
        session.terminal.remark("quorlite: this key has run before; here is its first result");
    }
    Ok(ResponseParts::new(Box::new(move |buffer| Ok(bytes.read(buffer)?)), effect))
}
