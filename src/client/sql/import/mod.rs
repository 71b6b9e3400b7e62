//! The `import` command, which inserts the rows of CSV or JSON into a table.
//!
//! One parser turns text into rows, whether it comes from a file, a pipe or a followed file. The
//! rows are stored in one transaction, in batches (`--batch`), or each exactly once as it arrives
//! (`--follow`).
//!
//! | stage | file      | purpose                                                    |
//! |-------|-----------|------------------------------------------------------------|
//! |       | options   | the command line                                           |
//! |       | table     | the target table, and the matching of names to its columns |
//! | read  | reader    | opens a file or a pipe, and feeds the parser               |
//! |       | pipe      | reads a pipe on a background thread, and handles signals   |
//! |       | counts    | what became of the lines of a pipe or a followed file      |
//! |       | text      | decodes the input, and splits it into lines                |
//! | parse | parser    | passes each record to the reader of its format             |
//! |       | context   | the state and the rules that both formats share            |
//! |       | detect    | determines the format, the separator and the header        |
//! |       | csv       | splits a record into fields                                |
//! |       | header    | reads the names in a header, and recognises a new one      |
//! |       | layout    | recognises titles, units and totals                        |
//! |       | csv_rows  | turns records into rows                                    |
//! |       | array     | splits a JSON array into its objects                       |
//! |       | json_rows | turns objects into rows                                    |
//! |       | values/   | converts a field for its column                            |
//! |       | stamp     | the value of `--stamp`                                     |
//! | store | wire      | encodes rows as SQL                                        |
//! |       | form      | the SQL around the values of a row; `--on-conflict`        |
//! |       | send      | sends a small import, or one in batches                    |
//! |       | stream    | streams a large import                                     |
//! |       | follow/   | stores each row exactly once, and follows a file           |

mod array;
mod context;
mod counts;
mod csv;
mod csv_rows;
mod detect;
mod follow;
mod form;
mod header;
mod json_rows;
mod layout;
mod options;
mod parser;
mod pipe;
mod reader;
mod send;
mod stamp;
mod stream;
mod table;
mod text;
mod values;
mod wire;

use self::context::Context;
use self::counts::with_note;
pub(in crate::client) use self::follow::followed_tables;
use self::options::ConflictPolicy;
pub(in crate::client) use self::options::ImportCommand;
use self::parser::RowParser;
use self::pipe::Pipe;
use self::reader::{Input, RowSource};
use self::table::Table;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::common::util::words::counted;

impl ImportCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let (imported, pipe) = if self.follow && follow::is_file_input(self) {
            let pipe = Pipe::without_input(self);
            (follow::from_file(self, session, &pipe), pipe)
        } else if self.source.is_some() || self.resume_at.is_some() {
            let option = if self.source.is_some() { "--source" } else { "--resume-at" };
            let name = self.input_name();
            return Err(Failure::usage(format!("{option} is for a file, and {name} is not one")));
        } else {
            let input = Input::open(self)?;
            match input.pipe.clone() {
                Some(pipe) if self.follow => {
                    (follow::from_pipe(self, session, &input, &pipe), pipe)
                }
                Some(pipe) => (self.import(session, &input), pipe),
                None => return self.import(session, &input),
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

    fn import(&self, session: &mut Session, input: &Input) -> Result<(), Failure> {
        let mut reader = input.text(self, Some(session.terminal))?;
        // Wait for input first, because the program that writes to a pipe may create the table.
        reader.fill()?;
        let table = Table::fetch(self, session)?;
        let mut context = Context::new(self, self.input_name(), table.clone())?;
        context.reopen.clone_from(&input.reopen);
        let source = RowSource { reader, parser: RowParser::new(context) };
        let (count, source) = match self.batch {
            Some(size) => send::in_batches(session, source, size, input.pipe.as_ref())?,
            None => send::atomically(session, source, input, table)?,
        };
        drop(source.reader);
        if !input.pipe.as_ref().is_some_and(Pipe::is_signalled) {
            self.report_count(session, count);
        }
        source.parser.report_notes(session.terminal);
        Ok(())
    }

    fn report_count(&self, session: &Session, count: u64) {
        let (table, rows) = (&self.table, counted(count, "row"));
        let other = match self.on_conflict {
            None => "",
            Some(ConflictPolicy::Update) => " or updated there",
            Some(ConflictPolicy::Ignore) => " or already there",
        };
        session.terminal.remark(format_args!("{rows} imported into {table}{other}"));
    }
}
