//! Streams an import that is too large for one `/db/execute` request to `/db/load`, generating the
//! SQL during the upload.
//!
//! The body is `BEGIN; INSERT ...; COMMIT;`. A bad row aborts the request, and the server runs
//! nothing from an incomplete body, so the import is still atomic.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::rows::{ImportRows, InsertBuffer};
use super::{ImportCommand, with_effect};
use crate::client::connection::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::results::ResponseBody;
use crate::client::session::Session;
use crate::common::os::fs;
use crate::engine::db::delta::chunk_reader;

/// How long to wait for the response after the last byte. The server only then runs the SQL, which
/// takes minutes per gigabyte.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The number of bytes to generate at a time. Larger chunks are no faster.
const CHUNK_BYTES: usize = 64 << 10;

/// Generates the request body.
struct ImportBody {
    rows: ImportRows,
    /// The first chunk, until it has been read. After that, the body cannot be sent again.
    start: Option<String>,
    /// The number of rows generated so far.
    count: u64,
    is_complete: bool,
    failure: Option<Failure>,
}

/// Sends `inserts` and then the remaining rows. Returns the row count.
pub(super) fn send(
    session: &mut Session,
    import: &ImportCommand,
    rows: ImportRows,
    inserts: &InsertBuffer,
) -> Result<u64, Failure> {
    let create = rows.create.as_ref().map(|create| format!("{create};\n")).unwrap_or_default();
    let (start, count) = (Some(format!("BEGIN;\n{create}{}", inserts.text)), inserts.count());
    let text =
        Rc::new(RefCell::new(ImportBody { rows, start, count, is_complete: false, failure: None }));
    let mut open = || -> io::Result<OpenedBody> {
        if text.borrow().start.is_none() {
            return Err(io::Error::other("the file was already on its way to another node"));
        }
        let text = Rc::clone(&text);
        Ok((Box::new(chunk_reader(move |chunk| text.borrow_mut().fill(chunk))), None))
    };
    let call =
        ClientCall::post("db/load?plain_write", CallBody::Stream(&mut open), SideEffect::Some);
    let sent = session.client.send(call.with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT)));
    let nothing_imported = |failure: Failure| with_effect(failure, "nothing was imported");
    if let Some(failure) = text.borrow_mut().failure.take() {
        return Err(nothing_imported(failure));
    }
    let received = ResponseBody::from_load(sent?).map_err(nothing_imported)?;
    if let Some((_, message)) = received.results().map_err(nothing_imported)?.failure() {
        return Err(nothing_imported(locate_error(session, import, &text.borrow().rows, message)));
    }
    Ok(text.borrow().count)
}

/// Converts the server's error into a failure that reports the file's line instead of the statement
/// number. That requires reading the file again, so for a pipe it reports the row number.
fn locate_error(
    session: &mut Session,
    import: &ImportCommand,
    rows: &ImportRows,
    message: &str,
) -> Failure {
    let name = &rows.name;
    // Skip BEGIN and the optional CREATE TABLE.
    let before = 1 + u64::from(import.create);
    let number = message.rsplit_once(" (statement ").and_then(|(what, rest)| {
        let number: u64 = rest.strip_suffix(')')?.parse().ok()?;
        Some((what, number.checked_sub(before).filter(|row| *row > 0)?))
    });
    let Some((what, row)) = number else { return Failure::refused(format!("{name}: {message}")) };
    let is_file =
        import.file != "-" && fs::metadata(&import.file).is_ok_and(|metadata| metadata.is_file());
    match is_file.then(|| ImportRows::open(import, session, None).ok()?.line_of(row)).flatten() {
        Some(line) => Failure::refused(format!("{name}:{line}: {what}")),
        None => Failure::refused(format!("{name}: row {row}: {what}")),
    }
}

impl ImportBody {
    /// Generates the next chunk, which is empty at the end. If a row is bad, saves its failure in
    /// `self.failure`.
    fn fill(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        if let Some(start) = self.start.take() {
            *chunk = start.into_bytes();
            return Ok(());
        }
        let mut inserts = InsertBuffer::default();
        while inserts.text.len() < CHUNK_BYTES && !self.is_complete {
            let failed = |failure| io::Error::other(self.failure.insert(failure).text.clone());
            if !self.rows.next(&mut inserts).map_err(failed)? {
                inserts.text.push_str("COMMIT;\n");
                self.is_complete = true;
            }
        }
        self.count += inserts.count();
        *chunk = inserts.text.into_bytes();
        Ok(())
    }
}
