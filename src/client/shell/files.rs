//! The shell's dot-commands that work with files: `.backup`, `.dump`, `.restore`, `.boot` and
//! `.read`.

use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use super::{Shell, ShellError, ShellResult, usage};
use crate::client::backup;
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::file_ending::FileEnding;
use crate::client::input::{self, CheckedInput, RawInput};
use crate::client::restore::upload::{RESTORE_ROUTE, transfer};
use crate::client::runner::{Input, Syntax};
use crate::client::sender::results::{self, ResponseBody};
use crate::client::session::Session;
use crate::common::os::fs::File;
use crate::common::util::error_code::ErrorCode;

pub(super) fn backup(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    let path = file(argument, "please specify an output file for the backup")?;
    copy(shell, &path, None)?;
    shell.print_line("backup file written successfully")
}

pub(super) fn dump(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    let missing = "please specify an output file for the SQL text";
    let (name, tables) = argument.split_once(char::is_whitespace).unwrap_or((argument, ""));
    let path = file(name, missing)?;
    let tables = tables.split(',').map(str::trim).filter(|table| !table.is_empty());
    // As in SQL, a name that begins or ends with a space needs quotes.
    let unquoted = |table: &str| {
        let inner = table.strip_circumfix('"', '"');
        inner.map_or_else(|| table.to_owned(), |inner| inner.replace("\"\"", "\""))
    };
    copy(shell, &path, Some(tables.map(unquoted).collect()))?;
    shell.print_line("SQL text file written successfully")
}

pub(super) fn restore(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    shell.check_no_transaction()?;
    let path = file(argument, "please specify an input file to restore from")?;
    let restored = load(shell, &path);
    shell.front.is_schema_changed = true;
    restored
}

pub(super) fn boot(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    shell.check_no_transaction()?;
    let path = file(argument, "please specify an input file to boot with")?;
    let source = source(&path, shell.session)?;
    // Only the server can tell what a compressed file holds.
    if FileEnding::from_path(&path).compression.is_none() {
        source.check_is_database()?;
    }
    let sent = transfer(shell.session, "boot", &source);
    shell.front.is_schema_changed = true;
    let response = sent?.response.successful_with(|line, text| match text {
        "" => format!("boot failed, status code: {line}"),
        text => format!("boot failed, status code: {line}, {text}"),
    })?;
    response.bytes()?;
    shell.print_line("Node booted successfully.")
}

pub(super) fn read(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    let path = file(argument, "please specify an input file to read from")?;
    let unreadable = |error: &io::Error| Failure::local(path.display(), error);
    let by_line = is_by_line(&path).map_err(|error| unreadable(&error))?;
    let syntax = if by_line { Syntax::Lines } else { Syntax::Shell };
    let file = input::open_text(&path, shell.session.terminal)?;
    let input = Input::new(&path.display().to_string(), Box::new(file), syntax, || false);
    shell.run_file(input.inside(&shell.input)?)
}

/// Whether the file has no semicolon, as is usual for rqlite's shell. Always false for a pipe,
/// which can be read only once.
fn is_by_line(path: &Path) -> io::Result<bool> {
    if !path.metadata()?.is_file() {
        return Ok(false);
    }
    let ends = |byte: &io::Result<u8>| matches!(byte, Ok(b';') | Err(_));
    Ok(BufReader::new(File::open(path)?).bytes().find(ends).transpose()?.is_none())
}

fn file(argument: &str, missing: &str) -> Result<PathBuf, ShellError> {
    if argument.is_empty() { Err(usage(missing)) } else { Ok(PathBuf::from(argument)) }
}

/// Writes a verified backup, or an SQL dump if `dump_tables` is set. An empty list means all
/// tables.
fn copy(shell: &mut Shell<'_>, path: &Path, dump_tables: Option<Vec<String>>) -> ShellResult {
    let copied = backup::to_file(path, dump_tables, shell.session);
    crate::client::signals::interrupt::forget_published();
    let copied = copied.map_err(|failure| {
        let is_refused = failure.status == Status::Unauthorised;
        if is_refused { Failure::new(failure.status, "unauthorized") } else { failure }
    });
    Ok(copied?)
}

/// Opens and checks a file to load. Here `-` is an ordinary file name, because standard input
/// carries the shell's commands.
fn source(path: &Path, session: &Session) -> Result<CheckedInput, Failure> {
    let raw = RawInput::from_path(path).map_err(|error| Failure::local(path.display(), &error))?;
    CheckedInput::new(raw, session)
}

fn load(shell: &mut Shell<'_>, path: &Path) -> ShellResult {
    let source = source(path, shell.session)?;
    let mut response = transfer(shell.session, RESTORE_ROUTE, &source)?.response;
    if response.error_code() != Some(ErrorCode::ScriptFailed) {
        response = response.successful_with(|line, text| match text {
            "" => format!("server responded with: {line}"),
            text => format!("server responded with: {line}: {text}"),
        })?;
    }
    let received = ResponseBody::from_success(response, SideEffect::Some)?;
    let results = received.results().map_err(ShellError::Sql)?;
    for outcome in &results.results {
        match outcome {
            results::StatementReply::Failed(text) => {
                return Err(ShellError::Sql(Failure::refused(text)));
            }
            results::StatementReply::WriteCounts(done) => {
                if let Some(id) = done.last_insert_id {
                    shell.print_line(&format!("last inserted ID: {id}"))?;
                }
                if let Some(count) = done.rows_affected {
                    shell.print_line(&format!("rows affected: {count}"))?;
                }
            }
            results::StatementReply::Rows(_) => {}
        }
    }
    shell.print_line("Database restored successfully.")
}
