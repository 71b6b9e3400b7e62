//! Builds and sends one request of SQL statements, and remembers their line numbers.

use std::io::{self, Read as _};
use std::panic::resume_unwind;

use super::once::OnceOptions;
use crate::api::query_file;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy, with_query};
use crate::client::failure::Failure;
use crate::client::local::LocalDatabase;
use crate::client::parts::ResponseParts;
use crate::client::point_in_time::NodeState;
use crate::client::results::ResponseBody;
use crate::client::session::Session;
use crate::os;

/// The stack of a query of a file: as much as a main thread has, because SQLite recurses.
const STACK_BYTES: usize = 8 << 20;

/// Builds a request body such as `[["SELECT 1"],["SELECT ?",2]]`.
#[derive(Debug, Default)]
pub(super) struct SqlBatch {
    body: Vec<u8>,
    /// The line of each statement in its file.
    lines: Vec<u64>,
}

impl SqlBatch {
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

    /// Returns the line of the statement at `index`, or of the last one if out of range.
    pub(super) fn line(&self, index: usize) -> u64 {
        self.lines.get(index).or(self.lines.last()).copied().unwrap_or(1)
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
        effect: SideEffect,
    ) -> Result<ResponseBody, Failure> {
        self.body.push(b']');
        let response = session.client.post(&with_query(path, parameters), &self.body, effect)?;
        ResponseBody::of(response, effect)
    }

    /// Like `send`, for results of any length.
    pub(super) fn stream(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        effect: SideEffect,
    ) -> Result<ResponseParts, Failure> {
        self.body.push(b']');
        let target = with_query(path, parameters);
        let call = ClientCall::post(&target, CallBody::Json(&self.body), effect)
            .with_timeout(TimeoutPolicy::Idle);
        Ok(ResponseParts::of_success(session.client.send(call)?.successful()?, effect))
    }

    /// Like `stream`, for queries of a past state. The batch can be used again.
    pub(super) fn stream_past(
        &self,
        session: &mut Session,
        state: &NodeState,
        parameters: &[String],
    ) -> Result<ResponseParts, Failure> {
        let body = [&self.body[..], b"]"].concat();
        let target = with_query("db/query", &[parameters, &[state.parameters()]].concat());
        let call = ClientCall::post(&target, CallBody::Json(&body), SideEffect::None)
            .with_timeout(TimeoutPolicy::Idle);
        Ok(ResponseParts::of_success(state.send(call, &mut session.client)?, SideEffect::None))
    }

    /// Like `stream`, for a write that may have a key.
    pub(super) fn write(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        once: &OnceOptions,
    ) -> Result<ResponseParts, Failure> {
        if !once.is_on() {
            return self.stream(session, path, parameters, SideEffect::Some);
        }
        self.body.push(b']');
        once.send(session, &with_query(path, parameters), &self.body)
    }

    /// Like `stream`, but a thread runs the batch as queries of a file.
    pub(super) fn query(
        &mut self,
        file: &LocalDatabase,
        parameters: &[String],
    ) -> Result<ResponseParts, Failure> {
        self.body.push(b']');
        let (path, query, body) = (file.path.clone(), parameters.join("&"), self.body.clone());
        let failed = |error: io::Error| Failure::local("cannot run the query", &error);
        let (mut reader, mut writer) = io::pipe().map_err(failed)?;
        let run = move || query_file(&path, &query, &body, &mut writer);
        let mut thread = Some(os::spawn_with_stack("query", STACK_BYTES, run).map_err(failed)?);
        let name = file.name.clone();
        let source = move |buffer: &mut [u8]| {
            let count = reader.read(buffer).map_err(failed)?;
            if count > 0 {
                return Ok(count);
            }
            let Some(ended) = thread.take() else { return Ok(0) };
            let ran = ended.join().unwrap_or_else(|panic| resume_unwind(panic));
            ran.map(|()| 0).map_err(|why| Failure::bad_file(format!("{name}: {why}")))
        };
        Ok(ResponseParts::new(Box::new(source), SideEffect::None))
    }
}
