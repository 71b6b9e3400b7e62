//! Streams query results while SQLite produces them.
//!
//! A short response is buffered, so an error can replace it entirely. A long response is sent in
//! chunks and uses constant memory. An error then appears as `"error"` in the statement's object,
//! after the rows already sent. If the remaining statements are lost too, there is also a top-level
//! `"error"`. A response that is valid JSON and has neither error is complete.
//!
//! With the query parameter `fail`, an error that occurs after the HTTP status has been sent aborts
//! the connection.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Instant;

use super::errors::ApiError;
use super::json::Indenter;
use super::reply::SQL_FAILED;
use super::results::{
    self, HEAD, ResponseEnvelope, ResponseSink, ResultOptions, push_envelope, push_outcome,
};
use super::table::ResultSetEncoder;
use super::tag::{EtagReceiver, ResultEtag};
use super::text::TextEncoder;
use crate::common::http::Outlet;
use crate::engine::run::outcome::{Columns, Outcome, Receiver, Row, Rows, StatementResult};
use crate::engine::running::{self, ListedWork, WorkSql};
use crate::node::{ReadError, Reading};
use crate::replication::command::Statement;

/// Bytes buffered per response before sending. A larger buffer is no faster.
pub(in crate::api) const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// The number of bytes that are indented at a time, because indenting can expand them tenfold.
const INDENT_CHUNK_BYTES: usize = 8 * 1024;

/// Initial buffer size, enough for most responses.
const CAPACITY: usize = 512;

/// Queries that are ready to run, with their output options.
pub(in crate::api) struct QueryResponder {
    pub(in crate::api) reading: Reading,
    pub(in crate::api) statements: Arc<Vec<Statement>>,
    /// The registration in the node's list of running work. `None` if the request as a whole is
    /// already registered.
    pub(in crate::api) work: Option<ListedWork>,
    pub(in crate::api) options: ResultOptions,
    pub(in crate::api) started: Instant,
    /// Whether the client asked for `raft_index`.
    pub(in crate::api) shows_index: bool,
}

/// How many outcomes there were, and how many of them were errors.
#[derive(Clone, Copy, Default)]
pub(in crate::api) struct OutcomeCounts {
    pub(in crate::api) outcomes: u64,
    pub(in crate::api) failures: u64,
}

impl QueryResponder {
    /// Runs the queries, streams the response to `outlet` and returns its final bytes unsent. Fails
    /// if the client is gone or sending was abandoned. Adds the results to `tag`, and passes the
    /// number of outcomes to `count`.
    pub(in crate::api) fn run(
        self,
        outlet: &mut dyn ResponseSink,
        tag: Option<&mut ResultEtag>,
        count: impl FnOnce(OutcomeCounts),
    ) -> io::Result<Vec<u8>> {
        let Self { reading, statements, options, started, shows_index, work: _work } = self;
        running::with_current(|work| {
            work.facts().sql = WorkSql::Queries(Arc::downgrade(&statements));
        });
        let raft_index = if shows_index { reading.index } else { 0 };
        let run = |receiver: &mut dyn Receiver| match tag {
            Some(tag) => reading.run(&statements, &mut EtagReceiver(tag, receiver)),
            None => reading.run(&statements, receiver),
        };
        if let Some(text) = options.text {
            let mut text_encoder = TextEncoder::new(outlet, text, options);
            let result = run(&mut text_encoder);
            count(text_encoder.counted);
            return text_encoder.finish(result);
        }
        let mut encoder = JsonEncoder::new(outlet, options);
        let result = run(&mut encoder);
        count(encoder.counted);
        let seconds = started.elapsed().as_secs_f64();
        let envelope = ResponseEnvelope { seconds, raft_index, ..ResponseEnvelope::default() };
        match result {
            Ok(()) => encoder.finish(envelope),
            Err(error) => encoder.fail(error),
        }
    }
}

/// Streams the results of a write, which are already in memory, like [`QueryResponder::run`].
pub(in crate::api) fn send_buffered(
    outlet: &mut Outlet<'_>,
    outcomes: Vec<Outcome>,
    envelope: ResponseEnvelope<'_>,
    options: ResultOptions,
) -> io::Result<Vec<u8>> {
    // The caller has seen all errors, and has set the status.
    let mut encoder = JsonEncoder::new(outlet, ResultOptions { fails: false, ..options });
    for Outcome { result, seconds, code, kept } in outcomes {
        let result = result.map_rows(|Rows { columns: names, declared, untyped, values }| {
            let rows = values.chunks_exact(names.len().max(1));
            encoder.columns(Columns { names, declared, untyped });
            rows.take_while(|row| encoder.large_row(&results::BufferedRow(row), &|| true))
                .for_each(drop);
        });
        if encoder.is_lost
            || encoder.end(Outcome { result, seconds, code, kept }) && !encoder.send(&|| true)
        {
            return Err(ErrorKind::ConnectionAborted.into());
        }
    }
    encoder.finish(envelope)
}

/// A response being encoded.
struct JsonEncoder<'o> {
    outlet: &'o mut dyn ResponseSink,
    options: ResultOptions,
    /// The encoded bytes that have not been sent yet.
    buffer: Vec<u8>,
    indenter: Indenter,
    /// The offset of the current statement's result in `buffer`, or `None` once part of it has been
    /// sent.
    statement_at: Option<usize>,
    /// The current statement's row encoder, once its columns are known.
    table: Option<ResultSetEncoder>,
    /// The client is gone, or sending was abandoned.
    is_lost: bool,
    /// Whether the HTTP status reports a failure.
    has_error_status: bool,
    /// An error that should have been reported in the HTTP status, but occurred after the status
    /// was sent.
    late_error: Option<String>,
    counted: OutcomeCounts,
}

impl<'o> JsonEncoder<'o> {
    fn new(outlet: &'o mut dyn ResponseSink, options: ResultOptions) -> Self {
        let mut buffer = Vec::with_capacity(CAPACITY);
        buffer.extend(HEAD);
        buffer.push(b'[');
        Self {
            outlet,
            options,
            statement_at: Some(buffer.len()),
            buffer,
            indenter: Indenter::default(),
            table: None,
            is_lost: false,
            has_error_status: false,
            late_error: None,
            counted: OutcomeCounts::default(),
        }
    }

    /// Sets the HTTP status of a failure. If that is too late and the request has the parameter
    /// `fail`, keeps the error so that `finish` aborts the connection.
    fn record_failure(&mut self, status: u16, error: &str) {
        self.outlet.set_status(status);
        self.has_error_status |= !self.outlet.has_begun();
        if self.options.fails && !self.has_error_status {
            self.late_error.get_or_insert_with(|| error.to_owned());
        }
    }

    fn should_send(&self) -> bool {
        self.buffer.len() >= BUFFER_BYTES_MAX
    }

    /// Opens a statement's result object.
    fn open(&mut self) {
        if self.counted.outcomes > 0 {
            self.buffer.push(b',');
        }
        self.buffer.push(b'{');
    }

    fn finish(mut self, envelope: ResponseEnvelope<'_>) -> io::Result<Vec<u8>> {
        if let Some(error) = self.late_error {
            return Err(io::Error::other(error));
        }
        self.buffer.push(b']');
        push_envelope(&mut self.buffer, envelope, self.options);
        if !self.options.pretty {
            return Ok(self.buffer);
        }
        let mut indented = Vec::with_capacity(self.buffer.len() * 2);
        self.indenter.feed(&self.buffer, &mut indented);
        Ok(indented)
    }

    /// Ends the response with a top-level error, which replaces all results if none have been sent.
    fn fail(mut self, error: ReadError) -> io::Result<Vec<u8>> {
        if self.is_lost {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        let (status, error) = ApiError::from(error).into_read_failure(self.options.fails);
        self.record_failure(status, &error);
        let envelope = ResponseEnvelope { error: Some(&error), ..ResponseEnvelope::default() };
        if !self.outlet.has_begun() {
            return Ok(results::encode(&[], envelope, self.options));
        }
        if let Some(start) = self.statement_at {
            self.buffer.truncate(start);
        } else {
            let cut = Outcome::<()>::new(StatementResult::Failed(error.clone()), None);
            push_outcome(&mut self.buffer, self.table.take(), &cut, self.options);
        }
        self.finish(envelope)
    }

    /// Sends and empties `part`. Once the client is lost, only empties it.
    fn send_part(&mut self, part: &mut Vec<u8>, is_wanted: &dyn Fn() -> bool) {
        if self.options.pretty {
            let mut indented = Vec::new();
            for chunk in part.chunks(INDENT_CHUNK_BYTES) {
                indented.clear();
                self.indenter.feed(chunk, &mut indented);
                self.is_lost = self.is_lost || self.outlet.send(&indented, is_wanted).is_err();
            }
        } else {
            self.is_lost = self.is_lost || self.outlet.send(part, is_wanted).is_err();
        }
        part.clear();
        // Release the memory that long names or a long error may have needed.
        part.shrink_to(2 * BUFFER_BYTES_MAX);
    }
}

impl Receiver for JsonEncoder<'_> {
    fn columns(&mut self, columns: Columns) {
        self.open();
        self.table = Some(ResultSetEncoder::new(columns, self.options));
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        let table = self.table.as_mut().expect("columns come before rows");
        table.push_row(&mut self.buffer, row);
        self.should_send()
    }

    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        let mut table = self.table.take().expect("columns come before rows");
        let mut buffer = std::mem::take(&mut self.buffer);
        table.push_large_row(&mut buffer, row, &mut |buffer| {
            if buffer.len() >= BUFFER_BYTES_MAX {
                self.send_part(buffer, is_wanted);
                self.statement_at = None;
            }
        });
        (self.table, self.buffer) = (Some(table), buffer);
        !self.is_lost
    }

    fn end(&mut self, outcome: Outcome<()>) -> bool {
        if let StatementResult::Failed(error) = &outcome.result {
            self.counted.failures += 1;
            if self.options.fails {
                self.record_failure(SQL_FAILED, error);
            }
            // The error replaces the rows, unless some were already sent.
            if let Some(start) = self.statement_at {
                self.buffer.truncate(start);
                self.table = None;
            }
        }
        if self.table.is_none() {
            self.open();
        }
        push_outcome(&mut self.buffer, self.table.take(), &outcome, self.options);
        self.counted.outcomes += 1;
        self.statement_at = Some(self.buffer.len());
        self.should_send()
    }

    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool {
        let is_between = self.statement_at == Some(self.buffer.len());
        let mut buffer = std::mem::take(&mut self.buffer);
        self.send_part(&mut buffer, is_wanted);
        self.buffer = buffer;
        self.statement_at = is_between.then_some(0);
        !self.is_lost
    }
}
