//! The client's shell, which runs SQL and dot-commands.
//!
//! Its three modes differ in how they read input and print errors:
//!
//! | mode     | when                                        | an error                     |
//! |----------|---------------------------------------------|------------------------------|
//! | piped    | no command, input or output not a terminal  | on stdout; ends the shell    |
//! | batch    | `--batch`, or `shell` without a terminal    | on stderr; ends the shell    |
//! | terminal | input and output are terminals              | on stdout; ends only a file  |
//!
//! Piped mode prints what rqlite's shell prints, including banner and prompts, so that programs
//! that drive that shell keep working. Statements may also span lines. With `--keep-going`, an
//! error outside a transaction ends neither the shell nor a file. Each mode is a frontend of
//! `client::runner`.
//!
//! | file           | purpose                                                      |
//! |----------------|--------------------------------------------------------------|
//! | `commands`     | the table of dot-commands, and `.help`                       |
//! | `options`      | the shell's settings                                         |
//! | `statement`    | passes the input to the runner, and prints results and errors|
//! | `node`         | dot-commands about nodes and the cluster                     |
//! | `files`        | `.backup`, `.dump`, `.restore`, `.boot` and `.read`          |
//! | `web`          | `.web`                                                       |
//! | `editor`       | line editing on a terminal                                   |
//! | `completion`   | tab completion                                               |
//! | `line_history` | the history file of typed lines                              |
//! | `schema_cache` | table and column names for completion                        |

mod commands;
mod completion;
mod editor;
mod files;
mod line_history;
mod node;
mod options;
mod schema_cache;
mod statement;
mod web;

use std::io::{self, IsTerminal as _, Write as _};

use rustix::event::Timespec;

use self::options::ShellOptions;
use super::connection::{CallBody, ClientCall, ServerResponse, SideEffect};
use super::failure::{Failure, Status};
use super::runner::{
    Frontend as _, Input, RunError as ShellError, RunResult as ShellResult, Runner, Syntax,
};
use super::session::Session;
use super::sql::is_stdin_ready;
use super::terminal;
use crate::engine::sql::lost_state::RequestScan;

/// How long a piped statement without a semicolon waits for a continuation line: long enough for a
/// piped file, and too short to notice.
const GRACE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

const ROLLED_BACK: &str = "the transaction was not committed, so it was rolled back";

type Shell<'s> = Runner<'s, ShellState>;

/// The state of a shell session, apart from that of the runner.
#[derive(Default)]
struct ShellState {
    mode: ShellMode,
    /// Whether `--keep-going` was given.
    keeps_going: bool,
    options: ShellOptions,
    /// The number of the line that is running.
    line: u64,
    /// In piped mode: the statements of the current line, which run when it ends.
    statements: Vec<String>,
    /// Set by `.quit`.
    is_over: bool,
    /// Whether the completion cache may be stale.
    is_schema_changed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ShellMode {
    #[default]
    Piped,
    Batch,
    Terminal,
}

impl<'s> Shell<'s> {
    fn open(session: &'s mut Session, mode: ShellMode, keeps_going: bool) -> Shell<'s> {
        let state = ShellState { mode, keeps_going, ..ShellState::default() };
        let mut shell = Runner::new(session, state);
        (shell.keeps_going, shell.sender.needs_counts) = (keeps_going, true);
        shell.unused_state = (mode != ShellMode::Terminal).then(RequestScan::default);
        shell.sender.stream.format_error = Some(format_http_error);
        shell.sender.plain.format_error = Some(format_http_error);
        shell
    }

    /// Prints the banner once a node responds. An HTTP error such as 401 is ignored here, and
    /// appears at the first statement.
    fn welcome(&mut self) -> Result<(), Failure> {
        self.print_banner().or_else(|failure| self.end_with(failure.into()))
    }

    fn print_banner(&mut self) -> Result<(), Failure> {
        let answer = self.session.client.get("status")?;
        let version = answer.header("x-rqlite-version").unwrap_or("unknown").to_owned();
        // Read the body so that the connection can be reused.
        answer.bytes()?;
        let scheme = self.session.client.settings().scheme.name();
        let node = self.session.client.node();
        // A script that reads the output may look for rqlite's exact banner.
        let name = if io::stdout().is_terminal() { "Quorlite shell" } else { "rqlite CLI" };
        writeln!(
            self.session.output,
            "Welcome to the {name}.\nEnter \".help\" for usage hints.\n\
             Connected to {scheme}://{node} running version {version}"
        )?;
        Ok(())
    }

    /// Prints an error that ends the shell, and returns its exit status.
    fn end_with(&mut self, mut error: ShellError) -> Result<(), Failure> {
        let status = error.failure().status;
        if !error.failure().text.is_empty() {
            ShellState::report(self, error)?;
        }
        Err(Failure::silent(status))
    }

    /// Ends the server session, because an open transaction would keep other writers waiting.
    /// `result` is the outcome of the input, which fails if it has ended inside a transaction.
    fn leave(&mut self, mut result: ShellResult) -> Result<(), Failure> {
        if self.is_in_transaction() || self.sender.stream.is_open {
            if result.is_ok() && self.front.mode != ShellMode::Terminal {
                result = Err(Failure::refused(ROLLED_BACK).into());
            } else {
                terminal::warn(ROLLED_BACK);
            }
        }
        let outcome = self.finish(result);
        if self.front.mode == ShellMode::Batch {
            return outcome;
        }
        let said = writeln!(self.session.output, "bye~").and_then(|()| self.session.output.flush());
        outcome.and(said.map_err(Failure::from))
    }

    /// Returns the prompt. It shows the current node, which changes on failover. The transaction
    /// indicator comes first, because programs wait for a prompt that ends with `host:port> `.
    fn prompt(&self) -> String {
        let state = if self.is_in_transaction() { "(transaction) " } else { "" };
        format!("{state}{}> ", self.session.client.node())
    }

    fn print_prompt(&mut self) -> io::Result<()> {
        let prompt = self.prompt();
        self.session.output.write_all(prompt.as_bytes())?;
        self.session.output.flush()
    }

    /// Sends a GET request and fails on an error status.
    fn get(&mut self, target: &str) -> Result<ServerResponse, Failure> {
        let answer = self.session.client.get(target)?;
        if answer.status == 401 {
            answer.warn_of_denial();
            return Err(Failure::new(Status::Unauthorised, "unauthorized"));
        }
        answer.successful_with(format_http_error)
    }

    /// Sends a state-changing request with an optional JSON body.
    fn send_change(
        &mut self,
        method: &'static str,
        target: &str,
        json: &[u8],
    ) -> Result<ServerResponse, Failure> {
        let body = if json.is_empty() { CallBody::Empty } else { CallBody::Json(json) };
        self.session
            .client
            .send(ClientCall { method, ..ClientCall::post(target, body, SideEffect::Some) })
    }

    /// Prints a line on standard output.
    fn print_line(&mut self, text: &str) -> ShellResult {
        Ok(writeln!(self.session.output, "{text}")?)
    }
}

/// Formats an HTTP error as rqlite's shell does.
fn format_http_error(line: &str, text: &str) -> String {
    format!("server responded with {line}: {text}")
}

/// Returns the error for a missing or invalid argument. Callers use rqlite's wording.
fn usage(text: impl Into<String>) -> ShellError {
    ShellError::Other(Failure::usage(text))
}

/// Runs the shell when no command is given.
pub(super) fn run_default(
    is_batch: bool,
    keeps_going: bool,
    session: &mut Session,
) -> Result<(), Failure> {
    let mode = if is_batch { ShellMode::Batch } else { terminal_or(ShellMode::Piped) };
    run_in(mode, keeps_going, session)
}

/// `quorlite shell`.
pub(super) fn run(keeps_going: bool, session: &mut Session) -> Result<(), Failure> {
    run_in(terminal_or(ShellMode::Batch), keeps_going, session)
}

fn terminal_or(other: ShellMode) -> ShellMode {
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        ShellMode::Terminal
    } else {
        other
    }
}

fn run_in(mode: ShellMode, keeps_going: bool, session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::open(session, mode, keeps_going);
    let input =
        |syntax, may_wait| Input::new("standard input", Box::new(io::stdin()), syntax, may_wait);
    let result = match mode {
        // The shell runs each statement immediately, so it needs no pauses.
        ShellMode::Batch => shell.run(input(Syntax::Shell, || false)),
        ShellMode::Piped => {
            shell.welcome()?;
            shell.print_prompt()?;
            shell.run(input(Syntax::Lines, || !is_stdin_ready(&GRACE)))
        }
        ShellMode::Terminal => {
            shell.welcome()?;
            let result = editor::run(&mut shell);
            // The user has seen the errors, so they do not affect the exit status.
            shell.reported = None;
            result.map_err(ShellError::Other)
        }
    };
    shell.leave(result)
}
