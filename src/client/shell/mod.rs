//! The client's shell, which runs SQL and dot-commands.
//!
//! Its three modes differ in how they read input and handle errors:
//!
//! | mode     | when                                        | errors                       |
//! |----------|---------------------------------------------|------------------------------|
//! | piped    | no command, input or output not a terminal  | on stdout; the status is 0   |
//! | batch    | `--batch`, or `shell` without a terminal    | on stderr; exits with status |
//! | terminal | input and output are terminals              | on stdout; session continues |
//!
//! Piped mode matches rqlite's shell byte for byte, including banner, prompts and status, so that
//! programs that drive that shell keep working. The only difference is that statements may span
//! lines. Scripts should prefer commands or batch mode.
//!
//! | file           | purpose                                                      |
//! |----------------|--------------------------------------------------------------|
//! | `commands`     | the table of dot-commands, and `.help`                       |
//! | `options`      | the shell's settings                                         |
//! | `statement`    | runs SQL, prints results and tracks the transaction          |
//! | `node`         | dot-commands about nodes and the cluster                     |
//! | `files`        | `.backup`, `.dump`, `.restore`, `.boot` and `.read`          |
//! | `script`       | runs files and pipes; splits input without semicolons        |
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
mod script;
mod statement;

use std::io::{self, IsTerminal as _, Write as _};

use self::options::ShellOptions;
use super::connection::{CallBody, ClientCall, ServerResponse, SideEffect};
use super::failure::{Failure, Status};
use super::interpreter::{Input, unreadable};
use super::sender::{PragmaRule, StatementSender};
use super::session::Session;
use super::{screen, terminal};

/// The state of a shell session.
struct Shell<'s> {
    session: &'s mut Session,
    sender: StatementSender,
    /// Whether a transaction could not begin, or an error has rolled it back. Its remaining
    /// statements are refused, because each would otherwise commit by itself.
    has_failed_transaction: bool,
    input: Input,
    options: ShellOptions,
    error_mode: ErrorMode,
    /// Set by `.quit`.
    is_over: bool,
    /// Whether the completion cache may be stale.
    is_schema_changed: bool,
    /// The exit status of a failure that occurred after some of its statement's rows were printed.
    incomplete: Option<Status>,
}

/// How errors are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorMode {
    /// Print the error as rqlite's shell does, and continue.
    Lenient,
    /// End the session.
    Strict,
}

/// The error of a statement or dot-command.
#[derive(Debug, thiserror::Error)]
enum ShellError {
    #[error(transparent)]
    Sql(Failure),
    #[error(transparent)]
    Other(#[from] Failure),
    /// The server has no sessions. Before this statement runs, the rest of its file must be checked
    /// for statements that need one.
    #[error("this {}", statement::NO_SESSIONS)]
    Unchecked,
}

/// The result of a statement or dot-command.
type ShellResult = Result<(), ShellError>;

impl<'s> Shell<'s> {
    fn new(session: &'s mut Session, error_mode: ErrorMode) -> Shell<'s> {
        let mut sender = StatementSender::new(PragmaRule::Typed);
        sender.stream.format_error = Some(format_http_error);
        Shell {
            session,
            sender,
            has_failed_transaction: false,
            input: Input::default(),
            options: ShellOptions::default(),
            error_mode,
            is_over: false,
            is_schema_changed: false,
            incomplete: None,
        }
    }

    /// Prints the banner once a node responds. An HTTP error such as 401 is ignored here, and
    /// appears at the first statement.
    fn welcome(&mut self) -> Result<(), Failure> {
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

    /// Ends the server session, which rolls back an open transaction, and prints rqlite's goodbye.
    fn farewell(&mut self) -> Result<(), Failure> {
        self.leave().into_iter().for_each(terminal::warn);
        writeln!(self.session.output, "bye~")?;
        Ok(self.session.output.flush()?)
    }

    /// Whether the current statement was typed or piped in, and is not part of a file or a batch.
    fn is_at_prompt(&self) -> bool {
        self.error_mode == ErrorMode::Lenient && self.input.depth == 0
    }

    /// Returns the prompt. It shows the current node, which changes on failover. The transaction
    /// indicator comes first, because programs wait for a prompt that ends with `host:port> `.
    fn prompt(&self) -> String {
        let state = if self.is_in_transaction() { "(transaction) " } else { "" };
        format!("{state}{}> ", self.session.client.node())
    }

    /// Runs a dot-command or a statement. The semicolon is optional.
    fn run_line(&mut self, line: &str) -> ShellResult {
        let line = line.trim();
        let Some((command, argument)) = commands::find(line) else {
            return statement::run(self, line);
        };
        if !matches!(command.name, ".read" | ".quit") {
            self.sender.record_command();
        }
        (command.run)(self, argument)
    }

    /// Prints an error as rqlite's shell does, or returns it in strict mode.
    fn report_error(&mut self, shell_error: ShellError) -> Result<(), Failure> {
        if self.error_mode == ErrorMode::Strict {
            return Err(shell_error.into());
        }
        let has_colours = self.session.terminal.has_colours();
        let (before, after) = if has_colours { (screen::RED, screen::PLAIN) } else { ("", "") };
        let prefix = format!("{before}ERR!{after}");
        let explanation = match &shell_error {
            ShellError::Sql(failure) | ShellError::Other(failure) => {
                self.session.client.explain_no_leader(failure)
            }
            ShellError::Unchecked => None,
        };
        let text = match shell_error {
            ShellError::Sql(failure) => format!("Error: {failure}"),
            ShellError::Other(failure) if failure.status == Status::Unreachable => {
                self.session.output.flush()?;
                self.session.terminal.remark(failure);
                format!("{prefix} no host available to perform the request")
            }
            other => format!("{prefix} {other}"),
        };
        writeln!(self.session.output, "{}", screen::message(text))?;
        if let Some(explanation) = explanation {
            self.session.output.flush()?;
            self.session.terminal.remark(explanation);
        }
        Ok(())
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

impl Drop for Shell<'_> {
    /// Closes the server session, because an open transaction would keep other writers waiting.
    fn drop(&mut self) {
        self.leave().into_iter().for_each(terminal::warn);
    }
}

/// Formats an HTTP error as rqlite's shell does.
fn format_http_error(line: &str, text: &str) -> String {
    format!("server responded with {line}: {text}")
}

impl ShellError {
    /// Prefixes the message with a location.
    fn at(self, location: &str) -> ShellError {
        let located =
            |Failure { status, text }| Failure::new(status, format!("{location}: {text}"));
        match self {
            ShellError::Sql(failure) => ShellError::Sql(located(failure)),
            ShellError::Unchecked => self,
            // A silent failure stays silent.
            ShellError::Other(failure) if failure.text.is_empty() => ShellError::Other(failure),
            ShellError::Other(failure) => ShellError::Other(located(failure)),
        }
    }
}

impl From<io::Error> for ShellError {
    fn from(error: io::Error) -> ShellError {
        ShellError::Other(error.into())
    }
}

impl From<ShellError> for Failure {
    fn from(shell_error: ShellError) -> Failure {
        match shell_error {
            ShellError::Sql(failure) | ShellError::Other(failure) => failure,
            ShellError::Unchecked => Failure::refused(shell_error.to_string()),
        }
    }
}

/// Returns the error for a missing or invalid argument. Callers use rqlite's wording.
fn usage(text: impl Into<String>) -> ShellError {
    ShellError::Other(Failure::usage(text))
}

/// Runs the shell when no command is given.
pub(super) fn run_default(is_batch: bool, session: &mut Session) -> Result<(), Failure> {
    if is_batch {
        return batch(session);
    }
    if is_on_terminal() { on_terminal(session) } else { piped(session) }
}

/// `quorlite shell`.
pub(super) fn run(session: &mut Session) -> Result<(), Failure> {
    if is_on_terminal() { on_terminal(session) } else { batch(session) }
}

fn is_on_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

fn on_terminal(session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::new(session, ErrorMode::Lenient);
    if let Err(failure) = shell.welcome() {
        let status = failure.status;
        shell.report_error(ShellError::Other(failure))?;
        return Err(Failure::silent(status));
    }
    editor::run(&mut shell)?;
    shell.farewell()
}

fn piped(session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::new(session, ErrorMode::Lenient);
    if let Err(failure) = shell.welcome() {
        return shell.report_error(ShellError::Other(failure));
    }
    let (mut lines, mut has_failed) = (script::LineJoiner::from_stdin(), false);
    while !shell.is_over {
        let prompt = shell.prompt();
        shell.session.output.write_all(prompt.as_bytes())?;
        shell.session.output.flush()?;
        let next = lines.next().map_err(|error| unreadable("standard input", &error))?;
        let Some((_, text)) = next else { break };
        if let Err(shell_error) = shell.run_line(&text) {
            has_failed = true;
            shell.report_error(shell_error)?;
        }
    }
    shell.farewell()?;
    if has_failed && shell.incomplete.is_none() {
        let text =
            "As in rqlite, errors leave the status at 0. For a script, use: quorlite --batch";
        shell.session.terminal.remark(text);
    }
    // With status 0, the rows printed before an error would look like a complete result.
    shell.incomplete.map_or(Ok(()), |status| Err(Failure::silent(status)))
}

fn batch(session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::new(session, ErrorMode::Strict);
    shell.run_input(script::by_semicolon("standard input", Box::new(io::stdin())))?;
    shell.leave().map_or(Ok(()), |text| Err(Failure::refused(text)))
}
