//! Refuses a help flag that appears where the SQL expects the value of a parameter.
//!
//! In `quorlite execute 'INSERT INTO t VALUES (?)' "$name"`, a name such as `-q` is parsed as an
//! option. The statement is then missing a value, which is an error. But `-h`, `-hello` and
//! `--help` end the parsing immediately, so the client would print the help and exit with status 0,
//! although nothing was written.

use std::ffi::OsString;

use clap::ArgMatches;
use clap::error::ErrorKind;

use super::arguments::matches;
use super::failure::Failure;
use super::sql::parameter_count;
use super::values::PARAMETERS;

/// Fails if the help flag follows SQL that has too few values without it.
pub(super) fn check(words: &[OsString]) -> Result<(), Failure> {
    let asks_for_help = |end: &usize| {
        words[*end].as_encoded_bytes().starts_with(b"-")
            && matches(&words[..=*end]).is_err_and(|error| error.kind() == ErrorKind::DisplayHelp)
    };
    let Some(at) = (1..words.len()).find(asks_for_help) else { return Ok(()) };
    let before = &words[..at];
    // The later words may be further values that look like options.
    let parsed = matches(&[before, &words[at + 1..]].concat()).or_else(|_| matches(before));
    let command = parsed.as_ref().ok().and_then(ArgMatches::subcommand);
    if !command.is_some_and(|(_, command)| lacks_value(command, before)) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{:?} stands where the SQL expects a value, but is an option, so nothing was run. Put -- \
         before the values, or ask for help without the SQL",
        words[at].to_string_lossy()
    )))
}

fn lacks_value(command: &ArgMatches, before_help: &[OsString]) -> bool {
    let (Ok(Some(sql)), Ok(values), Ok(Some(false))) = (
        command.try_get_one::<String>("sql"),
        command.try_get_raw(PARAMETERS),
        // With named parameters, each value is `NAME=VALUE` and never begins with a dash.
        command.try_get_one::<bool>("named"),
    ) else {
        return false;
    };
    // SQL on standard input is not read yet, and may have any number of parameters.
    before_help.iter().any(|word| word == sql.as_str())
        && (sql == "-" || values.map_or(0, Iterator::count) < parameter_count(sql))
}
