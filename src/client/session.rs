//! The context that every client command receives, and helpers that ask the user for confirmation.
//!
//! This `Session` is local to the client process. It is unrelated to the SQL sessions on the
//! server.

use std::cell::OnceCell;
use std::io::{self, BufRead as _, IsTerminal as _, StdoutLock, Write as _};

use super::connection::Client;
use super::failure::{Failure, Status};
use super::output::screen::{self, Screen};
use super::terminal::Terminal;
use crate::common::encrypt::Identities;
use crate::recovery::restore::Downloads;

/// The state shared by all commands.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) terminal: Terminal,
    /// Standard output, which is only for data. Messages go to `terminal`.
    pub(super) output: Screen<StdoutLock<'static>>,
    /// The secret keys for encrypted backups, once they have been read.
    pub(super) identities: OnceCell<Identities>,
    pub(super) downloads: OnceCell<Downloads>,
    /// The query parameters that protect the data of a backup, if the command has chosen them.
    /// Otherwise each upload derives them from its file.
    pub(super) load_parameters: Option<Vec<String>>,
}

impl Session {
    /// Returns the secret keys for encrypted backups. They are read on first use and only once,
    /// because a key file may be a pipe.
    pub(super) fn identities(&self) -> Result<&Identities, Failure> {
        if let Some(identities) = self.identities.get() {
            return Ok(identities);
        }
        let identities = Identities::read(&self.client.settings().identity_files)?;
        Ok(self.identities.get_or_init(|| identities))
    }
}

/// Whether standard input is a terminal. Fails if it is, but standard error is not, because the
/// user could not see a question.
pub(in crate::client) fn is_interactive() -> Result<bool, Failure> {
    if io::stdin().is_terminal() && !io::stderr().is_terminal() {
        let text = "cannot ask for confirmation, as standard error is not a terminal; use --yes";
        return Err(Failure::usage(text));
    }
    Ok(io::stdin().is_terminal())
}

/// Prints a question, and returns the user's answer.
pub(in crate::client) fn ask(question: &str) -> Result<String, Failure> {
    // An error on stderr cannot be reported.
    write!(io::stderr(), "{} ", screen::message(question)).ok();
    let mut answer = String::new();
    let read = io::stdin().lock().read_line(&mut answer);
    read.map_err(|error| Failure::local("cannot read the terminal", &error))?;
    Ok(answer.trim().to_owned())
}

/// Prints what will happen, and fails unless the user answers yes.
pub(in crate::client) fn confirm(action: &str) -> Result<(), Failure> {
    match ask(&format!("{action} Continue? [y/N]"))?.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Status::Interrupted, "nothing was changed")),
    }
}
