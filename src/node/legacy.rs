//! Decides whether the leader runs a write or logs its SQL, as release 0.1.0 did.
//!
//! A cluster logs SQL while a member runs that release. Page replication then needs identical pages
//! on all nodes, so the leader proposes an entry with the checksum of its own. Nodes that differ
//! get the leader's database. The leader must therefore first match a majority: a node of
//! release 0.1.0 may lack rows without knowing it. `db::legacy` applies these entries.

use super::board::Board;
use super::loads::Replaces;
use super::proposals::{Job, Made, Proposal, Reply, Request};
use super::requests::Allowance;
use crate::command::{Command, Stamp, Work};
use crate::db::fault::Fault;
use crate::db::mark::Standing;
use crate::db::state_machine::StateMachine;

/// What the leader's writer does with the queued requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Run them and propose the changed pages.
    Run,
    /// Propose their SQL.
    LogSql,
    /// Propose their SQL, and have the database compared with those of the peers.
    LogSqlAndCompare,
    /// Propose the switch to pages. The requests wait for it.
    BeginPages,
    Wait,
}

/// Whether a member runs release 0.1.0.
pub(super) fn is_legacy(board: &Board) -> bool {
    board.consensus.with_raft(|view| view.membership.is_legacy())
}

/// Chooses the route. `is_free` means that the writer may start from its database now.
pub(super) fn route(
    board: &Board,
    standing: &Standing,
    has_requests: bool,
    is_free: bool,
) -> Route {
    if !standing.is_legacy() {
        return Route::Run;
    }
    let has_data = standing.changed.index > 0;
    if !(is_free && (has_data || has_requests)) {
        return Route::Wait;
    }
    if is_legacy(board) {
        return Route::LogSql;
    }
    let has_peers = board.consensus.with_raft(|view| view.membership.members.len() > 1);
    if has_peers && has_data && !board.is_like_majority() {
        return Route::LogSqlAndCompare;
    }
    Route::BeginPages
}

/// Turns a request into an entry that holds its SQL.
pub(super) fn sql_entry(request: Request, board: &Board) -> Proposal {
    let Request { job, payload, reply, bytes, .. } = request;
    board.remove_in_flight(bytes);
    let (work, staged) = match job {
        Job::Batch(batch) => (Work::Batch(batch), None),
        Job::Script(staged) => (staged.work(Replaces::Anything), Some(staged)),
    };
    let command = Command { stamp: Stamp::default(), work };
    let body = command.encode(&payload);
    Proposal { command, body, reply: Reply::One(reply), staged, allowance: Allowance::Reserve }
}

/// Builds the entry that starts page replication.
pub(super) fn begin_entry(machine: &mut StateMachine) -> Result<Made, Fault> {
    let (changed, pages) = (machine.standing().changed.index, machine.sum_pages()?);
    let command = Command { stamp: Stamp::default(), work: Work::Begin { changed, pages } };
    let body = command.encode(&[]);
    Ok(Made { command, body, ran: Vec::new() })
}
