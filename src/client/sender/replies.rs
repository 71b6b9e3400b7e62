//! The results of a request to run SQL, in one form whether it went to a session (over Hrana) or to
//! rqlite's stateless routes.

use super::rules::ErrorRule;
use super::stream::HranaOutcome;
use crate::client::failure::Failure;
use crate::client::parts::ResponseParts;
use crate::client::results::{Results, StatementReply};

/// The reason why a request as a whole has no results.
pub(in crate::client) enum SendError {
    /// The server does not support sessions. Nothing has run.
    NoSessions,
    /// The request exceeds a limit of the server, and cannot be divided. Nothing has run.
    TooLarge(Failure),
    /// The request contains INSERTs that were folded into one statement on disk (`StoredRows`), and
    /// cannot be sent in that form. The caller must `unfold` them. Nothing has run.
    Folded,
    /// The statement on this line cannot be sent in any request. Nothing was sent.
    Unsendable(u64, Failure),
    /// A request to the session has failed, and the session may be gone.
    SessionFailed(Failure),
    /// A request outside the session has failed.
    RequestFailed(Failure),
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Failure {
        match error {
            SendError::NoSessions => Failure::refused(
                "this needs a session, and this server has none: upgrade all nodes",
            ),
            SendError::Folded => unreachable!("whoever stores rows also unfolds them"),
            SendError::TooLarge(failure)
            | SendError::Unsendable(_, failure)
            | SendError::SessionFailed(failure)
            | SendError::RequestFailed(failure) => failure,
        }
    }
}

pub(in crate::client) struct SqlReplies {
    source: ReplySource,
    errors: ErrorRule,
    /// For each result, the index of the caller's statement, or `None` for a statement that the
    /// sender has added. Empty if the statements were sent as given.
    positions: Vec<Option<usize>>,
}

enum ReplySource {
    /// The results from a session, one for each statement that has run.
    Steps(Vec<HranaOutcome>),
    /// A streamed response, and the number of results that are expected.
    Parts(ResponseParts, usize),
}

/// Receives the index of a statement, and its result or one part of that result.
type ReplyReader<'r> = dyn FnMut(usize, &StatementReply<'_>) -> Result<(), Failure> + 'r;

/// Inspects each part of a response before its results are read.
type PartCheck<'c> = dyn FnMut(&Results<'_>) -> Result<(), Failure> + 'c;

impl SqlReplies {
    pub(super) fn from_steps(steps: Vec<HranaOutcome>, errors: ErrorRule) -> Self {
        Self { source: ReplySource::Steps(steps), errors, positions: Vec::new() }
    }

    pub(in crate::client) fn from_parts(
        parts: ResponseParts,
        count: usize,
        errors: ErrorRule,
    ) -> Self {
        Self { source: ReplySource::Parts(parts, count), errors, positions: Vec::new() }
    }

    pub(super) fn with_positions(self, positions: Vec<Option<usize>>) -> Self {
        Self { positions, ..self }
    }

    /// Whether the statements have run in the session, and the last one has failed.
    pub(in crate::client) fn has_failed_in_session(&self) -> bool {
        let ReplySource::Steps(steps) = &self.source else { return false };
        matches!(steps.last(), Some(HranaOutcome::Failed(_)))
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
        let is_transaction = self.errors.is_transaction();
        let shows_only_last =
            self.errors == ErrorRule::EndLine || (is_transaction && self.has_failed_in_session());
        let (parts, count) = match self.source {
            ReplySource::Steps(steps) => return read_steps(steps, shows_only_last, each).map(Ok),
            ReplySource::Parts(parts, count) => (parts, count),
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
            let is_undone = is_transaction && results.error().is_some();
            for (index, reply) in results.numbered() {
                let index = index.min(count.saturating_sub(1));
                match (self.positions.get(index).copied().unwrap_or(Some(index)), reply) {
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

fn read_steps(
    steps: Vec<HranaOutcome>,
    shows_only_last: bool,
    each: &mut ReplyReader<'_>,
) -> Result<(), Failure> {
    let hidden = if shows_only_last { steps.len().saturating_sub(1) } else { 0 };
    for (position, step) in steps.into_iter().enumerate().skip(hidden) {
        match step {
            HranaOutcome::Rows(body) => {
                body.results()?.results.iter().try_for_each(|reply| each(position, reply))?;
            }
            HranaOutcome::Done(done) => each(position, &StatementReply::WriteCounts(done))?,
            HranaOutcome::Failed(error) => each(position, &StatementReply::Failed(error))?,
        }
    }
    Ok(())
}
