//! `.backup` and `.restore`, which copy the whole database to and from a SQLite file.

use std::path::Path;

use super::context::DotContext;
use super::words::{check_no_options, expected, unsupported};
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::input::{CheckedInput, SQLITE_MAGIC};
use crate::client::restore::upload;
use crate::client::results::ResponseBody;
use crate::client::{backup, inspect, interrupt};
use crate::os::fs;

pub(in crate::client::sql) fn backup(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let path = file(context, words)?;
    if fs::metadata(path).is_ok_and(|old| old.is_file() && old.len() > 0)
        && inspect::start_of(path, SQLITE_MAGIC.len() as u64)
            .is_ok_and(|start| start != SQLITE_MAGIC)
    {
        let text = format!("{} is not a database: remove it, or use another name", path.display());
        return Err(Failure::refused(text));
    }
    let copied = backup::to_file(path, None, context.session);
    interrupt::forget_published();
    copied
}

pub(in crate::client::sql) fn restore(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let path = file(context, words)?;
    let source = CheckedInput::of(path, context.session)?;
    source.check_is_database()?;
    let sent = upload::send(context.session, "db/load", &source)?;
    let body = ResponseBody::of_success(sent.response, SideEffect::Some)?;
    body.results()?.failure().map_or(Ok(()), |(_, why)| Err(Failure::refused(why)))
}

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
