//! Group commit: runs several write requests in one SQLite transaction, which is much faster than
//! committing each statement.
//!
//! Each request must get the result that it would get alone. What SQLite keeps of a failed
//! statement depends on whether a transaction is open, so the shared transaction commits only if
//! every statement succeeds. After a failure everything is rolled back, and the failed request runs
//! alone. A bulk request, which changes the schema or many rows, always runs alone.

use std::ops::Range;

use super::apply::{Applied, CommittedGroup, DraftRequest, Task};
use super::runner::{BULK_ROWS, StatementRunner, has_failed};
use crate::engine::run::authorizer::Authorizer;
use crate::engine::run::counters::{CounterOrigins, UNSET_COUNTERS};
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::Outcome;
use crate::engine::running;
use crate::engine::sql::scan;
use crate::replication::command::{Batch, Statement};

/// A statement that follows other requests in a group is abandoned after this many instructions
/// (about a millisecond), and its request runs alone. A longer statement gains nothing from
/// sharing, and a rollback would make it run twice.
const INSTRUCTIONS_MAX: u64 = 100_000;

/// How an attempt to share a transaction has ended.
pub(super) enum GroupOutcome {
    Committed(CommittedGroup),
    /// Everything was rolled back. The requests at these positions must run alone.
    Refused(Range<usize>),
}

/// Whether the request can share a transaction: it must not control the transaction, and its
/// commit must do no work. Deferred foreign keys are checked at the commit, and some virtual
/// tables write then.
pub(super) fn can_share(
    request: DraftRequest<'_>,
    authorizer: &Authorizer,
    foreign_keys: bool,
) -> bool {
    let is_plain = |statement: &Statement| !scan::must_run_alone(&statement.sql);
    if (foreign_keys && authorizer.has_deferred_keys()) || authorizer.has_virtual_tables() {
        return false;
    }
    match request {
        DraftRequest::Batch(Task { batch, .. }, ..) => {
            // A long transaction is a bulk request, and would only delay the requests after it.
            let is_long = batch.statements.len() as u64 >= BULK_ROWS;
            !(batch.transaction && is_long) && batch.statements.iter().all(is_plain)
        }
        DraftRequest::Keyed(..) => false,
        DraftRequest::Call(_, call, _) => {
            call.only_write().is_some_and(|step| is_plain(&step.statement))
        }
    }
}

/// Runs requests in the open transaction. The outcome tells the caller whether to commit.
pub(super) fn share(
    runner: &StatementRunner,
    requests: &[DraftRequest<'_>],
    foreign_keys: bool,
) -> Result<GroupOutcome, Fault> {
    let writer = runner.writer();
    let (mut committed, began) = (CommittedGroup::default(), writer.meter.periods());
    for (position, request) in requests.iter().enumerate() {
        runner.start(request.stamp());
        running::write_for(request.work());
        let limit = |requested| match requested {
            requested if position == 0 || (1..INSTRUCTIONS_MAX).contains(&requested) => requested,
            _ => INSTRUCTIONS_MAX,
        };
        let outcomes = match *request {
            DraftRequest::Batch(Task { batch, .. }, client, _) => {
                if client.is_some() {
                    writer.counters.set_origins(UNSET_COUNTERS);
                }
                let outcomes =
                    shared_batch(runner, batch, limit(batch.instructions_max), position == 0)?;
                writer.counters.set_origins(CounterOrigins::default());
                outcomes
            }
            DraftRequest::Keyed(..) => None,
            DraftRequest::Call(_, call, _) => {
                match call.run_shared(runner, limit(call.instructions_max))? {
                    Some(called) if position == 0 || !runner.is_bulk() => {
                        committed.called.push(called);
                        Some(Vec::new())
                    }
                    _ => None,
                }
            }
        };
        // `data_version` does not cover the earlier requests of the open transaction.
        let version = writer.connection.data_version.as_ref();
        let must_run_alone =
            writer.authorizer.needs_cleanup() || version.is_some_and(|version| version.was_read());
        let outcomes = match outcomes {
            Some(outcomes) if !must_run_alone => outcomes,
            _ => return Ok(GroupOutcome::Refused(position..position + 1)),
        };
        committed.applied.push(Applied { outcomes, foreign_keys });
        committed.effects.push(runner.effects().borrow_mut().finish());
        committed.is_bulk = runner.is_bulk();
        if committed.is_bulk || writer.meter.is_long_since(began) {
            break;
        }
    }
    Ok(GroupOutcome::Committed(committed))
}

/// Runs a batch in the open transaction. Returns `None` if it must run alone.
fn shared_batch(
    runner: &StatementRunner,
    batch: &Batch,
    limit: u64,
    is_first: bool,
) -> Result<Option<Vec<Outcome>>, Fault> {
    let mut outcomes = Vec::with_capacity(batch.statements.len());
    for statement in &batch.statements {
        match runner
            .outcome(batch, statement, Some(limit), |run, rows| run.execute_into(statement, rows))
        {
            Ok(outcome) if !has_failed(&outcome) && (is_first || !runner.is_bulk()) => {
                outcomes.push(outcome);
            }
            Err(ExecError::Fault(fault)) => return Err(fault),
            Ok(_) | Err(_) => return Ok(None),
        }
    }
    Ok(Some(outcomes))
}
