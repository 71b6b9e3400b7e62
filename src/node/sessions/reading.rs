//! Runs one step (statement) of a session on a pooled read connection.
//!
//! A session normally returns the connection after each step. Once a transaction has read, the
//! session keeps the connection, so that later steps see the same snapshot. Before that, it keeps
//! only the transaction's BEGIN and savepoint statements, and replays them on the next connection.

use super::batch::SessionError;
use super::request::{LOST, lost};
use super::request_state::ClientRequestState;
use super::session::{ReadSnapshot, ReadTransaction, Session, TransactionState};
use crate::common::memory::MemoryJob;
use crate::engine::query::readers::Readers;
use crate::engine::query::session_reader::RowStream;
use crate::engine::session::{SessionStep, SessionStepResult, StepAction};
use crate::engine::sql::class::StatementClass;
use crate::node::shared::SharedState;

/// Memory for the stack and the buffers of a read.
const READ_BYTES: u64 = 128 << 10;

impl Session {
    /// Runs a step on a read connection. Returns `None` if the step must run on the writer thread
    /// instead.
    pub(super) fn read(
        &mut self,
        step: &SessionStep,
        request_state: &mut ClientRequestState,
        (shared, readers): (&SharedState, &Readers),
        stream: &mut RowStream<'_>,
    ) -> Result<Option<SessionStepResult>, SessionError> {
        let mut job = MemoryJob::begin(READ_BYTES, request_state.memory_timeout.clone())
            .map_err(SessionError::Memory)?;
        let done = job.run(|| {
            if step.kind != StepAction::Describe {
                return self.read_in_transaction(step, request_state, (shared, readers), stream);
            }
            let mut context = self.context.clone();
            let mut reader = readers.session_reader(&context, &[], &request_state.gone)?;
            reader.run(
                step,
                &mut context,
                &mut request_state.results,
                request_state.query_time_max,
                stream,
            )
        });
        drop(job);
        request_state.charge_results();
        done.map_err(|error| SessionError::Read(shared.read_failed(error)))
    }

    fn read_in_transaction(
        &mut self,
        step: &SessionStep,
        request_state: &mut ClientRequestState,
        (shared, readers): (&SharedState, &Readers),
        stream: &mut RowStream<'_>,
    ) -> Result<Option<SessionStepResult>, crate::engine::query::readers::ReadError> {
        let was_open = !self.is_autocommit();
        let mut reading = match std::mem::replace(&mut self.transaction, TransactionState::None) {
            TransactionState::ReadTransaction(reading) => Some(reading),
            _ => None,
        };
        let snapshot = reading.as_mut().and_then(|reading| reading.snapshot.take());
        let ReadSnapshot { mut reader, changed } = if let Some(snapshot) = snapshot {
            snapshot.reader.resume(&request_state.gone);
            *snapshot
        } else {
            let opening = reading.as_ref().map_or(&[][..], |reading| &reading.opening);
            let changed = shared.writer.disk().changed;
            ReadSnapshot {
                reader: readers.session_reader(&self.context, opening, &request_state.gone)?,
                changed,
            }
        };
        let done = reader.run(
            step,
            &mut self.context,
            &mut request_state.results,
            request_state.query_time_max,
            stream,
        )?;
        let has_succeeded = done.as_ref().is_some_and(SessionStepResult::has_succeeded);
        if !reader.is_in_transaction() {
            if was_open && !has_succeeded {
                self.lose(lost(LOST, "a statement has exceeded a limit of the node"));
                self.end_lost(step.class());
            }
            return Ok(done);
        }
        let mut reading = reading.unwrap_or_else(|| ReadTransaction {
            opening: Vec::new(),
            is_read_only: step.class() == StatementClass::BeginToRead,
            file: readers.path(),
            snapshot: None,
        });
        if has_succeeded && step.class().is_control() {
            reading.opening.push(step.statement.sql.clone());
        }
        if reader.has_snapshot() {
            reader.pause()?;
            reading.snapshot = Some(Box::new(ReadSnapshot { reader, changed }));
        }
        self.transaction = TransactionState::ReadTransaction(reading);
        Ok(done)
    }
}
