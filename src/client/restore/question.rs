//! Asks before a command overwrites data. A script is never asked.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use crate::client::failure::{Failure, Status};
use crate::client::screen;

/// Whether a person types the input. Fails if that person could not see the question.
pub(in crate::client) fn has_listener() -> Result<bool, Failure> {
    if io::stdin().is_terminal() && !io::stderr().is_terminal() {
        let text = "nobody can be asked whether to go on, as standard error is no terminal; --yes \
                    goes on without asking";
        return Err(Failure::usage(text));
    }
    Ok(io::stdin().is_terminal())
}

/// Says what will happen, and fails unless the answer is yes.
pub(in crate::client) fn ask(what: &str) -> Result<(), Failure> {
    // An error on stderr cannot be reported.
    write!(io::stderr(), "{} Go on? [y/N] ", screen::message(what)).ok();
    let mut answer = String::new();
    let read = io::stdin().lock().read_line(&mut answer);
    read.map_err(|error| Failure::local("cannot read the terminal", &error))?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Status::Interrupted, "nothing was changed")),
    }
}
