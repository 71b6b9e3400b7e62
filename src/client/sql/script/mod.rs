//! The `script` command, which runs the statements of a file in one server session, split as SQLite
//! splits them. `quorlite sqlite3` uses the same runner with different error rules.
//!
//! The interpreter (`client::interpreter`) reads the file and passes each statement or dot-command
//! to `ScriptRunner`. The runner collects statements into one request at a time, so that it never
//! holds a whole large file in memory. A request contains either statements that each commit
//! separately, or as much of one transaction as fits.
//!
//! | file               | purpose                                                  |
//! |--------------------|----------------------------------------------------------|
//! | this file          | collects statements into requests                        |
//! | `dialect`          | receives the interpreter's items, and ends the script    |
//! | `outcomes`         | sends the requests, and reports their results            |
//! | `commands`         | dispatches the dot-commands                              |
//! | `as_sqlite3`       | `quorlite sqlite3`                                       |

mod as_sqlite3;
mod commands;
mod dialect;
mod outcomes;

use super::level::ReadLevelOptions;
use super::printing::PrintOptions;
use super::source::{InputFile, SharedProgress};
use super::sqlite3::bindings::ScriptParameters;
use super::sqlite3::modes::OutputMode;
use super::sqlite3::redirect::Redirect;
use super::sqlite3::time_zone::ZoneCheck;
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
use crate::engine::db::class::StatementClass;

pub(in crate::client) use as_sqlite3::Sqlite3Command;

/// Limits of a request outside a transaction. Larger requests are no faster.
const AUTOCOMMIT_STATEMENTS_MAX: usize = 256;
const AUTOCOMMIT_BYTES_MAX: usize = 1 << 20;

/// Help text below the options.
const DETAILS: &str = "\
Runs the file in one session, as `sqlite3 -bail` does: temporary tables,
pragmas, savepoints and last_insert_rowid() last until the end of the file.

The script stops at the first error, reports FILE:LINE and exits with status 1.
Earlier statements stay committed, but each transaction is atomic. A transaction
that is left open is rolled back, with status 1.

PRAGMA foreign_keys applies only to the rest of the script, unless it is the
only statement, in which case it applies to the whole cluster.
With --transaction, ON never makes DROP TABLE cascade: see `help sqlite`.
Pragmas that only tune a local file, such as journal_mode, are skipped.
The dot-commands of `quorlite sqlite3` are accepted; --format overrides .mode.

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

/// How many statements have taken effect, and up to which line. This is reported if a signal
/// interrupts the script.
#[derive(Clone, Copy, Default)]
struct ScriptProgress {
    statements: usize,
    line: u64,
}

/// The state of a running script.
struct ScriptRunner<'a> {
    script: ScriptRules,
    /// Whether the script runs as `quorlite sqlite3`. If so, `transaction_line` stays `None`.
    is_sqlite3: bool,
    is_read_only: bool,
    time_zone: ZoneCheck,
    session: &'a mut Session,
    input: Input,
    /// The line of the latest statement or dot-command.
    line: u64,
    sender: StatementSender,
    style: RowStyle,
    url_parameters: Vec<String>,
    mode: OutputMode,
    /// Whether rows are printed by `mode` (the output modes of `sqlite3`) instead of by `style`
    /// (`--format`).
    has_mode: bool,
    redirect: Redirect,
    /// The values set with `.parameter`.
    parameters: ScriptParameters,
    /// The values of the pragmas that only tune a local file, which the client emulates.
    tuning: Tuning,
    file_transaction: FileTransaction,
    /// The statements that are not sent yet.
    pending: PendingStatements,
    nesting: TransactionNesting,
    /// The line on which the open transaction began. The statements in `pending` belong to that
    /// transaction.
    transaction_line: Option<u64>,
    /// Whether the open transaction has failed, so that its remaining statements are skipped.
    is_skipping: bool,
    /// Whether the last statement failed, so that `quorlite sqlite3` skips the rest of its line.
    skips_line: bool,
    /// The progress that has been committed.
    committed: ScriptProgress,
    /// The progress including the statements of the open transaction.
    executed: ScriptProgress,
    has_failed: bool,
    has_quit: bool,
    /// The argument of `.exit`.
    exit_status: Option<i32>,
    /// The progress bar.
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
        let mut runner = ScriptRunner::new(session, self.rules.clone(), PragmaRule::FromFile);
        (runner.style, runner.url_parameters, runner.progress) = (style, url_parameters, progress);
        runner.sender.stream.is_wrapped = self.rules.transaction;
        let ran = runner.run(source.into_input(Syntax::Script));
        runner.finish(ran.map_err(|failure| self.rules.once.advise(failure)))
    }
}

/// Runs, as a script without dot-commands, an input that `execute` cannot send as one request.
pub(super) fn run_for_execute(
    session: &mut Session,
    input: Input,
    errors: ErrorRule,
    printing: &PrintOptions,
) -> Result<(), Failure> {
    let (style, transaction) = (printing.style(session)?, errors == ErrorRule::ALL_OR_NOTHING);
    let rules = ScriptRules { transaction, keep_going: !transaction, ..ScriptRules::default() };
    let mut runner = ScriptRunner::new(session, rules, PragmaRule::FromFile);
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
            time_zone: ZoneCheck::default(),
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
            transaction_line: None,
            is_skipping: false,
            skips_line: false,
            committed: ScriptProgress::default(),
            executed: ScriptProgress::default(),
            has_failed: false,
            has_quit: false,
            exit_status: None,
            progress: SharedProgress::default(),
        }
    }

    fn run(&mut self, input: Input) -> Result<(), Failure> {
        // Set the name here too, so that errors after the end of the input still report the file.
        self.input.name.clone_from(&input.name);
        interpreter::run(self, input)?;
        match self.transaction_line {
            Some(_) if self.script.transaction => {
                self.push_in_transaction(InputStatement::new("COMMIT".to_owned(), self.line))?;
            }
            Some(line) => {
                let text = "this transaction has no COMMIT: nothing of it was done";
                return Err(self.at_line(line, &Failure::refused(text)));
            }
            None => {}
        }
        self.sender.end_input(self.session)
    }

    /// Adds a statement of `script`, after any savepoint statement that `--transaction` needs in
    /// place of the file's own BEGIN or COMMIT.
    fn add_file_statement(&mut self, statement: InputStatement) -> Result<(), Failure> {
        if self.script.transaction
            && let Some(sql) = self.file_transaction.follow(statement.class)
        {
            self.add_statement(InputStatement::new(sql.to_owned(), statement.line))?;
        }
        if self.sender.admit(&statement) { self.add_statement(statement) } else { Ok(()) }
    }

    /// Adds a statement to the pending request, and handles the beginning and end of transactions.
    /// A misplaced BEGIN, COMMIT or ROLLBACK is refused without being sent.
    fn add_statement(&mut self, statement: InputStatement) -> Result<(), Failure> {
        let (is_wrapped, is_open) = (self.script.transaction, self.transaction_line.is_some());
        let mistake = match statement.class {
            class if is_wrapped && (class.is_begin() || class == StatementClass::Commit) => {
                return Ok(());
            }
            StatementClass::Rollback if is_wrapped => {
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
            _ if is_wrapped => {
                self.begin_wrapping_transaction(statement.line)?;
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
        self.stop_or_report(self.at_line(statement.line, &Failure::refused(mistake)))
    }

    fn begin(&mut self, statement: InputStatement) -> Result<(), Failure> {
        // Update the nesting before sending. If the server turns out to have no sessions,
        // `check_rest` must know that the following statements are in a transaction.
        self.nesting.follow(statement.class, &statement.sql);
        self.send()?;
        (self.transaction_line, self.nesting) =
            (Some(statement.line), TransactionNesting::default());
        self.push_in_transaction(statement)
    }

    /// Begins the transaction of `--transaction`.
    fn begin_wrapping_transaction(&mut self, line: u64) -> Result<(), Failure> {
        self.begin(InputStatement::new("BEGIN".to_owned(), line))
    }

    /// Adds a statement that commits by itself, and sends the request unless more statements can
    /// share it.
    fn push_autocommit(&mut self, statement: InputStatement) -> Result<(), Failure> {
        // Normally only plain INSERTs are batched, because other statements may be slow and
        // `--http-timeout` applies to a whole request.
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

    /// Adds a statement to the open transaction, and sends the request if the transaction has ended
    /// or the request is full.
    fn push_in_transaction(&mut self, statement: InputStatement) -> Result<(), Failure> {
        self.nesting.follow(statement.class, &statement.sql);
        if !self.is_skipping {
            self.pending.push(statement)?;
        }
        if !self.nesting.is_open() {
            let sent = self.send();
            (self.transaction_line, self.is_skipping) = (None, false);
            return sent;
        }
        if self.is_transaction_full() { self.send() } else { Ok(()) }
    }

    fn is_transaction_full(&self) -> bool {
        self.pending.bytes > TRANSACTION_BYTES_MAX
            || self.pending.count >= TRANSACTION_STATEMENTS_MAX
            || (self.pending.is_disk_full()
                && !self.script.transaction
                && !self.sender.stream.is_unsupported)
    }

    fn take_pending(&mut self) -> Vec<InputStatement> {
        std::mem::take(&mut self.pending).list
    }

    /// Called when the server turns out to have no sessions. Reads the rest of the script, and
    /// refuses it if any statement needs a session.
    fn check_rest(&mut self, unsent: &[InputStatement]) -> Result<(), Failure> {
        // With `--transaction` the script is one request, which acts as one session on every
        // server.
        if self.script.transaction {
            return Ok(());
        }
        // Inside a file that `.read` has opened, the enclosing files cannot be checked.
        if self.input.depth > 0 {
            return Err(self.at_line(unsent[0].line, &SendError::NoSessions.into()));
        }
        let name = self.input.name.clone();
        let mut has_written = false;
        let mut check = |statement: &InputStatement, is_open: bool| {
            // A transaction is also one request, so after its own INSERT it can read counters such
            // as `last_insert_rowid()`.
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
                need.description(),
                unsent[0].line
            )))
        };
        unsent
            .iter()
            .try_for_each(|statement| check(statement, self.transaction_line.is_some()))?;
        let mut nesting = self.nesting.clone();
        self.input.check_rest(&mut |statement| {
            nesting.follow(statement.class, &statement.sql);
            check(statement, nesting.is_open())
        })
    }

    /// Returns `failure` as an error, which ends the script. With `--keep-going`, an SQL error or a
    /// refusal is only printed.
    fn stop_or_report(&mut self, failure: Failure) -> Result<(), Failure> {
        if !self.script.keep_going || failure.status != Status::Refused {
            return Err(failure);
        }
        print_error(failure);
        self.has_failed = true;
        Ok(())
    }

    /// Prefixes the failure with the file name and `line`.
    fn at_line(&self, line: u64, failure: &Failure) -> Failure {
        Failure::new(failure.status, format!("{}:{line}: {}", self.input.name, failure.text))
    }
}

/// Tracks a file's own BEGIN and COMMIT while `script --transaction` wraps the whole file in one
/// transaction.
///
/// The file's BEGIN and COMMIT are not sent. But the server must know whether a
/// `PRAGMA foreign_keys` is between them, so in that case they are replaced by a savepoint.
#[derive(Clone, Copy, Default)]
enum FileTransaction {
    #[default]
    Outside,
    Inside,
    /// Inside, and the savepoint that replaces the BEGIN has been sent.
    InSavepoint,
}

impl FileTransaction {
    /// Updates the state for the next statement, and returns any SQL to send before that statement.
    fn follow(&mut self, class: StatementClass) -> Option<&'static str> {
        let (next, sql) = match (*self, class) {
            (Self::Outside, class) if class.is_begin() => (Self::Inside, None),
            // Also create the savepoint before any of the file's own. It must be the outermost, or
            // a RELEASE in the file would end it.
            (Self::Inside, StatementClass::ForeignKeys(_) | StatementClass::Savepoint) => {
                (Self::InSavepoint, Some("SAVEPOINT quorlite_begin"))
            }
            (Self::Inside, StatementClass::Commit) => (Self::Outside, None),
            (Self::InSavepoint, StatementClass::Commit) => {
                (Self::Outside, Some("RELEASE quorlite_begin"))
            }
            (same, _) => (same, None),
        };
        *self = next;
        sql
    }
}
