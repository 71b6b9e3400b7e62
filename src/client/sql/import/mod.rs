//! `import` inserts the rows of a CSV or JSON file into a table atomically.
//!
//! Each row becomes an INSERT with literal values. A small file is one `/db/execute` transaction,
//! whose response identifies a failed row. A larger file is streamed as SQL to `/db/load`, also as
//! one transaction. `--batch` gives up atomicity, for users without the load permission.
//!
//! | file     | purpose                                    |
//! |----------|--------------------------------------------|
//! | options  | the command line                           |
//! | detect   | detects the format, encoding and separator |
//! | csv      | parses records                             |
//! | columns  | reads the header                           |
//! | types    | converts values for their column types     |
//! | numbers  | parses localised numbers                   |
//! | layout   | recognises titles and totals               |
//! | csv_rows | turns CSV records into INSERT statements   |
//! | array    | cuts a JSON array into its objects         |
//! | jsonl    | turns JSON objects into INSERT statements  |
//! | rows     | gathers the statements of either format    |
//! | stream   | streams a large file                       |

mod array;
mod columns;
mod csv;
mod csv_rows;
mod detect;
mod jsonl;
mod layout;
mod numbers;
mod options;
mod rows;
mod stream;
mod types;

use std::rc::Rc;

pub(in crate::client) use self::options::ImportCommand;
use self::options::MismatchPolicy;
use self::rows::{ImportRows, InsertBuffer};
use super::batch::SqlBatch;
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::{interrupt, terminal};

/// Maximum SQL bytes in one request, which both sides buffer. More is streamed.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// Bytes of SQL in one request with `--batch`: a server takes no more than 256 MiB.
const BATCH_BYTES_MAX: usize = 64 << 20;

impl ImportCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let rows = ImportRows::open(self, session)?;
        let notes = Rc::clone(&rows.start.notes);
        if let Some(doubt) = &rows.start.header_warning {
            terminal::warn(doubt);
        }
        let count = match self.batch {
            Some(size) => self.in_batches(session, rows, size),
            None => self.at_once(session, rows),
        }?;
        let plural = if count == 1 { "" } else { "s" };
        session.terminal.remark(format_args!("{count} row{plural} imported into {}", self.table));
        let (notes, terminal) = (notes.borrow(), session.terminal);
        if notes.is_unchecked {
            terminal.remark("the values were not checked: the column types cannot be read");
        }
        if notes.nulls > 0 {
            terminal.remark(format_args!(
                "values that were no numbers and became NULL: {}",
                notes.nulls
            ));
        }
        if notes.totals > 0 {
            terminal.remark(format_args!("totals that were left out: {}", notes.totals));
        }
        if let Some(line) = notes.labelled {
            terminal::warn(format_args!(
                "the last row, on line {line}, is labelled like a total but holds no sum, so it was \
                 imported: delete it if it is one"
            ));
        }
        match self.misfits {
            _ if notes.count == 0 => {}
            Some(MismatchPolicy::Keep) => terminal.remark(notes),
            Some(MismatchPolicy::Null) | None => terminal::warn(notes),
        }
        Ok(())
    }

    /// Imports all rows in one transaction and returns their count.
    fn at_once(&self, session: &mut Session, mut rows: ImportRows) -> Result<u64, Failure> {
        let none = |failure: Failure| with(failure, "nothing was imported");
        let mut inserts = InsertBuffer::default();
        while inserts.text.len() <= REQUEST_BYTES_MAX {
            if !rows.next(&mut inserts).map_err(none)? {
                match send(session, &rows, &inserts) {
                    // A small node takes as a stream what it cannot hold.
                    Err(Failure { status: Status::Refused, text })
                        if text.contains("-memory-max") =>
                    {
                        break;
                    }
                    sent => return sent.map_err(none),
                }
            }
        }
        stream::send(session, self, rows, &inserts)
    }

    fn in_batches(
        &self,
        session: &mut Session,
        mut rows: ImportRows,
        size: u32,
    ) -> Result<u64, Failure> {
        let mut done = 0_u64;
        interrupt::set_progress_message(format!("rows that are in {}: 0", self.table));
        loop {
            let mut inserts = InsertBuffer::default();
            let so_far = |failure: Failure| with(failure, &format!("rows that are in: {done}"));
            while inserts.count() < size.into() && rows.next(&mut inserts).map_err(so_far)? {
                if inserts.text.len() > BATCH_BYTES_MAX {
                    let limit = BATCH_BYTES_MAX >> 20;
                    let text = format!("{size} rows are more than {limit} MiB: lower --batch");
                    return Err(so_far(Failure::usage(text)));
                }
            }
            let all = done + inserts.count();
            done += send(session, &rows, &inserts).map_err(|failure| match failure.status {
                Status::Unknown => said(failure, &format!("rows that are in: {done} or {all}")),
                _ => so_far(failure),
            })?;
            interrupt::set_progress_message(format!("rows that are in {}: {done}", self.table));
            rows.create = None;
            if inserts.count() < size.into() {
                return Ok(done);
            }
        }
    }
}

/// Sends rows as one transaction and returns their count.
fn send(session: &mut Session, rows: &ImportRows, inserts: &InsertBuffer) -> Result<u64, Failure> {
    let mut batch = SqlBatch::default();
    if let Some(create) = &rows.create {
        batch.push(create, "", 1);
    }
    for (line, sql) in inserts.statements() {
        batch.push(sql, "", line);
    }
    if let Some((line, sql)) = rows.trial() {
        batch.push(&sql, "", line);
    }
    if batch.is_empty() {
        return Ok(0);
    }
    let asked = ["transaction".to_owned()];
    let received = batch.send(session, "db/execute", &asked, SideEffect::Some)?;
    if let Some((index, why)) = received.results_of(batch.len())?.failure() {
        return Err(rows.at(batch.line(index), why));
    }
    Ok(inserts.count())
}

/// Appends the effect on the table to the message, unless the outcome is unknown.
fn with(failure: Failure, what: &str) -> Failure {
    if failure.status == Status::Unknown { failure } else { said(failure, what) }
}

fn said(failure: Failure, what: &str) -> Failure {
    let Failure { status, text } = failure;
    Failure { status, text: format!("{text} ({what})") }
}
