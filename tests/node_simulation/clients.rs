//! Clients of the node simulation that insert rows and restore one file repeatedly. They record
//! which rows were acknowledged, so that `invariants` can check that none is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use crossbeam_channel::{Receiver, bounded};
use oneshot::TryRecvError;
use rusqlite::Connection;
use serde_json::json;

use super::node::Node;
use super::random::Random;
use super::serializability::TABLES;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::node::Handle;
use crate::node::loads::{Replaces, StagedBody};
use crate::node::messages::ConsensusEvent;
use crate::node::proposals::{self, Proposal};
use crate::node::requests::{Accept, Allowance, AnswerReceiver, ProposeError};
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::command::{Command, Stamp};
use crate::replication::raft::Index;

/// Maximum number of pending requests.
const WAITING_MAX: usize = 12;

type Reply = AnswerReceiver;

/// A pending request.
enum PendingRequest {
    Table(Reply),
    Insert {
        id: i64,
        reply: Reply,
    },
    /// A restore whose file is being replicated to a majority.
    Replicating {
        at: usize,
        boot_count: u64,
        staged: Arc<StagedBody>,
        held: Receiver<Result<(), ProposeError>>,
    },
    /// A restore whose log entry has been proposed.
    Load {
        reply: Reply,
        _staged: Arc<StagedBody>,
    },
}

pub(super) struct Clients {
    waiting: Vec<PendingRequest>,
    last_row_id: i64,
    has_table: bool,
    /// The log index of each row acknowledged since the last restore.
    pub(super) acknowledged: BTreeMap<i64, Index>,
    /// A restore may have replaced the rows acknowledged up to this index.
    replaced_up_to: Index,
    /// The file that is restored.
    file: Vec<u8>,
    /// How many rows in a thousand are large, usually several hundred kilobytes.
    pub(super) large: u64,
    /// The number of acknowledged rows.
    pub(super) rows: u64,
    /// The number of acknowledged restores.
    pub(super) loads: u64,
}

impl Clients {
    pub(super) fn new(large: u64) -> Self {
        Self {
            waiting: Vec::new(),
            last_row_id: 100,
            has_table: false,
            acknowledged: BTreeMap::new(),
            replaced_up_to: 0,
            file: make_file(),
            large,
            rows: 0,
            loads: 0,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Describes the pending requests.
    pub(super) fn describe(&self) -> String {
        let label = |request: &PendingRequest| match request {
            PendingRequest::Table(_) => "for a table".to_owned(),
            PendingRequest::Insert { id, .. } => format!("for row {id}"),
            PendingRequest::Replicating { at, .. } => {
                format!("for a file to be handed over by node {at}")
            }
            PendingRequest::Load { .. } => "for a restore".to_owned(),
        };
        let waiting: Vec<String> = self.waiting.iter().map(label).collect();
        format!("clients wait {waiting:?}")
    }

    /// Whether a restore is pending, which may remove any row at any time.
    pub(super) fn is_restoring(&self) -> bool {
        self.waiting.iter().any(|request| matches!(request, PendingRequest::Load { .. }))
    }

    pub(super) fn has_table(&self) -> bool {
        self.has_table
    }

    /// Sends a request to `node` if it is the leader. `loads` in a thousand requests are restores.
    pub(super) fn send_request(&mut self, node: &mut Node, random: &mut Random, loads: u64) {
        let (at, boot_count) = (node.index, node.boot_count);
        let Some(running) = &mut node.running else { return };
        let handle = &running.parts.handle;
        if self.waiting.len() >= WAITING_MAX || !handle.channels().shared.consensus.is_leading() {
            return;
        }
        if !self.has_table {
            let sql = "CREATE TABLE IF NOT EXISTS rows(id INTEGER PRIMARY KEY, n INTEGER, b TEXT)";
            let reply = propose(handle, &json!([&[sql], &TABLES[..]].concat()).to_string());
            self.waiting.push(PendingRequest::Table(reply));
        } else if random.chance(loads) {
            let upload = &mut self.file.as_slice();
            let staged =
                handle.loads().uploads().stage(upload, Accept::File, UndoTrimming::MayShorten);
            // The same file may be staged already.
            let Ok(Some(staged)) = staged else { return };
            let (reply, held) = bounded(1);
            let sha256 = staged.sha256().to_owned();
            handle
                .channels()
                .events
                .send(ConsensusEvent::ReplicateBody { sha256, reply })
                .expect("it runs");
            self.waiting.push(PendingRequest::Replicating {
                at,
                boot_count,
                staged: Arc::new(staged),
                held,
            });
        } else {
            self.last_row_id += 1;
            let bytes = match random.below(1000) {
                draw if draw < self.large / 50 => random.between(4 << 20, 20 << 20),
                draw if draw < self.large => random.between(100_000, 900_000),
                _ => random.between(1, 2_000),
            };
            let text = "x".repeat(super::random::to_usize(bytes));
            let sql = "INSERT INTO rows VALUES(?, ?, ?)";
            let reply = propose(handle, &json!([[sql, self.last_row_id, bytes, text]]).to_string());
            self.waiting.push(PendingRequest::Insert { id: self.last_row_id, reply });
        }
    }

    /// Processes the responses that have arrived. `last` is the last index of the longest log.
    pub(super) fn poll(&mut self, nodes: &[Node], last: Index) {
        for request in std::mem::take(&mut self.waiting) {
            self.poll_request(request, nodes, last);
        }
    }

    fn poll_request(&mut self, request: PendingRequest, nodes: &[Node], last: Index) {
        match request {
            PendingRequest::Table(reply) => match reply.try_recv() {
                Err(TryRecvError::Empty) => self.waiting.push(PendingRequest::Table(reply)),
                Ok(Ok(answer)) => {
                    let has_failed =
                        |outcome: &Outcome| matches!(outcome.result, StatementResult::Failed(_));
                    self.has_table |= !answer.outcomes.iter().any(has_failed);
                }
                Ok(Err(_)) | Err(TryRecvError::Disconnected) => {}
            },
            PendingRequest::Insert { id, reply } => match reply.try_recv() {
                Err(TryRecvError::Empty) => self.waiting.push(PendingRequest::Insert { id, reply }),
                Ok(Ok(answer)) => {
                    let result = &answer.outcomes[0].result;
                    if let StatementResult::Failed(message) = result {
                        // A large row can fail on a nearly full disk. Nothing was written then.
                        assert_eq!(message, "database or disk is full", "row {id}");
                        return;
                    }
                    self.rows += 1;
                    if answer.index > self.replaced_up_to {
                        self.acknowledged.insert(id, answer.index);
                    }
                }
                Ok(Err(_)) | Err(TryRecvError::Disconnected) => {}
            },
            PendingRequest::Replicating { at, boot_count, staged, held } => match held.try_recv() {
                Err(crossbeam_channel::TryRecvError::Empty) => {
                    self.waiting.push(PendingRequest::Replicating { at, boot_count, staged, held });
                }
                Ok(Ok(())) if nodes[at].boot_count == boot_count => {
                    let Some(running) = &nodes[at].running else { return };
                    let work = staged.work(Replaces::Anything);
                    let command = Command { stamp: Stamp::default(), work };
                    let body = command.encode(b"");
                    let (reply, answer) = oneshot::channel();
                    let (kept, allowance) = (Some(Arc::clone(&staged)), Allowance::Usual);
                    let reply = proposals::ReplyTo::One(reply);
                    let proposal = Proposal { command, body, reply, staged: kept, allowance };
                    let events = &running.parts.handle.channels().events;
                    events.send(ConsensusEvent::Propose(proposal)).expect("it runs");
                    self.waiting.push(PendingRequest::Load { reply: answer, _staged: staged });
                }
                Ok(_) | Err(crossbeam_channel::TryRecvError::Disconnected) => {}
            },
            PendingRequest::Load { reply, _staged } => match reply.try_recv() {
                Err(TryRecvError::Empty) => {
                    self.waiting.push(PendingRequest::Load { reply, _staged });
                }
                Ok(Ok(answer)) => {
                    self.loads += 1;
                    self.forget_rows_up_to(answer.index);
                }
                // These errors occur before the entry is written to any log.
                Ok(Err(
                    ProposeError::NotLeader
                    | ProposeError::Refused(_)
                    | ProposeError::RefusedBecause(..)
                    | ProposeError::Transferring
                    | ProposeError::NoRoom(_),
                )) => {}
                Ok(Err(_)) | Err(TryRecvError::Disconnected) => {
                    self.forget_rows_up_to(last);
                }
            },
        }
    }

    /// Stops expecting the rows acknowledged up to `index`, because a restore may have replaced
    /// them.
    fn forget_rows_up_to(&mut self, index: Index) {
        self.replaced_up_to = self.replaced_up_to.max(index);
        self.acknowledged.retain(|_, row| *row > index);
    }
}

pub(super) fn propose(handle: &Handle, payload: &str) -> Reply {
    let (statements, _) =
        crate::replication::command::parse_statements(payload.as_bytes()).expect("it is SQL");
    let batch = crate::replication::command::Batch {
        statements,
        ..crate::replication::command::Batch::default()
    };
    let kind =
        crate::node::WriteKind::internal(crate::node::Statements::new(batch, payload.as_bytes()));
    let limits = (Allowance::Usual, UndoTrimming::MayShorten, crate::node::Patience::default());
    let channels = handle.channels();
    // The caller detects a rejection by the closed channel.
    crate::node::handle::writes::send_to_writer(
        &channels.writer_queue,
        &channels.shared,
        kind,
        limits,
    )
    .unwrap_or_else(|_| oneshot::channel().1)
}

/// Builds the file that the clients restore. It is in WAL mode, like a backup of a node.
fn make_file() -> Vec<u8> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let path = dir.path().join("file");
    let connection = Connection::open(&path).expect("it is made");
    let sql = "PRAGMA journal_mode=WAL;
        CREATE TABLE rows(id INTEGER PRIMARY KEY, n INTEGER, b TEXT);
        INSERT INTO rows VALUES(1, 1, 'x'), (2, 1, 'y')";
    connection.execute_batch(sql).expect("it can be written");
    connection.execute_batch(&TABLES.join(";")).expect("it can be written");
    connection.close().expect("nothing is in use");
    std::fs::read(path).expect("it is there")
}
