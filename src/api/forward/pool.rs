//! The pool of idle connections to the leader.
//!
//! Each connection has its own ureq agent and signals, so that no state is shared. A connection is
//! kept only if its last response was fully read. The pool serves one leader address at a time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ureq::Agent;

use super::connection::{LeaderConnector, NoResolver, SendSignals};
use crate::common::tls::Caller;
use crate::common::{memory, os, outbound};

/// Limit on idle connections. Each costs buffers here and a thread on the leader.
const IDLE_MAX: usize = 128;
/// Idle timeout, shorter than the listener's.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Buffer size per direction for ordinary requests.
const SMALL_BYTES: usize = 16 * 1024;
/// Buffer size per direction for database transfers.
const LARGE_BYTES: usize = 128 * 1024;

/// One connection, open or not.
pub(super) struct PooledAgent {
    pub(super) agent: Agent,
    pub(super) signals: Arc<SendSignals>,
    /// Whether the connection has large buffers for one database transfer. Such a connection is not
    /// pooled.
    pub(super) is_large: bool,
}

#[derive(Default)]
pub(super) struct LeaderPool {
    idle: Mutex<IdleAgents>,
    /// TLS configuration for new connections.
    caller: Option<Arc<Caller>>,
}

#[derive(Default)]
struct IdleAgents {
    /// The address that all `links` connect to.
    address: String,
    /// Idle connections, each with the time at which it became idle. The most recently used is at
    /// the end and is reused first.
    links: VecDeque<(PooledAgent, Instant)>,
}

impl LeaderPool {
    pub(super) fn new(caller: Option<Arc<Caller>>) -> Self {
        Self { idle: Mutex::default(), caller }
    }

    /// Creates a connection that is not open yet. Set `is_large` for a database transfer.
    pub(super) fn new_agent(&self, is_large: bool) -> PooledAgent {
        let buffer_bytes = if is_large { LARGE_BYTES } else { SMALL_BYTES };
        let signals = Arc::new(SendSignals::default());
        let config = outbound::node_config()
            .max_response_header_size(buffer_bytes)
            .input_buffer_size(buffer_bytes)
            .output_buffer_size(buffer_bytes)
            .max_idle_age(IDLE_TIMEOUT)
            .build();
        let dial = LeaderConnector { signals: Arc::clone(&signals), caller: self.caller.clone() };
        PooledAgent { agent: Agent::with_parts(config, dial, NoResolver), signals, is_large }
    }

    /// Returns an idle connection to `address`, or a new one.
    pub(super) fn take(&self, address: &str) -> PooledAgent {
        let mut idle = os::lock(&self.idle);
        if idle.address == address
            && let Some((link, since)) = idle.links.pop_back()
            && since.elapsed() < IDLE_TIMEOUT
        {
            return link;
        }
        idle.links.clear();
        drop(idle);
        self.new_agent(false)
    }

    /// Adds a connection to the pool. Its last response must have been fully read.
    pub(super) fn keep(&self, address: &str, link: PooledAgent) {
        link.signals.set_idle();
        let mut idle = os::lock(&self.idle);
        if idle.address != address {
            idle.links.clear();
            address.clone_into(&mut idle.address);
        }
        if idle.links.front().is_some_and(|(_, since)| since.elapsed() >= IDLE_TIMEOUT)
            || idle.links.len() >= memory::scaled(IDLE_MAX)
        {
            idle.links.pop_front();
        }
        idle.links.push_back((link, Instant::now()));
    }
}
