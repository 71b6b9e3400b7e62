//! `script` runs the statements of a file in one session, split as SQLite splits them.
//!
//! Only one request is gathered at a time. It holds statements that commit one by one, or as much
//! of one transaction as fits. This file gathers the requests, and `outcomes` reports them.
//! `dialect` feeds it, `commands` has the dot-commands, and `as_sqlite3` is `quorlite sqlite3`.

mod as_sqlite3;
mod commands;
mod dialect;
mod file_transaction;
mod outcomes;

use self::file_transaction::FileTransaction;
use super::level::ReadLevelOptions;
use super::printing::PrintOptions;
use super::source::{InputFile, SharedProgress};
use super::sqlite3::bindings::ScriptParameters;
use super::sqlite3::guessed_names::GuessedName;
use super::sqlite3::modes::OutputMode;
use super::sqlite3::redirect::Redirect;
use super::sqlite3::tuning::Tuning;
use crate::client::failure::{Failure, Status};
use crate::client::input::warn_of_changed_dump;
use crate::client::interpreter::{self, Input, Syntax};
use crate::client::output::RowStyle;
use crate::client::sender::{
    ErrorRule, InputStatement, OnceOptions, PendingStatements, PragmaRule, SendError, SessionNeed,
    StatementSender, TRANSACTION_BYTES_MAX, TRANSACTION_STATEMENTS_MAX, TransactionNesting,
};
use crate::client::session::Session;
use crate::client::terminal::print_error;
use crate::db::class::StatementClass;

pub(in crate::client) use as_sqlite3::Sqlite3Command;

/// Limits of a request outside a transaction. Larger requests are no faster.
const AUTOCOMMIT_STATEMENTS_MAX: usize = 256;
const AUTOCOMMIT_BYTES_MAX: usize = 1 << 20;

/// Help text below the options.
const DETAILS: &str = "\
Runs the file in one session, as `sqlite3 -bail` does: temporary tables,
pragmas, savepoints and last_insert_rowid() last until its end.
Stops at the first error, with FILE:LINE and status 1: what came before it is
done. A transaction is done whole or not at all. One that is left open is rolled
back, with status 1.
A PRAGMA foreign_keys holds for the rest of the script, and for nobody else.
With --transaction, ON never makes DROP TABLE cascade: see `help sqlite`.
A script with nothing but that pragma sets the cluster.
Pragmas that only tune a local file, such as journal_mode, are skipped.
It takes the dot-commands of `quorlite sqlite3`; --format overrides .mode.

Example: quorlite script --transaction migration.sql";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS, mut_arg("once", |once| once.requires("transaction")))]
pub(in crate::client) struct ScriptCommand {
    /// The file; - is standard input
    file: String,
    #[command(flatten)]
    rules: ScriptRules,
    #[command(flatten)]
    levels: ReadLevelOptions,
    #[command(flatten)]
    printing: PrintOptions,
}

#[derive(Clone, Debug, Default, clap::Args)]
struct ScriptRules {
    /// Run the file as one transaction, ignoring any BEGIN and COMMIT in it
    #[arg(long)]
    transaction: bool,
    #[command(flatten)]
    once: OnceOptions,
    /// Continue after an error; the exit status is still 1
    #[arg(long, conflicts_with = "transaction")]
    keep_going: bool,
}

/// The script's progress, reported on a signal.
#[derive(Clone, Copy, Default)]
struct ScriptProgress {
    statements: usize,
    line: u64,
}

/// The state of a running script.
struct ScriptRunner<'a> {
    script: ScriptRules,
    /// Whether it follows the rules of `sqlite3`. Then `begun` stays `None`.
    is_sqlite3: bool,
    is_read_only: bool,
    /// The file name of `sqlite3`, unless it is a placeholder.
    guessed_name: Option<GuessedName>,
    session: &'a mut Session,
    input: Input,
    /// The line of the last item.
    line: u64,
    sender: StatementSender,
    style: RowStyle,
    url_parameters: Vec<String>,
    mode: OutputMode,
    /// Whether `mode` prints the rows, instead of `style`.
    has_mode: bool,
    redirect: Redirect,
    parameters: ScriptParameters,
    tuning: Tuning,
    file_transaction: FileTransaction,
    /// The statements that are not sent yet.
    pending: PendingStatements,
    nesting: TransactionNesting,
    /// The first line of the transaction that `pending` belongs to.
    begun: Option<u64>,
    /// Whether that transaction has failed, so that its other statements are left out.
    is_skipping: bool,
    /// Whether the last statement has failed, so that `sqlite3` leaves out the rest of its line.
    skips_line: bool,
    done: ScriptProgress,
    /// `done` with the open transaction.
    drafted: ScriptProgress,
    has_failed: bool,
    has_quit: bool,
    /// The argument of `.exit`.
    exit_status: Option<i32>,
    progress: SharedProgress,
}

impl ScriptCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let style = self.printing.style(session)?;
        let mut url_parameters = self.levels.parameters()?;
        self.printing.add_to(&style, &mut url_parameters);
        warn_of_changed_dump(self.file.as_ref(), session.terminal);
        let source = InputFile::open(&self.file)?;
        let progress = source.show(session.terminal, "running");
        let mut runner = ScriptRunner::new(session, self.rules.clone(), PragmaRule::OfFile);
        (runner.style, runner.url_parameters, runner.progress) = (style, url_parameters, progress);
        runner.sender.stream.is_wrapped = self.rules.transaction;
        let ran = runner.run(source.into_input(Syntax::Script));
        runner.finish(ran.map_err(|failure| self.rules.once.advise(failure)))
    }
}

/// Runs an input that does not fit one request of `execute`.
pub(super) fn run_for_execute(
    session: &mut Session,
    input: Input,
    errors: ErrorRule,
    printing: &PrintOptions,
) -> Result<(), Failure> {
    let (style, transaction) = (printing.style(session)?, errors == ErrorRule::ALL_OR_NOTHING);
    let rules = ScriptRules { transaction, keep_going: !transaction, ..ScriptRules::default() };
    let mut runner = ScriptRunner::new(session, rules, PragmaRule::OfFile);
    printing.add_to(&style, &mut runner.url_parameters);
    (runner.style, runner.sender.stream.is_wrapped) = (style, transaction);
    let ran = runner.run(input.without_commands());
    runner.finish(ran)
}

impl<'a> ScriptRunner<'a> {
    fn new(session: &'a mut Session, script: ScriptRules, pragmas: PragmaRule) -> Self {
        ScriptRunner {
            sender: StatementSender::new(pragmas).with_key(&script.once),
            script,
            is_sqlite3: false,
            is_read_only: false,
            guessed_name: None,
            session,
            input: Input::default(),
            line: 1,
            style: RowStyle::default(),
            url_parameters: Vec::new(),
            mode: OutputMode::default(),
            has_mode: false,
            redirect: Redirect::default(),
            parameters: ScriptParameters::default(),
            tuning: Tuning::default(),
            file_transaction: FileTransaction::default(),
            pending: PendingStatements::default(),
            nesting: TransactionNesting::default(),
            begun: None,
            is_skipping: false,
            skips_line: false,
            done: ScriptProgress::default(),
            drafted: ScriptProgress::default(),
            has_failed: false,
            has_quit: false,
            exit_status: None,
            progress: SharedProgress::default(),
        }
    }

    fn run(&mut self, input: Input) -> Result<(), Failure> {
        // Errors at the end name the file too.
        self.input.name.clone_from(&input.name);
        interpreter::run(self, input)?;
        match self.begun {
            Some(_) if self.script.transaction => {
                self.push_in_transaction(InputStatement::new("COMMIT".to_owned(), self.line))?;
            }
            Some(line) => {
                let text = "this transaction has no COMMIT: nothing of it was done";
                return Err(self.at(line, &Failure::refused(text)));
            }
            None => {}
        }
        self.sender.end_input(self.session)
    }

    fn take_from_file(&mut self, statement: InputStatement) -> Result<(), Failure> {
        if self.script.transaction
            && let Some(sql) = self.file_transaction.follow(statement.class)
        {
            self.take(InputStatement::new(sql.to_owned(), statement.line))?;
        }
        if self.sender.admit(&statement) { self.take(statement) } else { Ok(()) }
    }

    fn take(&mut self, statement: InputStatement) -> Result<(), Failure> {
        let (is_whole, is_open) = (self.script.transaction, self.begun.is_some());
        let mistake = match statement.class {
            class if is_whole && (class.is_begin() || class == StatementClass::Commit) => {
                return Ok(());
            }
            StatementClass::Rollback if is_whole => {
                "ROLLBACK is not allowed in a script run with --transaction"
            }
            class if is_open && class.is_begin() => {
                "cannot start a transaction within a transaction"
            }
            StatementClass::Commit | StatementClass::Rollback if !is_open => {
                "no transaction is active: there was no BEGIN"
            }
            _ if is_open => return self.push_in_transaction(statement),
            StatementClass::ForeignKeys(_) => return self.push_autocommit(statement),
            _ if is_whole => {
                self.begin_whole(statement.line)?;
                return self.push_in_transaction(statement);
            }
            class if class.begins() => return self.begin(statement),
            _ => return self.push_autocommit(statement),
        };
        if !is_open {
            self.send()?;
        } else if self.script.keep_going {
            self.take_pending();
            return self.fail(statement.line, &Failure::refused(mistake));
        }
        self.give_up(self.at(statement.line, &Failure::refused(mistake)))
    }

    fn begin(&mut self, statement: InputStatement) -> Result<(), Failure> {
        // Sending may find a server without sessions, whose check must know what comes next.
        self.nesting.follow(statement.class, &statement.sql);
        self.send()?;
        (self.begun, self.nesting) = (Some(statement.line), TransactionNesting::default());
        self.push_in_transaction(statement)
    }

    /// Begins the transaction of `--transaction`.
    fn begin_whole(&mut self, line: u64) -> Result<(), Failure> {
        self.begin(InputStatement::new("BEGIN".to_owned(), line))
    }

    /// Adds a statement that commits by itself.
    fn push_autocommit(&mut self, statement: InputStatement) -> Result<(), Failure> {
        // Other statements may be slow, and --http-timeout counts for a whole request.
        let is_quick = statement.is_plain_insert() || (self.script.keep_going && !self.is_sqlite3);
        let is_alone = statement.need == Some(SessionNeed::State)
            || statement.class.is_read()
            || statement.shows_setting()
            || statement.is_forbidden()
            || matches!(statement.class, StatementClass::ForeignKeys(_));
        self.pending.push(statement)?;
        let is_full = self.pending.count >= AUTOCOMMIT_STATEMENTS_MAX
            || self.pending.bytes >= AUTOCOMMIT_BYTES_MAX;
        if is_alone || is_full || !is_quick { self.send() } else { Ok(()) }
    }

    /// Adds a statement to the transaction.
    fn push_in_transaction(&mut self, statement: InputStatement) -> Result<(), Failure> {
        self.nesting.follow(statement.class, &statement.sql);
        if !self.is_skipping {
            self.pending.push(statement)?;
        }
        if !self.nesting.is_open() {
            let sent = self.send();
            (self.begun, self.is_skipping) = (None, false);
            return sent;
        }
        if self.is_transaction_full() { self.send() } else { Ok(()) }
    }

    fn is_transaction_full(&self) -> bool {
        self.pending.bytes > TRANSACTION_BYTES_MAX
            || self.pending.count >= TRANSACTION_STATEMENTS_MAX
            || (self.pending.lacks_room()
                && !self.script.transaction
                && !self.sender.stream.is_unsupported)
    }

    fn take_pending(&mut self) -> Vec<InputStatement> {
        std::mem::take(&mut self.pending).list
    }

    /// Reads the rest of the script, and refuses it if it needs the session that the server lacks.
    fn check_rest(&mut self, unsent: &[InputStatement]) -> Result<(), Failure> {
        // It is one request, which is one session on every server.
        if self.script.transaction {
            return Ok(());
        }
        // The files around a nested one cannot be checked from here.
        if self.input.depth > 0 {
            return Err(self.at(unsent[0].line, &SendError::NoSessions.into()));
        }
        let name = self.input.name.clone();
        let mut has_written = false;
        let mut check = |statement: &InputStatement, is_open: bool| {
            // A transaction is one request too, so it knows what it has counted itself.
            let is_known = is_open && has_written && statement.need == Some(SessionNeed::Counter);
            has_written = is_open && (has_written || statement.class == StatementClass::Insert);
            if is_known {
                return Ok(());
            }
            let Some(need) = statement.need else { return Ok(()) };
            Err(Failure::refused(format!(
                "{name}:{}: {} needs a session, and this server has none, so nothing from line {} \
                 on was run: upgrade all nodes, or run the file with --transaction",
                statement.line,
                need.in_words(),
                unsent[0].line
            )))
        };
        unsent.iter().try_for_each(|statement| check(statement, self.begun.is_some()))?;
        let mut nesting = self.nesting.clone();
        self.input.check_rest(&mut |statement| {
            nesting.follow(statement.class, &statement.sql);
            check(statement, nesting.is_open())
        })
    }

    /// Returns the failure. With `--keep-going`, an SQL error or refusal is only printed.
    fn give_up(&mut self, failure: Failure) -> Result<(), Failure> {
        if !self.script.keep_going || failure.status != Status::Refused {
            return Err(failure);
        }
        print_error(failure);
        self.has_failed = true;
        Ok(())
    }

    fn at(&self, line: u64, failure: &Failure) -> Failure {
        Failure::new(failure.status, format!("{}:{line}: {}", self.input.name, failure.text))
    }
}
