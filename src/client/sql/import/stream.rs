//! Streams an import that is too large for one `/db/execute` request to `/db/load`, generating the
//! SQL during the upload.
//!
//! The body is `BEGIN; INSERT ...; COMMIT;`. A bad row aborts the request, and the server runs
//! nothing from an incomplete body, so the import is still atomic.

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::Duration;

use super::context::Context;
use super::counts::with_effect;
use super::options::ImportCommand;
use super::parser::RowParser;
use super::reader::{Input, RowSource};
use super::table::Table;
use super::text::CHUNK_BYTES;
use super::wire::Rows;
use crate::client::connection::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::sender::results::ResponseBody;
use crate::client::session::Session;
use crate::engine::export::delta::chunk_reader;

/// How long to wait for the response after the last byte. The server only then runs the SQL, which
/// takes minutes per gigabyte.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Generates the request body.
struct ImportBody {
    source: RowSource,
    rows: Rows,
    /// The number of statements generated so far.
    statements: u64,
    /// The numbers of the statements that are not rows.
    others: Vec<u64>,
    is_complete: bool,
    failure: Option<Failure>,
}

/// Sends `rows` and then the remaining rows of `source`. Returns the row count.
pub(super) fn send(
    session: &mut Session,
    source: RowSource,
    mut rows: Rows,
    input: &Input,
    table: Table,
) -> Result<(u64, RowSource), Failure> {
    rows.setup.insert(0, "BEGIN".to_owned());
    rows.bytes_max = CHUNK_BYTES;
    let (statements, others, is_complete, failure) = Default::default();
    let body = ImportBody { source, rows, statements, others, is_complete, failure };
    let shared = Rc::new(RefCell::new(Some(body)));
    let mut open = || -> io::Result<OpenedBody> {
        if shared.borrow().as_ref().is_some_and(|body| body.statements > 0) {
            return Err(io::Error::other("the file was already on its way to another node"));
        }
        let shared = Rc::clone(&shared);
        let fill = move |chunk: &mut Vec<u8>| {
            shared.borrow_mut().as_mut().map_or(Ok(()), |body| body.fill(chunk))
        };
        Ok((Box::new(chunk_reader(fill)), None))
    };
    let call =
        ClientCall::post("db/load?plain_write", CallBody::Stream(&mut open), SideEffect::Some);
    let sent = session.client.send(call.with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT)));
    let mut body = shared.take().expect("only this function takes it");
    let nothing_imported = |failure: Failure| with_effect(failure, "nothing was imported");
    if let Some(failure) = body.failure.take() {
        return Err(nothing_imported(failure));
    }
    let received = ResponseBody::from_load(sent?).map_err(nothing_imported)?;
    if let Some((_, message)) = received.results().map_err(nothing_imported)?.failure() {
        return Err(nothing_imported(body.locate_error(message, input, table)));
    }
    Ok((body.statements - body.others.len() as u64, body.source))
}

impl ImportBody {
    /// Generates the next chunk, which is empty at the end. If a row is bad, saves its failure.
    fn fill(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        while chunk.is_empty() && !self.is_complete {
            let failed = |failure| io::Error::other(self.failure.insert(failure).text.clone());
            self.is_complete = !self.source.read(&mut self.rows).map_err(failed)?;
            for sql in self.rows.setup.drain(..) {
                writeln!(chunk, "{sql};")?;
                self.statements += 1;
                self.others.push(self.statements);
            }
            chunk.extend_from_slice(self.rows.sql());
            self.statements += self.rows.count();
            self.rows.clear();
            if self.is_complete {
                chunk.extend_from_slice(b"COMMIT;\n");
            }
        }
        Ok(())
    }

    /// Converts the server's error into a failure that reports the file's line instead of the
    /// statement number. That requires reading the file again, so for a pipe it reports the row.
    fn locate_error(&self, message: &str, input: &Input, table: Table) -> Failure {
        let Context { import, name, .. } = &self.source.parser.context;
        let numbered = message.rsplit_once(" (statement ").and_then(|(what, rest)| {
            let number: u64 = rest.strip_suffix(')')?.parse().ok()?;
            let others_before = self.others.binary_search(&number).err()?;
            (number <= self.statements).then_some((what, number - others_before as u64))
        });
        let Some((what, row)) = numbered else {
            return Failure::refused(format!("{name}: {message}"));
        };
        Failure::refused(match line_of(import, input, table, row) {
            Some(line) => format!("{name}:{line}: {what}"),
            None => format!("{name}: row {row}: {what}"),
        })
    }
}

/// Returns the line of the row with the number `row`, counted from 1.
fn line_of(import: &ImportCommand, input: &Input, table: Table, row: u64) -> Option<u64> {
    let mut context = Context::new(import, import.input_name(), table).ok()?;
    context.reopen = Some(input.reopen.clone()?);
    let reader = input.text(import, None).ok()?;
    let (mut source, mut rows) =
        (RowSource { reader, parser: RowParser::new(context) }, Rows::new(1, CHUNK_BYTES));
    for _ in 0..row {
        rows.clear();
        source.read(&mut rows).ok()?;
    }
    rows.places.first().map(|place| place.line)
}
