//! Streams the response of a Hrana cursor, which is a batch whose results are sent as one JSON line
//! per event: the start of a statement (step), a row, or the end of a step.
//!
//! A single query outside a transaction runs while its rows are being sent. In every other case,
//! all steps have already run. The protocol's optional last line is omitted, because clients
//! disagree about it.
//!
//! With `plain_rows`, Quorlite's extension, a row is a JSON array such as `[1,2.0,"a",null]`. That
//! is a quarter of the size, and a JSON parser with 64-bit integers builds the final values itself.

use std::io::{self, ErrorKind, Write as _};

use super::encode::{self, VEC_WRITE_INFALLIBLE};
use super::stream::{HranaCaller, HranaResponse, PipelineResponse};
use crate::api::encode::chunked::{self, Spill};
use crate::api::encode::errors::ApiError;
use crate::api::encode::json::push_array;
use crate::api::encode::reply;
use crate::api::encode::results::{ResponseSink, RowWithTexts};
use crate::api::encode::rows::BUFFER_BYTES_MAX;
use crate::common::http::Reply;
use crate::engine::run::outcome::{Columns, Outcome, Receiver, Row, Rows};
use crate::engine::session::{SessionStepResult, StepError, StepOutput};

/// Builds the streamed response, which also runs the query in `caller.streamed`, if there is one.
pub(super) fn answer(caller: HranaCaller<'_>, (baton, mut responses): PipelineResponse) -> Reply {
    let HranaCaller { api, mut request_state, held, streamed, wants_plain_rows, .. } = caller;
    let (node, wait_max) = (api.node.clone(), api.settings.apply_timeout);
    let Some(HranaResponse::Batch(mut all)) = responses.pop() else {
        unreachable!("a cursor is one batch")
    };
    let reply = reply::pushed(Box::new(move |outlet| {
        let (_until_the_last_row, mut encoder) =
            (held, CursorEncoder::new(outlet, baton.as_deref(), wants_plain_rows));
        if let Some((mut session, steps)) = streamed {
            let result = session.finish_steps(
                (node.sessions(), node.request()),
                steps,
                &mut request_state,
                wait_max,
                &mut Some(&mut encoder),
            );
            all = result
                .unwrap_or_else(|error| vec![SessionStepResult::Failed(step_error(error.into()))]);
        }
        all.iter().try_for_each(|result| encoder.end_step(result))?;
        encoder.finish()
    }));
    reply.with("Content-Type", reply::PLAIN)
}

/// Converts a failure of the node into an error of the step. It cannot fail the whole request,
/// because the client has already been sent its next baton (session token).
fn step_error(failure: ApiError) -> StepError {
    use ApiError as F;
    match failure {
        F::Unknown(message) => StepError::new("OUTCOME_UNKNOWN", &message),
        F::MemoryLimit(message) => StepError::new("REQUEST_TOO_LARGE", &message),
        F::NoSpace(message) => StepError::new("SQLITE_FULL", &message),
        F::NotLeader => StepError::new("UNAVAILABLE", "the leader has changed"),
        F::InResults(message)
        | F::NotDone(message)
        | F::NotDoneBecause(_, message)
        | F::Text(_, message)
        | F::TooOld(_, message)
        | F::Busy(message) => StepError::new("UNAVAILABLE", &message),
    }
}

struct CursorEncoder<'o> {
    outlet: &'o mut dyn ResponseSink,
    /// The encoded bytes that have not been sent yet.
    buffer: Vec<u8>,
    /// The position of the current step in the batch.
    step: usize,
    /// The number of columns of the current step, once its `step_begin` line has been written.
    columns: Option<usize>,
    wants_plain_rows: bool,
    /// The client is gone, or sending was abandoned.
    is_lost: bool,
}

impl<'o> CursorEncoder<'o> {
    fn new(outlet: &'o mut dyn ResponseSink, baton: Option<&str>, wants_plain_rows: bool) -> Self {
        let mut buffer = Vec::with_capacity(1024);
        encode::push_head(&mut buffer, baton);
        buffer.extend(b"}\n");
        Self { outlet, buffer, step: 0, columns: None, wants_plain_rows, is_lost: false }
    }

    fn begin_step(&mut self, rows: &Rows) {
        if self.columns.replace(rows.columns.len()).is_none() {
            write!(self.buffer, r#"{{"type":"step_begin","step":{},"#, self.step)
                .expect(VEC_WRITE_INFALLIBLE);
            encode::push_columns(&mut self.buffer, rows);
            self.buffer.extend(b"}\n");
        }
    }

    fn end_step(&mut self, result: &SessionStepResult) -> io::Result<()> {
        match result {
            SessionStepResult::Ran(output) => {
                self.begin_step(&output.rows);
                self.send_rows(output)?;
                self.buffer.extend(br#"{"type":"step_end","#);
                encode::push_counts(&mut self.buffer, output.rows_changed, output.last_insert_id);
                self.buffer.extend(b"}\n");
            }
            SessionStepResult::Failed(failure) => {
                write!(self.buffer, r#"{{"type":"step_error","step":{},"error":"#, self.step)
                    .expect(VEC_WRITE_INFALLIBLE);
                encode::push_failure(&mut self.buffer, failure);
                self.buffer.extend(b"}\n");
            }
            SessionStepResult::Skipped | SessionStepResult::Described(_) => {}
        }
        (self.step, self.columns) = (self.step + 1, None);
        if self.is_full() {
            self.send(&|| true);
        }
        Ok(())
    }

    fn send_rows(&mut self, output: &StepOutput) -> io::Result<()> {
        let send = &mut |row: &dyn Row| self.large_row(row, &|| true);
        for (number, row) in encode::iter_rows(&output.rows).enumerate() {
            if !send(&RowWithTexts { row, first: number * row.len(), texts: &output.stored_texts })
            {
                break;
            }
        }
        output.spool.as_ref().map_or(Ok(()), |spool| spool.read(send))
    }

    fn is_full(&self) -> bool {
        self.buffer.len() >= BUFFER_BYTES_MAX
    }

    fn send_part(&mut self, part: &mut Vec<u8>, is_wanted: &dyn Fn() -> bool) {
        escape_line_breaks(part);
        self.is_lost = self.is_lost || self.outlet.send(part, is_wanted).is_err();
        part.clear();
    }

    fn finish(mut self) -> io::Result<Vec<u8>> {
        escape_line_breaks(&mut self.buffer);
        if self.is_lost { Err(ErrorKind::ConnectionAborted.into()) } else { Ok(self.buffer) }
    }
}

impl Receiver for CursorEncoder<'_> {
    fn columns(&mut self, columns: Columns) {
        self.begin_step(&Rows::from(columns));
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        push_row(&mut self.buffer, row, self.columns, self.wants_plain_rows, &mut |_| ());
        self.is_full()
    }

    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        let mut buffer = std::mem::take(&mut self.buffer);
        push_row(&mut buffer, row, self.columns, self.wants_plain_rows, &mut |buffer| {
            if buffer.len() >= BUFFER_BYTES_MAX {
                self.send_part(buffer, is_wanted);
            }
        });
        self.buffer = buffer;
        !self.is_lost
    }

    /// Ignores the outcome, because the session returns the step's result separately, for
    /// [`Self::end_step`].
    fn end(&mut self, _: Outcome<()>) -> bool {
        self.is_full()
    }

    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool {
        let mut buffer = std::mem::take(&mut self.buffer);
        self.send_part(&mut buffer, is_wanted);
        self.buffer = buffer;
        !self.is_lost
    }
}

fn push_row(
    out: &mut Vec<u8>,
    row: &dyn Row,
    columns: Option<usize>,
    wants_plain: bool,
    spill: Spill<'_>,
) {
    let columns = 0..columns.expect("columns come before rows");
    let stored_texts: Vec<_> =
        columns.clone().filter_map(|column| Some((column, stored_text(row, column)?))).collect();
    if wants_plain && stored_texts.is_empty() {
        push_array(out, columns, |out, column| {
            encode::push_plain_value(out, &row.cell(column), spill);
        });
        out.push(b'\n');
        return spill(out);
    }
    out.extend(br#"{"type":"row","row":"#);
    push_array(out, columns, |out, column| encode::push_value(out, &row.cell(column), spill));
    if !stored_texts.is_empty() {
        out.extend(br#","stored_texts":"#);
        push_array(out, stored_texts, |out, (column, bytes)| {
            write!(out, "[{column},").expect(VEC_WRITE_INFALLIBLE);
            chunked::push_base64(out, bytes, spill);
            out.push(b']');
        });
    }
    out.extend(b"}\n");
    spill(out);
}

/// Returns the bytes of a text that contains U+FFFD, and so may be invalid UTF-8.
fn stored_text(row: &dyn Row, column: usize) -> Option<&[u8]> {
    let has_replacement = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
    let bytes = row.text_bytes(column)?;
    (!bytes.is_ascii() && str::from_utf8(bytes).map_or(true, has_replacement)).then_some(bytes)
}

/// Escapes the Unicode line separators, because Turso's Python driver also splits lines at them.
/// They can occur only inside JSON strings.
fn escape_line_breaks(out: &mut Vec<u8>) {
    if !out.is_ascii() {
        let text = String::from_utf8_lossy(out).replace('\u{85}', "\\u0085");
        let text = text.replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029");
        *out = text.into_bytes();
    }
}
