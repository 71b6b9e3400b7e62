//! Dispatches the dot-commands (`.mode`, `.import`, `.dump` and so on) of `script` and
//! `quorlite sqlite3`.
//!
//! This file has the table of commands, and implements those that control the runner itself. The
//! others are in `client::sql::sqlite3`. Pending statements are normally sent before a command
//! runs, so that output and effects keep the order of the script.

use super::ScriptRunner;
use crate::client::failure::{Failure, Status};
use crate::client::output::RowFormat;
use crate::client::runner::{Input, RunResult, Syntax};
use crate::client::sql::source::InputFile;
use crate::client::sql::sqlite3::context::DotContext;
use crate::client::sql::sqlite3::words::{self, expected, unsupported};
use crate::client::sql::sqlite3::{catalog, copies, dump, import, modes};
use crate::client::terminal;
use crate::engine::sql::splitter::is_shell_setting;

type ContextCommand = fn(&mut DotContext<'_>, &[String]) -> Result<(), Failure>;

#[derive(Clone, Copy)]
enum DotAction {
    /// Changes how rows are printed.
    Format(ContextCommand),
    /// Reads the database.
    Reads(ContextCommand),
    Writes(ContextCommand),
    /// Needs access to the runner itself.
    Control(fn(&mut ScriptRunner<'_>, &[String]) -> Result<(), Failure>),
    /// Runs another script (`.read`).
    ReadFile,
}

/// Each command, with the length of its shortest abbreviation.
const COMMANDS: [(&str, usize, DotAction); 22] = [
    ("backup", 3, DotAction::Reads(copies::backup)),
    ("bail", 3, DotAction::Control(bail)),
    ("dump", 2, DotAction::Reads(dump::dump)),
    ("exit", 2, DotAction::Control(exit)),
    ("headers", 1, DotAction::Format(modes::headers)),
    ("import", 2, DotAction::Writes(import::import)),
    ("indexes", 3, DotAction::Reads(catalog::indexes)),
    ("indices", 4, DotAction::Reads(catalog::indexes)),
    ("mode", 1, DotAction::Format(modes::mode)),
    ("nullvalue", 2, DotAction::Format(modes::nullvalue)),
    ("once", 2, DotAction::Control(once)),
    ("output", 1, DotAction::Control(output)),
    ("parameter", 3, DotAction::Control(parameter)),
    ("print", 3, DotAction::Control(print)),
    ("quit", 1, DotAction::Control(|runner, _| exit(runner, &[]))),
    ("read", 3, DotAction::ReadFile),
    ("restore", 3, DotAction::Writes(copies::restore)),
    ("schema", 3, DotAction::Reads(catalog::schema)),
    ("separator", 2, DotAction::Format(modes::separator)),
    ("tables", 2, DotAction::Reads(catalog::tables)),
    ("timeout", 5, DotAction::Control(timeout)),
    ("width", 2, DotAction::Format(modes::width)),
];

/// Settings of `sqlite3` that are always off here. A script may turn them off, but not on.
const ALWAYS_OFF: [&str; 5] = ["changes", "echo", "eqp", "stats", "timer"];

impl ScriptRunner<'_> {
    pub(super) fn run_command(&mut self, text: &str, line: u64) -> RunResult {
        let words = words::split(&text[1..]).map_err(|failure| self.located(failure, line))?;
        let Some((name, words)) = words.split_first() else { return Ok(()) };
        let command = COMMANDS
            .iter()
            .find(|entry| name.len() >= entry.1 && entry.0.starts_with(name.as_str()));
        let action = command.map(|entry| entry.2);
        let uses_data = matches!(action, Some(DotAction::Reads(_) | DotAction::Writes(_)));
        if uses_data {
            self.unused_state = None;
            self.begin_wrapper(line)?;
        }
        // Do not split a transaction into several requests if the command cannot observe the
        // difference.
        let is_setting = is_shell_setting(text);
        let can_wait = match command {
            Some(("quit" | "exit", ..)) | None => true,
            Some(_) => is_setting && !self.pending.may_have_rows(),
        };
        let is_in_order = (self.is_collecting() && can_wait) || self.send_early()?;
        self.flush()?;
        if self.front.is_sqlite3
            && let Some((name, ..)) = command
        {
            let checked = self.front.time_zone.check_command(self.session, name, words);
            checked.map_err(|failure| self.located(failure, line))?;
        }
        let starts_program = matches!(command, Some(("import" | "once" | "output", ..)))
            && words.iter().any(|word| word.starts_with('|'));
        let ran = match action {
            _ if starts_program && !self.front.is_sqlite3 => {
                Err(Failure::usage("`script` starts no programs: use `quorlite sqlite3`"))
            }
            None if ALWAYS_OFF.contains(&name.as_str())
                && matches!(words, [word] if !words::boolean(word)) =>
            {
                Ok(())
            }
            None => Err(unsupported(&format!(".{name}"))),
            _ if !is_in_order => Err(Failure::usage(format!(
                ".{name} cannot run inside a transaction that must be one request"
            ))),
            Some(DotAction::Format(run)) => self.set_format(run, words),
            Some(DotAction::Writes(_)) if self.front.is_read_only => Err(read_only()),
            Some(DotAction::Reads(run) | DotAction::Writes(run)) => run(&mut self.context(), words),
            Some(DotAction::Control(run)) => run(self, words),
            Some(DotAction::ReadFile) => match self.open_file(words) {
                Ok(input) => return self.run(input),
                Err(failure) => Err(failure),
            },
        };
        self.flush()?;
        ran.or_else(|failure| self.fail_command(line, failure, is_setting))
    }

    /// Handles the failure of a dot-command. In `script`, a failed shell setting (`is_setting`)
    /// only causes a warning.
    pub(super) fn fail_command(
        &mut self,
        line: u64,
        mut failure: Failure,
        is_setting: bool,
    ) -> RunResult {
        if failure.text.is_empty() {
            return Err(failure.into());
        }
        if is_setting && !self.front.is_sqlite3 {
            terminal::warn(format!("{}; the line is skipped", self.located(failure, line)));
            return Ok(());
        }
        if self.front.is_sqlite3 && matches!(failure.status, Status::LocalFile | Status::BadFile) {
            failure.status = Status::Refused;
        }
        self.fail(failure.into(), line)
    }

    pub(super) fn open_file(&self, words: &[String]) -> Result<Input, Failure> {
        let [path] = words else { return Err(expected(".read FILE")) };
        if path.starts_with('|') {
            return Err(unsupported(".read from a command"));
        }
        if self.sender.plain.once.is_on() {
            return Err(Failure::usage(".read needs a session, so it does not work with --once"));
        }
        let syntax = if self.front.is_sqlite3 { Syntax::Sqlite3 } else { Syntax::Script };
        InputFile::open(path, self.session.terminal)?.into_input(syntax).inside(&self.input)
    }

    fn set_format(&mut self, run: ContextCommand, words: &[String]) -> Result<(), Failure> {
        self.check_no_format()?;
        run(&mut self.context(), words)?;
        self.front.has_mode = true;
        Ok(())
    }

    /// Fails if `--format` has selected a format other than the default, because a program that
    /// requested that format must get no other output.
    fn check_no_format(&self) -> Result<(), Failure> {
        let text = "--format decides what is printed, and not .mode, .headers, .print and the like";
        if self.front.style.format == RowFormat::Table { Ok(()) } else { Err(Failure::usage(text)) }
    }

    /// Returns the context for a dot-command. Also removes the progress bar, because the command
    /// may print.
    pub(super) fn context(&mut self) -> DotContext<'_> {
        self.front.progress.borrow_mut().take();
        let is_all_or_nothing = self.is_collecting();
        DotContext {
            session: self.session,
            sender: &mut self.sender,
            mode: &mut self.front.mode,
            redirect: &mut self.front.redirect,
            keeps_going: &mut self.keeps_going,
            is_all_or_nothing,
        }
    }
}

pub(super) fn read_only() -> Failure {
    Failure::refused("attempt to write a readonly database")
}

fn bail(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    let [word] = words else { return Err(expected(".bail on or .bail off")) };
    let keeps_going = !words::boolean(word);
    if !runner.front.is_sqlite3 && keeps_going != runner.keeps_going {
        return Err(Failure::usage("--keep-going decides what follows an error, and not .bail"));
    }
    runner.keeps_going = keeps_going;
    // Like `sqlite3`, `.bail on` also stops the script if an error occurred earlier.
    if runner.reported.is_some() && !keeps_going {
        Err(Failure::silent(Status::Refused))
    } else {
        Ok(())
    }
}

/// `.exit`. Without a status it ends only the current file, as in `sqlite3`.
fn exit(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    runner.input.end();
    runner.front.has_quit = runner.input.depth == 0;
    let status = words.first().and_then(|word| word.trim_end_matches(';').parse().ok());
    runner.front.exit_status = status.filter(|status| *status != 0);
    runner.front.exit_status.map_or(Ok(()), |_| Err(Failure::silent(Status::Refused)))
}

fn output(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    if runner.front.style.format == RowFormat::Table {
        runner.front.has_mode = true;
    }
    runner.front.redirect.open(words)
}

fn once(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    output(runner, words)?;
    runner.front.redirect.is_used_up = Some(false);
    Ok(())
}

fn parameter(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    let mut parameters = std::mem::take(&mut runner.front.parameters);
    let ran = parameters.run(&mut runner.context(), words);
    runner.front.parameters = parameters;
    ran
}

fn print(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    runner.check_no_format()?;
    Ok(writeln!(runner.context().out(), "{}", words.join(" "))?)
}

/// `.timeout`. Writes wait for their turn on the server anyway, so the value only affects what
/// `PRAGMA busy_timeout` prints.
fn timeout(runner: &mut ScriptRunner<'_>, words: &[String]) -> Result<(), Failure> {
    let milliseconds = words.first().map_or("0", String::as_str);
    runner.front.tuning.answer(&format!("PRAGMA busy_timeout={milliseconds}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::client::sql::script::as_sqlite3::DETAILS;

    #[test]
    fn the_help_lists_each_command() {
        for (name, ..) in super::COMMANDS {
            let name = format!(".{name}").replace(".indices", ".indexes");
            assert!(DETAILS.split_whitespace().any(|word| word == name), "{name}");
        }
    }
}
