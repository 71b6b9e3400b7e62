//! The client: one-shot commands for scripts, and an interactive shell.
//!
//! It uses only the HTTP API, so it works with any compatible server. It shares the server's code
//! for checking and querying files and for splitting SQL, so both sides agree.
//!
//! Data goes to standard output and messages go to standard error. The exit status gives the
//! outcome.
//!
//! | module           | purpose                                               |
//! |------------------|-------------------------------------------------------|
//! | `arguments`      | the command line                                      |
//! | `session`        | the context of a command                              |
//! | `values`         | parsers for shared option values                      |
//! | `manual`         | the `man` page and `help` topics                      |
//! | `failure`        | exit statuses and the error type                      |
//! | `connection`     | connection settings and the HTTP client               |
//! | `hrana`          | a session on the server, for scripts and the shell    |
//! | `results`        | parses SQL responses                                  |
//! | `output`         | rows in eight formats                                 |
//! | `sql_text`       | normalises the encoding and line endings of SQL files |
//! | `screen`         | standard output, escaped for terminals                |
//! | `inspect`        | identifies and verifies local files                   |
//! | `ancestry`       | tells a cluster what a restored file descends from    |
//! | `backups`        | lists and takes the scheduled backups; verify, prune  |
//! | `decrypt`        | decrypts a backup into a temporary file               |
//! | `private_folder` | the folder for decrypted backups                      |
//! | `terminal`       | colours, progress, messages                           |
//! | `interrupt`      | signal handling and temporary files                   |
//! | `sql`            | query, watch, execute, script, schema, tables, import |
//! | `lock`           | lock                                                  |
//! | `mirror`         | mirror                                                |
//! | `backup`         | backup and dump                                       |
//! | `restore`        | restore, boot and undo                                |
//! | `revert`         | revert                                                |
//! | `diff`           | diff                                                  |
//! | `history`        | history                                               |
//! | `parts`          | cuts a long response into parts as it arrives         |
//! | `point_in_time`  | rebuilds a past state from backups and their archive  |
//! | `live_cluster`   | what the live cluster knows about an archive          |
//! | `local`          | a backup or the live database as a plain SQLite file  |
//! | `node`           | the commands that inspect and manage nodes            |
//! | `secrets`        | keygen; hash-password                                 |
//! | `bench`          | benchmarks                                            |
//! | `sidecar`        | the metadata file beside a backup                     |
//! | `shell`          | the interactive shell                                 |
//! | `help`           | the layout of `--help`                                |

mod ancestry;
mod arguments;
mod backup;
mod backups;
mod bench;
mod connection;
mod decrypt;
mod diff;
mod failure;
mod help;
mod history;
mod inspect;
mod interrupt;
mod local;
mod lock;
mod manual;
mod mirror;
mod node;
mod output;
mod parts;
mod point_in_time;
mod private;
mod restore;
mod results;
mod revert;
mod screen;
mod secrets;
pub(super) mod session;
mod shell;
mod sidecar;
mod sql;
mod sql_text;
mod stream;
mod terminal;
mod values;
mod witness;

use std::cell::OnceCell;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use rustix::fs::FlockOperation;

use self::arguments::{Arguments, Command};
use self::connection::{Client, Settings};
use self::failure::Failure;
use self::screen::Screen;
use self::session::Session;
use self::terminal::Terminal;
use crate::extensions;
use crate::manual as pages;

/// Runs the client. `given` is the command line, starting with the program name.
pub fn run(given: impl IntoIterator<Item = OsString>) -> ExitCode {
    let given: Vec<OsString> = given.into_iter().collect();
    if let [_, first, folder] = &given[..]
        && first == private::SWEEP
    {
        private::sweep(folder.as_ref(), FlockOperation::LockExclusive);
        return ExitCode::SUCCESS;
    }
    if given.get(1).is_some_and(|first| first == lock::guard::GUARD) {
        return lock::guard::run(&given[2..]);
    }
    let arguments = match arguments::parse(&given) {
        Ok(arguments) => arguments,
        Err(error) => return status(explain(&given, error)),
    };
    let performed = perform(arguments);
    private::leave();
    interrupt::unwatch();
    status(performed)
}

/// Prints the help or the page that was asked for, or fails for a wrong command line.
fn explain(given: &[OsString], error: clap::Error) -> Result<(), Failure> {
    let topic = manual::topic(given, &error);
    match topic.and_then(pages::find) {
        Some(page) => io::stdout().write_all(page.text.as_bytes())?,
        None if !error.use_stderr() => error.print()?,
        None => {
            let text = connection::without_users(error).to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
            let pages = topic.map(|_| format!("\n\nPages of the manual:\n{}", pages::topics()));
            return Err(Failure::usage(text.to_owned() + pages.unwrap_or_default().trim_end()));
        }
    }
    Ok(io::stdout().flush()?)
}

/// Prints any failure, and returns the exit status.
fn status(outcome: Result<(), Failure>) -> ExitCode {
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    if !failure.text.is_empty() {
        terminal::complain(&failure);
    }
    failure.status.into()
}

fn perform(arguments: Arguments) -> Result<(), Failure> {
    interrupt::watch().map_err(|error| Failure::local("cannot wait for signals", &error))?;
    let mut output = Screen::new(io::stdout().lock());
    let terminal = Terminal { is_quiet: arguments.quiet };
    let text = arguments.command.as_ref().map(|command| text_of(command, terminal));
    if let Some(text) = text.transpose()?.flatten() {
        output.write_all(&text)?;
        return Ok(output.flush()?);
    }
    if arguments.batch && arguments.command.is_some() {
        return Err(Failure::usage("--batch is for the shell alone: commands never prompt"));
    }
    extensions::load_for_client()
        .map_err(|why| Failure::usage(format!("QUORLITE_EXTENSIONS: {why}")))?;
    let client = Client::new(Settings::from(&arguments.connection, terminal)?)?;
    let session = &mut Session { client, terminal, output, identities: OnceCell::new() };
    match arguments.command {
        None => shell::run_default(arguments.batch, session),
        Some(command) => dispatch(command, session),
    }?;
    Ok(session.output.flush()?)
}

/// Runs a command that needs no server, and so must not prompt for the connection's password.
fn text_of(command: &Command, terminal: Terminal) -> Result<Option<Vec<u8>>, Failure> {
    match command {
        Command::Completions(asked) => Ok(Some(asked.text())),
        Command::Man => Ok(Some(manual::page()?)),
        Command::HashPassword(asked) => Ok(Some(asked.text()?)),
        Command::Keygen(asked) => Ok(Some(asked.text(terminal)?)),
        Command::Mirror(asked) => asked.text(),
        _ => Ok(None),
    }
}

fn dispatch(command: Command, session: &mut Session) -> Result<(), Failure> {
    match command {
        Command::Query(asked) => asked.run(session),
        Command::Watch(asked) => asked.run(session),
        Command::Lock(asked) => asked.run(session),
        Command::Mirror(asked) => asked.run(session),
        Command::Execute(asked) => asked.run(session),
        Command::Script(asked) => asked.run(session),
        Command::Schema(asked) => asked.run(session),
        Command::Tables(asked) => asked.run(session),
        Command::History(asked) => asked.run(session),
        Command::Import(asked) => asked.run(session),
        Command::Backup(asked) => asked.run(session),
        Command::Dump(asked) => asked.run(session),
        Command::Restore(asked) => asked.run(session),
        Command::Boot(asked) => asked.run(session),
        Command::Undo(asked) => asked.run(session),
        Command::Revert(asked) => asked.run(session),
        Command::Diff(asked) => asked.run(session),
        Command::Backups(asked) => asked.run(session),
        Command::Verify(asked) => asked.run(session),
        Command::Prune(asked) => asked.run(session),
        Command::Status(asked) => asked.run(session),
        Command::Nodes(asked) => asked.run(session),
        Command::Ready(asked) => asked.run(session),
        Command::Leader(asked) => asked.run(session),
        Command::Remove(asked) => asked.run(session),
        Command::Promote(asked) => asked.run(session, "promote"),
        Command::Demote(asked) => asked.run(session, "demote"),
        Command::Stepdown(asked) => asked.run(session),
        Command::Snapshot(asked) => asked.run(session),
        Command::Scrub(asked) => asked.run(session),
        Command::Repair(asked) => asked.run(session),
        Command::Takeover(asked) => asked.run(session),
        Command::Rejoin(asked) => asked.run(session),
        Command::Bench(asked) => asked.run(session),
        Command::Shell => shell::run(session),
        // Printed already, without a session.
        Command::Completions(_) | Command::Man | Command::HashPassword(_) | Command::Keygen(_) => {
            Ok(())
        }
    }
}
