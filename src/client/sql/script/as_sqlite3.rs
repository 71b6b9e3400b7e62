//! `quorlite sqlite3` is `script` with the command line and the error rules of SQLite's shell.
//!
//! An error skips the rest of its line, and its transaction goes on. What cannot happen to a local
//! file ends the script, so that no statement of a lost transaction runs by itself.

use std::io::{self, IsTerminal as _};

use super::commands::read_only;
use super::{ScriptRules, ScriptRunner, TRANSACTION_STATEMENTS_MAX};
use crate::client::failure::Failure;
use crate::client::hrana::{
    HranaOutcome, HranaStreamError, InputStatement, OnError, TransactionNesting,
};
use crate::client::interpreter::{self, Input, InputItem, ItemKind, Syntax};
use crate::client::session::Session;
use crate::client::sql::source::InputFile;
use crate::client::sql::sqlite3::command_line::CommandLine;
use crate::client::sql::sqlite3::context::no_sessions;
use crate::client::sql::sqlite3::placeholder;
use crate::client::sql::sqlite3::words::unsupported;
use crate::client::terminal;
use crate::db::class::{StatementClass, creates_temporary, statement as tokens};
use crate::db::pragmas::{self, Pragma, PragmaPolicy};
use crate::db::scan::first_word;
use crate::db::splitter::{Splitter, count_lines};

/// Help text below the options.
const DETAILS: &str = "\
FILE is only a placeholder: every name means the cluster's one database.
If a script opens several files, name the cluster's in QUORLITE_PLACEHOLDER.
The real sqlite3 then gets the others.
Without SQL or dot-commands as arguments, it reads standard input.
The options of the connection stand before the word sqlite3.

After it: -bail -batch -cmd COMMAND -init FILE -readonly -version
  -list -csv -tabs -json -line -column -quote -ascii -header -noheader
  -separator TEXT -newline TEXT -nullvalue TEXT
Dot-commands: .backup .bail .dump .exit .headers .import .indexes .mode
  .nullvalue .once .output .parameter .print .quit .read .restore .schema
  .separator .tables .timeout .width
Anything else is refused by name and ends the script, with status 2. So are
ATTACH, VACUUM INTO, EXPLAIN and :memory:. `help client` lists the differences.

Example: quorlite -H db1 sqlite3 -csv -header app.db 'SELECT * FROM users'";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
#[command(override_usage = "quorlite sqlite3 [OPTIONS OF SQLITE3] FILE [SQL]...")]
pub(in crate::client) struct Sqlite3Command {
    /// The command line of sqlite3
    #[arg(allow_hyphen_values = true)]
    words: Vec<String>,
}

impl Sqlite3Command {
    /// Becomes the real `sqlite3` if the call is not for the cluster.
    pub(in crate::client) fn pass_on_other_file(&self) -> Result<(), Failure> {
        placeholder::pass_on_other_file(&self.words)
    }

    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let line = CommandLine::parse(&self.words)?;
        let rules = ScriptRules { keep_going: !line.bails, ..ScriptRules::default() };
        let mut runner = ScriptRunner::new(session, rules);
        (runner.is_sqlite3, runner.is_read_only) = (true, line.is_read_only);
        // A script for a file relies on this default, as when it drops a table to rebuild it.
        runner.hrana.foreign_keys = Some(false);
        runner.print_as_sqlite3();
        let ran = runner.run_command_line(&line);
        if ran.is_ok() && runner.hrana.is_open {
            terminal::warn("the transaction was not committed, so it was rolled back");
        }
        runner.finish(ran)
    }
}

impl ScriptRunner<'_> {
    fn run_command_line(&mut self, line: &CommandLine<'_>) -> Result<(), Failure> {
        match line.init.map(|path| self.open_file(&[path.to_owned()])) {
            Some(Ok(input)) => interpreter::run(self, input)?,
            Some(Err(failure)) => self.give_up(Failure::refused(failure.text))?,
            None => {}
        }
        for option in &line.options {
            if let ("cmd", Some(text)) = *option {
                interpreter::run(self, argument("-cmd", text))?;
            } else {
                self.mode.set_option(option.0, option.1);
            }
        }
        // In `sqlite3`, errors up to here count only with -bail.
        self.has_failed = false;
        for (index, text) in line.arguments.iter().enumerate() {
            if !self.has_failed && !self.has_quit {
                interpreter::run(self, argument(&format!("argument {}", index + 1), text))?;
            }
        }
        if self.has_quit || !line.arguments.is_empty() {
            return Ok(());
        }
        if io::stdin().is_terminal() {
            self.session.terminal.remark("reading SQL until Ctrl-D; `quorlite shell` has a prompt");
        }
        interpreter::run(self, InputFile::open("-")?.into_input(Syntax::Sqlite3))
    }

    pub(super) fn take_as_sqlite3(&mut self, mut statement: InputStatement) -> Result<(), Failure> {
        let (refusal, class) = (self.refusal(&statement), statement.class);
        let begins = class.begins() && !self.nesting.is_open();
        if refusal.is_some() || begins || class == StatementClass::Pragma {
            self.send()?;
        }
        self.skips_line &= statement.is_joined;
        if self.skips_line {
            return Ok(());
        }
        if let Some(failure) = refusal {
            return self.fail(statement.line, &failure);
        }
        if class == StatementClass::Pragma
            && let Some(sql) = self.tuning.answer(&statement.sql)
        {
            if sql.is_empty() {
                return Ok(());
            }
            statement = InputStatement::new(sql, statement.line);
        }
        self.nesting.follow(class, &statement.sql);
        if !self.nesting.is_open() {
            return self.push_autocommit(statement);
        }
        self.push(statement);
        if self.is_transaction_full() { self.send() } else { Ok(()) }
    }

    /// Why a statement must not go to the server.
    fn refusal(&self, InputStatement { sql, class, .. }: &InputStatement) -> Option<Failure> {
        let what = match class {
            StatementClass::Attach => "ATTACH or DETACH",
            StatementClass::Explain => "EXPLAIN",
            StatementClass::Vacuum if tokens(sql).any(|it| it.is_word("INTO")) => "VACUUM INTO",
            StatementClass::Pragma => return self.pragma_refusal(Pragma::of(sql)?),
            _ if !self.is_read_only => return None,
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
        (writes && self.is_read_only).then(read_only)
    }

    /// Sends one request with the first statements, and returns how many are dealt with.
    pub(super) fn send_first_as_sqlite3(
        &mut self,
        unsent: &[InputStatement],
    ) -> Result<usize, Failure> {
        let first = &unsent[0];
        self.skips_line &= first.is_joined;
        if self.skips_line {
            return Ok(1);
        }
        if self.hrana.can_run_outside(first) {
            return self.send_plain(&unsent[..1]).map(|()| 1);
        }
        let shares = |it: &&InputStatement| first.class.begins() || !self.hrana.can_run_outside(it);
        let count = unsent.iter().take(self.request_statements_max).take_while(shares).count();
        let (statements, client) = (&unsent[..count], &mut self.session.client);
        let steps = match self.hrana.run(client, statements, OnError::Stop, &self.url_parameters) {
            Ok(steps) => steps,
            Err(HranaStreamError::TooLarge(_)) if count > 1 => {
                self.request_statements_max = count / 2;
                return Ok(0);
            }
            Err(HranaStreamError::Unsupported) => return Err(self.at(first.line, &no_sessions())),
            Err(HranaStreamError::TooLarge(failure) | HranaStreamError::Failed(failure)) => {
                return Err(self.at_all(statements, &failure));
            }
        };
        if let Some(HranaOutcome::Failed(_)) = steps.last() {
            let has_not_begun = statements[steps.len() - 1].class.is_begin() && !self.hrana.is_open;
            self.script.keep_going &= !self.hrana.has_lost_transaction && !has_not_begun;
            // The rest is sent again, which would take quadratic time with many errors.
            self.request_statements_max = steps.len();
        } else if count == self.request_statements_max {
            self.request_statements_max = (2 * count).min(TRANSACTION_STATEMENTS_MAX);
        }
        if steps.len() == unsent.len() && !self.hrana.is_open {
            // An error may have ended the transaction.
            self.nesting = TransactionNesting::default();
        }
        self.print_steps(statements, &steps).map(|()| steps.len())
    }
}

/// An argument is one dot-command, or SQL that ends at its first error.
fn argument(name: &str, text: &str) -> Input {
    let is_command = text.starts_with('.');
    let mut kind = if is_command { ItemKind::Command } else { ItemKind::Statement };
    let mut items = Vec::new();
    for piece in if is_command { vec![text] } else { Splitter::pieces(text) } {
        let start = piece.as_ptr().addr() - text.as_ptr().addr() + first_word(piece).unwrap_or(0);
        let line = 1 + count_lines(&text.as_bytes()[..start]);
        items.push(Ok(InputItem { kind, text: piece.to_owned(), line }));
        kind = ItemKind::Joined;
    }
    Input::of_items(name, Box::new(items.into_iter()))
}
