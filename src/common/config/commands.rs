//! Determines what a `quorlited` command line requests: a subcommand such as `log` or `rescue`, or
//! running a node with the given flags.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use super::arguments::{Failure, FlagValues, ServerArguments, fatal};
use super::{Config, help};
use crate::manual;

/// The action that the command line requests.
#[derive(Debug)]
pub enum Parsed {
    /// Run a node.
    Start(Box<Config>),
    /// Print the Raft log of a stopped node: `quorlited log DIR [--json]`.
    Log {
        /// The node's data directory.
        folder: PathBuf,
        /// Print one JSON object per line.
        json: bool,
    },
    /// Set a stopped node's data aside: `quorlited forget DIR`.
    Forget {
        /// The node's data directory.
        folder: PathBuf,
    },
    /// Export a stopped node's data to a new SQLite file: `quorlited rescue DIR FILE`.
    Rescue {
        /// The node's data directory.
        folder: PathBuf,
        /// The new file.
        file: PathBuf,
    },
    /// Print this text on stderr and exit with status 0.
    Help(String),
    /// Print this text on standard output and exit with status 0: `quorlited help [TOPIC]`.
    Manual(String),
    /// Print the version on stderr and exit with status 0.
    Version,
}

/// Parses the arguments, excluding the program name. Also returns the values of all flags, from
/// which a running node detects changed flags.
pub(crate) fn parse(given: &[OsString]) -> Result<(Parsed, FlagValues), Failure> {
    // A lone "log" is a data directory of that name. A lone "help" is one only if it already
    // exists.
    let is_data = || Path::new("help/identity").exists();
    let command = match (given.first().and_then(|word| word.to_str()), given.get(1..)) {
        (Some("log"), Some(rest @ [_, ..])) => read_log_command(rest)?,
        (Some("forget"), Some([dir])) if !is_option(dir) => {
            Parsed::Forget { folder: absolute(dir)? }
        }
        (Some("rescue"), Some(rest @ [_, ..])) => read_rescue_command(rest)?,
        (Some("help"), Some(rest)) if !rest.is_empty() || !is_data() => read_help_command(rest)?,
        _ => return read_flags(given),
    };
    Ok((command, FlagValues::default()))
}

fn read_flags(given: &[OsString]) -> Result<(Parsed, FlagValues), Failure> {
    let ServerArguments { values, wants_help, rest } =
        ServerArguments::read(given.iter().cloned())?;
    let parsed = if wants_help {
        Parsed::Help(help::usage())
    } else if values.switch("version") {
        Parsed::Version
    } else {
        Parsed::Start(Box::new(Config::new(data_directory(&rest)?, &values)?))
    };
    Ok((parsed, values))
}

fn data_directory(rest: &[OsString]) -> Result<PathBuf, Failure> {
    let [dir, more @ ..] = rest else {
        let text = "failed to parse command-line flags: missing required argument: DataPath \
                    (the data directory; -h shows the usage)\n";
        return Err(Failure { code: 1, text: text.to_owned() });
    };
    if !more.is_empty() {
        let has_flag = more.iter().any(|word| is_option(word));
        let hint = if has_flag { ": flags must come before it" } else { "" };
        let more: Vec<_> = more.iter().map(|word| word.to_string_lossy()).collect();
        let (dir, more) = (dir.display(), more.join(" "));
        return Err(fatal(format!(
            "arguments after data directory ({dir}) are not accepted ([{more}]){hint}"
        )));
    }
    if dir.is_empty() {
        return Err(fatal("data directory path is required"));
    }
    let dir = absolute(dir)?;
    if dir.exists() && !dir.is_dir() {
        return Err(fatal(format!("{} is not a directory", dir.display())));
    }
    Ok(dir)
}

fn read_log_command(given: &[OsString]) -> Result<Parsed, Failure> {
    let (flags, dirs): (Vec<_>, Vec<_>) = given.iter().partition(|word| is_option(word));
    let mut json = false;
    for flag in flags {
        match flag.to_str() {
            Some("--json" | "-json") => json = true,
            Some("-h" | "-help" | "--help") => return Ok(Parsed::Help(help::usage())),
            _ => return Err(log_usage_error(&format!("unknown option {}", flag.display()))),
        }
    }
    match dirs.as_slice() {
        [dir] => Ok(Parsed::Log { folder: absolute(dir)?, json }),
        _ => Err(log_usage_error("exactly one data directory is expected")),
    }
}

fn read_rescue_command(given: &[OsString]) -> Result<Parsed, Failure> {
    match given {
        [word] if is_help(word) => Ok(Parsed::Help(help::usage())),
        [dir, file] if is_path(dir) && is_path(file) => {
            Ok(Parsed::Rescue { folder: absolute(dir)?, file: absolute(file)? })
        }
        _ => {
            let text = "a data directory and the name of a new file are expected\n\
                        Usage: quorlited rescue DIR FILE\n";
            Err(Failure { code: 2, text: text.to_owned() })
        }
    }
}

fn read_help_command(topics: &[OsString]) -> Result<Parsed, Failure> {
    match topics {
        [] => Ok(Parsed::Manual(help::usage_and_topics())),
        [topic] => match topic.to_str().and_then(manual::text) {
            Some(text) => Ok(Parsed::Manual(text)),
            None => Err(Failure { code: 2, text: help::no_such_page(&topic.to_string_lossy()) }),
        },
        _ => Err(Failure { code: 2, text: "Usage: quorlited help [TOPIC]\n".to_owned() }),
    }
}

fn log_usage_error(problem: &str) -> Failure {
    Failure { code: 2, text: format!("{problem}\nUsage: quorlited log DIR [--json]\n") }
}

pub(super) fn absolute(dir: &OsString) -> Result<PathBuf, Failure> {
    std::path::absolute(Path::new(dir))
        .map_err(|error| fatal(format!("cannot make {} absolute: {error}", dir.display())))
}

fn is_option(word: &OsStr) -> bool {
    word.as_encoded_bytes().starts_with(b"-")
}

pub(crate) fn is_path(word: &OsStr) -> bool {
    !word.is_empty() && !is_option(word)
}

pub(crate) fn is_help(word: &OsStr) -> bool {
    matches!(word.to_str(), Some("-h" | "-help" | "--help"))
}
