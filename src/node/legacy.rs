//! Decides whether the leader runs a write and replicates its pages, or logs its SQL as release
//! 0.1.0 did. The writer thread consults this module before it serves queued requests.
//!
//! A cluster logs SQL while any member runs that release. Switching to page replication requires
//! identical pages on all nodes, so the leader proposes an entry with the checksum of its own
//! pages. Nodes whose checksum differs receive the leader's database. The leader's data must
//! therefore first match that of a majority, because a node of release 0.1.0 may be missing rows
//! without having detected it. `engine::legacy` applies these entries.

use std::sync::Arc;

use super::loads::Replaces;
use super::proposals::{PreparedEntry, Proposal, WriteJob, WriterRequest};
use super::requests::{Allowance, ProposeError};
use super::shared::SharedState;
use crate::common::util::error_code::{ErrorCode, NOT_UPGRADED};
use crate::engine::files::mark::Standing;
use crate::engine::run::fault::Fault;
use crate::engine::state_machine::StateMachine;
use crate::replication::command::{Command, Stamp, Work};

/// What the leader's writer does with the queued requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteRoute {
    /// Run them and propose the changed pages.
    Run,
    /// Propose their SQL.
    LogSql,
    /// Propose their SQL, and have the database compared with those of the peers.
    LogSqlAndCompare,
    /// Propose the switch to pages. The requests wait until the switch is done.
    BeginPages,
    /// Do nothing yet, because the writer is not ready for the switch or nothing needs it.
    Wait,
}

/// Whether the membership requires logging SQL, because a member runs release 0.1.0.
pub(super) fn is_legacy(shared: &SharedState) -> bool {
    shared.consensus.with_raft(|view| view.membership.is_legacy())
}

/// Chooses the route. `is_free` means that the writer may base new work on its database now.
pub(super) fn route(
    shared: &SharedState,
    applied_state: &Standing,
    has_requests: bool,
    is_free: bool,
) -> WriteRoute {
    // Check the membership first, because loading a file switches the applied state to pages even
    // in a cluster that must still log SQL.
    if is_legacy(shared) {
        return WriteRoute::LogSql;
    }
    if !applied_state.is_legacy() {
        return WriteRoute::Run;
    }
    // `changed` is the last entry that changed data.
    let has_data = applied_state.changed.index > 0;
    if !(is_free && (has_data || has_requests)) {
        return WriteRoute::Wait;
    }
    let has_peers = shared.consensus.with_raft(|view| view.membership.members.len() > 1);
    if has_peers && has_data && !shared.matches_majority() {
        return WriteRoute::LogSqlAndCompare;
    }
    WriteRoute::BeginPages
}

/// Turns a request into a proposal that holds its SQL. Sends a refusal to the caller and returns
/// `None` if the request was killed, or uses a feature that release 0.1.0 does not have: a session,
/// an idempotency key or a change of the cluster state.
pub(super) fn sql_entry(request: WriterRequest, shared: &SharedState) -> Option<Proposal> {
    if !request.begin_commit() {
        request.refuse_killed(shared);
        return None;
    }
    let WriterRequest { job, payload, reply, bytes, options, .. } = request;
    shared.remove_in_flight(bytes);
    let (work, staged) = match job {
        WriteJob::Batch(_) if options.key.is_some() => {
            let reason = format!(
                "nothing was written: a write cannot have a key until all nodes of the cluster are \
                 {NOT_UPGRADED}"
            );
            drop(reply.send(Err(ProposeError::RefusedBecause(ErrorCode::NotUpgraded, reason))));
            return None;
        }
        WriteJob::Batch(batch) => (Work::Batch(Arc::unwrap_or_clone(batch)), None),
        WriteJob::Script(staged) => (staged.work(Replaces::Anything), Some(staged)),
        WriteJob::State(_) => {
            let reason =
                format!("settings cannot change until all nodes of the cluster are {NOT_UPGRADED}");
            drop(reply.send(Err(ProposeError::RefusedBecause(ErrorCode::NotUpgraded, reason))));
            return None;
        }
        WriteJob::Call(_) => {
            let reason = format!(
                "a session cannot write until all nodes of the cluster are {NOT_UPGRADED}; \
                 /db/execute works meanwhile"
            );
            drop(reply.send(Err(ProposeError::RefusedBecause(ErrorCode::NotUpgraded, reason))));
            return None;
        }
    };
    Some(Proposal { staged, ..Proposal::new(work, &payload, reply, Allowance::Reserve) })
}

/// Builds the entry that starts page replication.
pub(super) fn begin_entry(machine: &mut StateMachine) -> Result<PreparedEntry, Fault> {
    // `pages` is the checksum of the database's pages.
    let (changed, pages) = (machine.standing().changed.index, machine.sum_pages()?);
    let command = Command { stamp: Stamp::default(), work: Work::Begin { changed, pages } };
    let body = command.encode(&[]);
    Ok(PreparedEntry { command, body, ran: Vec::new() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::engine::run::outcome::StatementResult;
    use crate::node::WriteOptions;
    use crate::node::directory::DataDirectory;
    use crate::node::directory::tests::settings;
    use crate::node::handle::Handle;
    use crate::node::{Accept, Member, Node, Settings};
    use crate::replication::command::{Batch, parse_statements};
    use crate::replication::raft::{EntryId, EntryKind};
    use crate::replication::storage::Entry;

    const WAIT: Duration = Duration::from_secs(30);

    /// Starts a sole voter whose replica runs release 0.1.0 and is down.
    fn start_with_old_replica(dir: &std::path::Path) -> Node {
        let settings = Settings { checkpoint_entries: 1000, ..settings(dir) };
        let mut directory = DataDirectory::open(&settings).unwrap();
        let local = settings.local_member(&directory.identity);
        directory.bootstrap(local.clone()).unwrap();
        let mut members = directory.membership().unwrap().1.clone();
        let (id, raft_address) = ("old".to_owned(), "127.0.0.1:0".to_owned());
        let old = Member { id, raft_address, is_voter: false, writes_pages: false, ..local };
        members.members.insert(old.id.clone(), old);
        let (id, body) = (EntryId { term: 1, index: 2 }, members.encode().into_bytes().into());
        directory.log.append(&Entry { id, kind: EntryKind::Membership, body });
        directory.log.sync().unwrap();
        drop(directory);
        Node::start(&settings).unwrap()
    }

    fn logged(handle: &Handle, index: u64) -> Work {
        Command::decode(&handle.applied_entries(index, 1).unwrap()[0].body).unwrap().work
    }

    /// Runs a statement that must succeed, and returns what the log holds for it.
    fn write(handle: &Handle, sql: &str) -> Work {
        let payload = serde_json::json!([sql]).to_string();
        let (statements, _) = parse_statements(payload.as_bytes()).unwrap();
        let batch = Batch { statements, ..Batch::default() };
        let answer = handle.execute(batch, payload.as_bytes(), WAIT).unwrap();
        assert!(matches!(answer.outcomes[0].result, StatementResult::Written { .. }), "{answer:?}");
        logged(handle, answer.index)
    }

    #[test]
    fn the_log_holds_sql_until_the_old_member_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_with_old_replica(dir.path());
        let handle = node.handle();
        assert!(matches!(write(&handle, "CREATE TABLE t(a)"), Work::Batch(_)));

        let script = handle.load_from(
            &mut &b"INSERT INTO t VALUES(1);"[..],
            Accept::FileOrText,
            WAIT,
            None,
            &WriteOptions::default(),
        );
        assert!(matches!(logged(&handle, script.unwrap().index), Work::Script { .. }));

        let mut file = Vec::new();
        let mut backup = handle.backup(&crate::node::Format::Binary, false).unwrap();
        std::io::copy(&mut backup.source, &mut file).unwrap();
        drop(backup);
        handle
            .load_from(&mut &file[..], Accept::File, WAIT, None, &WriteOptions::default())
            .unwrap();
        assert!(
            matches!(write(&handle, "INSERT INTO t VALUES(2)"), Work::Batch(_)),
            "after a load"
        );

        handle.remove("old").unwrap();
        assert!(matches!(write(&handle, "INSERT INTO t VALUES(3)"), Work::Pages(_)));
        node.stop();
    }
}
