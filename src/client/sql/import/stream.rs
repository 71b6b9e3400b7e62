//! Streams a large import as SQL, generated during the upload.
//!
//! The body is `BEGIN; INSERT ...; COMMIT;`. A bad row aborts the request, and the server runs
//! nothing from an incomplete body.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::rows::{Gathered, Rows};
use super::{Import, with};
use crate::client::connection::{Body, Call, Effect, Opened, Patience};
use crate::client::failure::Failure;
use crate::client::results::Received;
use crate::client::session::Session;
use crate::db::delta::in_pieces;

/// Response timeout after the last byte. The server then runs the SQL, at minutes per gigabyte.
const ANSWER_MAX: Duration = Duration::from_secs(3600);

/// Bytes generated at a time. Larger pieces are no faster.
const PIECE_BYTES: usize = 64 << 10;

/// Generates the request body.
struct Text {
    rows: Rows,
    /// The first piece, until it is read.
    start: Option<String>,
    count: u64,
    is_whole: bool,
    failure: Option<Failure>,
}

/// Sends `inserts` and then the remaining rows. Returns the row count.
pub(super) fn send(
    session: &mut Session,
    import: &Import,
    rows: Rows,
    gathered: &Gathered,
) -> Result<u64, Failure> {
    let create = rows.create.as_ref().map(|create| format!("{create};\n")).unwrap_or_default();
    let (start, count) = (Some(format!("BEGIN;\n{create}{}", gathered.text)), gathered.count());
    let text = Rc::new(RefCell::new(Text { rows, start, count, is_whole: false, failure: None }));
    let mut open = || -> io::Result<Opened> {
        if text.borrow().start.is_none() {
            return Err(io::Error::other("the file was already on its way to another node"));
        }
        let text = Rc::clone(&text);
        Ok((Box::new(in_pieces(move |piece| text.borrow_mut().fill(piece))), None))
    };
    let call = Call::post("db/load", Body::Stream(&mut open), Effect::Some);
    let sent = session.client.send(call.waiting(Patience::Moving(ANSWER_MAX)));
    let none = |failure: Failure| with(failure, "nothing was imported");
    if let Some(failure) = text.borrow_mut().failure.take() {
        return Err(none(failure));
    }
    let received = Received::of(sent?, Effect::Some).map_err(none)?;
    if let Some((_, why)) = received.results().map_err(none)?.failure() {
        return Err(none(refused(session, import, &text.borrow().rows, why)));
    }
    Ok(text.borrow().count)
}

/// Translates the statement number in a server error to a line or row.
fn refused(session: &mut Session, import: &Import, rows: &Rows, why: &str) -> Failure {
    let name = &rows.name;
    // Skip BEGIN and the optional CREATE TABLE.
    let before = 1 + u64::from(import.create);
    let number = why.rsplit_once(" (statement ").and_then(|(what, rest)| {
        let number: u64 = rest.strip_suffix(')')?.parse().ok()?;
        Some((what, number.checked_sub(before).filter(|row| *row > 0)?))
    });
    let Some((what, row)) = number else { return Failure::refused(format!("{name}: {why}")) };
    let is_file = import.file != "-";
    match is_file.then(|| Rows::open(import, session).ok()?.line_of(row)).flatten() {
        Some(line) => Failure::refused(format!("{name}:{line}: {what}")),
        None => Failure::refused(format!("{name}: row {row}: {what}")),
    }
}

impl Text {
    /// Makes the next piece, which is empty at the end. Saves the failure of a bad row.
    fn fill(&mut self, piece: &mut Vec<u8>) -> io::Result<()> {
        if let Some(start) = self.start.take() {
            *piece = start.into_bytes();
            return Ok(());
        }
        let mut gathered = Gathered::default();
        while gathered.text.len() < PIECE_BYTES && !self.is_whole {
            let failed = |failure| io::Error::other(self.failure.insert(failure).text.clone());
            if !self.rows.next(&mut gathered).map_err(failed)? {
                gathered.text.push_str("COMMIT;\n");
                self.is_whole = true;
            }
        }
        self.count += gathered.count();
        *piece = gathered.text.into_bytes();
        Ok(())
    }
}
