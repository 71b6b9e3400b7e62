//! `quorlite sqlite3`: runs scripts that were written for SQLite's shell against the cluster. It is
//! the `script` command with the command line and the error rules of that shell.
//!
//! As in `sqlite3`, an error skips the rest of its line, and an open transaction continues. An
//! error that cannot happen with a local file, such as a lost session, ends the script, so that the
//! remaining statements of a lost transaction do not commit individually.

use std::io::{self, IsTerminal as _};

use super::commands::read_only;
use super::{Script, ScriptRunner};
use crate::client::failure::{Failure, Status};
use crate::client::output::LOSSLESS;
use crate::client::runner::{
    Input, InputItem, ItemKind, RunResult, Runner, Syntax, TransactionRule,
};
use crate::client::sender::{InputStatement, SqlRoute};
use crate::client::session::Session;
use crate::client::sql::source::InputFile;
use crate::client::sql::sqlite3::command_line::CommandLine;
use crate::client::sql::sqlite3::words::unsupported;
use crate::client::sql::sqlite3::{copies, placeholder};
use crate::client::terminal;
use crate::engine::sql::class::{StatementClass, creates_temporary};
use crate::engine::sql::pragmas::{self, Pragma, PragmaPolicy};
use crate::engine::sql::scan::first_word;
use crate::engine::sql::splitter::{Splitter, count_lines};

/// Help text below the options.
pub(super) const DETAILS: &str = "\
FILE stands for the cluster if it is a placeholder: a file with a line of text.
Name it in QUORLITE_PLACEHOLDER, or with --placeholder=FILE in the settings
file, ~/.config/quorlite/config. Separate several names with colons.
All other files are passed to the real sqlite3.
Without a placeholder, every file name is refused.
Without SQL or dot-commands as arguments, it reads standard input.
Connection options go before the word sqlite3.

Supported options: -bail -batch -cmd COMMAND -init FILE -readonly -version
  -list -csv -tabs -json -line -column -quote -ascii -header -noheader
  -separator TEXT -newline TEXT -nullvalue TEXT
Dot-commands: .backup .bail .dump .exit .headers .import .indexes .mode
  .nullvalue .once .output .parameter .print .quit .read .restore .schema
  .separator .tables .timeout .width
Anything else stops the script with an error and exit status 2, as do
ATTACH, EXPLAIN, and 'localtime' if the server has another time zone.
`help client` lists the differences.
.backup and VACUUM INTO write a verified file on this machine.

After the old app.db has been loaded and moved away:
  [ -s app.db ] || echo 'The data is in Quorlite.' > app.db
  export QUORLITE_PLACEHOLDER=\"$PWD/app.db\"
  quorlite -H db1 sqlite3 -csv -header app.db 'SELECT * FROM users'";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
#[command(override_usage = "quorlite sqlite3 [OPTIONS OF SQLITE3] FILE [SQL]...")]
pub(in crate::client) struct Sqlite3Command {
    /// The arguments, as for sqlite3
    #[arg(allow_hyphen_values = true)]
    words: Vec<String>,
}

impl Sqlite3Command {
    /// Replaces this process with the real `sqlite3` if the database on the command line does not
    /// mean the cluster.
    pub(in crate::client) fn pass_on_other_file(&self) -> Result<(), Failure> {
        placeholder::pass_on_other_file(&self.words)
    }

    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let line = CommandLine::parse(&self.words)?;
        placeholder::check_means_cluster(&line)?;
        let is_read_only = line.is_read_only;
        let mut runner =
            Runner::new(session, Script { is_sqlite3: true, is_read_only, ..Script::default() });
        (runner.keeps_going, runner.transaction_rule) = (!line.bails, TransactionRule::AsSqlite3);
        if is_read_only {
            runner.send_options.route = SqlRoute::Query;
        }
        runner.front.has_mode = true;
        runner.send_options.url_parameters.push(LOSSLESS.to_owned());
        let ran = runner.run_command_line(&line);
        if ran.is_ok() && runner.sender.stream.is_open {
            terminal::warn("the transaction was not committed, so it was rolled back");
        }
        runner.finish_script(ran)
    }
}

impl ScriptRunner<'_> {
    fn run_command_line(&mut self, line: &CommandLine<'_>) -> RunResult {
        match line.init.map(|path| self.open_file(&[path.to_owned()])) {
            Some(Ok(input)) => self.run(input)?,
            // Unlike a missing file, a changed dump must not end with status 0.
            Some(Err(failure)) if failure.status == Status::BadFile => return Err(failure.into()),
            Some(Err(failure)) => self.stop_or_report(Failure::refused(failure.text).into())?,
            None => {}
        }
        for option in &line.options {
            if let ("cmd", Some(text)) = *option {
                self.run(argument("-cmd", text))?;
            } else {
                self.front.mode.set_option(option.0, option.1);
            }
        }
        // As in `sqlite3`, errors in `-init` and `-cmd` count only with `-bail`.
        self.reported = None;
        for (index, text) in line.arguments.iter().enumerate() {
            if self.reported.is_none() && !self.front.has_quit {
                self.run(argument(&format!("argument {}", index + 1), text))?;
            }
        }
        if self.front.has_quit || !line.arguments.is_empty() {
            return Ok(());
        }
        if io::stdin().is_terminal() {
            self.session.terminal.remark("reading SQL until Ctrl-D; `quorlite shell` has a prompt");
        }
        self.run(InputFile::open("-", self.session.terminal)?.into_input(Syntax::Sqlite3))
    }

    /// Handles one statement by the rules of `sqlite3`. The client itself handles `VACUUM INTO` and
    /// the pragmas that only tune a local file.
    pub(super) fn add_as_sqlite3(&mut self, mut statement: InputStatement) -> RunResult {
        let zone_refusal = self.front.time_zone.refusal(self.session, &statement)?;
        let is_copy = zone_refusal.is_none() && copies::is_vacuum_into(&statement);
        let (refusal, class) = (zone_refusal.or_else(|| self.refusal(&statement)), statement.class);
        if refusal.is_some() || is_copy || class == StatementClass::Pragma {
            self.send()?;
        }
        if self.skips_line(statement.is_joined) {
            return Ok(());
        }
        if is_copy {
            self.flush()?;
            let copied = copies::vacuum_into(&mut self.context(), &statement);
            return copied.or_else(|failure| self.fail_command(statement.line, failure, false));
        }
        if let Some(failure) = refusal {
            return self.fail(failure.into(), statement.line);
        }
        if class == StatementClass::Pragma
            && let Some(sql) = self.front.tuning.answer(&statement.sql)
        {
            if sql.is_empty() {
                return Ok(());
            }
            statement = InputStatement::new(sql, statement.line);
        }
        self.add(statement)
    }

    /// Returns the failure for a statement that must not be sent, because it is unsupported or
    /// violates `-readonly`.
    fn refusal(&self, InputStatement { sql, class, .. }: &InputStatement) -> Option<Failure> {
        let what = match class {
            StatementClass::Attach => "ATTACH or DETACH",
            StatementClass::Explain => "EXPLAIN",
            StatementClass::Pragma => return self.pragma_refusal(Pragma::parse(sql)?),
            _ if !self.front.is_read_only => return None,
            _ if creates_temporary(sql) => "a temporary object with -readonly",
            _ => return class.is_write().then(read_only),
        };
        Some(unsupported(what))
    }

    fn pragma_refusal(&self, pragma: Pragma<'_>) -> Option<Failure> {
        let sets_file = matches!(pragma.policy, PragmaPolicy::FileSetting | PragmaPolicy::Layout);
        let writes = pragma.policy == PragmaPolicy::Action || (sets_file && pragma.value.is_some());
        if pragma.name == "query_only" && pragma.value.is_some_and(pragmas::is_on) {
            return Some(Failure::usage("PRAGMA query_only is not supported: use -readonly"));
        }
        (writes && self.front.is_read_only).then(read_only)
    }
}

/// Turns a command-line argument into an input. An argument is either one dot-command, or SQL that
/// stops at its first error.
fn argument(name: &str, text: &str) -> Input {
    let is_command = text.starts_with('.');
    let mut kind = if is_command { ItemKind::Command } else { ItemKind::Statement };
    let mut items = Vec::new();
    for sql in if is_command { vec![text] } else { Splitter::pieces(text) } {
        let start = sql.as_ptr().addr() - text.as_ptr().addr() + first_word(sql).unwrap_or(0);
        let line = 1 + count_lines(&text.as_bytes()[..start]);
        items.push(Ok(InputItem { kind, text: sql.to_owned(), line }));
        kind = ItemKind::Joined;
    }
    Input::from_items(name, Box::new(items.into_iter()))
}
