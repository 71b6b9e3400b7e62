//! Network fault injection with a loopback proxy in front of each node. Does not need root.
//!
//! Nodes advertise only their proxy's address. The proxy identifies the connecting node by the
//! owner of its socket, so each ordered pair of nodes has its own rule. A cut from A to B holds
//! back all bytes from A to B, whichever side connected, and delivers them after healing, as TCP
//! does. See `namespaces` for packet-level faults.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorlite::common::os::{lock, spawn};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::cluster::sockets;
use crate::support::Random;

/// Polling interval of the proxies.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A gap of this length starts a new message, which gets its own delay.
const MESSAGE_GAP: Duration = Duration::from_millis(1);

/// Maximum bytes of a connection that are recorded for replay.
const REPLAY_BYTES_MAX: usize = 256 << 10;

/// The faults applied to traffic from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Holds back all bytes.
    pub(crate) is_cut: bool,
    /// Refuses new connections and resets existing ones.
    pub(crate) is_refused: bool,
    /// Maximum random delay per message. Delays reorder messages across connections.
    pub(crate) delay_max: Duration,
    /// Rate limit per connection, or 0 for none.
    pub(crate) bytes_per_second: u64,
    /// Replays one in this many connections later on a new connection. 0 disables replay.
    pub(crate) replay_one_in: u64,
}

/// The network of one cluster.
pub(crate) struct Links {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    random: Mutex<Random>,
    is_over: AtomicBool,
    replays: AtomicU64,
}

#[derive(Default)]
struct State {
    rules: BTreeMap<(usize, usize), Rule>,
    /// Process id of each node, used to identify the source of a connection.
    processes: BTreeMap<usize, u32>,
    /// Where the node behind each proxy listens.
    targets: BTreeMap<usize, SocketAddr>,
}

impl Links {
    pub(crate) fn new(seed: u64) -> Self {
        let shared = Shared {
            state: Mutex::default(),
            random: Mutex::new(Random(seed)),
            is_over: AtomicBool::new(false),
            replays: AtomicU64::new(0),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Starts a proxy in front of this node and returns its address.
    pub(crate) fn add(&self, node: usize, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        listener.set_nonblocking(true).expect("a listener can be polled");
        self.lock().targets.insert(node, target);
        let shared = Arc::clone(&self.shared);
        start(move || shared.serve(&listener, node));
        address
    }

    /// Points the node's proxy at a new address.
    pub(crate) fn retarget(&self, node: usize, target: SocketAddr) {
        self.lock().targets.insert(node, target);
    }

    /// Records the node's current process id.
    pub(crate) fn set_process(&self, node: usize, process: u32) {
        self.lock().processes.insert(node, process);
    }

    pub(crate) fn set(&self, from: usize, to: usize, rule: Rule) {
        self.lock().rules.insert((from, to), rule);
    }

    /// Sets the rule for every ordered pair of nodes.
    pub(crate) fn set_all(&self, nodes: usize, rule: Rule) {
        for from in 1..=nodes {
            for to in (1..=nodes).filter(|&to| to != from) {
                self.set(from, to, rule);
            }
        }
    }

    pub(crate) fn heal(&self) {
        self.lock().rules.clear();
    }

    /// Returns the number of replayed connections.
    pub(crate) fn replays(&self) -> u64 {
        self.shared.replays.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.lock()
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

/// One direction of one connection.
struct LinkDirection {
    from: Option<usize>,
    to: Option<usize>,
    source: TcpStream,
    sink: TcpStream,
    /// The forwarded bytes, if this connection is recorded for replay.
    recording: Option<Arc<Mutex<Vec<u8>>>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn below(&self, bound: u64) -> u64 {
        lock(&self.random).below(bound.max(1))
    }

    fn rule(&self, from: Option<usize>, to: Option<usize>) -> Rule {
        let (Some(from), Some(to)) = (from, to) else { return Rule::default() };
        self.lock().rules.get(&(from, to)).copied().unwrap_or_default()
    }

    fn serve(self: Arc<Self>, listener: &TcpListener, node: usize) {
        while !self.is_over() {
            if let Ok((stream, peer)) = listener.accept() {
                let shared = Arc::clone(&self);
                start(move || shared.proxy_connection(stream, peer, node));
            } else {
                let mut waiting = [PollFd::new(listener, PollFlags::IN)];
                poll(&mut waiting, Some(&Timespec { tv_sec: 1, tv_nsec: 0 })).ok();
            }
        }
    }

    /// Proxies one connection to `node`.
    fn proxy_connection(self: Arc<Self>, client: TcpStream, peer: SocketAddr, node: usize) {
        let target = lock(&self.state).targets[&node];
        // Connect before the costly owner lookup, because dead nodes are retried many times a
        // second.
        let Ok(server) = TcpStream::connect_timeout(&target, Duration::from_secs(5)) else {
            return;
        };
        let from = client.local_addr().ok().and_then(|local| self.source_node(peer, local));
        // A closed connection has no owner. Drop it while rules are active, so it cannot bypass
        // them.
        let is_unowned = from.is_none() && !lock(&self.state).rules.is_empty();
        if is_unowned || self.rule(from, Some(node)).is_refused {
            return;
        }
        let (Ok(client_clone), Ok(server_clone)) = (client.try_clone(), server.try_clone()) else {
            return;
        };
        let one_in = self.rule(from, Some(node)).replay_one_in;
        let is_replayed = one_in > 0 && self.below(one_in) == 0;
        let recording = is_replayed.then(|| Arc::new(Mutex::new(Vec::new())));
        let to = Some(node);
        let forward =
            LinkDirection { from, to, source: client, sink: server, recording: recording.clone() };
        let back = LinkDirection {
            from: to,
            to: from,
            source: server_clone,
            sink: client_clone,
            recording: None,
        };
        let shared = Arc::clone(&self);
        start(move || shared.forward(back));
        if let Some(recording) = recording {
            let shared = Arc::clone(&self);
            start(move || shared.replay(&recording, target));
        }
        self.forward(forward);
    }

    /// Returns the node that opened the connection from `peer`.
    fn source_node(&self, peer: SocketAddr, local: SocketAddr) -> Option<usize> {
        let processes = self.lock().processes.clone();
        let owner = sockets::owner(processes.values().copied(), peer, local)?;
        processes.into_iter().find(|(_, process)| *process == owner).map(|(node, _)| node)
    }

    /// Copies bytes in one direction until either end closes.
    fn forward(&self, mut direction: LinkDirection) {
        direction.source.set_nodelay(true).ok();
        direction.source.set_read_timeout(Some(Duration::from_millis(100))).ok();
        let mut bytes = vec![0; 64 << 10];
        let mut last = Instant::now();
        let mut is_first = true;
        while !self.is_over() && !self.rule(direction.from, direction.to).is_refused {
            let count = match direction.source.read(&mut bytes) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    continue;
                }
                Err(_) => break,
            };
            let is_new = is_first || last.elapsed() > MESSAGE_GAP;
            is_first = false;
            if !self.hold(&direction, count, is_new)
                || direction.sink.write_all(&bytes[..count]).is_err()
            {
                break;
            }
            if let Some(recording) = &direction.recording {
                let mut recording = lock(recording);
                if recording.len() + count <= REPLAY_BYTES_MAX {
                    recording.extend_from_slice(&bytes[..count]);
                }
            }
            last = Instant::now();
        }
        direction.source.shutdown(Shutdown::Both).ok();
        direction.sink.shutdown(Shutdown::Both).ok();
    }

    /// Delays `count` bytes as the rule requires. Returns false if they must be dropped.
    fn hold(&self, direction: &LinkDirection, count: usize, is_new: bool) -> bool {
        let rule = self.rule(direction.from, direction.to);
        if is_new && !rule.delay_max.is_zero() {
            let longest = u64::try_from(rule.delay_max.as_micros()).expect("a short time");
            std::thread::sleep(Duration::from_micros(self.below(longest)));
        }
        let microseconds = (count as u64 * 1_000_000).checked_div(rule.bytes_per_second);
        std::thread::sleep(Duration::from_micros(microseconds.unwrap_or(0)));
        loop {
            let rule = self.rule(direction.from, direction.to);
            if rule.is_refused || self.is_over() {
                return false;
            }
            if !rule.is_cut {
                return true;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Replays recorded bytes later on a new connection. Skips forwarded client requests: TCP never
    /// duplicates them, and only Raft messages are designed to tolerate duplicates.
    fn replay(&self, recording: &Mutex<Vec<u8>>, target: SocketAddr) {
        std::thread::sleep(Duration::from_millis(50 + self.below(1_500)));
        let bytes = lock(recording).clone();
        let is_client_request = bytes.windows(8).any(|window| window == b"/forward");
        if is_client_request || bytes.is_empty() || self.is_over() {
            return;
        }
        if let Ok(mut stream) = TcpStream::connect_timeout(&target, Duration::from_secs(1)) {
            stream.write_all(&bytes).ok();
            stream.set_read_timeout(Some(Duration::from_millis(500))).ok();
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).ok();
            self.replays.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn start(work: impl FnOnce() + Send + 'static) {
    drop(spawn("links", work).expect("there is a thread"));
}

#[test]
fn a_cut_holds_bytes_in_one_direction_until_it_heals() {
    let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let links = Links::new(1);
    let address = links.add(2, server.local_addr().unwrap());
    links.set_process(1, std::process::id());
    let mut near = TcpStream::connect(address).unwrap();
    let (mut far, _) = server.accept().unwrap();
    let mut byte = [0; 1];
    near.write_all(b"a").unwrap();
    far.read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"a");

    links.set(1, 2, Rule { is_cut: true, ..Rule::default() });
    near.write_all(b"b").unwrap();
    far.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    assert!(far.read_exact(&mut byte).is_err(), "from 1 to 2 nothing passes");
    far.write_all(b"c").unwrap();
    near.read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"c", "from 2 to 1 it does");
    links.heal();
    far.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    far.read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"b", "nothing is lost");

    links.set(1, 2, Rule { is_refused: true, ..Rule::default() });
    assert!(!matches!(near.read(&mut byte), Ok(1..)), "it is closed");
}
