//! Stores the rows of an import without `--follow`.
//!
//! A small import is one `/db/execute` transaction, whose response identifies a failed row. A
//! larger one is streamed to `/db/load`, also as one transaction. `--batch` gives up atomicity, for
//! users without the load permission.

use super::counts::{with_effect, with_note};
use super::pipe::Pipe;
use super::reader::{Input, RowSource};
use super::stream;
use super::table::Table;
use super::wire::Rows;
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::sender::SqlBatch;
use crate::client::sender::results::ResponseBody;
use crate::client::session::Session;
use crate::client::signals::interrupt;
use crate::common::util::sql_cause::SqlCause;

pub(super) const TOO_LARGE: u16 = 413;

/// Maximum bytes of SQL in one request, which client and server both buffer. A larger import is
/// streamed.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of SQL in one request with `--batch`. A server accepts no more than 256 MiB.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// Imports all rows in one transaction, and returns their count. `table` is the table before that.
pub(super) fn atomically(
    session: &mut Session,
    mut source: RowSource,
    input: &Input,
    table: Table,
) -> Result<(u64, RowSource), Failure> {
    let nothing_imported = |failure: Failure| with_effect(failure, "nothing was imported");
    let mut rows = Rows::new(u32::MAX, REQUEST_BYTES_MAX);
    let mut has_more = true;
    while has_more && !rows.is_full() {
        has_more = source.read(&mut rows).map_err(nothing_imported)?;
    }
    // A node with little memory can still accept the same rows as a stream.
    let name = &source.parser.context.name;
    let imported = if has_more || post(session, name, &rows).map_err(nothing_imported)?.is_some() {
        stream::send(session, source, rows, input, table)?
    } else {
        (rows.count(), source)
    };
    if let Some(pipe) = &input.pipe {
        pipe.settle(u64::MAX, imported.0);
    }
    Ok(imported)
}

/// Imports the rows in transactions of up to `size` rows, and returns their total count.
pub(super) fn in_batches(
    session: &mut Session,
    mut source: RowSource,
    size: u32,
    pipe: Option<&Pipe>,
) -> Result<(u64, RowSource), Failure> {
    let (mut rows, mut done) = (Rows::new(size, BATCH_BYTES_MAX), 0);
    let mut has_more = true;
    while has_more {
        let context = &source.parser.context;
        if pipe.is_none() {
            let table = &context.import.table;
            interrupt::set_progress_message(format!("rows that are in {table}: {done}"));
        }
        let with_progress = |failure| with_effect(failure, &format!("rows that are in: {done}"));
        has_more = match source.read(&mut rows) {
            Err(error)
                if error.status == Status::LocalFile && pipe.is_some_and(Pipe::is_signalled) =>
            {
                false
            }
            has_more => has_more.map_err(with_progress)?,
        };
        if rows.sql().len() > BATCH_BYTES_MAX {
            let limit = BATCH_BYTES_MAX >> 20;
            let text = format!("{size} rows are more than {limit} MiB: lower --batch");
            return Err(with_note(Failure::usage(text), &format!("rows that are in: {done}")));
        } else if has_more && rows.count() == 0 {
            continue;
        }
        let (line, total) = (source.reader.text.line, done + rows.count());
        if let Some(pipe) = pipe {
            pipe.check_grace()?;
            pipe.state().counts.unconfirmed = line;
        }
        let sent = post(session, &source.parser.context.name, &rows);
        match sent.and_then(|too_large| too_large.map_or(Ok(()), Err)) {
            Ok(()) => pipe.iter().for_each(|pipe| pipe.settle(line, rows.count())),
            Err(failure) if failure.status == Status::Unknown => {
                return Err(with_note(failure, &format!("rows that are in: {done} or {total}")));
            }
            Err(failure) => {
                pipe.iter().for_each(|pipe| pipe.state().counts.unconfirmed = 0);
                return Err(with_progress(failure));
            }
        }
        done = total;
        rows.clear();
        rows.setup.clear();
    }
    Ok((done, source))
}

/// Sends the rows as one transaction. Returns the refusal if the request exceeded the server's
/// limits on size or memory, and nothing was stored.
fn post(session: &mut Session, name: &str, rows: &Rows) -> Result<Option<Failure>, Failure> {
    let mut batch = SqlBatch::default();
    for sql in &rows.setup {
        batch.push(sql, "", 1);
    }
    for (index, place) in rows.places.iter().enumerate() {
        batch.push(rows.statement(index), "", place.line);
    }
    if batch.is_empty() {
        return Ok(None);
    }
    let url_parameters = ["transaction".to_owned()];
    let response = batch.post(session, "db/execute", &url_parameters, SideEffect::Some)?;
    let received = match (response.status, ResponseBody::from_response(response, SideEffect::Some))
    {
        (TOO_LARGE, Err(failure)) => return Ok(Some(failure)),
        (_, received) => received?,
    };
    let results = received.results_of(batch.len())?;
    let Some((index, error)) = results.error() else { return Ok(None) };
    let failure = Failure::refused(format!("{name}:{}: {error}", batch.line(index)));
    if error.cause == Some(SqlCause::MemoryLimit) { Ok(Some(failure)) } else { Err(failure) }
}
