//! Runs the differential test in-process, on the state machines of a leader and a follower, without
//! Raft and HTTP.
//!
//! The leader runs the SQL in its draft (a copy-on-write overlay of the database). Both machines
//! then apply the resulting entries, which hold the changed pages.

use std::fs;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use quorlite::engine::check::upload::{Room, Upload};
use quorlite::engine::export::dump::{Selection, dump};
use quorlite::engine::export::pages::{self, Journal};
use quorlite::engine::export::snapshot::{self, Limits, Snapshot};
use quorlite::engine::query::readers::{Gone, QueryOptions};
use quorlite::engine::run::outcome::StatementResult;
use quorlite::engine::state_machine::{Options, PagesTask, StateMachine, Written};
use quorlite::engine::write::apply::Task;
use quorlite::engine::write::drafting::{Drafted, Drafter};
use quorlite::replication::command::{Batch, Changes, Pages, Stamp};
use quorlite::replication::raft::EntryId;
use tempfile::TempDir;

use super::generator::Request;
use super::plain::Answer;
use super::runner::Subject;

/// The most requests in one entry. The leader drafts a round's further entries before it applies
/// any of them.
const REQUESTS_PER_ENTRY: usize = 6;

pub(super) struct Machines {
    /// The leader comes first.
    machines: [StateMachine; 2],
    /// One for each machine. Only the leader has a draft.
    drafters: [Drafter; 2],
    /// Entries that are not applied yet.
    drafted: Vec<Drafted>,
    dir: TempDir,
}

impl Machines {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let machines = ["leader", "follower"].map(|name| {
            let directory = dir.path().join(name);
            StateMachine::open(&Options { directory, readers_max: 0, backup_limits }).unwrap()
        });
        Self { machines, drafters: Default::default(), drafted: Vec::new(), dir }
    }

    /// Applies the drafted entries: one by one on the leader, and as many at a time as possible on
    /// the follower.
    fn apply(&mut self) {
        let drafted = std::mem::take(&mut self.drafted);
        let nodes = self.machines.iter_mut().zip(&mut self.drafters);
        for ((machine, drafter), batch_max) in nodes.zip([1, usize::MAX]) {
            let mut rest = &drafted[..];
            while !rest.is_empty() {
                let written = write(machine, drafter, &rest[..batch_max.min(rest.len())]);
                assert!(written.iter().all(|outcome| *outcome == Written::Done), "{written:?}");
                rest = &rest[written.len()..];
            }
        }
    }
}

impl Subject for Machines {
    fn refuses_counters(&self) -> bool {
        false
    }

    fn restore(&mut self, file: &[u8]) {
        let space = Room::new(self.dir.path().to_owned(), 0);
        let (file, path) =
            (read_all(Upload::new(file, space).unwrap()), self.dir.path().join("body"));
        for (machine, drafter) in self.machines.iter_mut().zip(&mut self.drafters) {
            fs::write(&path, &file).unwrap();
            machine
                .replace(next_entry_id(machine, 1), Stamp::default(), &path, drafter)
                .unwrap()
                .unwrap();
            fs::remove_file(&path).unwrap();
        }
        if self.machines[0].applied_state().settings.foreign_keys {
            self.set_foreign_keys(false);
        }
    }

    fn set_foreign_keys(&mut self, is_on: bool) {
        let task =
            Task { id: EntryId::default(), stamp: Stamp::default(), batch: &Batch::default() };
        let mut drafted = self.drafters[0].draft(self.machines[0].draft_base(), &[task]).unwrap();
        drafted.applied[0].foreign_keys = is_on;
        self.drafted.push(drafted);
        self.apply();
        self.drafters[0].discard();
    }

    fn write(&mut self, requests: Vec<Request>) -> Vec<(Request, Answer)> {
        let batch = |request: &Request| Batch {
            statements: request.statements.clone(),
            transaction: request.transaction,
            returns_rows: true,
            ..Batch::default()
        };
        let batches: Vec<Batch> = requests.iter().map(batch).collect();
        let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
        let mut answers: Vec<Answer> = Vec::new();
        while answers.len() < batches.len() {
            let tasks: Vec<_> =
                batches[answers.len()..].iter().take(REQUESTS_PER_ENTRY).map(task).collect();
            let drafted = self.drafters[0]
                .draft(self.machines[0].draft_base(), &tasks)
                .unwrap_or_else(|error| panic!("{error}: {tasks:?}"));
            for applied in &drafted.applied {
                answers
                    .push(applied.outcomes.iter().map(|outcome| outcome.result.clone()).collect());
            }
            self.drafted.push(drafted);
            if !self.drafters[0].has_draft() {
                self.apply();
            }
        }
        self.apply();
        requests.into_iter().zip(answers).collect()
    }

    fn read(&mut self, request: &Request) -> Answer {
        let options = QueryOptions { transaction: request.transaction, ..QueryOptions::default() };
        let never: Gone = Arc::new(|| false);
        let outcomes = self.machines[1].readers().query(&request.statements, &options, &never);
        let outcomes = outcomes.unwrap_or_else(|error| panic!("{error}: {request:?}"));
        outcomes.into_iter().map(|outcome| outcome.result).collect()
    }

    fn backups(&mut self) -> Vec<Vec<u8>> {
        let backup = |machine| read_all(pages::Pages::new(pin(machine), Journal::Delete).unwrap());
        self.machines.iter_mut().map(backup).collect()
    }

    fn dump(&mut self) -> String {
        let dump = dump(pin(&mut self.machines[1]), Selection::All).unwrap();
        String::from_utf8(read_all(dump)).unwrap()
    }

    fn load_sql(&mut self, sql: &str) {
        let path = self.dir.path().join("script");
        fs::write(&path, sql).unwrap();
        let drafted = self.drafters[0]
            .draft_script(self.machines[0].draft_base(), Stamp::default(), &path)
            .unwrap();
        let result = &drafted.applied[0].outcomes[0].result;
        assert!(!matches!(result, StatementResult::Failed(_)), "{result:?}");
        self.drafted.push(drafted);
        self.apply();
    }
}

fn write(machine: &mut StateMachine, drafter: &mut Drafter, drafted: &[Drafted]) -> Vec<Written> {
    let entry = |drafted: &Drafted| Pages {
        from: drafted.checksums.0,
        to: drafted.checksums.1,
        foreign_keys: drafted.applied.last().unwrap().foreign_keys,
        has_changes: drafted.has_changes,
        event_bytes: None,
        changes: Changes::Here(0..0),
    };
    let mut entries: Vec<_> = drafted.iter().map(|draft| (entry(draft), draft.changes())).collect();
    let mut tasks = Vec::new();
    for (offset, (pages, changes)) in (1..).zip(&mut entries) {
        tasks.push(PagesTask {
            id: next_entry_id(machine, offset),
            stamp: Stamp::default(),
            pages,
            changes,
        });
    }
    machine.write_pages(&mut tasks, drafter).unwrap()
}

fn next_entry_id(machine: &StateMachine, offset: u64) -> EntryId {
    EntryId { term: 1, index: machine.applied().index + offset }
}

fn pin(machine: &mut StateMachine) -> Snapshot {
    let connection = snapshot::connect(&machine.readers().path()).unwrap();
    machine.snapshot_source().take_snapshot(connection).unwrap()
}

fn read_all(mut source: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes).unwrap();
    bytes
}
