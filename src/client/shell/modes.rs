//! Chooses between terminal, piped and batch mode, and runs the shell in that mode.

use std::io::{self, BufReader, IsTerminal as _, Write as _};

use super::lines::Lines;
use super::{Manner, Shell, Trouble, editor, script};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::sql;
use crate::client::sql_text::SqlText;

/// Runs the shell when no command is given.
pub(in crate::client) fn run_default(is_batch: bool, session: &mut Session) -> Result<(), Failure> {
    if is_batch {
        return batch(session);
    }
    if has_person() { on_terminal(session) } else { piped(session) }
}

/// `quorlite shell`.
pub(in crate::client) fn run(session: &mut Session) -> Result<(), Failure> {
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
    let mut lines = Lines::of_stdin();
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
