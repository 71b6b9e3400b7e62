//! `import` inserts the rows of a CSV file into a table atomically.
//!
//! Each row becomes an INSERT with literal values. A small file is one `/db/execute` transaction,
//! whose response identifies a failed row. A larger file is streamed as SQL to `/db/load`, also as
//! one transaction. `--batch` gives up atomicity, for users without the load permission.
//!
//! | file    | purpose                                      |
//! |---------|----------------------------------------------|
//! | form    | detects encoding, separator and line endings |
//! | csv     | parses records                               |
//! | columns | reads the header                             |
//! | types   | converts values for their column types       |
//! | numbers | parses localised numbers                     |
//! | rows    | turns records into INSERT statements         |
//! | stream  | streams a large file                         |

mod columns;
mod csv;
mod form;
mod numbers;
mod rows;
mod stream;
mod types;

use encoding_rs::Encoding;

use self::numbers::Decimal;
use self::rows::{Gathered, Rows};
use super::batch::Batch;
use crate::client::connection::Effect;
use crate::client::failure::{Failure, Status};
use crate::client::interrupt;
use crate::client::session::Session;

/// Maximum SQL bytes in one request, which both sides buffer. More is streamed.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// Bytes of SQL in one request with `--batch`: a server takes no more than 256 MiB.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// Help text below the options.
const DETAILS: &str = "\
All rows go in or none. An import of over 4 MiB of SQL is streamed to /db/load, for which the user
needs the permission `load`; with --batch the permission `execute` is enough, but the batches before
an error stay in.

Values are sent as text, which numeric columns convert. A field that is empty and not quoted is
NULL, and \"\" is empty text, just as `query --format csv` writes them; with --null TEXT it is TEXT
without quotes that is NULL. In a column of numbers an empty field is NULL, quoted or not, but for
--tsv. Blobs are base64 in a CSV, and stay so: `query --format insert` keeps them.

Files of spreadsheets are read as they are saved, also in UTF-16, with semicolons or tabs, and with
decimal commas where the column holds numbers. What could be read in two ways is refused, with the
option that decides.
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct Import {
    /// The file; - is standard input
    #[arg(value_name = "CSV")]
    file: String,
    /// The table
    table: String,
    /// The target column of each field, in order, instead of the names in the first line [default:
    /// the first line]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    columns: Vec<String>,
    /// The first line is data; without --columns, fields follow the table's column order
    #[arg(long)]
    no_header: bool,
    /// Create the table, with columns of type TEXT, if it does not exist
    #[arg(long)]
    create: bool,
    /// The field separator; tab or \t for a tab [default: detected, else a comma]
    #[arg(long, value_name = "CHARACTER", value_parser = read_separator)]
    separator: Option<u8>,
    /// The file is as `query --format tsv` writes it: tabs, no quotes, \N for NULL, and \t, \n, \r and
    /// \\ in text
    #[arg(long, conflicts_with = "separator")]
    tsv: bool,
    /// The encoding, such as windows-1252 [default: UTF-8, or UTF-16 if detected]
    #[arg(long, value_name = "NAME", value_parser = form::read_encoding)]
    encoding: Option<&'static Encoding>,
    /// The decimal separator [default: detected]
    #[arg(long, value_name = "SIGN")]
    decimal: Option<Decimal>,
    /// How to treat rows whose fields are all empty, such as cleared spreadsheet rows, or empty
    /// lines in a one-column file
    #[arg(long, value_name = "WHAT")]
    empty_rows: Option<EmptyRows>,
    /// The unquoted field that is NULL
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    null: String,
    /// Commit this many rows per transaction
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u32).range(1..))]
    batch: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum EmptyRows {
    /// Skip the row
    Skip,
    /// Insert a row of NULLs
    Keep,
}

/// Returns the error message for invalid UTF-8.
fn not_utf8(what: &str) -> String {
    format!("{what} not UTF-8: name the encoding of the file, as with --encoding windows-1252")
}

fn read_separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        _ if text == "tab" || text == "\\t" => Ok(b'\t'),
        [byte] if byte.is_ascii() && !matches!(byte, b'"' | b'\n' | b'\r') => Ok(*byte),
        _ => Err("not a single ASCII character other than a quote or a line end".to_owned()),
    }
}

impl Import {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let rows = Rows::open(self, session)?;
        let odd = rows.odd();
        let count = match self.batch {
            Some(size) => self.in_batches(session, rows, size),
            None => self.at_once(session, rows),
        }?;
        let plural = if count == 1 { "" } else { "s" };
        session.terminal.remark(format_args!("{count} row{plural} imported into {}", self.table));
        if !odd.borrow().is_empty() {
            session.terminal.remark(odd.borrow());
        }
        Ok(())
    }

    /// Imports all rows in one transaction and returns their count.
    fn at_once(&self, session: &mut Session, mut rows: Rows) -> Result<u64, Failure> {
        let none = |failure: Failure| with(failure, "nothing was imported");
        let mut gathered = Gathered::default();
        while gathered.bytes() <= REQUEST_BYTES_MAX {
            if !rows.next(&mut gathered).map_err(none)? {
                return send(session, &rows, &gathered).map_err(none);
            }
        }
        stream::send(session, self, rows, &gathered)
    }

    fn in_batches(&self, session: &mut Session, mut rows: Rows, size: u32) -> Result<u64, Failure> {
        let mut done = 0_u64;
        interrupt::note_written(format!("rows that are in {}: 0", self.table));
        let mut gathered = Gathered::default();
        loop {
            let so_far = |failure: Failure| with(failure, &format!("rows that are in: {done}"));
            let mut is_over = false;
            for _ in 0..size {
                is_over = !rows.next(&mut gathered).map_err(so_far)?;
                if is_over {
                    break;
                }
                if gathered.bytes() > BATCH_BYTES_MAX {
                    let limit = BATCH_BYTES_MAX >> 20;
                    let text = format!("{size} rows are more than {limit} MiB: lower --batch");
                    return Err(so_far(Failure::usage(text)));
                }
            }
            let count = gathered.len() as u64;
            done += send(session, &rows, &gathered).map_err(|failure| match failure.status {
                Status::Unknown => {
                    let text = format!("rows that are in: {done} or {}", done + count);
                    said(failure, &text)
                }
                _ => so_far(failure),
            })?;
            interrupt::note_written(format!("rows that are in {}: {done}", self.table));
            rows.created();
            gathered.clear();
            if is_over {
                return Ok(done);
            }
        }
    }
}

/// Sends rows as one transaction and returns their count.
fn send(session: &mut Session, rows: &Rows, gathered: &Gathered) -> Result<u64, Failure> {
    let mut batch = Batch::default();
    let created = rows.create();
    if let Some(create) = created {
        batch.push(create, "", 1);
    }
    for (line, sql) in gathered.statements() {
        batch.push(sql, "", line);
    }
    let trial = rows.trial();
    if let Some((line, sql)) = &trial {
        batch.push(sql, "", *line);
    }
    if batch.is_empty() {
        return Ok(0);
    }
    let asked = ["transaction".to_owned()];
    let received = batch.send(session, "db/execute", &asked, Effect::Some)?;
    if let Some((place, why)) = received.results_of(batch.len())?.failure() {
        return Err(rows.at(batch.line(place), why));
    }
    Ok(u64::try_from(gathered.len()).unwrap_or(u64::MAX))
}

/// Appends the effect on the table to the message, unless the outcome is unknown.
fn with(failure: Failure, what: &str) -> Failure {
    if failure.status == Status::Unknown {
        return failure;
    }
    said(failure, what)
}

fn said(failure: Failure, what: &str) -> Failure {
    let Failure { status, text } = failure;
    Failure { status, text: format!("{text} ({what})") }
}
