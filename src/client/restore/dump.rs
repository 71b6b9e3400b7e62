//! Restores a dump over the database that it was taken from, and explains why a dump fails.
//!
//! SQL text adds to the live database, so a dump fails at the first table that exists already.
//! `restore --replace` instead runs the dump into a local file and uploads that file, which replaces
//! the database atomically and can be reverted with `undo`.
//!
//! Whether SQL text conflicts with the live database depends on `DROP`, `IF NOT EXISTS` and unique
//! keys. A dry run therefore does not guess from the text, but runs it in a copy of that database.

use std::path::Path;

use super::live::{self, LiveSummary};
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::inspect::{self, VerifiedFile};
use crate::client::local::LocalDatabase;
use crate::client::session::Session;
use crate::client::terminal::print_error;
use crate::common::util::advice::{absolute, advice};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::db::inventory::Element;
use crate::engine::db::lineage::Lineage;
use crate::engine::db::upload::Kind;

/// For `--replace`: returns the database that verifying the dump has built, as the file to upload.
pub(super) fn as_database(
    source: &CheckedInput,
    verified: &mut VerifiedFile,
) -> Result<CheckedInput, Failure> {
    check_has_schema(&source.name, &verified.elements()?)?;
    let mut database = source.with_content(verified.temp_files.remove(0))?;
    // Clear the lineage (the record of which writes a state contains), because a dump may hold only
    // some tables.
    database.origin = Lineage::default();
    verified.kind = Kind::Database;
    Ok(database)
}

/// Refuses to replace the database with the result of a blank or truncated dump.
pub(super) fn check_has_schema(name: &str, elements: &[Element]) -> Result<(), Failure> {
    if !elements.is_empty() {
        return Ok(());
    }
    Err(Failure::bad_file(format!(
        "{name}: the SQL text creates no table, so --replace would delete all data; nothing was \
         loaded"
    )))
}

/// Warns if the SQL text of `source`, which creates `elements`, would fail in the live database.
///
/// This is not an error, because the exit status of a dry run describes the file. Scripts use it to
/// check each night's dump, whose tables always exist already.
pub(super) fn warn_of_conflict(
    (file, source): (&Path, &CheckedInput),
    elements: &[Element],
    summary: &LiveSummary,
    session: &mut Session,
) {
    let is_live = |element: &Element| {
        summary.elements.iter().any(|live| live.name.eq_ignore_ascii_case(&element.name))
    };
    // The text has already run in an empty database, so only a name clash can make it fail.
    // Download the live database only in that case.
    if !elements.iter().any(is_live) {
        return;
    }
    let name = &source.name;
    let warning = match try_in_live_copy(source, session) {
        Ok(None) => return,
        Ok(Some(error)) => format!("{name} is valid, but the restore would fail: {error}."),
        Err(failure) => format!(
            "{name} creates names that exist already, so the restore may fail. It could not be \
             tried in a copy of the live database: {failure}"
        ),
    };
    print_error(format_args!("{warning}\n{}", replace_advice(file, session)));
}

/// Runs the SQL text in a downloaded copy of the live database. Returns the error of the first
/// statement that fails, if any.
fn try_in_live_copy(
    source: &CheckedInput,
    session: &mut Session,
) -> Result<Option<String>, Failure> {
    let foreign_keys = live::has_foreign_keys(&mut session.client)?;
    let copy = LocalDatabase::live(session)?;
    let _waiting = session.terminal.spinner("rehearsing");
    let path = source.path().expect("a stream is spooled");
    inspect::first_sql_error((&source.name, path), &copy.path, foreign_keys, session.terminal)
}

/// Whether this error from the server means that a table, index, view or trigger exists already.
pub(in crate::client) fn is_name_clash(error: &str) -> bool {
    error.contains(" already exists") || error.contains("there is already a")
}

/// Explains how to replace the database with the dump in `file`.
pub(in crate::client) fn replace_advice(file: &Path, session: &Session) -> String {
    let settings = session.client.settings();
    // A pipe cannot be read again.
    let file = if file.is_file() { absolute(file) } else { "FILE".to_owned() };
    let keys = settings.identity_files.iter().map(|key| advice!("--identity {}", absolute(key)));
    format!(
        "SQL text adds to the database. The next command replaces the whole database with it \
         instead, so it also removes tables that the file lacks:\n  {}\nTo revert that, run: {}",
        settings.with_connection_options(advice!("quorlite restore --replace {}", file).and(keys)),
        settings.with_connection_options(advice!("quorlite undo"))
    )
}

/// Runs a whole dump locally after the server has refused it. If the dump fails in an empty
/// database too, returns that failure, which identifies the file as bad. Otherwise returns
/// `failure`.
pub(super) fn diagnose_refusal(
    failure: Failure,
    source: &CheckedInput,
    session: &Session,
) -> Failure {
    let (Status::Refused, Some(path)) = (failure.status, source.path()) else { return failure };
    match inspect::examine(&source.name, path, &inspect::temp_file_dir(), session.terminal) {
        Err(local) if local.status == Status::BadFile => hint(local, source),
        _ => failure,
    }
}

/// Suggests `quorlite script` for SQL that may have failed only because the database was empty.
pub(super) fn hint(mut failure: Failure, source: &CheckedInput) -> Failure {
    let message = failure.text.strip_prefix(&format!("{}: ", source.name)).unwrap_or_default();
    let is_statement_error = failure.status == Status::BadFile && message.contains(" (statement ");
    let fails_anywhere = matches!(
        SqlCause::classify(None, message),
        Some(SqlCause::Syntax | SqlCause::Incomplete | SqlCause::NoExtension)
    );
    if is_statement_error && !fails_anywhere {
        failure.text += ", when it is run into an empty database; SQL that changes existing \
                         tables is for \"quorlite script\"";
    }
    failure
}
