//! Streams query results while SQLite produces them.
//!
//! A short response is buffered, so an error can replace it entirely. A long one is sent in chunks
//! and takes constant memory. An error then appears as `"error"` in the statement's object, after
//! the rows already sent. If the remaining statements are lost too, there is also a top-level
//! `"error"`. A response that is valid JSON and has neither error is complete.
//!
//! With `fail`, an error that is too late for the status aborts the connection.

use std::io::{self, ErrorKind};
use std::time::Instant;

use super::errors::Failure;
use super::json::Indenter;
use super::reply::SQL_FAILED;
use super::results::{self, Envelope, Form, HEAD, Sink, push_envelope, push_outcome};
use super::table::Table;
use super::tag::{Tag, Tagging};
use super::text::Written;
use crate::command::Statement;
use crate::db::outcome::{Columns, Outcome, Receiver, Row, Rows, StatementResult};
use crate::http::Outlet;
use crate::node::{ReadError, Reading};

/// Bytes buffered per response before sending. A larger buffer is no faster.
pub(super) const KEPT_BYTES_MAX: usize = 64 * 1024;

/// Bytes indented at a time. Indenting can make them ten times as many.
const INDENTED_AT_ONCE: usize = 8 * 1024;

/// Initial buffer size, enough for most responses.
const CAPACITY: usize = 512;

/// Queries that are ready to run, with their output options.
pub(in crate::api) struct Answering {
    pub(in crate::api) reading: Reading,
    pub(in crate::api) statements: Vec<Statement>,
    pub(in crate::api) form: Form,
    pub(in crate::api) started: Instant,
    /// Whether the client asked for `raft_index`.
    pub(in crate::api) shows_index: bool,
}

/// How many outcomes there were, and how many of them were errors.
#[derive(Clone, Copy, Default)]
pub(in crate::api) struct Counted {
    pub(in crate::api) outcomes: u64,
    pub(in crate::api) failures: u64,
}

impl Answering {
    /// Runs the queries, streams the response to `outlet` and returns its final bytes unsent. Fails
    /// if the client is gone or sending was abandoned. Adds the results to `tag`.
    pub(in crate::api) fn run(
        self,
        outlet: &mut dyn Sink,
        tag: Option<&mut Tag>,
        count: impl FnOnce(Counted),
    ) -> io::Result<Vec<u8>> {
        let Self { reading, statements, form, started, shows_index } = self;
        let raft_index = if shows_index { reading.index } else { 0 };
        let run = |receiver: &mut dyn Receiver| match tag {
            Some(tag) => reading.run(&statements, &mut Tagging(tag, receiver)),
            None => reading.run(&statements, receiver),
        };
        if let Some(text) = form.text {
            let mut written = Written::new(outlet, text, form);
            let ran = run(&mut written);
            count(written.counted);
            return written.finish(ran);
        }
        let mut printed = Printed::new(outlet, form);
        let ran = run(&mut printed);
        count(printed.counted);
        let seconds = started.elapsed().as_secs_f64();
        let envelope = Envelope { seconds, raft_index, ..Envelope::default() };
        match ran {
            Ok(()) => printed.finish(envelope),
            Err(error) => printed.fail(error),
        }
    }
}

/// Streams the results of a write, like [`Answering::run`].
pub(in crate::api) fn send_held(
    outlet: &mut Outlet<'_>,
    outcomes: Vec<Outcome>,
    envelope: Envelope<'_>,
    form: Form,
) -> io::Result<Vec<u8>> {
    // The caller has seen all errors, and has set the status.
    let mut printed = Printed::new(outlet, Form { fails: false, ..form });
    for Outcome { result, seconds } in outcomes {
        let result = result.map_rows(|Rows { columns: names, declared, values }| {
            let rows = values.chunks_exact(names.len().max(1));
            printed.columns(Columns { names, declared });
            rows.take_while(|row| printed.large_row(&results::Held(row), &|| true)).for_each(drop);
        });
        if printed.is_lost || printed.end(Outcome { result, seconds }) && !printed.send(&|| true) {
            return Err(ErrorKind::ConnectionAborted.into());
        }
    }
    printed.finish(envelope)
}

/// A response being encoded.
struct Printed<'o> {
    outlet: &'o mut dyn Sink,
    form: Form,
    /// Not sent yet.
    kept: Vec<u8>,
    indenter: Indenter,
    /// Offset of the current statement in `kept`; `None` once part of it was sent.
    statement_at: Option<usize>,
    /// The current statement's row encoder, once its columns are known.
    table: Option<Table>,
    /// The client is gone, or sending was abandoned.
    is_lost: bool,
    /// Whether the status says that something has failed.
    is_marked: bool,
    /// An error that the status should tell, but that came too late.
    late: Option<String>,
    counted: Counted,
}

impl<'o> Printed<'o> {
    fn new(outlet: &'o mut dyn Sink, form: Form) -> Self {
        let mut kept = Vec::with_capacity(CAPACITY);
        kept.extend(HEAD);
        kept.push(b'[');
        Self {
            outlet,
            form,
            statement_at: Some(kept.len()),
            kept,
            indenter: Indenter::default(),
            table: None,
            is_lost: false,
            is_marked: false,
            late: None,
            counted: Counted::default(),
        }
    }

    fn note_failure(&mut self, status: u16, error: &str) {
        self.outlet.set_status(status);
        self.is_marked |= !self.outlet.has_begun();
        if self.form.fails && !self.is_marked {
            self.late.get_or_insert_with(|| error.to_owned());
        }
    }

    fn is_enough(&self) -> bool {
        self.kept.len() >= KEPT_BYTES_MAX
    }

    /// Opens a statement's result object.
    fn open(&mut self) {
        if self.counted.outcomes > 0 {
            self.kept.push(b',');
        }
        self.kept.push(b'{');
    }

    fn finish(mut self, envelope: Envelope<'_>) -> io::Result<Vec<u8>> {
        if let Some(error) = self.late {
            return Err(io::Error::other(error));
        }
        self.kept.push(b']');
        push_envelope(&mut self.kept, envelope, self.form);
        if !self.form.pretty {
            return Ok(self.kept);
        }
        let mut indented = Vec::with_capacity(self.kept.len() * 2);
        self.indenter.feed(&self.kept, &mut indented);
        Ok(indented)
    }

    fn fail(mut self, error: ReadError) -> io::Result<Vec<u8>> {
        if self.is_lost {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        let (status, error) = Failure::from(error).of_running_read(self.form.fails);
        self.note_failure(status, &error);
        let envelope = Envelope { error: Some(&error), ..Envelope::default() };
        if !self.outlet.has_begun() {
            return Ok(results::encode(&[], envelope, self.form));
        }
        if let Some(start) = self.statement_at {
            self.kept.truncate(start);
        } else {
            let cut =
                Outcome::<()> { result: StatementResult::Failed(error.clone()), seconds: None };
            push_outcome(&mut self.kept, self.table.take(), &cut, self.form);
        }
        self.finish(envelope)
    }

    /// Sends and empties `part`. Once the client is lost, it only empties it.
    fn send_part(&mut self, part: &mut Vec<u8>, is_wanted: &dyn Fn() -> bool) {
        if self.form.pretty {
            let mut indented = Vec::new();
            for piece in part.chunks(INDENTED_AT_ONCE) {
                indented.clear();
                self.indenter.feed(piece, &mut indented);
                self.is_lost = self.is_lost || self.outlet.send(&indented, is_wanted).is_err();
            }
        } else {
            self.is_lost = self.is_lost || self.outlet.send(part, is_wanted).is_err();
        }
        part.clear();
        // Release the memory that long names or a long error may have needed.
        part.shrink_to(2 * KEPT_BYTES_MAX);
    }
}

impl Receiver for Printed<'_> {
    fn columns(&mut self, columns: Columns) {
        self.open();
        self.table = Some(Table::new(columns, self.form));
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        let table = self.table.as_mut().expect("columns come before rows");
        table.push_row(&mut self.kept, row);
        self.is_enough()
    }

    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        let mut table = self.table.take().expect("columns come before rows");
        let mut kept = std::mem::take(&mut self.kept);
        table.push_large_row(&mut kept, row, &mut |kept| {
            if kept.len() >= KEPT_BYTES_MAX {
                self.send_part(kept, is_wanted);
                self.statement_at = None;
            }
        });
        (self.table, self.kept) = (Some(table), kept);
        !self.is_lost
    }

    fn end(&mut self, outcome: Outcome<()>) -> bool {
        if let StatementResult::Failed(error) = &outcome.result {
            self.counted.failures += 1;
            if self.form.fails {
                self.note_failure(SQL_FAILED, error);
            }
            // The error replaces the rows, unless some were already sent.
            if let Some(start) = self.statement_at {
                self.kept.truncate(start);
                self.table = None;
            }
        }
        if self.table.is_none() {
            self.open();
        }
        push_outcome(&mut self.kept, self.table.take(), &outcome, self.form);
        self.counted.outcomes += 1;
        self.statement_at = Some(self.kept.len());
        self.is_enough()
    }

    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool {
        let is_between = self.statement_at == Some(self.kept.len());
        let mut kept = std::mem::take(&mut self.kept);
        self.send_part(&mut kept, is_wanted);
        self.kept = kept;
        self.statement_at = is_between.then_some(0);
        !self.is_lost
    }
}
