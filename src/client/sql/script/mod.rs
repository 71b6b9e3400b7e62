//! `script` runs the statements of a file in one session, split as SQLite splits them.
//!
//! Only one request is in memory at a time. It holds statements that commit one by one, or as much
//! of one transaction as fits. This file gathers the requests, and `sending` sends them.

mod file_transaction;
mod sending;

use self::file_transaction::FileTransaction;
use super::level::ReadLevelOptions;
use super::once::OnceOptions;
use super::printing::PrintOptions;
use super::source::{self, InputFile, SharedProgress};
use crate::client::failure::{Failure, Status};
use crate::client::hrana::{
    self, ForeignKeysScope, HranaStream, InputSpool, InputStatement, SessionNeed,
    TransactionNesting,
};
use crate::client::output::RowStyle;
use crate::client::session::Session;
use crate::client::sql_text::SqlText;
use crate::client::terminal::print_error;
use crate::db::class::StatementClass;
use crate::db::splitter::Statements;

/// The SQL of a transaction in one request. The server never cuts a request short for another
/// writer. It needs about three times the size in memory, and refuses more than 256 MiB.
const TRANSACTION_BYTES_MAX: usize = 64 << 20;

/// The statements of a transaction in one request: the server's default limit.
const TRANSACTION_STATEMENTS_MAX: usize = 1_000_000;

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

Example: quorlite script --transaction migration.sql";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS, mut_arg("once", |once| once.requires("transaction")))]
pub(in crate::client) struct ScriptCommand {
    /// The file; - is standard input
    file: String,
    /// Run the file as one transaction, ignoring any BEGIN and COMMIT in it
    #[arg(long)]
    transaction: bool,
    #[command(flatten)]
    once: OnceOptions,
    /// Continue after an error; the exit status is still 1
    #[arg(long, conflicts_with = "transaction")]
    keep_going: bool,
    #[command(flatten)]
    levels: ReadLevelOptions,
    #[command(flatten)]
    printing: PrintOptions,
}

/// Statements with their lines.
type ScriptInput<'i> = dyn Iterator<Item = Result<(String, u64), Failure>> + 'i;

/// The script's progress, reported on a signal.
#[derive(Clone, Copy, Default)]
struct ScriptProgress {
    statements: usize,
    line: u64,
}

/// The state of a running script.
struct ScriptRunner<'a> {
    script: &'a ScriptCommand,
    session: &'a mut Session,
    input: Box<ScriptInput<'a>>,
    /// Whether reading the input may have to wait for its writer now.
    may_wait: fn() -> bool,
    hrana: HranaStream,
    style: RowStyle,
    url_parameters: Vec<String>,
    name: String,
    /// The statements that are not sent yet, and the length of their SQL.
    pending: Vec<InputStatement>,
    pending_bytes: usize,
    /// It shrinks when the server finds a request too large.
    request_statements_max: usize,
    nesting: TransactionNesting,
    /// The first line of the transaction that `pending` belongs to.
    begun: Option<u64>,
    /// Whether that transaction has failed, so that its other statements are left out.
    is_skipping: bool,
    done: ScriptProgress,
    /// `done` with the open transaction.
    drafted: ScriptProgress,
    has_failed: bool,
    progress: SharedProgress,
}

impl ScriptCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let style = self.printing.style(session)?;
        let mut url_parameters = self.levels.parameters()?;
        self.printing.add_to(&style, &mut url_parameters);
        let source = InputFile::open(&self.file)?;
        let progress = source.show(session.terminal, "running");
        let (name, may_wait) = (source.name.clone(), source.may_wait);
        let mut text = SqlText::new(source);
        let mut statements = Statements::new(&mut text);
        let input = std::iter::from_fn(|| {
            let (next, line) = (statements.next().transpose()?, statements.line());
            let unreadable = |error| source::unreadable(&format!("{name}:{line}"), &error);
            Some(next.map(|sql| (sql, line)).map_err(unreadable))
        });
        let mut runner = ScriptRunner {
            script: self,
            session,
            input: Box::new(input),
            may_wait,
            hrana: HranaStream::default(),
            style,
            url_parameters,
            name: name.clone(),
            pending: Vec::new(),
            pending_bytes: 0,
            request_statements_max: TRANSACTION_STATEMENTS_MAX,
            nesting: TransactionNesting::default(),
            begun: None,
            is_skipping: false,
            done: ScriptProgress::default(),
            drafted: ScriptProgress::default(),
            has_failed: false,
            progress,
        };
        // A key belongs to one request, so the transaction must not go to a session.
        runner.hrana.is_unsupported = self.once.is_on();
        runner.hrana.is_wrapped = self.transaction;
        let ran = runner.run().map_err(|failure| self.once.advise(failure));
        runner.hrana.close(&mut runner.session.client);
        ran
    }
}

impl ScriptRunner<'_> {
    fn run(&mut self) -> Result<(), Failure> {
        let (mut last, mut foreign_keys_scope) = (1, ForeignKeysScope::default());
        let mut file_transaction = FileTransaction::default();
        while let Some(next) = self.input.next() {
            let (sql, line) = match next {
                Ok(next) => next,
                Err(failure) if self.begun.is_some() => return Err(failure),
                Err(failure) => return self.send().and(Err(failure)),
            };
            let statement = InputStatement::new(sql, line);
            foreign_keys_scope.follow(&statement);
            if self.script.transaction
                && let Some(sql) = file_transaction.follow(statement.class)
            {
                self.take(InputStatement::new(sql.to_owned(), line))?;
            }
            self.take(statement)?;
            last = line;
        }
        match self.begun {
            Some(_) if self.script.transaction => {
                self.push_in_transaction(InputStatement::new("COMMIT".to_owned(), last))?;
            }
            Some(line) => {
                let text = "this transaction has no COMMIT: nothing of it was done";
                return Err(self.at(line, &Failure::refused(text)));
            }
            None => self.send()?,
        }
        if let ForeignKeysScope::ForCluster(is_on) = foreign_keys_scope {
            hrana::set_cluster_keys_and_report(self.session, is_on)?;
        }
        if self.has_failed { Err(Failure::silent(Status::Refused)) } else { Ok(()) }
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
            _ if is_whole || statement.class.begins() => return self.begin(statement),
            _ => return self.push_autocommit(statement),
        };
        if !is_open {
            self.send()?;
        } else if self.script.keep_going {
            (self.pending, self.pending_bytes) = (Vec::new(), 0);
            return self.fail(statement.line, &Failure::refused(mistake));
        }
        self.give_up(self.at(statement.line, &Failure::refused(mistake)))
    }

    fn begin(&mut self, statement: InputStatement) -> Result<(), Failure> {
        // Sending may find a server without sessions, whose check must know what comes next.
        self.nesting.follow(statement.class, &statement.sql);
        self.send()?;
        (self.begun, self.nesting) = (Some(statement.line), TransactionNesting::default());
        if self.script.transaction {
            self.push_in_transaction(InputStatement::new("BEGIN".to_owned(), statement.line))?;
        }
        self.push_in_transaction(statement)
    }

    /// Adds a statement that commits by itself.
    fn push_autocommit(&mut self, statement: InputStatement) -> Result<(), Failure> {
        // Other statements may be slow, and --http-timeout counts for a whole request.
        let is_quick = statement.is_plain_insert() || self.script.keep_going;
        let is_alone = statement.need == Some(SessionNeed::State)
            || statement.class.is_read()
            || statement.shows_setting()
            || statement.is_forbidden()
            || matches!(statement.class, StatementClass::ForeignKeys(_));
        self.push(statement);
        let is_full = self.pending.len() >= AUTOCOMMIT_STATEMENTS_MAX
            || self.pending_bytes >= AUTOCOMMIT_BYTES_MAX;
        if is_alone || is_full || !is_quick || (self.may_wait)() { self.send() } else { Ok(()) }
    }

    /// Adds a statement to the transaction.
    fn push_in_transaction(&mut self, statement: InputStatement) -> Result<(), Failure> {
        self.nesting.follow(statement.class, &statement.sql);
        if !self.is_skipping {
            self.push(statement);
        }
        if !self.nesting.is_open() {
            let sent = self.send();
            (self.begun, self.is_skipping) = (None, false);
            return sent;
        }
        let is_full = self.pending_bytes > TRANSACTION_BYTES_MAX
            || self.pending.len() >= TRANSACTION_STATEMENTS_MAX;
        if is_full { self.send() } else { Ok(()) }
    }

    fn push(&mut self, statement: InputStatement) {
        self.pending_bytes += statement.sql.len();
        self.pending.push(statement);
    }

    /// Reads the rest of the script, and refuses it if it needs the session that the server lacks.
    fn check_rest(&mut self, unsent: &[InputStatement]) -> Result<(), Failure> {
        // It is one request, which is one session on every server.
        if self.script.transaction {
            return Ok(());
        }
        let name = self.name.clone();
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
        let (mut spool, mut nesting) = (InputSpool::new()?, self.nesting.clone());
        for next in &mut self.input {
            let (sql, line) = next?;
            spool.push(&(&sql, line))?;
            let statement = InputStatement::new(sql, line);
            nesting.follow(statement.class, &statement.sql);
            check(&statement, nesting.is_open())?;
        }
        self.input = Box::new(spool.read()?);
        Ok(())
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
        Failure::new(failure.status, format!("{}:{line}: {}", self.name, failure.text))
    }
}
