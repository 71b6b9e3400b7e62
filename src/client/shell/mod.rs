//! The shell, which runs SQL and dot-commands.
//!
//! Its three modes differ in how they read input and handle errors:
//!
//! | mode     | when                                        | errors                       |
//! |----------|---------------------------------------------|------------------------------|
//! | piped    | no command, input or output not a terminal  | on stdout; the status is 0   |
//! | batch    | `--batch`, or `shell` without a terminal    | on stderr; exits with status |
//! | terminal | input and output are terminals              | on stdout; session continues |
//!
//! Piped mode matches rqlite's shell byte for byte, including banner, prompts and status, so
//! programs that drive that shell keep working. The only difference is that statements may span
//! lines. Scripts should prefer commands or batch mode.
//!
//! | file           | purpose                                                      |
//! |----------------|--------------------------------------------------------------|
//! | `commands`     | the table of dot-commands, and `.help`                       |
//! | `options`      | settings                                                     |
//! | `statement`    | runs SQL and prints results; the session and its transaction |
//! | `node`         | commands about nodes and the cluster; JSON as indented text  |
//! | `files`        | backup, restore and `.read`                                  |
//! | `script`       | splits input into statements, with or without semicolons     |
//! | `editor`       | the terminal session                                         |
//! | `completion`   | tab completion                                               |
//! | `line_history` | the file of typed lines                                      |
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

use std::io::{self, BufReader, IsTerminal as _, Write as _};

use self::options::Options;
use super::connection::{Answer, Body, Call, Effect};
use super::failure::{Failure, Status};
use super::session::Session;
use super::sql_text::SqlText;
use super::stream::{Stream, Switch};
use super::{screen, sql, terminal};

/// The state of a shell session.
struct Shell<'s> {
    session: &'s mut Session,
    stream: Stream,
    /// Whether a transaction could not begin, or an error has rolled it back. Its other statements
    /// are refused, because each would commit by itself.
    has_failed_transaction: bool,
    /// Whether the input that is being read is known to need no session.
    is_checked: bool,
    /// What the input so far says of `PRAGMA foreign_keys`.
    switch: Switch,
    options: Options,
    manner: Manner,
    /// Set by `.quit`.
    is_over: bool,
    /// The nesting depth of `.read`.
    depth: usize,
    /// Whether the completion cache may be stale.
    is_schema_changed: bool,
    /// The status of a failure that came after some of its statement's rows were printed.
    incomplete: Option<Status>,
}

/// How errors are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manner {
    /// Print the error as rqlite's shell does, and continue.
    Lenient,
    /// End the session.
    Strict,
}

/// The error of a statement or dot-command.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error(transparent)]
    Sql(Failure),
    #[error(transparent)]
    Other(#[from] Failure),
    /// The server has no sessions, so the statement waits until the rest of its file is checked.
    #[error("this {}", statement::NO_SESSIONS)]
    Unchecked,
}

/// The result of a statement or dot-command.
type Outcome = Result<(), Trouble>;

impl<'s> Shell<'s> {
    fn new(session: &'s mut Session, manner: Manner) -> Shell<'s> {
        Shell {
            session,
            stream: Stream::worded(explain),
            has_failed_transaction: false,
            is_checked: false,
            switch: Switch::default(),
            options: Options::default(),
            manner,
            is_over: false,
            depth: 0,
            is_schema_changed: false,
            incomplete: None,
        }
    }

    /// Prints the banner once a node responds. An error such as 401 shows at the first statement.
    fn welcome(&mut self) -> Result<(), Failure> {
        let answer = self.session.client.get("status")?;
        let version = answer.header("x-rqlite-version").unwrap_or("unknown").to_owned();
        // Read so that the connection can be used again.
        answer.bytes()?;
        let scheme = self.session.client.settings().scheme.name();
        let node = self.session.client.node();
        // A script that reads the output may look for rqlite's words.
        let name = if io::stdout().is_terminal() { "Quorlite shell" } else { "rqlite CLI" };
        writeln!(
            self.session.output,
            "Welcome to the {name}.\nEnter \".help\" for usage hints.\n\
             Connected to {scheme}://{node} running version {version}"
        )?;
        Ok(())
    }

    fn farewell(&mut self) -> Result<(), Failure> {
        self.leave().into_iter().for_each(terminal::warn);
        writeln!(self.session.output, "bye~")?;
        Ok(self.session.output.flush()?)
    }

    /// Whether the statement was typed or piped in, and comes from no file or batch.
    fn is_at_prompt(&self) -> bool {
        self.manner == Manner::Lenient && self.depth == 0
    }

    /// The prompt names the current node, which changes on failover. An open transaction comes
    /// before it, because programs wait for `host:port> `.
    fn prompt(&self) -> String {
        let state = if self.is_in_transaction() { "(transaction) " } else { "" };
        format!("{state}{}> ", self.session.client.node())
    }

    /// Runs a dot-command or a statement. The semicolon is optional.
    fn answer(&mut self, line: &str) -> Outcome {
        let line = line.trim();
        let Some((command, argument)) = commands::find(line) else {
            return statement::run(self, line);
        };
        if !matches!(command.name, ".read" | ".quit") {
            self.switch = Switch::ForInput;
        }
        (command.run)(self, argument)
    }

    /// Prints an error as rqlite's shell does, or returns it in strict mode.
    fn complain(&mut self, trouble: Trouble) -> Result<(), Failure> {
        if self.manner == Manner::Strict {
            return Err(trouble.into());
        }
        let has_colours = self.session.terminal.has_colours();
        let (before, after) = if has_colours { (screen::RED, screen::PLAIN) } else { ("", "") };
        let mark = format!("{before}ERR!{after}");
        let text = match trouble {
            Trouble::Sql(failure) => format!("Error: {failure}"),
            Trouble::Other(failure) if failure.status == Status::Unreachable => {
                self.session.output.flush()?;
                self.session.terminal.remark(failure);
                format!("{mark} no host available to perform the request")
            }
            other => format!("{mark} {other}"),
        };
        Ok(writeln!(self.session.output, "{}", screen::message(text))?)
    }

    /// Sends a GET request and fails on an error status.
    fn get(&mut self, target: &str) -> Result<Answer, Failure> {
        let answer = self.session.client.get(target)?;
        if answer.status == 401 {
            return Err(Failure::new(Status::Unauthorised, "unauthorized"));
        }
        answer.worded(explain)
    }

    /// Sends a state-changing request with an optional JSON body.
    fn order(
        &mut self,
        method: &'static str,
        target: &str,
        json: &[u8],
    ) -> Result<Answer, Failure> {
        let body = if json.is_empty() { Body::Empty } else { Body::Json(json) };
        self.session.client.send(Call { method, ..Call::post(target, body, Effect::Some) })
    }

    /// Prints a line on standard output.
    fn say(&mut self, text: &str) -> Outcome {
        Ok(writeln!(self.session.output, "{text}")?)
    }
}

impl Drop for Shell<'_> {
    /// An open transaction would keep other writers waiting.
    fn drop(&mut self) {
        self.leave().into_iter().for_each(terminal::warn);
    }
}

/// Formats an HTTP error as rqlite's shell does.
fn explain(line: &str, text: &str) -> String {
    format!("server responded with {line}: {text}")
}

impl Trouble {
    /// Prefixes the message with a location.
    fn at(self, place: &str) -> Trouble {
        let placed = |Failure { status, text }| Failure::new(status, format!("{place}: {text}"));
        match self {
            Trouble::Sql(failure) => Trouble::Sql(placed(failure)),
            Trouble::Unchecked => self,
            // A silent failure stays silent.
            Trouble::Other(failure) if failure.text.is_empty() => Trouble::Other(failure),
            Trouble::Other(failure) => Trouble::Other(placed(failure)),
        }
    }
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Trouble {
        Trouble::Other(error.into())
    }
}

impl From<Trouble> for Failure {
    fn from(trouble: Trouble) -> Failure {
        match trouble {
            Trouble::Sql(failure) | Trouble::Other(failure) => failure,
            Trouble::Unchecked => Failure::refused(trouble.to_string()),
        }
    }
}

/// An argument that is missing or wrong, in rqlite's words.
fn usage(text: impl Into<String>) -> Trouble {
    Trouble::Other(Failure::usage(text))
}

/// Runs the shell when no command is given.
pub(super) fn run_default(is_batch: bool, session: &mut Session) -> Result<(), Failure> {
    if is_batch {
        return batch(session);
    }
    if has_person() { on_terminal(session) } else { piped(session) }
}

/// `quorlite shell`.
pub(super) fn run(session: &mut Session) -> Result<(), Failure> {
    if has_person() { on_terminal(session) } else { batch(session) }
}

fn has_person() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

fn on_terminal(session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::new(session, Manner::Lenient);
    if let Err(failure) = shell.welcome() {
        let status = failure.status;
        shell.complain(Trouble::Other(failure))?;
        return Err(Failure::silent(status));
    }
    editor::run(&mut shell)?;
    shell.farewell()
}

fn piped(session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::new(session, Manner::Lenient);
    if let Err(failure) = shell.welcome() {
        return shell.complain(Trouble::Other(failure));
    }
    let mut lines = script::Lines::of_stdin();
    while !shell.is_over {
        let prompt = shell.prompt();
        shell.session.output.write_all(prompt.as_bytes())?;
        shell.session.output.flush()?;
        let next = lines.next().map_err(|error| sql::unreadable("standard input", &error))?;
        let Some((_, text)) = next else { break };
        if let Err(trouble) = shell.answer(&text) {
            shell.complain(trouble)?;
        }
    }
    shell.farewell()?;
    // Status 0 would make the rows before an error look like a whole result.
    shell.incomplete.map_or(Ok(()), |status| Err(Failure::silent(status)))
}

fn batch(session: &mut Session) -> Result<(), Failure> {
    let mut shell = Shell::new(session, Manner::Strict);
    let mut input = BufReader::new(SqlText::new(io::stdin().lock()));
    shell.run_input(|shell| script::run(shell, &mut input, "standard input"))?;
    shell.leave().map_or(Ok(()), |text| Err(Failure::refused(text)))
}
