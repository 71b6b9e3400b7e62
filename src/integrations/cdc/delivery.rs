//! The `cdc` thread, which delivers change events from the outbox (the on-disk queue of undelivered
//! events) to the endpoint.
//!
//! On the leader, it collects events into batches, sends one batch at a time, and retries as
//! configured. A new leader first asks the other voters how far delivery has got, and fetches from
//! them any events that its own outbox does not have. On a follower, the thread asks the leader for
//! the confirmed position and drops the events up to it.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::config::CdcConfig;
use super::epochs;
use super::peers::{self, GapResolution};
use crate::common::os::{self, Worker, lock};
use crate::common::settings::Setting;
use crate::common::stats::{self, Stat};
use crate::common::util::stop::Stop;
use crate::node::{Handle, Member};
use crate::replication::command::events;
use crate::replication::storage::outbox::{Batch, Gap, Outbox, Position};

/// The longest time until a pause notices a shutdown or a change of leader.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Longest sleep while the outbox is empty, and the pause after a failure to read events.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// How long a shutdown waits for a batch in flight. An unconfirmed batch is sent again later.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for asking a node for its confirmed position. A missing response only causes events
/// to be sent twice.
const POSITION_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for fetching a batch from a node, enough for the largest event on a slow link.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// After this time, a running attempt is shown as an error. This matters for standard output, which
/// has no timeout.
const BLOCKED_AFTER: Duration = Duration::from_secs(5);

/// Sends a request to the node at a Raft address, with a timeout. Returns `None` if there is no
/// response.
pub(crate) type AskPeer = Arc<dyn Fn(&str, &Value, Duration) -> Option<Value> + Send + Sync>;

/// The reason why the leader has no batch to send. It pauses and tries again.
#[derive(Debug, thiserror::Error)]
enum NoBatch {
    #[error(transparent)]
    Outbox(#[from] io::Error),
    /// The events up to entry `index` are missing here, and the node `id`, which has not responded
    /// or is behind, may have them.
    #[error(
        "this node is missing the events up to entry {index}, and node {id} may have them: start \
         that node with this version, or remove it from the cluster"
    )]
    Awaited { index: u64, id: String },
}

/// The running thread. Dropping it stops the thread.
pub(super) struct CdcThread {
    shared: Arc<DeliveryState>,
    _worker: Worker,
}

struct DeliveryState {
    config: Arc<CdcConfig>,
    node: Handle,
    outbox: Arc<Outbox>,
    stop: Stop,
    health: Mutex<DeliveryHealth>,
}

#[derive(Clone, Default)]
struct DeliveryHealth {
    /// The reason why delivery is stalled.
    stall_reason: Option<String>,
    /// The reason why the last batch was dropped. It is cleared when a batch is delivered.
    dropping: Option<String>,
    /// When the attempt in flight began.
    sending_since: Option<Instant>,
}

struct Delivery {
    shared: Arc<DeliveryState>,
    ask: AskPeer,
    /// The start of each batch's JSON text, with the ids of the service and the node.
    head: String,
    /// Failures of the current batch.
    failures: u32,
    /// When the current batch got its first group (the events of one log entry, or of one part of a
    /// large entry).
    gathering_since: Option<Instant>,
    /// The id of the node that last responded, which is asked first.
    source: String,
    /// A notice that batches were dropped. It is sent with the next batch.
    notice: Option<String>,
}

impl CdcThread {
    pub(super) fn start(
        config: Arc<CdcConfig>,
        node: Handle,
        outbox: Arc<Outbox>,
        ask: AskPeer,
    ) -> io::Result<Self> {
        let service =
            config.service_id.as_ref().map(|id| format!(r#""service_id":{},"#, json!(id)));
        let id = json!(node.raft().cluster().id);
        let head = format!(r#"{{{}"node_id":{id},"#, service.unwrap_or_default());
        let (stop, health) = (Stop::default(), Mutex::default());
        let shared = Arc::new(DeliveryState { config, node, outbox, stop, health });
        let delivery = Delivery {
            shared: Arc::clone(&shared),
            ask,
            head,
            failures: 0,
            gathering_since: None,
            source: String::new(),
            notice: None,
        };
        Ok(Self { shared, _worker: Worker::spawn("cdc", STOP_TIMEOUT, |_| delivery.run())? })
    }

    pub(super) fn is_current(&self) -> bool {
        self.shared.is_current()
    }

    pub(super) fn status(&self) -> Value {
        let DeliveryState { config, node, outbox, health, .. } = &*self.shared;
        let backlog = outbox.backlog();
        let DeliveryHealth { stall_reason, dropping, sending_since } = lock(health).clone();
        let is_blocked = sending_since.is_some_and(|since| os::since(since) > BLOCKED_AFTER);
        let blocked = is_blocked.then_some("the endpoint is slow or does not read");
        json!({
            "endpoint": config.endpoint.describe(),
            "service_id": config.service_id,
            "is_leader": node.raft().is_leader(),
            "high_watermark": backlog.delivered.index,
            "queue_bytes": backlog.bytes,
            "queue_bytes_max": config.capture.wanted.bytes_max,
            "error": stall_reason.as_deref().or(blocked),
            "dropping": dropping,
        })
    }
}

impl DeliveryState {
    /// Whether the node still has this endpoint and this outbox.
    fn is_current(&self) -> bool {
        self.node.entries().outbox().is_some_and(|outbox| Arc::ptr_eq(&outbox, &self.outbox))
            && self.node.cluster_state().setting_values().get(Setting::CDC) == self.config.json
    }
}

impl Drop for CdcThread {
    fn drop(&mut self) {
        self.shared.stop.set();
        self.shared.outbox.wake();
    }
}

impl Delivery {
    fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let DeliveryState { config, node, outbox, stop, .. } = &*shared;
        let (mut led_term, mut saved_at) = (None, os::now());
        while !stop.is_set() {
            let backlog = outbox.backlog();
            stats::set(Stat::CdcQueueBytes, backlog.bytes);
            if os::since(saved_at) >= config.watermark_interval {
                saved_at = os::now();
                if let Err(error) = outbox.save_delivered() {
                    log::debug!("a restart will repeat change events: {error}");
                }
            }
            if !node.raft().is_leader() {
                self.follow(backlog.is_empty);
            } else if backlog.is_empty {
                outbox.wait(IDLE_MAX);
            } else if led_term != Some(node.raft().term()) {
                led_term = Some(node.raft().term());
                self.voters().iter().for_each(|voter| self.fetch_position(voter));
            } else if let Err(error) = self.lead(backlog.delivered) {
                self.stall(error.to_string(), IDLE_MAX);
            }
        }
    }

    fn follow(&mut self, is_empty: bool) {
        (self.failures, lock(&self.shared.health).stall_reason) = (0, None);
        if is_empty {
            return self.shared.outbox.wait(IDLE_MAX);
        }
        if let Some(leader) = self.shared.node.raft().cluster().leader() {
            self.fetch_position(leader);
        }
        self.pause(self.shared.config.watermark_interval, false);
    }

    /// Asks a member for its confirmed position, and drops the events up to there.
    fn fetch_position(&mut self, member: &Member) {
        // A request without `after` asks only for the position.
        let answer = (self.ask)(&member.raft_address, &json!({}), POSITION_TIMEOUT);
        if let Some(answer) = answer.and_then(peers::CdcAnswer::from_json) {
            self.shared.outbox.confirm(answer.delivered);
            self.source.clone_from(&member.id);
        }
    }

    /// Makes one attempt to send the next batch, or waits for it to fill.
    fn lead(&mut self, after: Position) -> Result<(), NoBatch> {
        let CdcConfig { batch_size, batch_delay, .. } = *self.shared.config;
        let read = self.shared.outbox.read(after, batch_size)?;
        let (batch, is_loss) = match read {
            Ok(batch) => (batch, false),
            Err(gap) => self.fill_gap(after, gap)?,
        };
        if !batch.groups.is_empty() {
            let gathered = os::since(*self.gathering_since.get_or_insert_with(os::now));
            if !batch.is_full && gathered < batch_delay {
                self.shared.outbox.wait((batch_delay - gathered).min(IDLE_MAX));
                return Ok(());
            }
            if !self.send(after, &batch) {
                return Ok(());
            }
        }
        if is_loss {
            log::error!("{}", loss(after, batch.through));
            stats::add(Stat::CdcGaps, 1);
        }
        self.shared.outbox.confirm(batch.through);
        (self.failures, self.gathering_since) = (0, None);
        lock(&self.shared.health).stall_reason = None;
        Ok(())
    }

    /// Fetches the next batch from another voter. The flag is true if the events are lost because
    /// no voter has them, and the batch then holds only a notice of that.
    fn fill_gap(&mut self, after: Position, gap: Gap) -> Result<(Batch, bool), NoBatch> {
        let question = peers::question(after, self.shared.config.batch_size);
        let ask =
            |voter: Member| (voter.id, (self.ask)(&voter.raft_address, &question, FETCH_TIMEOUT));
        match peers::resolve_gap(after, gap, self.voters().into_iter().map(ask)) {
            GapResolution::Found(id, batch) => {
                self.source = id;
                Ok((batch, false))
            }
            GapResolution::Await(id) => Err(NoBatch::Awaited { index: gap.last.index, id }),
            GapResolution::Missing(Gap { last, is_loss, .. }) => {
                let notice = is_loss.then(|| notice_at(last.index, &loss(after, last)));
                let groups = Vec::from_iter(notice);
                Ok((Batch { groups, through: last, is_full: true }, is_loss))
            }
        }
    }

    /// Returns whether the batch is finished, which means confirmed, or dropped as configured.
    fn send(&mut self, after: Position, batch: &Batch) -> bool {
        // After a configuration change, the batch may hold events that belong to the next endpoint.
        if !self.shared.is_current() {
            self.pause(POLL_EVERY, true);
            return false;
        }
        let DeliveryState { config, stop, .. } = &*self.shared;
        let notice = self.notice.as_ref().map_or_default(|notice| format!("{notice},"));
        // Log indexes repeat in a new cluster and after a manual recovery, so tell the endpoint
        // which timeline they belong to. The released key for it is `history`.
        let history = json!(self.shared.node.monitor().index_space());
        let leaderships = self.shared.node.monitor().leaderships();
        let epochs = epochs::fields(leaderships, after.index, batch.through.index);
        let (head, groups) = (&self.head, batch.groups.join(","));
        let line =
            format!("{head}\"history\":{history},{epochs},\"payload\":[{notice}{groups}]}}\n");
        let count = batch.groups.len() as u64;
        stats::add(Stat::CdcRetries, u64::from(self.failures > 0));
        lock(&self.shared.health).sending_since = Some(os::now());
        let sent = config.endpoint.send(line.as_bytes(), stop);
        lock(&self.shared.health).sending_since = None;
        let Err(error) = sent else {
            (self.notice, lock(&self.shared.health).dropping) = (None, None);
            stats::add(Stat::CdcSent, count);
            stats::add(Stat::CdcBytes, line.len() as u64);
            if self.failures > 0 {
                log::info!("change events are delivered again");
            }
            return true;
        };
        if stop.is_set() {
            return false;
        }
        stats::add(Stat::CdcFailed, count);
        self.failures = self.failures.saturating_add(1);
        let reason = format!("{}: {error}", config.endpoint.describe());
        if let Some(pause) = config.retries.pause(self.failures) {
            self.stall(reason, pause);
            return false;
        }
        let index = batch.through.index;
        let text = format!("change events up to entry {index} are dropped (transmit_max_retries)");
        log::error!("{text}: {reason}");
        self.notice = Some(notice_at(index, &text));
        lock(&self.shared.health).dropping = Some(reason);
        stats::add(Stat::CdcDropped, count);
        true
    }

    /// Returns the other voters, beginning with the one that responded last.
    fn voters(&self) -> Vec<Member> {
        let cluster = self.shared.node.raft().cluster();
        let mut voters: Vec<Member> = cluster.members.into_values().collect();
        voters.retain(|member| member.is_voter && member.id != cluster.id);
        voters.sort_by_cached_key(|member| member.id != self.source);
        voters
    }

    /// Records why delivery is stalled, logs it if the stall is new, and pauses.
    fn stall(&self, reason: String, pause: Duration) {
        if lock(&self.shared.health).stall_reason.is_none() {
            log::warn!("change events wait for another attempt: {reason}");
        }
        lock(&self.shared.health).stall_reason = Some(reason);
        self.pause(pause, true);
    }

    /// Sleeps for `time`, or until the node stops or its leadership differs from `was_leader`.
    fn pause(&self, time: Duration, was_leader: bool) {
        let DeliveryState { node, stop, .. } = &*self.shared;
        let began = os::now();
        while let Some(left) = time.checked_sub(os::since(began))
            && !stop.is_set()
            && node.raft().is_leader() == was_leader
        {
            std::thread::sleep(left.min(POLL_EVERY));
        }
    }
}

fn loss(after: Position, last: Position) -> String {
    format!(
        "no node has the change events between entries {} and {} any more: read the tables again",
        after.index, last.index
    )
}

fn notice_at(index: u64, text: &str) -> String {
    events::notice((index, os::unix_milliseconds()), text)
}
