//! Collects statements and their line numbers for one request.

use crate::api::query_file;
use crate::client::connection::Effect;
use crate::client::failure::{Failure, Status};
use crate::client::local::Local;
use crate::client::results::Received;
use crate::client::session::Session;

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

    /// Bytes of the request so far.
    pub(super) fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Returns the line of the statement at index `place`, or of the last one if out of range.
    pub(super) fn line(&self, place: usize) -> u64 {
        self.lines.get(place).or(self.lines.last()).copied().unwrap_or(1)
    }

    /// Sends the batch to `path`. Line numbers stay available. Call `clear` before reuse.
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        effect: Effect,
    ) -> Result<Received, Failure> {
        self.body.push(b']');
        let target = if parameters.is_empty() {
            path.to_owned()
        } else {
            format!("{path}?{}", parameters.join("&"))
        };
        let answer = session.client.post(&target, &self.body, effect)?;
        Received::of(answer, effect)
    }

    /// Like `send`, but runs the batch as queries of a file.
    pub(super) fn query(
        &mut self,
        file: &Local,
        parameters: &[String],
    ) -> Result<Received, Failure> {
        self.body.push(b']');
        let answer = query_file(&file.path, &parameters.join("&"), &self.body);
        let bad = |why| Failure::new(Status::BadFile, format!("{}: {why}", file.name));
        answer.map(Received::of_local).map_err(bad)
    }

    pub(super) fn clear(&mut self) {
        self.body.clear();
        self.lines.clear();
    }
}
