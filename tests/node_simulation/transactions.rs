//! Clients of the node simulation that hold transactions open across several requests. Each client
//! runs a random script from `scripts`, pauses between requests, and sometimes disappears. It
//! reports every read and its final outcome to the checker in `serializability`.

use std::time::Duration;

use super::node::Node;
use super::random::{Random, to_usize};
use super::scripts::{self, Effect, Script};
use super::serializability::{TransactionOutcome, TransactionRecord};
use super::session_requests::{PolledRequest, no_answer};
use super::world::World;
use crate::engine::session::{SessionContext, SessionStep, SessionStepResult, StepCondition};
use crate::node::requests::ProposeError;
use crate::node::sessions::request::{LOST, lost};
use crate::node::sessions::session::Session;
use crate::node::sessions::session::SessionError;
use crate::node::sessions::table::SessionKey;
use crate::node::sessions::write_lease::SessionLimits;
use crate::replication::command::{Statement, Value};

/// The usual limit for a client's pause between requests, in milliseconds. It is about one round
/// trip, so that requests arrive while entries are in flight.
const THINK_MAX: u64 = 30;

/// Milliseconds for which a transaction may idle while a write waits. It is low enough that a short
/// run reaches it.
const BLOCKING_IDLE_MAX: u64 = 400;

/// The transaction clients of a run, and their parameters.
pub(super) struct Transactions {
    /// Separate from the generator of `World`, so that a change in this file does not alter the
    /// fault plan of a seed.
    random: Random,
    clients_max: usize,
    limits: SessionLimits,
    open: Vec<Client>,
    last_id: u64,
}

struct Client {
    record: TransactionRecord,
    /// The statements that have no response yet.
    script: Script,
    /// The number of statements per request. Each runs only if the previous one has succeeded.
    batch_size: usize,
    /// Whether the client continues to its COMMIT after an error.
    is_careless: bool,
    /// Whether the client has learned that its transaction is lost.
    is_lost: bool,
    outcome: TransactionOutcome,
    /// The length of the appended items when the savepoint was made.
    saved: usize,
    key: Option<SessionKey>,
    request: Option<PolledRequest>,
    thinks_until: u64,
}

impl Transactions {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(super::random::mix(seed));
        let times = |factor| Some(Duration::from_millis(factor * BLOCKING_IDLE_MAX));
        // Without `idle_max`, only the two limits on blocking let a waiting write proceed.
        let idle_max = if random.chance(300) { times(3) } else { None };
        let limits =
            SessionLimits { idle_max, blocking_idle_max: times(1), blocking_max: times(2) };
        let clients_max = to_usize(random.between(2, 5));
        Self { random, clients_max, limits, open: Vec::new(), last_id: 0 }
    }

    pub(super) fn waiting(&self) -> usize {
        self.open.len()
    }

    /// Fails the requests that node `at` is running. Called before the node is killed.
    pub(super) fn cut_off(&mut self, at: usize) {
        for client in &mut self.open {
            if client.request.take_if(|request| request.at == at).is_some() {
                client.fail(&no_answer());
            }
        }
    }
}

impl World {
    /// Advances each client by one step, and adds new clients until the faults stop.
    pub(super) fn transact(&mut self) {
        let Transactions { random, clients_max, open, last_id, .. } = &mut self.transactions;
        let may_add_client = open.len() < *clients_max && self.now < self.plan.length;
        if may_add_client && self.clients.has_table() && random.chance(50) {
            *last_id += 1;
            let script = scripts::draw(*last_id, random, self.plan.large);
            open.push(Client::new(self.invariants.serial.begin(*last_id), script, random));
        }
        for mut client in std::mem::take(open) {
            self.serve(&mut client);
            if client.script.is_empty() {
                self.count(match client.outcome {
                    TransactionOutcome::Committed => "transactions committed",
                    TransactionOutcome::Unknown => "transactions of unknown outcome",
                    TransactionOutcome::Absent if client.is_lost => "transactions lost",
                    TransactionOutcome::Absent => "transactions rolled back, and single reads",
                });
                self.invariants.serial.end(client.record, client.outcome);
            } else {
                self.transactions.open.push(client);
            }
        }
    }

    fn serve(&mut self, client: &mut Client) {
        if client.script.is_empty() || client.thinks_until > self.now {
            return;
        }
        let Some(mut request) = client.request.take().or_else(|| self.send_next(client)) else {
            return;
        };
        self.enter(request.at);
        let (node, random) = (&self.nodes[request.at], &mut self.transactions.random);
        let handle = &node.running.as_ref().expect("a kill ends its requests").parts.handle;
        let polled = if node.paused_until > self.now { Ok(false) } else { request.poll(handle) };
        let vanishes = random.chance(if matches!(polled, Ok(false)) { 1 } else { 8 });
        match polled {
            Ok(false) if vanishes => client.fail(&no_answer()),
            Ok(false) => return client.request = Some(request),
            Err(error) => client.fail(&error),
            Ok(true) => {
                let PolledRequest { session, progress, entry, .. } = request;
                client.key =
                    (!session.is_portable()).then(|| handle.sessions().keep(session, None));
                client.record.is_on_lone_node |=
                    !handle.channels().shared.consensus.replication.get().has_others;
                client.record.is_in_draft |= entry.is_some();
                client.record.entry = entry.unwrap_or_default();
                self.handle_results(client, &progress.done);
            }
        }
        let random = &mut self.transactions.random;
        let think_max = if random.chance(10) { 4 * BLOCKING_IDLE_MAX } else { THINK_MAX };
        client.thinks_until = self.now + random.below(think_max);
        if vanishes {
            client.script.clear();
            self.count("clients vanished");
        }
    }

    /// Begins a client's next request on any node that considers itself the leader.
    fn send_next(&mut self, client: &Client) -> Option<PolledRequest> {
        let leaders: Vec<usize> = (0..self.nodes.len()).filter(|at| self.serves(*at)).collect();
        let at = *self.transactions.random.pick(&leaders)?;
        self.enter(at);
        let handle = &self.nodes[at].running.as_ref()?.parts.handle;
        handle.sessions().limit(self.transactions.limits);
        let gone =
            || Session::lost(SessionContext::default(), lost(LOST, "this leader does not have it"));
        let session = match client.key {
            Some(key) => handle.sessions().take(key, None).unwrap_or_else(gone),
            None => Session::new(SessionContext::default()),
        };
        let step = |(position, (_, sql)): (usize, &(Effect, String))| SessionStep {
            condition: position.checked_sub(1).map(StepCondition::Succeeded),
            ..SessionStep::new(Statement::plain(sql))
        };
        let steps = client.script.iter().take(client.batch_size).enumerate().map(step).collect();
        if client.script.iter().take(client.batch_size).any(|(effect, _)| *effect == Effect::Commit)
        {
            self.disturb_commit(at);
        }
        Some(PolledRequest::new(at, session, steps))
    }

    /// Whether a node passes the check at the start of `Session::run_steps`.
    fn serves(&self, at: usize) -> bool {
        let Node { running: Some(running), paused_until, .. } = &self.nodes[at] else {
            return false;
        };
        let shared = &running.parts.handle.channels().shared;
        *paused_until <= self.now
            && shared.consensus.is_leading()
            && shared.is_caught_up()
            && shared.wait_inherited(Duration::ZERO).is_ok()
    }

    fn handle_results(&mut self, client: &mut Client, all: &[SessionStepResult]) {
        let (id, mut has_failed) = (client.record.id, false);
        let sent: Script = client.script.drain(..all.len()).collect();
        for ((effect, sql), done) in sent.iter().zip(all) {
            match done {
                SessionStepResult::Ran(ran) => {
                    let may_run = !client.is_lost || *effect == Effect::Rollback;
                    assert!(may_run, "transaction {id} was lost, and then ran {sql}");
                    if *effect == Effect::Read {
                        let [Value::Text(list), Value::Integer(0)] = &ran.rows.values[..] else {
                            panic!("transaction {id} reads a wrong sum: {:?}", ran.rows.values)
                        };
                        self.invariants.serial.read(&mut client.record, list);
                        self.count("lists read");
                    }
                    client.record_success(effect);
                }
                SessionStepResult::Failed(failure) => {
                    has_failed = true;
                    client.is_lost |= failure.code.starts_with("TRANSACTION_");
                    self.count(failure.code);
                }
                SessionStepResult::Skipped | SessionStepResult::Described(_) => {}
            }
        }
        if has_failed {
            client.continue_after_error(sent[0].0 == Effect::Rollback);
        }
    }
}

impl Client {
    fn new(record: TransactionRecord, script: Script, random: &mut Random) -> Self {
        let batch_size = *random.pick(&[1, 1, 1, 2, usize::MAX]).expect("there are some");
        Self {
            record,
            script,
            batch_size,
            is_careless: batch_size == 1 && random.chance(400),
            is_lost: false,
            outcome: TransactionOutcome::Absent,
            saved: 0,
            key: None,
            request: None,
            thinks_until: 0,
        }
    }

    /// Records a statement that has succeeded.
    fn record_success(&mut self, effect: &Effect) {
        match effect {
            Effect::Append(item) => self.record.appended.push_str(item),
            Effect::Savepoint => self.saved = self.record.appended.len(),
            Effect::RollbackTo => self.record.appended.truncate(self.saved),
            Effect::Commit => self.outcome = TransactionOutcome::Committed,
            Effect::Read | Effect::Rollback | Effect::Other => {}
        }
    }

    /// Handles a request that failed without results. The client's session is then gone.
    fn fail(&mut self, error: &SessionError) {
        let sent: Script = self.script.drain(..self.batch_size.min(self.script.len())).collect();
        let is_unknown = matches!(error, SessionError::Write(ProposeError::OutcomeUnknown(_)));
        if is_unknown && !self.is_lost && sent.iter().any(|(effect, _)| *effect == Effect::Commit) {
            // If the transaction has committed, all statements before the COMMIT have succeeded.
            sent.iter().for_each(|(effect, _)| self.record_success(effect));
            self.outcome = TransactionOutcome::Unknown;
        } else {
            self.is_lost = true;
            self.continue_after_error(false);
        }
    }

    fn continue_after_error(&mut self, has_rolled_back: bool) {
        if self.key.is_none() || has_rolled_back {
            self.script.clear();
        } else if !self.is_careless || self.script.is_empty() {
            self.script = vec![scripts::rollback()];
        }
    }
}
