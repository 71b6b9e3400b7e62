//! The `quorlite` program: one-shot commands for scripts, and an interactive shell.
//!
//! The client uses only the HTTP API. It shares the server's code for checking and querying files
//! and for splitting SQL, so that both sides agree.
//!
//! Data goes to standard output and messages go to standard error. The exit status reports the
//! outcome.
//!
//! In the table, a *target* is a configured destination of scheduled backups, and its *archive* is
//! the copy of the Raft log that is kept there for point-in-time recovery.
//!
//! | module            | purpose                                                     |
//! |-------------------|-------------------------------------------------------------|
//! | `command_line`    | the parser, the help and the `man` page                     |
//! | `targets`         | the commands `backups`, `verify` and `prune`                |
//! | `protect`         | continuous backups of files that other programs write       |
//! | `signals`         | Ctrl-C and other signals                                    |
//! | `temporary`       | temporary files and directories                             |
//! | `session`         | the context of a command                                    |
//! | `failure`         | exit statuses and the error type                            |
//! | `file_ending`     | the compression that the name of a file shows               |
//! | `connection`      | connection settings and the HTTP client                     |
//! | `sender`          | sends the SQL of all commands and of the shell              |
//! | `runner`          | runs SQL text for `execute`, `script` and the shell         |
//! | `output`          | prints rows in eight formats                                |
//! | `input`           | checks the input of commands that load or read a backup     |
//! | `terminal`        | colours, progress, messages                                 |
//! | `sql`             | query, watch, execute, script, schema, tables, import       |
//! | `lock`            | the commands `lock` and `locks`                             |
//! | `mirror`          | keeps a plain SQLite file up to date                        |
//! | `backup`          | the commands `backup` and `dump`                            |
//! | `restore`         | the commands `restore`, `boot` and `undo`                   |
//! | `revert`          | reverts earlier writes and keeps later ones                 |
//! | `application_file` | the destination of `--into`                                |
//! | `diff`            | compares two databases                                      |
//! | `history`         | lists the statements that changed the database              |
//! | `point_in_time`   | fetches a historical state from the cluster or an archive   |
//! | `node`            | the commands that inspect and manage nodes                  |
//! | `settings`        | lists and changes the cluster's settings                    |
//! | `bench`           | benchmarks                                                  |
//! | `shell`           | the interactive shell                                       |

mod answers;
mod application_file;
mod backup;
mod bench;
mod command_line;
mod connection;
mod diff;
mod failure;
mod file_ending;
mod history;
mod input;
mod lock;
mod mirror;
mod node;
mod output;
mod point_in_time;
mod protect;
mod restore;
mod revert;
mod runner;
mod sender;
pub(super) mod session;
mod settings;
mod shell;
mod signals;
mod sql;
mod targets;
mod temporary;
mod terminal;

use std::cell::OnceCell;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use rustix::process::{Resource, getrlimit};

use self::command_line::arguments::{Arguments, Command};
use self::connection::{Client, ConnectionSettings};
use self::failure::Failure;
use self::output::screen::Screen;
use self::session::Session;
use self::terminal::Terminal;
use crate::integrations::extensions;
use crate::manual as pages;

/// Runs the client. `args` is the command line, starting with the program name.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    // The client also starts itself as a helper process: to delete its directory of decrypted
    // backups, or to guard the command of `lock`.
    if let [_, first, dir] = &args[..]
        && first == temporary::private_dir::SWEEP
    {
        temporary::private_dir::sweep(dir.as_ref());
        return ExitCode::SUCCESS;
    }
    if args.get(1).is_some_and(|first| first == lock::guard::GUARD) {
        return lock::guard::run(&args[2..]);
    }
    let arguments = match command_line::arguments::parse(&args) {
        Ok(arguments) => arguments,
        Err(error) => {
            let outcome = handle_parse_error(&args, error);
            // A mistyped command may have been meant to write. `revert last` can be typed again.
            if outcome.is_err() && !args.iter().any(|word| word == "revert") {
                connection::record_unfinished();
            }
            return status(outcome);
        }
    };
    let mut outcome = perform(arguments);
    if let Err(failure) = &mut outcome
        && signals::cancel::is_pressed()
    {
        failure.status = failure::Status::Interrupted;
    }
    temporary::private_dir::leave();
    signals::interrupt::unwatch();
    let status = status(outcome);
    signals::ctrl_c::die_if_pressed();
    status
}

/// Handles a command line that `clap` did not parse: prints the requested help or manual page, or
/// fails with the usage error and the suggestions of `clap`.
fn handle_parse_error(args: &[OsString], error: clap::Error) -> Result<(), Failure> {
    let topic = command_line::manual::topic(args, &error);
    match topic.and_then(pages::text) {
        Some(text) => io::stdout().write_all(text.as_bytes())?,
        None if !error.use_stderr() => {
            command_line::misread_help::check(args, error.kind())
                .and_then(|()| Ok(error.print()?))?;
            if args.last().is_some_and(|last| last == "help") {
                write!(io::stdout(), "{}", pages::topics())?;
            }
        }
        None => {
            let text = connection::without_users(error).to_string();
            let text = text.trim_prefix("error: ");
            let text = match (topic, text.split_once("\n\n")) {
                // The usage of `clap` has only the commands, and not the pages.
                (Some(_), Some((message, _))) => {
                    format!("{message}\n\nPages of the manual:\n{}", pages::topics())
                }
                // An option that a release has removed must name its upgrade step.
                (None, Some((message, _)))
                    if message.contains("unexpected argument '--stored'") =>
                {
                    format!("{message}: remove it, because every format prints the stored values")
                }
                _ => text.to_owned(),
            };
            return Err(Failure::usage(text.trim_end()));
        }
    }
    Ok(io::stdout().flush()?)
}

/// Prints any failure, and returns the exit status.
fn status(outcome: Result<(), Failure>) -> ExitCode {
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    if !failure.text.is_empty() {
        terminal::print_error(&failure);
    }
    failure.status.into()
}

/// Sets up signal handling and the session, then runs the command, or the shell if there is none.
fn perform(arguments: Arguments) -> Result<(), Failure> {
    arguments.check_placement()?;
    if let Some(Command::Sqlite3(command)) = &arguments.command {
        command.pass_on_other_file()?;
    }
    let is_meant_to_write = arguments.is_meant_to_write();
    if is_meant_to_write {
        connection::record_unfinished();
    }
    if getrlimit(Resource::As).current.is_some() {
        crate::common::os::share_memory_if_little();
    }
    signals::interrupt::watch()
        .map_err(|error| Failure::local("cannot wait for signals", &error))?;
    let mut output = Screen::new(io::stdout().lock());
    let terminal = Terminal { is_quiet: arguments.quiet };
    let text = arguments.command.as_ref().map(|command| offline_output(command, terminal));
    if let Some(text) = text.transpose()?.flatten() {
        output.write_all(&text)?;
        return Ok(output.flush()?);
    }
    input::check_stdin(terminal)?;
    extensions::load_for_client()
        .map_err(|error| Failure::usage(format!("QUORLITE_EXTENSIONS: {error}")))?;
    let client = Client::new(ConnectionSettings::from(&arguments.connection, terminal)?)?;
    let (identities, downloads) = (OnceCell::new(), OnceCell::new());
    let session =
        &mut Session { client, terminal, output, identities, downloads, load_parameters: None };
    let outcome = match arguments.command {
        None => shell::run_default(arguments.batch, arguments.keep_going, session),
        Some(command) => dispatch(command, session),
    };
    if let Err(mut failure) = outcome {
        if let Some(explanation) = session.client.explain_no_leader(&failure) {
            failure.text += &format!("\n{explanation}");
        }
        return Err(failure);
    }
    if is_meant_to_write {
        connection::record_success();
    }
    Ok(session.output.flush()?)
}

/// Runs a command that needs no server, and so must not prompt for the connection's password.
/// Returns its output, or `None` if the command needs a session.
fn offline_output(command: &Command, terminal: Terminal) -> Result<Option<Vec<u8>>, Failure> {
    match command {
        Command::Completions(options) => Ok(Some(options.text())),
        Command::Man => Ok(Some(command_line::manual::page()?)),
        Command::HashPassword(options) => Ok(Some(options.prompt_and_hash()?)),
        Command::Keygen(options) => Ok(Some(options.generate(terminal)?)),
        Command::Mirror(options) => options.text(),
        _ => Ok(None),
    }
}

fn dispatch(command: Command, session: &mut Session) -> Result<(), Failure> {
    match command {
        Command::Query(options) => options.run(session),
        Command::Watch(options) => options.run(session),
        Command::Lock(options) => options.run(session),
        Command::Locks(options) => options.run(session),
        Command::Mirror(options) => options.run(session),
        Command::Execute(options) => options.run(session),
        Command::Script(options) => options.run(session),
        Command::Sqlite3(options) => options.run(session),
        Command::Schema(options) => options.run(session),
        Command::Tables(options) => options.run(session),
        Command::History(options) => options.run(session),
        Command::Import(options) => options.run(session),
        Command::Backup(options) => options.run(session),
        Command::Dump(options) => options.run(session),
        Command::Restore(options) => options.run(session),
        Command::Boot(options) => options.run(session),
        Command::Undo(options) => options.run(session),
        Command::Revert(options) => options.run(session),
        Command::Diff(options) => options.run(session),
        Command::Backups(options) => options.run(session),
        Command::Settings(options) => options.run(session),
        Command::Users(options) => options.run(session),
        Command::Protect(options) => options.run(session),
        Command::Verify(options) => options.run(session),
        Command::Prune(options) => options.run(session),
        Command::Status(options) => options.run(session),
        Command::Nodes(options) => options.run(session),
        Command::Doctor(options) => options.run(session),
        Command::Ps(options) => options.run(session),
        Command::Kill(options) => options.run(session),
        Command::Ready(options) => options.run(session),
        Command::Leader(options) => options.run(session),
        Command::Remove(options) => options.run(session),
        Command::Promote(options) => options.run(session, "promote"),
        Command::Demote(options) => options.run(session, "demote"),
        Command::Stepdown(options) => options.run(session),
        Command::Snapshot(options) => options.run(session),
        Command::Scrub(options) => options.run(session),
        Command::Repair(options) => options.run(session),
        Command::Takeover(options) => options.run(session),
        Command::Rejoin(options) => options.run(session),
        Command::Bench(options) => options.run(session),
        Command::Shell { keep_going } => shell::run(keep_going, session),
        // `offline_output` has already handled these commands.
        Command::Completions(_) | Command::Man | Command::HashPassword(_) | Command::Keygen(_) => {
            Ok(())
        }
    }
}
