//! The `import` command, which inserts the rows of a CSV or JSON file into a table atomically.
//!
//! Each row becomes an INSERT with literal values. A small file is sent as one `/db/execute`
//! transaction, whose response identifies a failed row. A larger file is streamed as SQL to
//! `/db/load`, also as one transaction. `--batch` gives up atomicity, for users without the load
//! permission. `--follow` continuously stores the lines of a pipe or a growing file.
//!
//! | file       | purpose                                                   |
//! |------------|-----------------------------------------------------------|
//! | options    | the command line                                          |
//! | detect     | detects the format, separator and line endings            |
//! | csv        | parses records                                            |
//! | columns    | reads the header, and matches its names to columns        |
//! | types      | converts values for their column types                    |
//! | numbers    | parses localised numbers                                  |
//! | layout     | recognises titles and totals                              |
//! | record     | turns a CSV record into an INSERT                         |
//! | csv_rows   | finds the header and the rows of a CSV file               |
//! | array      | splits a JSON array into its objects                      |
//! | jsonl      | turns JSON objects into INSERT statements                 |
//! | non_finite | accepts NaN and Infinity in JSON                          |
//! | rows       | one interface to the statements of either format          |
//! | stream     | streams a large file                                      |
//! | pipe       | reads a pipe on a background thread, and handles signals  |
//! | lines      | splits a stream into lines, and counts their outcomes     |
//! | stamp      | adds each line's time of arrival (`--stamp`)              |
//! | follow/    | stores each line of a stream exactly once (`--follow`)    |

mod array;
mod columns;
mod csv;
mod csv_rows;
mod detect;
mod follow;
mod jsonl;
mod layout;
mod lines;
mod non_finite;
mod numbers;
mod options;
mod pipe;
mod record;
mod rows;
mod stamp;
mod stream;
mod types;

use std::rc::Rc;

pub(in crate::client) use self::follow::followed_tables;
pub(in crate::client) use self::options::ImportCommand;
use self::options::MismatchPolicy;
use self::pipe::Pipe;
use self::rows::{ImportRows, InsertBuffer, TOO_LARGE};
use self::types::ImportNotes;
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::results::ResponseBody;
use crate::client::sender::SqlBatch;
use crate::client::session::Session;
use crate::client::{interrupt, terminal};
use crate::common::util::sql_cause::SqlCause;

/// Maximum bytes of SQL in one request, which client and server both buffer. A larger import is
/// streamed.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of SQL in one request with `--batch`. A server accepts no more than 256 MiB.
const BATCH_BYTES_MAX: usize = 64 << 20;

impl ImportCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let (imported, pipe) = if self.follow && follow::is_file_input(self) {
            let pipe = Pipe::without_input(self);
            (follow::from_file(self, session, &pipe), pipe)
        } else if self.source.is_some() {
            let name = self.input_name();
            return Err(Failure::usage(format!("--source is for a file, and {name} is not one")));
        } else {
            match Pipe::open(self)? {
                Some(pipe) if self.follow => (follow::from_pipe(self, session, &pipe), pipe),
                Some(pipe) => (self.import(session, Some(&pipe)), pipe),
                None => return self.import(session, None),
            }
        };
        pipe.finish(imported.as_ref().err());
        let counts = &pipe.state().counts;
        let summary = counts.summary(&self.table);
        match imported {
            Err(failure) if self.follow => Err(with_note(failure, &summary)),
            Ok(()) if counts.unknown > 0 => Err(Failure::new(Status::Unknown, summary)),
            Ok(()) if counts.has_faults() => Err(Failure::bad_file(summary)),
            imported => imported,
        }
    }

    fn import(&self, session: &mut Session, pipe: Option<&Pipe>) -> Result<(), Failure> {
        let rows = ImportRows::open(self, session, pipe)?;
        let notes = Rc::clone(&rows.start.notes);
        if let Some(warning) = &rows.start.header_warning {
            terminal::warn(warning);
        }
        let count = match self.batch {
            Some(size) => self.import_in_batches(session, rows, size, pipe),
            None => self.import_atomically(session, rows),
        };
        let count = count.map_err(|failure| self.with_create_hint(failure))?;
        if let Some(pipe) = pipe
            && !self.is_in_batches()
        {
            // All lines of the pipe are now stored.
            pipe.settle(u64::MAX, count);
        }
        if !pipe.is_some_and(Pipe::is_signalled) {
            self.report_count(session, count);
        }
        self.report(session, &notes.borrow());
        Ok(())
    }

    fn with_create_hint(&self, mut failure: Failure) -> Failure {
        if !self.create && failure.text.contains(&format!("no such table: {} (", self.table)) {
            failure.text += ". Add --create to make the table from the input";
        }
        failure
    }

    fn report_count(&self, session: &Session, count: u64) {
        let plural = if count == 1 { "" } else { "s" };
        session.terminal.remark(format_args!("{count} row{plural} imported into {}", self.table));
    }

    /// Prints the remarks and warnings that were collected while values were converted.
    fn report(&self, session: &Session, notes: &ImportNotes) {
        let terminal = session.terminal;
        if notes.is_unchecked {
            terminal.remark("the values were not checked: the column types cannot be read");
        }
        if notes.nulls > 0 {
            terminal.remark(format_args!(
                "values that were not numbers and became NULL: {}",
                notes.nulls
            ));
        }
        if notes.totals > 0 {
            terminal.remark(format_args!("totals that were left out: {}", notes.totals));
        }
        if let Some(line) = notes.first_nul_line {
            terminal::warn(format_args!(
                "a value on line {line} contains NUL bytes, which are stored as part of it: check \
                 whether the input is damaged there"
            ));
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
    }

    /// Imports all rows in one transaction and returns their count.
    fn import_atomically(
        &self,
        session: &mut Session,
        mut rows: ImportRows,
    ) -> Result<u64, Failure> {
        let nothing_imported = |failure: Failure| with_effect(failure, "nothing was imported");
        let mut inserts = InsertBuffer::default();
        while inserts.text.len() <= REQUEST_BYTES_MAX {
            if !rows.next(&mut inserts).map_err(nothing_imported)? {
                match try_send(session, &rows, &inserts).map_err(nothing_imported)? {
                    RowsSent::Stored(count) => return Ok(count),
                    // A node with little memory can still accept the same rows as a stream.
                    RowsSent::TooLarge(_) => break,
                }
            }
        }
        stream::send(session, self, rows, &inserts)
    }

    /// Imports the rows in transactions of up to `size` rows, and returns their total count.
    fn import_in_batches(
        &self,
        session: &mut Session,
        mut rows: ImportRows,
        size: u32,
        pipe: Option<&Pipe>,
    ) -> Result<u64, Failure> {
        let mut done = 0_u64;
        let record_progress = |done: u64| {
            interrupt::set_progress_message(format!("rows that are in {}: {done}", self.table));
        };
        pipe.map_or_else(|| record_progress(0), Pipe::begin_batches);
        loop {
            let with_progress =
                |failure: Failure| with_effect(failure, &format!("rows that are in: {done}"));
            let mut inserts = InsertBuffer::default();
            let has_more =
                Self::gather(&mut rows, &mut inserts, size, pipe).map_err(with_progress)?;
            if let Some(pipe) = pipe {
                pipe.check_grace()?;
                pipe.state().counts.unconfirmed = rows.lines_done();
            }
            let total_if_stored = done + inserts.count();
            done += send(session, &rows, &inserts).map_err(|failure| {
                if failure.status == Status::Unknown {
                    return with_note(
                        failure,
                        &format!("rows that are in: {done} or {total_if_stored}"),
                    );
                } else if let Some(pipe) = pipe {
                    pipe.state().counts.unconfirmed = 0;
                }
                with_progress(failure)
            })?;
            match pipe {
                Some(pipe) => pipe.settle(rows.lines_done(), inserts.count()),
                None => record_progress(done),
            }
            rows.create = None;
            if !has_more {
                return Ok(done);
            }
        }
    }

    /// Reads rows into `inserts` until there are `size` rows or the input pauses. Returns whether
    /// more rows may follow.
    fn gather(
        rows: &mut ImportRows,
        inserts: &mut InsertBuffer,
        size: u32,
        pipe: Option<&Pipe>,
    ) -> Result<bool, Failure> {
        for _ in 0..size {
            match (rows.next(inserts), pipe) {
                (Ok(true), _) if inserts.text.len() > BATCH_BYTES_MAX => {
                    let limit = BATCH_BYTES_MAX >> 20;
                    let text = format!("{size} rows are more than {limit} MiB: lower --batch");
                    return Err(Failure::usage(text));
                }
                (Ok(true), _) => {}
                (Ok(false), _) => return Ok(pipe.is_some_and(|pipe| !pipe.state().has_ended)),
                (Err(error), Some(pipe))
                    if error.status == Status::LocalFile && pipe.is_signalled() =>
                {
                    return Ok(false);
                }
                (Err(error), _) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// Sends rows as one transaction and returns their count.
fn send(session: &mut Session, rows: &ImportRows, inserts: &InsertBuffer) -> Result<u64, Failure> {
    match try_send(session, rows, inserts)? {
        RowsSent::Stored(count) => Ok(count),
        RowsSent::TooLarge(failure) => Err(failure),
    }
}

/// The outcome of sending rows in one request.
enum RowsSent {
    /// This many rows were committed.
    Stored(u64),
    /// The request exceeded the server's size or memory limit, and nothing was stored.
    TooLarge(Failure),
}

/// Sends the rows in one transaction, after the CREATE TABLE of `--create` if that is still needed.
fn try_send(
    session: &mut Session,
    rows: &ImportRows,
    inserts: &InsertBuffer,
) -> Result<RowsSent, Failure> {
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
        return Ok(RowsSent::Stored(0));
    }
    let url_parameters = ["transaction".to_owned()];
    let response = batch.post(session, "db/execute", &url_parameters, SideEffect::Some)?;
    let received = match (response.status, ResponseBody::from_response(response, SideEffect::Some))
    {
        (TOO_LARGE, Err(failure)) => return Ok(RowsSent::TooLarge(failure)),
        (_, received) => received?,
    };
    let results = received.results_of(batch.len())?;
    let Some((index, error)) = results.error() else {
        return Ok(RowsSent::Stored(inserts.count()));
    };
    let failure = rows.rejected_at(batch.line(index), &error.message);
    if error.cause == Some(SqlCause::MemoryLimit) {
        Ok(RowsSent::TooLarge(failure))
    } else {
        Err(failure)
    }
}

/// Appends the effect on the table to the message, unless the outcome is unknown.
fn with_effect(failure: Failure, effect: &str) -> Failure {
    if failure.status == Status::Unknown { failure } else { with_note(failure, effect) }
}

fn with_note(failure: Failure, note: &str) -> Failure {
    let Failure { status, text } = failure;
    Failure { status, text: format!("{text} ({note})") }
}
