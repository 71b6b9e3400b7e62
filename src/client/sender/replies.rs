//! The results of a request to run SQL, in one form whether it went to a session (over Hrana) or to
//! rqlite's stateless routes.

use crate::client::failure::Failure;
use crate::client::sender::parts::ResponseParts;
use crate::client::sender::results::{
    ResponseBody, Results, StatementError, StatementReply, WriteCounts,
};

/// The outcome of one request.
pub(in crate::client) struct SentRequest {
    /// How many of the pending statements this request has consumed.
    pub(in crate::client) count: usize,
    pub(in crate::client) replies: Result<SqlReplies, SendError>,
}

impl SentRequest {
    /// The outcome of statements of which only the last, at `index`, has a result.
    pub(super) fn ending_with(index: usize, outcome: StepOutcome) -> Self {
        Self { count: index + 1, replies: Ok(SqlReplies::from_steps(vec![(index, outcome)])) }
    }
}

/// The reason why a request as a whole has no results.
pub(in crate::client) enum SendError {
    /// The request to the session exceeds a limit of the server. Nothing has run.
    TooLarge(Failure),
    /// A request to the session has failed, and the session may be gone.
    SessionFailed(Failure),
    /// A request outside the session has failed.
    RequestFailed(Failure),
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Failure {
        let (SendError::TooLarge(failure)
        | SendError::SessionFailed(failure)
        | SendError::RequestFailed(failure)) = error;
        failure
    }
}

/// The result of a statement that has run in the session.
pub(super) enum StepOutcome {
    /// Rows, converted to the form of a `/db/query` response with one result.
    Rows(ResponseBody),
    Done(WriteCounts),
    Failed(StatementError),
}

pub(in crate::client) struct SqlReplies(ReplySource);

enum ReplySource {
    /// Results with the indexes of their statements. INSERTs that share a step have one result, for
    /// the last one that has run.
    Steps(Vec<(usize, StepOutcome)>),
    /// A streamed response, and the number of results that are expected.
    Parts(ResponseParts, usize),
    /// The response to a request that is one transaction. For each result, the list has the index
    /// of the caller's statement, or `None` for a statement that the sender has added.
    Transaction(ResponseParts, Vec<Option<usize>>),
}

/// Receives the index of a statement, and its result or one part of that result.
type ReplyReader<'r> = dyn FnMut(usize, &StatementReply<'_>) -> Result<(), Failure> + 'r;

/// Inspects each part of a response before its results are read.
type PartCheck<'c> = dyn FnMut(&Results<'_>) -> Result<(), Failure> + 'c;

impl SqlReplies {
    pub(super) fn from_steps(steps: Vec<(usize, StepOutcome)>) -> Self {
        Self(ReplySource::Steps(steps))
    }

    pub(in crate::client) fn from_parts(parts: ResponseParts, count: usize) -> Self {
        Self(ReplySource::Parts(parts, count))
    }

    pub(super) fn from_transaction(parts: ResponseParts, positions: Vec<Option<usize>>) -> Self {
        Self(ReplySource::Transaction(parts, positions))
    }

    /// Calls `each` with the results. The outer error comes from `each`, and the inner one from
    /// reading the response.
    pub(in crate::client) fn read(
        self,
        each: &mut ReplyReader<'_>,
    ) -> Result<Result<(), Failure>, Failure> {
        self.read_checked(&mut |_| Ok(()), each)
    }

    pub(in crate::client) fn read_checked(
        self,
        check: &mut PartCheck<'_>,
        each: &mut ReplyReader<'_>,
    ) -> Result<Result<(), Failure>, Failure> {
        let (parts, count, positions) = match self.0 {
            ReplySource::Steps(steps) => return read_steps(steps, each).map(Ok),
            ReplySource::Parts(parts, count) => (parts, count, None),
            ReplySource::Transaction(parts, positions) => (parts, positions.len(), Some(positions)),
        };
        for part in parts {
            let part = match part {
                Ok(part) => part,
                Err(failure) => return Ok(Err(failure)),
            };
            let results = match part.results_of(count) {
                Ok(results) => results,
                Err(failure) => return Ok(Err(failure)),
            };
            check(&results)?;
            let is_undone = positions.is_some() && results.error().is_some();
            for (index, reply) in results.numbered() {
                let index = index.min(count.saturating_sub(1));
                match (positions.as_ref().map_or(Some(index), |all| all[index]), reply) {
                    (position, StatementReply::Failed(_)) if is_undone => {
                        return each(position.unwrap_or(0), reply).map(Ok);
                    }
                    (Some(position), _) if !is_undone => each(position, reply)?,
                    _ => {}
                }
            }
        }
        Ok(Ok(()))
    }
}

fn read_steps(steps: Vec<(usize, StepOutcome)>, each: &mut ReplyReader<'_>) -> Result<(), Failure> {
    steps.into_iter().try_for_each(|(index, step)| match step {
        StepOutcome::Rows(body) => {
            body.results()?.results.iter().try_for_each(|reply| each(index, reply))
        }
        StepOutcome::Done(done) => each(index, &StatementReply::WriteCounts(done)),
        StepOutcome::Failed(error) => each(index, &StatementReply::Failed(error)),
    })
}
