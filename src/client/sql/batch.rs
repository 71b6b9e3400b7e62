//! One request of SQL: its statements with their line numbers, its key and its read level.
//!
//! `--once`: sends a write with a key, and repeats it until its outcome is known.

use std::io::{self, Cursor, Read as _};
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use crate::api::query_file;
use crate::client::connection::{Body, Call, Effect, Patience, with_query};
use crate::client::failure::{Failure, Status};
use crate::client::interrupt;
use crate::client::local::Local;
use crate::client::parts::Parts;
use crate::client::results::{Place, Received};
use crate::client::session::Session;
use crate::client::values::{name_of, read_duration};
use crate::db::once::{KEY_RULE, is_key};
use crate::{duration, os};

/// The stack of a query of a file: as much as a main thread has, because SQLite recurses.
const STACK_BYTES: usize = 8 << 20;

/// The first and the longest pause between two attempts. An election takes about a second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The key belongs to another request, so this one can never be done.
const KEY_TAKEN: u16 = 422;

const NO_KEYS: &str = "--once needs Quorlite 0.4.0 or later, on the node and on its leader; \
                       nothing was done";

const KEY_APART: &str = "the word after --once is not taken as its key: write --once=KEY, or put \
                         --once just before the SQL";

/// Builds a request body such as `[["SELECT 1"],["SELECT ?",2]]`.
#[derive(Debug, Default)]
pub(super) struct Batch {
    body: Vec<u8>,
    /// The line of each statement in its file.
    lines: Vec<u64>,
}

impl Batch {
    /// Adds a statement; `parameters` is JSON that follows it, each value with a comma before it.
    pub(super) fn push(&mut self, sql: &str, parameters: &str, line: u64) {
        self.body.push(if self.lines.is_empty() { b'[' } else { b',' });
        self.body.push(b'[');
        serde_json::to_writer(&mut self.body, sql).expect("a Vec takes everything");
        self.body.extend_from_slice(parameters.as_bytes());
        self.body.push(b']');
        self.lines.push(line);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Number of statements.
    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns the line of the statement at index `place`, or of the last one if out of range.
    pub(super) fn line(&self, place: usize) -> u64 {
        self.lines.get(place).or(self.lines.last()).copied().unwrap_or(1)
    }

    pub(super) fn into_body(mut self) -> Vec<u8> {
        self.body.push(b']');
        self.body
    }

    /// Sends the batch to `path`. Line numbers stay available.
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        effect: Effect,
    ) -> Result<Received, Failure> {
        self.body.push(b']');
        let answer = session.client.post(&with_query(path, parameters), &self.body, effect)?;
        Received::of(answer, effect)
    }

    /// Like `send`, for results of any length.
    pub(super) fn stream(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        effect: Effect,
    ) -> Result<Parts, Failure> {
        self.body.push(b']');
        let target = with_query(path, parameters);
        let call = Call::post(&target, Body::Json(&self.body), effect).waiting(Patience::Printing);
        Ok(Parts::of_success(session.client.send(call)?.successful()?, effect))
    }

    /// Like `stream`, for a write that may have a key.
    pub(super) fn write(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        once: &Once,
    ) -> Result<Parts, Failure> {
        if !once.is_on() {
            return self.stream(session, path, parameters, Effect::Some);
        }
        self.body.push(b']');
        once.send(session, &with_query(path, parameters), &self.body)
    }

    /// Like `stream`, but a thread runs the batch as queries of a file.
    pub(super) fn query(&mut self, file: &Local, parameters: &[String]) -> Result<Parts, Failure> {
        self.body.push(b']');
        let (path, query, body) = (file.path.clone(), parameters.join("&"), self.body.clone());
        let failed = |error: io::Error| Failure::local("cannot run the query", &error);
        let (mut reader, mut writer) = io::pipe().map_err(failed)?;
        let run = move || query_file(&path, &query, &body, &mut writer);
        let mut thread = Some(os::spawn_with_stack("query", STACK_BYTES, run).map_err(failed)?);
        let name = file.name.clone();
        let source = move |buffer: &mut [u8]| {
            let count = reader.read(buffer).map_err(failed)?;
            let Some(ended) = thread.take_if(|_| count == 0) else { return Ok(count) };
            let ran = ended.join().unwrap_or_else(|panic| resume_unwind(panic));
            ran.map(|()| 0).map_err(|why| Failure::bad_file(format!("{name}: {why}")))
        };
        Ok(Parts::new(Box::new(source), Effect::None))
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct Once {
    /// Write exactly once: repeat until the outcome is known. A later run with the same KEY changes
    /// nothing, and prints the first result
    #[arg(long, value_name = "KEY", num_args = 0..=1, require_equals = true, value_parser = read_key)]
    #[expect(clippy::option_option, reason = "that is how clap gives an optional value")]
    once: Option<Option<String>>,
    /// With --once: how long to repeat, before the status is 6 and the key is printed
    #[arg(long, value_name = "DURATION", value_parser = read_duration, default_value = "1m")]
    #[arg(requires = "once")]
    once_for: Duration,
}

fn read_key(text: &str) -> Result<String, &'static str> {
    is_key(text).then(|| text.to_owned()).ok_or(KEY_RULE)
}

/// The last attempt gets this long, so that a healthy cluster can answer it.
const ATTEMPT_MIN: Duration = Duration::from_secs(5);

impl Once {
    pub(super) fn is_on(&self) -> bool {
        self.once.is_some()
    }

    /// Refuses `--once KEY`, which would make KEY the SQL or a parameter.
    pub(super) fn check(&self, sql: Option<&str>, has_parameters: bool) -> Result<(), Failure> {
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

    /// Names the look that settles an unknown outcome, unless the write has a key.
    pub(super) fn advise(&self, mut failure: Failure) -> Failure {
        if failure.status == Status::Unknown && !self.is_on() {
            failure.text += "; look with query --level strong, or write with --once";
        }
        failure
    }

    /// Sends a write for `db/execute` or `db/request`.
    pub(super) fn send(
        &self,
        session: &mut Session,
        target: &str,
        body: &[u8],
    ) -> Result<Parts, Failure> {
        let key = self.once.clone().flatten().unwrap_or_else(os::random_name);
        let advice = format!("to settle it, repeat the command with --once={key}");
        interrupt::note_written(advice.clone());
        // A server without keys knows no such path, and so cannot ignore the header.
        let target = target.replacen("db/", "db/once/", 1);
        let headers = [("Idempotency-Key", format!("\"{key}\""))];
        let (began, mut is_in_doubt, mut failures) = (Instant::now(), false, 0);
        loop {
            let left = self.once_for.saturating_sub(began.elapsed()).max(ATTEMPT_MIN);
            let is_hurried = left < session.client.settings().timeout;
            let patience = if is_hurried { Patience::Within(left) } else { Patience::Whole };
            let call = Call::post(&target, Body::Json(body), Effect::Some);
            let (failure, is_settled) =
                match attempt(session, call.with(&headers).waiting(patience)) {
                    Ok(parts) => return Ok(parts),
                    Err(failed) => failed,
                };
            is_in_doubt = !is_settled && (is_in_doubt || failure.status == Status::Unknown);
            let left = self.once_for.saturating_sub(began.elapsed());
            if !is_in_doubt && (left.is_zero() || !failure.may_pass()) {
                return Err(failure);
            } else if left.is_zero() {
                let time = duration::print(self.once_for);
                let text = format!("the outcome is unknown after {time} ({failure}); {advice}");
                return Err(Failure::new(Status::Unknown, text));
            }
            session.client.move_on();
            std::thread::sleep(os::backoff(PAUSES.0, PAUSES.1, failures).min(left));
            failures += 1;
        }
    }
}

/// Returns the whole answer, or the failure and whether it settles the earlier attempts too.
fn attempt(session: &mut Session, call: Call<'_>) -> Result<Parts, (Failure, bool)> {
    let effect = call.effect;
    let answer = session.client.send(call).map_err(|failure| (failure, false))?;
    if answer.lacks_route() {
        return Err((Failure::refused(NO_KEYS), false));
    }
    let is_settled = answer.status == KEY_TAKEN;
    let is_repeat = answer.header("idempotent-replayed").is_some();
    let whole = answer.successful().and_then(|answer| {
        let bytes = answer.bytes()?;
        Received::of_part(bytes.clone(), effect, Place::default()).results()?;
        Ok(bytes)
    });
    let mut bytes = Cursor::new(whole.map_err(|failure| (failure, is_settled))?);
    if is_repeat {
        session.terminal.remark("quorlite: this key has run before; here is its first result");
    }
    Ok(Parts::new(Box::new(move |buffer| Ok(bytes.read(buffer)?)), effect))
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Levels {
    /// The read consistency level [default: weak; none on a read replica]
    #[arg(long, value_name = "LEVEL")]
    level: Option<Level>,
    /// With --level none: how old the data may be
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    freshness: Option<Duration>,
    /// With --freshness: count the age from when the leader took the write
    #[arg(long, requires = "freshness")]
    freshness_strict: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::client) enum Level {
    /// Read this node's data, which may be stale
    None,
    /// Read from the node that believes it is the leader
    #[default]
    Weak,
    /// Read the newest data, confirmed by a majority
    Linearizable,
    /// Read the newest data, through the Raft log
    Strong,
}

impl Levels {
    /// Validates the options and returns their query parameters.
    pub(super) fn parameters(&self) -> Result<Vec<String>, Failure> {
        let Some(level) = self.level else {
            return match self.freshness {
                None => Ok(Vec::new()),
                Some(_) => Err(Failure::usage("--freshness needs --level none")),
            };
        };
        let name = name_of(&level);
        let mut parameters = vec![format!("level={name}")];
        if let Some(age) = self.freshness {
            if level != Level::None {
                return Err(Failure::usage(format!(
                    "--freshness is for reads of level none: those of level {name} are never older"
                )));
            }
            parameters.push(format!("freshness={}ns", age.as_nanos()));
        }
        parameters.extend(self.freshness_strict.then(|| "freshness_strict".to_owned()));
        Ok(parameters)
    }
}
