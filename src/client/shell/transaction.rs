//! Runs the shell's statements in its session, and guards its transaction.

use super::{Manner, Outcome, Shell, Trouble};
use crate::client::failure::{Failure, Status};
use crate::client::results::Done;
use crate::client::stream::{self, Nesting, OnError, Statement, Step, StreamError, Switch};
use crate::db::class::Class;

/// Why `--batch` and the shell cannot run a transaction on an old server, and what can.
pub(super) const NO_SESSIONS: &str = "needs a session, and this server has none: upgrade all \
                                      nodes, or use `quorlite script --transaction`";

/// In the refusals of a server that has lost a session, or no longer takes its baton.
const SESSION_GONE: [&str; 2] = ["does not have the session", "this baton"];

/// In such a refusal, if the session had temporary tables.
const TEMPORARY_LOST: &str = "temporary tables are lost";

impl Shell<'_> {
    /// Whether the user has begun a transaction and not ended it.
    pub(super) fn is_in_transaction(&self) -> bool {
        self.stream.is_open || self.has_failed_transaction
    }

    /// Returns the result of the last statement that has run, or `None` if the statements must go
    /// outside the session.
    pub(super) fn run_in_session(
        &mut self,
        statements: &[Statement],
        asked: &[String],
    ) -> Result<Option<Step>, Trouble> {
        if self.has_failed_transaction {
            return self.refuse(statements).map(|()| Some(Step::Done(Done::default())));
        }
        if statements.iter().all(|it| self.stream.can_spare(it)) {
            return Ok(None);
        }
        let was_open = self.stream.is_open;
        let ran = if self.stream.is_missing {
            Err(StreamError::Missing)
        } else {
            self.stream.run(&mut self.session.client, statements, OnError::Stop, asked)
        };
        let (stays_open, has_begin) = (stays_open(statements), has_begin(statements));
        let trouble = match ran.map(|mut steps| steps.pop()) {
            Ok(Some(Step::Failed(failure))) => Trouble::Sql(failure),
            Ok(step) => return Ok(step),
            Err(StreamError::Missing) if self.manner == Manner::Strict && !self.is_checked => {
                return Err(Trouble::Unchecked);
            }
            Err(StreamError::Missing) if !stays_open => {
                return self.carry_foreign_keys().map(|()| None);
            }
            Err(StreamError::Missing) => {
                Trouble::Sql(Failure::refused(format!("a transaction {NO_SESSIONS}")))
            }
            Err(StreamError::TooLarge(failure) | StreamError::Failed(failure)) => {
                return Err(self.recover(statements, failure));
            }
        };
        if !was_open && has_begin && !stays_open && self.stream.is_open {
            // The line was a whole transaction, so the lines after it must not join its remains.
            let rollback = [Statement::new("ROLLBACK".to_owned(), 1)];
            self.run_in_session(&rollback, &[])?;
        }
        let ends = statements.iter().any(|it| it.class.is_end());
        // The lines after a failed COMMIT may rely on what it should have written.
        let is_due = stays_open || (was_open && (!ends || self.stream.has_met_loss));
        self.has_failed_transaction = is_due && !self.stream.is_open;
        Err(trouble)
    }

    /// A cluster with a node of release 0.1.0 takes the pragma in a session, but no write. So the
    /// pragma is sent again, as it is to any server without sessions.
    fn carry_foreign_keys(&mut self) -> Outcome {
        let Some(is_on) = self.stream.foreign_keys else { return Ok(()) };
        stream::set_cluster_keys(&mut self.session.client, is_on)?;
        self.stream.foreign_keys = None;
        Ok(())
    }

    /// Runs a whole input. One with nothing but `PRAGMA foreign_keys` sets the cluster.
    pub(super) fn run_input(&mut self, run: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        self.switch = Switch::default();
        run(self)?;
        match self.switch {
            Switch::ForCluster(is_on) if !self.is_in_transaction() => {
                Ok(stream::switch_cluster(self.session, is_on)?)
            }
            _ => Ok(()),
        }
    }

    /// Lets the user go on after a whole request has failed, but never in autocommit by mistake.
    fn recover(&mut self, statements: &[Statement], mut failure: Failure) -> Trouble {
        let is_unknown = failure.status == Status::Unknown;
        let is_gone = SESSION_GONE.iter().any(|words| failure.text.contains(words));
        let is_over = match statements.last().map(|it| it.class) {
            _ if !self.stream.is_open => is_gone,
            Some(Class::Rollback) => true,
            Some(Class::Commit) => is_unknown,
            _ => false,
        };
        // A statement that was meant for a temporary table could meet a lasting one of that name.
        let lacks_tables = is_over && failure.text.contains(TEMPORARY_LOST);
        if is_over {
            self.stream.close(&mut self.session.client);
            let next = if lacks_tables { "ROLLBACK" } else { "the next statement" };
            failure.text.push_str(&format!("; {next} begins a new session"));
        }
        self.has_failed_transaction =
            lacks_tables || (stays_open(statements) && !self.stream.is_open);
        Trouble::Other(failure)
    }

    /// Answers statements that the user meant for a transaction which is not open.
    fn refuse(&mut self, statements: &[Statement]) -> Outcome {
        let class = statements.last().map(|it| it.class);
        self.has_failed_transaction = !matches!(class, Some(Class::Commit | Class::Rollback));
        let text = match class {
            Some(Class::Rollback) => return Ok(()),
            Some(Class::Commit) => "nothing was committed, because the transaction has failed",
            _ => "not run, because the transaction has failed: end it with a ROLLBACK by itself",
        };
        Err(Trouble::Sql(Failure::refused(text)))
    }

    /// Refuses a command that would write outside the open transaction.
    pub(super) fn check_no_transaction(&self) -> Outcome {
        let text = "a transaction cannot take this back: end it with COMMIT or ROLLBACK first";
        if self.is_in_transaction() { Err(Trouble::Sql(Failure::refused(text))) } else { Ok(()) }
    }

    /// Ends the session. Returns what to tell the user if that has rolled a transaction back.
    pub(super) fn leave(&mut self) -> Option<&'static str> {
        let was_open = self.is_in_transaction();
        self.stream.close(&mut self.session.client);
        self.has_failed_transaction = false;
        was_open.then_some("the transaction was not committed, so it was rolled back")
    }
}

fn has_begin(statements: &[Statement]) -> bool {
    statements.iter().any(|it| it.class.begins())
}

/// Whether the statements begin a transaction and do not end it.
fn stays_open(statements: &[Statement]) -> bool {
    let mut nesting = Nesting::default();
    statements.iter().for_each(|it| nesting.follow(it));
    nesting.is_open()
}
