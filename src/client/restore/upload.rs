//! Streams a file to the server and interprets the response.
//!
//! A server applies a whole file or nothing, so a partial upload changes nothing. If the response
//! to a complete upload is lost, the outcome is reported as unknown and the file is not resent.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};
use std::rc::Rc;
use std::time::Duration;

use super::source::Source;
use crate::client::connection::{Answer, Body, Call, Client, Effect, Opened, Patience};
use crate::client::failure::{Failure, Status};
use crate::client::terminal::{Progress, Terminal, Waiting};
use crate::memory::Short;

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
    client: &mut Client,
    target: &str,
    source: &Source,
    terminal: Terminal,
) -> Result<Sent, Failure> {
    accepted(transfer(client, target, source, b"", terminal)?, source)
}

/// Fails if the server refused the upload of `source`.
pub(super) fn accepted(sent: Sent, source: &Source) -> Result<Sent, Failure> {
    let answer = judge(sent.answer).map_err(|failure| explain(failure, source))?;
    // The server accepts an empty body as empty SQL, but it suggests a broken pipeline.
    if sent.bytes == 0 {
        let text = format!("{}: it is empty, nothing was changed", source.name());
        return Err(Failure::new(Status::BadFile, text));
    }
    Ok(Sent { answer, ..sent })
}

/// Uploads `source` followed by `tail`. The caller must check the response status.
pub(in crate::client) fn transfer(
    client: &mut Client,
    target: &str,
    source: &Source,
    tail: &[u8],
    terminal: Terminal,
) -> Result<Sent, Failure> {
    let bytes = Rc::new(Cell::new(0));
    let broken = Rc::new(RefCell::new(None));
    let mut open = || {
        let (reader, length) = source.open()?;
        let length = length.map(|length| length + tail.len() as u64);
        let progress = Some(terminal.progress("sending", length));
        bytes.set(0);
        broken.take();
        let moving = Moving {
            reader: Box::new(reader.chain(io::Cursor::new(tail.to_vec()))),
            left: length,
            terminal,
            progress,
            waiting: None,
            broken: Rc::clone(&broken),
            bytes: Rc::clone(&bytes),
        };
        Ok::<Opened, io::Error>((Box::new(moving), length))
    };
    let sent = client.send(Call {
        method: "POST",
        target,
        headers: &[],
        body: Body::Stream(&mut open),
        effect: Effect::Some,
        patience: Patience::Moving(WORK_MAX),
    });
    // A partial upload was not applied, whatever the response says.
    if let Some(error) = broken.take() {
        let what = format!("cannot read {}, nothing was changed", source.name());
        return Err(Failure::local(what, &error));
    }
    let answer = sent.map_err(|failure| explain(failure, source))?;
    Ok(Sent { answer, bytes: bytes.get() })
}

/// Adds to a failure what it means for the database.
pub(super) fn explain(failure: Failure, source: &Source) -> Failure {
    let (status, text) = (failure.status, failure.text);
    let text = match status {
        Status::BadFile => format!("{}: {text}", source.name()),
        Status::Unreachable => format!("{text}; nothing was changed"),
        Status::Unknown => format!("{text}; compare it with \"quorlite restore --dry-run\""),
        Status::Done
        | Status::Refused
        | Status::Usage
        | Status::NotReady
        | Status::Unauthorised
        | Status::LocalFile
        | Status::Interrupted
        | Status::Unchanged
        | Status::Locked
        | Status::LockLost => text,
    };
    Failure::new(status, text)
}

/// Tells a bad file from other refusals.
fn judge(answer: Answer) -> Result<Answer, Failure> {
    let code = answer.status;
    let is_from_node = answer.header("x-rqlite-version").is_some();
    answer.successful().map_err(|failure| {
        match (code, failure.text.as_str()) {
            // The file is sound, and a node with more memory takes it.
            (413, text) if Short::named_in(text).is_some() => failure,
            (413, text) if !is_from_node => Failure::refused(format!(
                "a proxy in front of the node refuses an upload of this size ({text}); nothing was \
                 changed. Raise its limit (in nginx: client_max_body_size), or connect to the node \
                 directly"
            )),
            (400 | 413 | 415 | 422, _) if failure.status == Status::Refused => {
                Failure::new(Status::BadFile, failure.text)
            }
            // `/boot` returns these for a very short file and on a cluster.
            (503, "EOF") => Failure::new(Status::BadFile, "the file is too short for a database"),
            (503, "not single-node") => {
                Failure::refused("not single-node: on a cluster use \"quorlite restore\"")
            }
            _ => failure,
        }
    })
}

/// An upload body that shows a progress bar, then a spinner while the server works.
struct Moving {
    reader: Box<dyn Read>,
    left: Option<u64>,
    terminal: Terminal,
    progress: Option<Progress>,
    waiting: Option<Waiting>,
    /// Saves a local read error, to distinguish it from a network error.
    broken: Rc<RefCell<Option<io::Error>>>,
    bytes: Rc<Cell<u64>>,
}

impl Read for Moving {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer).and_then(|count| match self.left {
            Some(1..) if count == 0 && !buffer.is_empty() => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it has become shorter"))
            }
            _ => Ok(count),
        });
        let count = match read {
            Ok(count) => count,
            Err(error) => {
                let kind = error.kind();
                if kind != io::ErrorKind::Interrupted {
                    *self.broken.borrow_mut() = Some(error);
                }
                return Err(kind.into());
            }
        };
        if let Some(progress) = &self.progress {
            progress.add(count as u64);
        }
        self.bytes.set(self.bytes.get() + count as u64);
        self.left = self.left.map(|left| left.saturating_sub(count as u64));
        if count == 0 || self.left == Some(0) {
            self.progress = None;
            self.waiting.get_or_insert_with(|| self.terminal.waiting("the server checks it"));
        }
        Ok(count)
    }
}
