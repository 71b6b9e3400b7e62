//! The fixture of the transport tests: a `Node` with a real transport, log and listener, but no
//! Raft core or database. Its `RecordingNode` acknowledges messages and records each event, so that
//! a test can wait for it.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use quorlite::common::http::{Count, Limits, Listener, Server};
use quorlite::common::os::SpaceSource;
use quorlite::replication::raft::{
    Append, Configuration, EntryId, EntryKind, Index, Message, NodeId, Payload, ProvenanceTag, Term,
};
use quorlite::replication::storage::bodies::Bodies;
use quorlite::replication::storage::{Entry, Log, Options, Reader};
use quorlite::replication::transport::Outbound as _;
use quorlite::replication::transport::{
    BodySource, Events, Inbound, Inbox, Known, Links, LocalNode, ReceivedSnapshot, ReplySlot,
    Secret, SnapshotSource, SnapshotStream,
};
use tempfile::TempDir;

use crate::support::files::noise;

/// The timeout for any event, long enough for a busy machine.
pub(crate) const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// A generous limit for operations that would take far longer if broken.
pub(crate) const PROMPT_MAX: Duration = Duration::from_secs(15);

pub(crate) const CLUSTER: &str = "c1";

/// An event from the node's own links or from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordedEvent {
    Answer(NodeId, Message),
    AppendEnded(NodeId),
    SnapshotEnded(NodeId, Option<EntryId>),
    BodyHeld(NodeId, String),
    Reachable(NodeId),
    Unreachable(NodeId, bool),
    Removed(NodeId, Index),
    Message(NodeId, Message, Vec<Entry>),
    BodyReceived(String, u64),
    SnapshotReceived(NodeId, Term, ReceivedSnapshot),
}

/// A fake node behind the transport, which supplies data and records events.
pub(crate) struct RecordingNode {
    events: Sender<RecordedEvent>,
    pub(crate) known: Mutex<Known>,
    pub(crate) is_silent: AtomicBool,
    pub(crate) delay_millis: AtomicU64,
    pub(crate) bodies: Bodies,
    /// The bytes sent as a snapshot.
    pub(crate) state: Mutex<Arc<[u8]>>,
    /// Offset at which the snapshot ends prematurely.
    pub(crate) state_breaks_at: AtomicU64,
    /// The reference count is the number of open snapshots plus one.
    pub(crate) open_states: Arc<()>,
    /// Whether to record only responses, for benchmarks.
    pub(crate) records_only_answers: AtomicBool,
}

impl RecordingNode {
    fn record(&self, event: RecordedEvent) {
        if !self.records_only_answers.load(Ordering::Relaxed)
            || matches!(event, RecordedEvent::Answer(..))
        {
            self.events.send(event).expect("it works on this machine");
        }
    }

    fn answer(&self, reply: &ReplySlot, message: &Message) {
        std::thread::sleep(Duration::from_millis(self.delay_millis.load(Ordering::Relaxed)));
        if self.is_silent.load(Ordering::Relaxed) {
            return;
        }
        let payload = match &message.payload {
            Payload::Heartbeat { round, .. } => {
                Payload::HeartbeatReply { round: *round, matched: 0, last: 0 }
            }
            Payload::Vote { .. } => Payload::VoteReply { granted: true },
            Payload::TimeoutNow => {
                // Like a node with a fast disk, try to send a vote request before the HTTP request
                // has ended.
                let payload = Payload::Vote { last: EntryId::default(), is_transfer: true };
                let unsent = reply.fill(Message { term: message.term + 1, payload }, tag());
                return assert!(unsent.is_some(), "no response would carry the request for a vote");
            }
            Payload::Append { prev, entries, round, .. } => {
                Payload::Appended { matched: prev.index + entries.len() as u64, round: *round }
            }
            _ => return,
        };
        reply.fill(Message { term: message.term, payload }, tag());
    }
}

impl Events for RecordingNode {
    fn received(&self, from: &NodeId, message: Message, _: Option<ProvenanceTag>) {
        self.record(RecordedEvent::Answer(from.clone(), message));
    }
    fn append_ended(&self, to: &NodeId) {
        self.record(RecordedEvent::AppendEnded(to.clone()));
    }
    fn snapshot_ended(&self, to: &NodeId, sent: Option<EntryId>) {
        self.record(RecordedEvent::SnapshotEnded(to.clone(), sent));
    }
    fn body_held(&self, to: &NodeId, sha256: &str) {
        self.record(RecordedEvent::BodyHeld(to.clone(), sha256.to_owned()));
    }
    fn reachable(&self, to: &NodeId) {
        self.record(RecordedEvent::Reachable(to.clone()));
    }
    fn unreachable(&self, to: &NodeId, is_refused: bool) {
        self.record(RecordedEvent::Unreachable(to.clone(), is_refused));
    }
    fn removed(&self, by: &NodeId, membership_index: Index) {
        self.record(RecordedEvent::Removed(by.clone(), membership_index));
    }
}

impl Inbox for RecordingNode {
    fn knows(&self, _: &NodeId, _: Index) -> Known {
        *self.known.lock().expect("nobody panics holding it")
    }
    fn configuration(&self, entry: &Entry) -> Option<Configuration> {
        let text = str::from_utf8(&entry.body).ok().filter(|text| !text.is_empty())?;
        Some(Configuration::new(text.split(',').map(str::to_owned), []))
    }
    fn deliver(
        &self,
        from: NodeId,
        message: Message,
        entries: Vec<Entry>,
        _: Option<ProvenanceTag>,
        reply: ReplySlot,
    ) {
        self.answer(&reply, &message);
        self.record(RecordedEvent::Message(from, message, entries));
        if self.is_silent.load(Ordering::Relaxed) {
            // Keep the reply channel open, like a node that is still writing.
            std::mem::forget(reply);
        }
    }
    fn holds_body(&self, sha256: &str) -> bool {
        self.bodies.path_of(sha256).is_some()
    }
    fn read_body(&self, sha256: &str) -> io::Result<Arc<[u8]>> {
        let path = self.bodies.path_of(sha256).ok_or(io::ErrorKind::NotFound)?;
        std::fs::read(path).map(Arc::from)
    }
    fn body_received(&self, path: PathBuf, sha256: &str, bytes: u64) -> io::Result<()> {
        assert_eq!(self.bodies.path_of(sha256), Some(path), "it lies where it was received");
        self.record(RecordedEvent::BodyReceived(sha256.to_owned(), bytes));
        Ok(())
    }
    fn snapshot_received(
        &self,
        from: NodeId,
        term: Term,
        snapshot: ReceivedSnapshot,
        _: Option<ProvenanceTag>,
        reply: ReplySlot,
    ) {
        let payload = Payload::Appended { matched: snapshot.last.index, round: 0 };
        assert_eq!(reply.fill(Message { term, payload }, tag()), None, "the request waits");
        self.record(RecordedEvent::SnapshotReceived(from, term, snapshot));
    }
}

/// A snapshot being read. The `Arc` counts the open snapshots.
struct Source(
    io::Take<io::Cursor<Arc<[u8]>>>,
    #[expect(dead_code, reason = "counted by others")] Arc<()>,
);

impl io::Read for Source {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl SnapshotSource for RecordingNode {
    fn open(&self, _: &NodeId) -> io::Result<SnapshotStream> {
        let state = Arc::clone(&self.state.lock().expect("nobody panics holding it"));
        let bytes = state.len() as u64;
        let end = self.state_breaks_at.load(Ordering::Relaxed);
        let source = io::Read::take(io::Cursor::new(state), end);
        Ok(SnapshotStream {
            last: EntryId { term: 3, index: 30 },
            membership: "a,b".to_owned(),
            settings: vec![1, 255],
            bytes,
            reader: Box::new(Source(source, Arc::clone(&self.open_states))),
        })
    }
}

impl BodySource for RecordingNode {
    fn open(&self, sha256: &str) -> io::Result<(u64, File)> {
        let path = self.bodies.path_of(sha256).ok_or(io::ErrorKind::NotFound)?;
        let file = File::open(path)?;
        Ok((file.metadata()?.len(), file))
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) address: String,
    pub(crate) identity: Arc<LocalNode>,
    pub(crate) recorder: Arc<RecordingNode>,
    pub(crate) links: Links,
    pub(crate) log: Log,
    events: Receiver<RecordedEvent>,
    server: Option<Server>,
    dir: TempDir,
}

impl Node {
    pub(crate) fn new(id: &str) -> Self {
        Self::with(id, CLUSTER, None)
    }

    pub(crate) fn with(id: &str, cluster: &str, secret: Option<&str>) -> Self {
        let dir = tempfile::tempdir().expect("it works on this machine");
        let bodies = Bodies::open(&dir.path().join("bodies")).expect("it works on this machine");
        let (log, _) = Log::open(&dir.path().join("raft"), Options::default())
            .expect("it works on this machine");
        let (sender, events) = unbounded();
        let recorder = Arc::new(RecordingNode {
            events: sender,
            known: Mutex::new(Known::Member),
            is_silent: AtomicBool::new(false),
            delay_millis: AtomicU64::new(0),
            bodies: bodies.clone(),
            state: Mutex::new(Arc::from([])),
            state_breaks_at: AtomicU64::new(u64::MAX),
            open_states: Arc::new(()),
            records_only_answers: AtomicBool::new(false),
        });
        let secret = secret.map(|secret| Secret::new(secret.as_bytes()));
        let identity = Arc::new(LocalNode::new(id.to_owned(), secret));
        identity.set_cluster(cluster);
        let links = links(&identity, log.reader(), &recorder);
        let address = format!("127.0.0.1:{}", crate::support::ports::free_port());
        let server = serve(&address, &identity, log.reader(), &recorder);
        let (server, address) = server.expect("it works on this machine");
        Self {
            id: id.to_owned(),
            address,
            identity,
            recorder,
            links,
            log,
            events,
            server: Some(server),
            dir,
        }
    }

    pub(crate) fn set_peers(&mut self, others: &[(&Node, &str)]) {
        let peers: Vec<_> =
            others.iter().map(|(node, address)| (node.id.clone(), (*address).to_owned())).collect();
        self.links.set_peers(&peers);
    }

    /// Closes the listener, as if the process had been killed.
    pub(crate) fn stop_listening(&mut self) {
        drop(self.server.take());
    }

    pub(crate) fn resume_listening(&mut self) {
        let served = serve(&self.address, &self.identity, self.log.reader(), &self.recorder);
        self.server = Some(served.expect("it works on this machine").0);
    }

    /// Appends entries of this term to the log.
    pub(crate) fn write(&mut self, term: Term, kind: EntryKind, bodies: &[&[u8]]) {
        for body in bodies {
            let index = self.log.last().index + 1;
            let id = EntryId { term, index };
            self.log.append(&Entry { id, kind, body: Arc::from(*body) });
        }
        self.log.sync().expect("it works on this machine");
    }

    /// Sends the entries after `prev` up to `last`, making the transport read them from the log.
    /// Returns false if another append is in flight.
    pub(crate) fn append(&self, to: &Node, prev: Index, last: Index) -> bool {
        let term = self.log.last().term;
        let prev = EntryId { term: self.log.term_at(prev).unwrap_or(0), index: prev };
        let append = Append { to: to.id.clone(), term, prev, last, commit: 1, round: 5 };
        self.links.append(append, Vec::new(), 0, tag())
    }

    /// Waits for the next event that matches `is_wanted` and skips the others.
    pub(crate) fn wait_for(&self, is_wanted: impl Fn(&RecordedEvent) -> bool) -> RecordedEvent {
        let until = Instant::now() + EVENT_TIMEOUT;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let event = self.events.recv_timeout(left).expect("it is told in time");
            if is_wanted(&event) {
                return event;
            }
        }
    }

    /// Drains the events recorded so far.
    pub(crate) fn drain_events(&self) -> Vec<RecordedEvent> {
        self.events.try_iter().collect()
    }

    pub(crate) fn await_answer(&self) -> Message {
        match self.wait_for(|event| matches!(event, RecordedEvent::Answer(..))) {
            RecordedEvent::Answer(_, message) => message,
            event => panic!("{event:?}"),
        }
    }

    pub(crate) fn await_message(&self) -> (NodeId, Message, Vec<Entry>) {
        match self.wait_for(|event| matches!(event, RecordedEvent::Message(..))) {
            RecordedEvent::Message(from, message, entries) => (from, message, entries),
            event => panic!("{event:?}"),
        }
    }

    /// Returns the number of accepted connections.
    pub(crate) fn connections(&self) -> u64 {
        self.server.as_ref().map_or(0, |server| server.counters().get(Count::Accepted))
    }

    pub(crate) fn wait_until(&self, condition: impl Fn() -> bool) {
        let until = Instant::now() + EVENT_TIMEOUT;
        while !condition() {
            assert!(Instant::now() < until, "{} waits in vain", self.id);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Counts the complete and partial files in the directory of detached bodies.
    pub(crate) fn files(&self) -> usize {
        std::fs::read_dir(self.bodies_dir()).expect("it works on this machine").count()
    }

    fn bodies_dir(&self) -> PathBuf {
        self.dir.path().join("bodies")
    }
}

fn links(identity: &Arc<LocalNode>, log: Reader, recorder: &Arc<RecordingNode>) -> Links {
    let (source, bodies): (Arc<dyn SnapshotSource>, Arc<dyn BodySource>) =
        (Arc::<RecordingNode>::clone(recorder), Arc::<RecordingNode>::clone(recorder));
    Links::new(Arc::clone(identity), log, source, bodies, Arc::<RecordingNode>::clone(recorder))
}

fn serve(
    address: &str,
    identity: &Arc<LocalNode>,
    log: Reader,
    recorder: &Arc<RecordingNode>,
) -> io::Result<(Server, String)> {
    let inbox: Arc<dyn Inbox> = Arc::<RecordingNode>::clone(recorder);
    let inbound = Inbound::new(
        Arc::clone(identity),
        log,
        inbox,
        recorder.bodies.clone(),
        SpaceSource::default(),
    );
    let listener = Listener::bind(address, Limits::default())?;
    let address = listener.local_address().to_string();
    Ok((listener.start("peers", Arc::new(inbound))?, address))
}

/// The history tag of every message in these tests.
pub(crate) fn tag() -> ProvenanceTag {
    ProvenanceTag::default()
}

pub(crate) fn heartbeat(round: u64) -> Message {
    Message { term: 3, payload: Payload::Heartbeat { commit: 0, round } }
}

/// Stores a body of this length on the node and returns its SHA-256.
pub(crate) fn body(node: &Node, bytes: usize) -> String {
    let mut staging = node.recorder.bodies.stage().expect("it works on this machine");
    io::Write::write_all(&mut staging, &noise(bytes)).expect("it works on this machine");
    staging.finish().expect("it works on this machine").sha256
}

pub(crate) fn has_content(path: &Path, bytes: &[u8]) -> bool {
    std::fs::read(path).expect("it works on this machine") == bytes
}
