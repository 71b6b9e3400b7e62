//! Restores a dump over an existing database, and explains why a dump fails.
//!
//! SQL text adds to the database that it runs in, which can double the rows of a table. `restore`
//! therefore runs it only in a database without tables. `restore --replace` instead runs the dump
//! into a local file and uploads that file, which replaces the database atomically.

use std::path::Path;

use crate::client::connection::ConnectionSettings;
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::input::inspect::{self, VerifiedFile};
use crate::client::session::Session;
use crate::common::util::advice::{absolute, advice};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::check::dump;
use crate::engine::check::inventory::Element;
use crate::engine::check::upload::{self, Kind};
use crate::engine::files::lineage::Lineage;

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
    dump::check_has_schema(elements).map_err(|error| {
        Failure::bad_file(format!(
            "{name}: {error}, so --replace would delete all data; nothing was loaded"
        ))
    })
}

/// The refusal to restore the SQL text in `source` into a database that has tables.
pub(super) fn has_tables(source: &CheckedInput, settings: &ConnectionSettings) -> Failure {
    Failure::refused(format!("nothing was changed: {}", has_tables_advice(source, settings)))
}

/// Explains why the SQL text in `source` is not restored into a database that has tables, and names
/// the two commands that state what the user may have meant.
pub(super) fn has_tables_advice(source: &CheckedInput, settings: &ConnectionSettings) -> String {
    // A pipe cannot be read again.
    let path = Some(Path::new(&source.name)).filter(|path| !source.is_stdin && path.is_file());
    let file = path.map_or("FILE".to_owned(), absolute);
    let keys = settings.identity_files.iter().map(|key| advice!("--identity {}", absolute(key)));
    // `script` reads only plain text.
    let start = path.and_then(|path| inspect::start_of(path, 8).ok()).unwrap_or_default();
    let is_packed = source.was_encrypted || upload::is_compressed(&start);
    let (what, text) = if is_packed { ("its unpacked text", "FILE") } else { ("it", &*file) };
    format!(
        "the database already has tables, and {} is SQL text, which would add to them.\nTo replace \
         the whole database with it, which also removes the tables that it lacks:\n  {}\nTo run \
         {what} in the existing database:\n  {}",
        source.name,
        settings.with_connection_options(advice!("quorlite restore --replace {}", file).and(keys)),
        settings.with_connection_options(advice!("quorlite script --transaction {}", text))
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
