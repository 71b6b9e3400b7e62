//! Decides whether a Hrana request may have committed its transaction, now or in an earlier
//! attempt.
//!
//! A driver or a proxy repeats a request whose response was lost, with the same baton (session
//! token). If the first attempt committed, the session is gone by then, just as it would be after a
//! rollback. Reporting that transaction as lost would make the application run it twice, so the
//! leader first searches its log for a commit with that baton.

use std::time::Duration;

use super::baton::Baton;
use super::parse::{HranaRequest, SqlSource};
use crate::engine::session::StepAction;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::splitter::Splitter;
use crate::node::{Handle, ProposeError, ReadError, SessionError};

pub(super) const MAY_HAVE_COMMITTED: &str =
    "an earlier request with this baton may have committed the transaction";

const COMMITTED: &str = "an earlier request with this baton has committed, and its answer is lost";

/// Whether the requests would commit writes in the transaction that the baton refers to.
pub(super) fn commit_writes(baton: &Baton, requests: &[HranaRequest]) -> bool {
    let Some(kept) = baton.kept.as_ref().filter(|kept| kept.is_in_transaction) else {
        return false;
    };
    let commits = |sql: &SqlSource| {
        let SqlSource::Text(text) = sql else { return false };
        Splitter::pieces(text)
            .into_iter()
            .any(|statement| StatementClass::from_sql(statement).commits())
    };
    let only_end = || texts(requests).all(|sql| classify(sql).is_control());
    texts(requests).any(commits) && !(kept.has_no_writes && only_end())
}

/// For a baton whose session no longer exists: fails with an unknown outcome, unless the log shows
/// that the session committed nothing with this baton.
pub(super) fn check_uncommitted(
    node: &Handle,
    baton: &Baton,
    wait_max: Duration,
) -> Result<(), SessionError> {
    let given_at = baton.kept.as_ref().and_then(|kept| kept.given_at);
    let message = match given_at.map_or(Ok(None), |at| {
        node.commits().has_committed(node.request(), baton.nonce, at, wait_max)
    }) {
        Ok(Some(false)) => return Ok(()),
        Err(ReadError::NotLeader) => return Err(SessionError::Read(ReadError::NotLeader)),
        Ok(Some(true)) => COMMITTED,
        Ok(None) | Err(_) => MAY_HAVE_COMMITTED,
    };
    Err(SessionError::Write(ProposeError::OutcomeUnknown(message.to_owned())))
}

/// Iterates over the SQL of all statements and scripts in the requests.
pub(super) fn texts(requests: &[HranaRequest]) -> impl Iterator<Item = &SqlSource> {
    requests.iter().flat_map(|request| match request {
        HranaRequest::Execute(statement) => vec![&statement.sql],
        HranaRequest::Batch(steps) => steps.iter().map(|(_, statement)| &statement.sql).collect(),
        HranaRequest::Sequence(sql) => vec![sql],
        _ => Vec::new(),
    })
}

/// Classifies SQL. Returns `Blank` for stored SQL, and for a text that is not exactly one
/// statement.
pub(super) fn classify(sql: &SqlSource) -> StatementClass {
    let SqlSource::Text(text) = sql else { return StatementClass::Blank };
    if let StepAction::Run(class) = StepAction::from_sql(text) {
        class
    } else {
        StatementClass::Blank
    }
}

/// Whether these requests could commit something if they begin inside a transaction. Any failed
/// statement may end the transaction, after which a write would commit by itself, so every
/// statement after the first counts unless it is a SELECT.
pub(super) fn may_commit(requests: &[HranaRequest]) -> bool {
    let mut classes = texts(requests).map(classify);
    classes.next().is_some_and(|first| first == StatementClass::Blank || first.commits())
        || classes.any(|class| class != StatementClass::Query)
}
