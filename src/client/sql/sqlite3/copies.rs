//! `.backup`, `VACUUM INTO` and `.restore`, which copy the whole database to or from a SQLite file.
//!
//! A script that was written for `sqlite3` expects that file on its own host. The client therefore
//! implements these commands by downloading a backup or uploading the file.

use std::path::Path;

use super::context::DotContext;
use super::placeholder::path_and_query;
use super::words::{check_no_options, expected, unsupported};
use crate::client::backup;
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::input::{CheckedInput, SQLITE_MAGIC};
use crate::client::output::CellValue;
use crate::client::restore::upload;
use crate::client::sender::InputStatement;
use crate::client::sender::results::ResponseBody;
use crate::client::signals::interrupt;
use crate::common::os::fs;
use crate::engine::sql::class::{StatementClass, statement as tokens};

pub(in crate::client::sql) fn backup(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let path = file(context, words)?;
    if fs::metadata(path).is_ok_and(|old| old.is_file() && old.len() > 0)
        && inspect::start_of(path, SQLITE_MAGIC.len() as u64)
            .is_ok_and(|start| start != SQLITE_MAGIC)
    {
        let text = format!("{} is not a database: use another name, or rename it", path.display());
        return Err(Failure::refused(text));
    }
    let copied = backup::to_plain_file(path, false, context.session);
    // The script continues, so a later signal must not report this backup as its outcome.
    interrupt::forget_published();
    copied
}

pub(in crate::client::sql) fn is_vacuum_into(statement: &InputStatement) -> bool {
    statement.class == StatementClass::Vacuum
        && tokens(&statement.sql).any(|token| token.is_word("INTO"))
}

/// Runs `VACUUM INTO` by writing a backup on this host. The error messages use SQLite's wording,
/// because a script may search for it.
pub(in crate::client::sql) fn vacuum_into(
    context: &mut DotContext<'_>,
    statement: &InputStatement,
) -> Result<(), Failure> {
    let mut schema = tokens(&statement.sql).skip(1).take_while(|token| !token.is_word("INTO"));
    if let Some(other) =
        schema.find(|token| !token.name().is_some_and(|name| name.eq_ignore_ascii_case("main")))
    {
        return Err(unsupported(&format!("VACUUM INTO of the database {}", other.text)));
    }
    // `is_open` means that the session is in a transaction.
    if context.sender.stream.is_open {
        return Err(Failure::refused("cannot VACUUM from within a transaction"));
    }
    let name = name_after_into(context, statement)?;
    let (path, query) = path_and_query(&name);
    if matches!(&*path, "" | ":memory:") || !matches!(query, "" | "mode=rwc") {
        return Err(unsupported(&format!("VACUUM INTO '{name}'")));
    }
    if fs::metadata(&*path).is_ok_and(|old| old.len() > 0) {
        let text = format!("output file already exists: use another name than {path}");
        return Err(Failure::refused(text));
    }
    let copied = backup::to_plain_file(Path::new(&*path), true, context.session);
    interrupt::forget_published();
    copied
}

/// Evaluates the file name after INTO on the server. The name is an SQL expression, which often
/// includes the date.
fn name_after_into(
    context: &mut DotContext<'_>,
    statement: &InputStatement,
) -> Result<String, Failure> {
    let sql = &statement.sql;
    let words: Vec<_> = tokens(sql).skip_while(|token| !token.is_word("INTO")).skip(1).collect();
    let Some((first, last)) = words.first().zip(words.last()) else {
        return Err(Failure::refused("VACUUM INTO needs the name of a file"));
    };
    let offset = |text: &str| text.as_ptr().addr() - sql.as_ptr().addr();
    let expression = &sql[offset(first.text)..offset(last.text) + last.text.len()];
    let mut query = InputStatement::new(format!("SELECT ({expression})"), statement.line);
    query.arguments.clone_from(&statement.arguments);
    let mut name = None;
    context.run(query, &mut |_, rows| {
        if let Some([value]) = rows.values.iter().next()
            && let CellValue::Text(text) = CellValue::from_json(value)
        {
            name = Some(text.into_owned());
        }
        Ok(())
    })?;
    name.ok_or_else(|| Failure::refused("non-text filename"))
}

pub(in crate::client::sql) fn restore(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let path = file(context, words)?;
    let source = CheckedInput::from_argument(path, context.session)?;
    source.check_is_database()?;
    let sent = upload::send(context.session, "db/load", &source)?;
    // `SideEffect::Some`: the request writes, so a lost response leaves the outcome unknown.
    let body = ResponseBody::from_success(sent.response, SideEffect::Some)?;
    body.results()?.failure().map_or(Ok(()), |(_, error)| Err(Failure::refused(error)))
}

/// Returns the file argument of `.backup` or `.restore`. Fails if a transaction is open.
fn file<'w>(context: &DotContext<'_>, words: &'w [String]) -> Result<&'w Path, Failure> {
    check_no_options(words)?;
    match words {
        _ if context.sender.stream.is_open => {
            Err(Failure::refused("a transaction is open: end it with COMMIT or ROLLBACK first"))
        }
        [database, _] if database != "main" => {
            Err(unsupported(&format!("the database {database}")))
        }
        [file] | [_, file] => Ok(Path::new(file)),
        _ => Err(expected("one file's name")),
    }
}
