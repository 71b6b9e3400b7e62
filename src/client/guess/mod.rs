//! Suggests the command that a wrong client command line probably meant.
//!
//! `common::util::guess` rewrites the line by the table in `rules`. A rewritten line becomes a
//! *hint* only if the client's parser accepts it. Hints are printed and never run, so they add no
//! command names that must stay supported. A hint keeps the user's arguments and connection
//! options, but never a password.
//!
//! | file  | purpose                                |
//! |-------|----------------------------------------|
//! | rules | the table of rewrite rules             |
//! | kinds | recognises SQL, files, hosts and times |

mod kinds;
mod rules;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::Command;
use clap::error::ErrorKind;

use super::{arguments, help};
use crate::common::config;
use crate::common::settings::Setting;
use crate::common::util::advice::advice;
use crate::common::util::guess::{self, CommandLine, Hint, Program, WORD_SEPARATOR};
use crate::manual;

/// First words that show that the user meant to run the server, `quorlited`.
const SERVER_WORDS: [&str; 12] = [
    "start",
    "serve",
    "server",
    "up",
    "daemon",
    "init",
    "bootstrap",
    "setup",
    "join",
    "rekey",
    "rescue",
    "adopt",
];

/// Describes the client's commands and options to the rewrite engine.
struct Client(Command);

impl Program for Client {
    fn rules(&self) -> &'static str {
        rules::RULES
    }

    fn commands(&self) -> Vec<String> {
        self.0.get_subcommands().map(|command| command.get_name().to_owned()).collect()
    }

    fn options(&self, command: &str) -> Vec<(String, bool)> {
        let specific = self.0.find_subcommand(command).into_iter().flat_map(Command::get_arguments);
        let shared = self.0.get_arguments().filter(|arg| arg.is_global_set() || command.is_empty());
        let mut options = vec![("--help".to_owned(), false)];
        for option in specific.chain(shared) {
            let takes_value = option.get_action().takes_values() && !option.is_require_equals_set();
            let long = option.get_long().map(|name| format!("--{name}"));
            let short = option.get_short().map(|letter| format!("-{letter}"));
            options.extend(long.into_iter().chain(short).map(|name| (name, takes_value)));
        }
        options
    }

    fn read(&self, kind: &str, word: &str) -> Option<String> {
        let is_command = word == "help" || self.0.find_subcommand(word).is_some();
        let fits = match kind {
            "command" => is_command,
            "page" => is_command || is_page(word),
            "unknown" => !is_command && !is_page(word),
            "misspelt" if is_command => false,
            // Splits a compound such as `list-backups` or `user:add` into two words.
            "misspelt"
                if word.contains(['-', ':', '_']) && !word.contains(['/', '.', '@', ' ']) =>
            {
                return Some(word.replacen(['-', ':', '_'], WORD_SEPARATOR, 1));
            }
            "misspelt" => {
                let names = self.0.get_subcommands().map(Command::get_name);
                return guess::nearest(word, names).map(str::to_owned);
            }
            _ => return kinds::read(kind, word),
        };
        fits.then(|| word.to_owned())
    }
}

fn is_page(word: &str) -> bool {
    manual::text(word).is_some()
}

pub(crate) fn is_command(word: &str) -> bool {
    arguments::definition().find_subcommand(word).is_some()
}

/// Returns the client commands that these arguments, which were given to the server, may have
/// meant.
pub(crate) fn for_server(given: &[String]) -> Vec<Hint> {
    hints_for_lines(
        given,
        rewrite(given).into_iter().filter(|line| !line.words.is_empty()).collect(),
    )
}

/// Returns suggestions for a command line that was valid, but may not mean what the user intended.
/// `given` starts with the program name.
pub(super) fn after_parsed(given: &[OsString]) -> Option<String> {
    let given = words(given)?;
    let mut lines = rewrite(&given);
    lines.retain(|line| line.is_rewritten || server_flag_hint(line).is_some());
    guess::text(&hints_for_lines(&given, lines))
}

/// Returns suggestions for a command line that the parser rejected.
pub(super) fn after_refused(given: &[OsString]) -> Option<String> {
    guess::text(&hints(&words(given)?))
}

/// Returns suggestions if `-h` was meant as in `-h HOST` or `-header`, and not as a request for
/// help.
pub(super) fn after_short_help(given: &[OsString]) -> Option<String> {
    let words = words(given)?;
    let is_host = |word: &str| kinds::read("host", word).is_some();
    let is_misread = words.iter().enumerate().any(|(at, word)| match (&**word, &words[at + 1..]) {
        ("-h", [last]) => is_host(last),
        ("-h", [next, _, ..]) => !next.starts_with('-') && !is_command(next),
        (word, _) => word == "-header",
    });
    is_misread.then(|| guess::text(&hints(&words)))?
}

/// Returns the examples of the command that was probably meant, or else a list of the most common
/// commands.
pub(super) fn examples(given: &[OsString]) -> String {
    let lines = words(given).map(|words| rewrite(&words)).unwrap_or_default();
    let program = arguments::definition();
    let has_sql =
        || words(given).into_iter().flatten().any(|arg| kinds::read("sql", &arg).is_some());
    let guessed = lines.iter().find_map(|line| program.find_subcommand(line.command()));
    let Some(command) = guessed.or_else(|| has_sql().then(|| program.find_subcommand("query"))?)
    else {
        return format!("{}All commands: quorlite --help", help::daily_commands(&program));
    };
    let examples = help::examples(command).into_iter().map(|line| format!("  {line}\n"));
    let more = advice!("quorlite").and([advice!("{} --help", command.get_name())]);
    format!("Examples:\n{}All options: {more}", examples.collect::<String>())
}

/// Returns the words after the program name. Returns `None` if one is not UTF-8, or for the command
/// `sqlite3`, whose command line follows different rules.
fn words(given: &[OsString]) -> Option<Vec<String>> {
    let words: Option<Vec<&str>> = given.iter().map(|word| word.to_str()).collect();
    let words = words
        .filter(|words| !words.iter().any(|word| word.rsplit('/').next() == Some("sqlite3")))?;
    Some(words.into_iter().skip(1).map(str::to_owned).collect())
}

fn rewrite(given: &[String]) -> Vec<CommandLine> {
    guess::rewrite(&Client(arguments::definition()), given)
}

fn hints(given: &[String]) -> Vec<Hint> {
    if given.first().is_some_and(|first| SERVER_WORDS.contains(&first.as_str())) {
        return config::guess::hints(given, true);
    }
    hints_for_lines(given, rewrite(given))
}

fn hints_for_lines(given: &[String], lines: Vec<CommandLine>) -> Vec<Hint> {
    let to_hint = |mut line: CommandLine| {
        // Drop `--yes`, because the user has confirmed the command that was typed, and not the
        // guessed one.
        if !given.iter().any(|word| word == line.command()) {
            line.options.retain(|option| !["-y", "--yes"].contains(&option.name.as_str()));
        }
        server_flag_hint(&line).or_else(|| hint(line))
    };
    lines.into_iter().filter_map(to_hint).collect()
}

/// Formats a line as a hint, with its passwords masked. Returns `None` if the client would reject
/// the line.
fn hint(mut line: CommandLine) -> Option<Hint> {
    // The rules write the shell's `> FILE` as the pseudo-option `->`.
    let redirect = line.options.iter().position(|option| option.name == "->");
    let file = redirect.and_then(|at| line.options.remove(at).value);
    for option in line.options.iter_mut().filter(|flag| ["-u", "--user"].contains(&&*flag.name)) {
        if let Some((name, _)) = option.value.as_deref().and_then(|user| user.split_once(':')) {
            option.value = Some(format!("{name}:PASSWORD"));
        }
    }
    // No option may follow `help` or `--`.
    let end = line.words.iter().position(|word| word == "--").unwrap_or(line.words.len());
    let (before, after) = line.words.split_at(end);
    let options = if line.command() == "help" { Vec::new() } else { line.option_words() };
    let words = [before, &options, after].concat();
    if !is_accepted(&words) {
        return None;
    }
    let mut hint = line.hint("quorlite", &words);
    if let Some(warning) = warning(&line) {
        hint.note(warning);
    }
    hint.command = hint.command.and(file.map(|file| advice!("> {}", file)));
    Some(hint)
}

/// Returns a warning for a command that replaces data, because the user may have meant to add data.
fn warning(line: &CommandLine) -> Option<&'static str> {
    let has = |names: &[&str]| line.options.iter().any(|flag| names.contains(&flag.name.as_str()));
    let loads = ["restore", "boot", "undo"].contains(&line.command());
    if !loads || has(&["--dry-run", "-o", "--output", "--only-missing", "--help"]) {
        None
    } else if has(&["--table"]) {
        Some("The next command replaces the rows of that table.")
    } else {
        Some("The next command replaces the whole database, with all its tables.")
    }
}

/// Suggests a command line for the server if the name after `settings set` is one of the server's
/// flags and not a cluster setting.
fn server_flag_hint(line: &CommandLine) -> Option<Hint> {
    let [command, action, name, _] = line.words.as_slice() else { return None };
    let is_setting = Setting::ALL.iter().any(|setting| setting.name == name);
    if command != "settings" || action != "set" || is_setting {
        return None;
    }
    // Leave the value out of the hint, because it may be a secret.
    let mut hint = config::guess::flag_named(name)?;
    hint.note("That is not a setting of the cluster, but a flag of each node.");
    Some(hint)
}

fn is_accepted(words: &[String]) -> bool {
    if matches!(words, [help, page] if help == "help" && is_page(page)) {
        return true;
    }
    let line: Vec<OsString> =
        ["quorlite"].into_iter().chain(words.iter().map(String::as_str)).map(Into::into).collect();
    match arguments::parse(&line).map_err(|error| error.kind()) {
        Ok(_) | Err(ErrorKind::DisplayVersion) => true,
        // `-h` may have been meant as the host.
        Err(ErrorKind::DisplayHelp) => words.iter().any(|word| word == "--help" || word == "help"),
        Err(_) => false,
    }
}
