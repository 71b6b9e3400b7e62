//! Streams a file to the server and interprets the response.
//!
//! A server applies a whole file or nothing, so a partial upload changes nothing. If the response
//! to a complete upload is lost, the outcome is reported as unknown and the file is not resent.

use std::cell::RefCell;
use std::io::{self, Read as _};
use std::rc::Rc;
use std::time::Duration;

use super::source::Source;
use crate::client::connection::{Answer, Body, Call, Effect, Opened, Patience};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::terminal::Terminal;
use crate::error_code::ErrorCode;
use crate::streams;

/// Longest time a server may check a file and replicate it to a quorum: a terabyte at the pace of
/// a slow disk takes some hours.
pub(super) const WORK_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// An upload that was answered.
pub(in crate::client) struct Sent {
    pub(in crate::client) answer: Answer,
    /// Bytes sent.
    pub(super) bytes: u64,
}

/// Uploads `source` to `target` and fails on an error status.
pub(in crate::client) fn send(
    session: &mut Session,
    target: &str,
    source: &Source,
) -> Result<Sent, Failure> {
    accepted(transfer(session, target, source, b"")?, source)
}

/// Fails if the server refused the upload of `source`.
pub(super) fn accepted(sent: Sent, source: &Source) -> Result<Sent, Failure> {
    let answer = judge(sent.answer).map_err(|failure| explain(failure, source))?;
    // The server accepts an empty body as empty SQL, but it suggests a broken pipeline.
    if sent.bytes == 0 {
        return Err(explain(Failure::bad_file("it is empty, nothing was changed"), source));
    }
    Ok(Sent { answer, ..sent })
}

/// Uploads `source` followed by `tail`. The caller must check the response status.
pub(in crate::client) fn transfer(
    session: &mut Session,
    target: &str,
    source: &Source,
    tail: &[u8],
) -> Result<Sent, Failure> {
    let Session { client, terminal, .. } = session;
    let tally = Rc::<RefCell<Tally>>::default();
    let mut open = || {
        let (reader, length) = source.open()?;
        let length = length.map(|length| length + tail.len() as u64);
        let whole = Box::new(reader.chain(io::Cursor::new(tail.to_vec())));
        tally.take();
        Ok(watched((whole, length), Rc::clone(&tally), *terminal))
    };
    let call = Call::post(target, Body::Stream(&mut open), Effect::Some);
    let sent = client.send(call.waiting(Patience::Moving(WORK_MAX)));
    let Tally { bytes, broken } = tally.take();
    // A partial upload was not applied, whatever the response says.
    if let Some(error) = broken {
        let what = format!("cannot read {}, nothing was changed", source.name);
        return Err(Failure::local(what, &error));
    }
    let answer = sent.map_err(|failure| explain(failure, source))?;
    Ok(Sent { answer, bytes })
}

/// Adds to a failure what it means for the database.
pub(super) fn explain(failure: Failure, source: &Source) -> Failure {
    let (status, text) = (failure.status, failure.text);
    let text = match status {
        Status::BadFile => format!("{}: {text}", source.name),
        Status::Unreachable => format!("{text}; nothing was changed"),
        Status::Unknown => format!("{text}; compare it with \"quorlite restore --dry-run\""),
        _ => text,
    };
    Failure::new(status, text)
}

/// Tells a bad file from other refusals.
fn judge(answer: Answer) -> Result<Answer, Failure> {
    let code = answer.status;
    let error_code = answer.error_code();
    let is_from_node = answer.header("x-rqlite-version").is_some();
    answer.successful().map_err(|failure| {
        match (code, failure.text.as_str()) {
            // The file is sound, and a node with more memory takes it.
            (413, _) if failure.code(error_code) == Some(ErrorCode::MemoryLimit) => failure,
            (413, text) if !is_from_node => Failure::refused(format!(
                "a proxy in front of the node refuses an upload of this size ({text}); nothing was \
                 changed. Raise its limit (in nginx: client_max_body_size), or connect to the node \
                 directly"
            )),
            (400 | 413 | 415 | 422, _) if failure.status == Status::Refused => {
                Failure::bad_file(failure.text)
            }
            // `/boot` returns these for a very short file and on a cluster.
            (503, "EOF") => Failure::bad_file("the file is too short for a database"),
            (503, "not single-node") => {
                Failure::refused("not single-node: on a cluster use \"quorlite restore\"")
            }
            _ => failure,
        }
    })
}

/// How the reading of an upload went.
#[derive(Default)]
struct Tally {
    bytes: u64,
    /// A local read error, to distinguish it from a network error.
    broken: Option<io::Error>,
}

/// Makes a body show a progress bar, then a spinner while the server works.
fn watched((mut reader, length): Opened, tally: Rc<RefCell<Tally>>, terminal: Terminal) -> Opened {
    let (mut progress, mut waiting) = (Some(terminal.progress("sending", length)), None);
    let body = streams::from_fn(move |buffer| {
        let Tally { bytes, broken } = &mut *tally.borrow_mut();
        let count = reader.read(buffer).map_err(|error| streams::set_aside(error, broken))?;
        if count == 0 && !buffer.is_empty() && length > Some(*bytes) {
            let short = io::Error::new(io::ErrorKind::UnexpectedEof, "it has become shorter");
            return Err(streams::set_aside(short, broken));
        }
        progress.as_ref().inspect(|progress| progress.add(count as u64));
        *bytes += count as u64;
        if count == 0 || length == Some(*bytes) {
            drop(progress.take());
            waiting.get_or_insert_with(|| terminal.waiting("the server checks it"));
        }
        Ok(count)
    });
    (Box::new(body), length)
}
