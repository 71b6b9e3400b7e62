//! The `locator` thread, which keeps nodes that `quorlited init` and `join` have set up in contact
//! when their IP addresses change, as with DHCP.
//!
//! Each *search* calls all known addresses of the members. If a member is still missing, it also
//! tries the addresses that LAN discovery finds. The node then sends its traffic for each member to
//! the address at which that member responded.
//!
//! The Raft membership lists only one address for each member. If another address of this host
//! works better, the node restarts with that address, and announces it like any other change of
//! address.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::address_book::{self, AddressBook, AddressPair, offered, own_pairs, pair_at};
use super::sightings::{self, FIELD, HostAddresses, Sighting, reached_from};
use super::{AUTHORITY_KEY, SetupDir};
use crate::common::config::Config;
use crate::common::os::network::{self, LocalAddress};
use crate::common::os::{self, Worker};
use crate::integrations::discovery::{Lan, LanLink};
use crate::node::{ClusterSettings, Handle, List as _, PeerContact, PeerRoutes};
use crate::server::services::PollTask;

/// The longest pause between searches while no leader is known, and writes therefore fail.
const PAUSE_WITHOUT_LEADER: Duration = Duration::from_secs(5);

/// The longest pause while a member is missing. A member that comes back calls this node anyway.
const PAUSE_WITH_LEADER: Duration = Duration::from_secs(30);

/// The pause while all members respond. Searches continue because Raft does not notice a broken
/// link between two followers.
const PAUSE_AT_REST: Duration = Duration::from_mins(10);

/// For how many seconds another address must be better before it replaces an address that the host
/// still has. A random delay of up to twice this time is added, so that nodes seldom restart
/// together.
const BETTER_FOR_SECONDS: u64 = 10;

/// The most callers whose addresses are kept. The limit is reached only if many hosts have been
/// replaced.
const CALLERS_MAX: usize = 64;

/// The state that the thread shares with the request handlers.
pub(in crate::server) struct Locator {
    setup: SetupDir,
    /// The configuration before its wildcard addresses are resolved.
    given: Config,
    /// The IP address that was chosen at startup; `None` if a flag specifies it.
    chosen: Option<IpAddr>,
    settings: ClusterSettings,
    node: Handle,
    /// The addresses that other nodes have reported in their calls, by node id.
    callers: Mutex<BTreeMap<String, HostAddresses>>,
}

/// The state of the thread.
struct Search {
    locator: Arc<Locator>,
    lan: Lan,
    book: AddressBook,
    /// This and the next two fields hold the inputs of the last search. A change in any of them
    /// starts a new search.
    local: Vec<LocalAddress>,
    contact: PeerContact,
    callers: BTreeMap<String, HostAddresses>,
    /// A random number that changes with `local` or `contact`. It is sent to the peers, so that
    /// they search too.
    change: u64,
    changed_at: Instant,
    /// When the next search is due.
    due: Instant,
    /// When to switch to a better address, if it stays better until then.
    moves_at: Option<Instant>,
    is_restarting: bool,
}

impl Locator {
    /// Returns `None` for a node that was not set up, or that no other host can reach.
    pub(in crate::server) fn new(
        given: &Config,
        settings: &crate::node::Settings,
        node: Handle,
    ) -> Option<Arc<Self>> {
        if given.raft_advertised.is_loopback() {
            return None;
        }
        let advertised = settings.raft_address.parse::<std::net::SocketAddr>().ok();
        let chosen = given.raft_advertised.is_wildcard().then_some(advertised).flatten();
        let locator = Self {
            setup: SetupDir::find(&given.folder)?,
            given: given.clone(),
            chosen: chosen.map(|socket| socket.ip()),
            settings: settings.cluster.clone(),
            node,
            callers: Mutex::default(),
        };
        locator.publish(&locator.setup.address_book());
        Some(Arc::new(locator))
    }

    /// Starts the thread, which runs until the returned task is dropped. The task wakes the thread,
    /// and renews the certificate when the host's addresses change.
    pub(in crate::server) fn start(
        self: Arc<Self>,
        restart: impl Fn() + Send + 'static,
    ) -> io::Result<PollTask> {
        let given = self.given.clone();
        let links = move || {
            let link = |LocalAddress { ip, interface, .. }| LanLink {
                ip,
                interface,
                address: pair_at(&given, ip).0,
            };
            offered(&given).into_iter().map(link).collect()
        };
        // A host that has lost the CA key still serves, and finds the other members at their known
        // addresses.
        let secret = self.setup.read(AUTHORITY_KEY).unwrap_or_else(|_| os::random_name());
        let lan = Lan::start_on(Arc::new(links), &[secret.trim().as_bytes()], "setup")?;
        let (book, due) = (self.setup.address_book(), Instant::now());
        let (local, contact, callers, change, moves_at, is_restarting) = Default::default();
        let (locator, changed_at) = (Arc::clone(&self), due);
        let mut search = Search {
            locator,
            lan,
            book,
            local,
            contact,
            callers,
            change,
            changed_at,
            due,
            moves_at,
            is_restarting,
        };
        let worker = Worker::spawn("locator", Duration::ZERO, move |sleeper| {
            loop {
                if search.is_due() && search.run() {
                    restart();
                }
                if !sleeper.sleep(PAUSE_WITHOUT_LEADER) {
                    return;
                }
            }
        })?;
        let certified = RefCell::new(Vec::new());
        Ok(Box::new(move || {
            worker.wake();
            let local = LocalAddress::all();
            if certified.replace(local.clone()) != local
                && let Err(error) =
                    self.setup.refresh(&self.setup.address_book().advertising(&self.given))
            {
                log::warn!("the certificate may name old addresses: {error}");
            }
        }))
    }

    /// Records the caller's addresses from a call to `/node/info`, and adds this host's addresses
    /// to the response.
    pub(in crate::server) fn exchange(&self, question: &Value, answer: &mut Value) {
        let Ok(caller) = HostAddresses::deserialize(&question[FIELD]) else { return };
        answer[FIELD] = json!(self.introduction(0));
        let mut callers = os::lock(&self.callers);
        if callers.len() >= CALLERS_MAX {
            callers.pop_first();
        }
        callers.insert(caller.node.clone(), caller);
    }

    pub(super) fn all_addresses(&self) -> Vec<AddressPair> {
        self.setup.address_book().all_addresses(&self.given)
    }

    /// Returns what this host reports to its peers about its addresses.
    fn introduction(&self, change: u64) -> HostAddresses {
        let (node, all) = (self.node.raft().raft_id(), own_pairs(&self.given));
        HostAddresses { node, all, lacks_advertised: self.lacks_advertised(), change }
    }

    /// Whether the host no longer has the address that the node advertises.
    fn lacks_advertised(&self) -> bool {
        self.chosen.is_some_and(|chosen| LocalAddress::all().iter().all(|local| local.ip != chosen))
    }

    /// Passes the working address of each peer to the node.
    fn publish(&self, book: &AddressBook) {
        let by_node =
            book.peers.iter().map(|(id, peer)| (id.clone(), peer.route.clone())).collect();
        self.node
            .network()
            .set_routes(PeerRoutes { by_node, lacks_own_address: self.lacks_advertised() });
    }
}

impl Search {
    /// Records what has changed since the last call, and returns whether a search is due.
    fn is_due(&mut self) -> bool {
        let Locator { node, callers, .. } = &*self.locator;
        let (local, contact) = (LocalAddress::all(), node.network().peer_contact());
        if local != self.local {
            self.locator.publish(&self.book);
        }
        let (callers, now) = (os::lock(callers).clone(), Instant::now());
        if local != self.local || contact != self.contact {
            (self.change, self.changed_at, self.due) = (os::random_u64(), now, now);
        }
        let is_due = now >= self.due || callers != self.callers;
        (self.local, self.contact, self.callers) = (local, contact, callers);
        is_due
    }

    /// Searches once. Returns true if the node is to restart with another address.
    fn run(&mut self) -> bool {
        let is_alone = self.contact.listed.keys().eq([&self.locator.node.raft().raft_id()]);
        let seen = if is_alone { Vec::new() } else { self.probe_peers() };
        self.record(&seen);
        let best = if is_alone { self.address_alone() } else { self.address_with_peers(&seen) };
        self.book.own = best.or(self.book.own);
        let Locator { setup, given, chosen, node, .. } = &*self.locator;
        // On a full disk, the next search tries again.
        setup.store_address_book(&self.book).ok();
        self.locator.publish(&self.book);
        self.due = Instant::now() + self.pause(&seen);
        let Some(old) = *chosen else { return false };
        let (new, is_lost) =
            (setup.address_book().own_address(given), self.locator.lacks_advertised());
        if new == old || new.is_loopback() || !(best == Some(new) || (is_alone && is_lost)) {
            return false;
        }
        if std::mem::replace(&mut self.is_restarting, true) {
            return false;
        }
        log::warn!("this machine's address is now {new} instead of {old}: restarting");
        if !is_alone && !is_lost && node.raft().is_leader() {
            // If this fails, the others elect a leader.
            node.admin().step_down(None).ok();
        }
        true
    }

    /// Calls the known addresses, then those from LAN discovery if needed, then any new addresses
    /// in the responses.
    fn probe_peers(&self) -> Vec<Sighting> {
        let Locator { settings, node, .. } = &*self.locator;
        let way = settings.way();
        let introduction = self.locator.introduction(self.change);
        let question = json!({ FIELD: introduction });
        let raft = |pair: &AddressPair| pair.0.clone();
        let mut tried: BTreeSet<String> = introduction.all.iter().map(raft).collect();
        let mut ask = |mut addresses: Vec<String>| {
            addresses.retain(|address| tried.insert(address.clone()));
            let mut seen = sightings::probe_all(&addresses, &question, way);
            seen.retain(|peer| peer.node != node.raft().raft_id());
            seen
        };
        let mut known = Vec::from_iter(self.contact.listed.values().cloned());
        if self.contact.leader.is_none() {
            known.extend_from_slice(&settings.join);
        }
        for peer in self.book.peers.values() {
            known.extend(peer.all.iter().map(raft).chain([peer.route.working.clone()]));
        }
        known.extend(self.callers.values().flat_map(|caller| &caller.all).map(raft));
        let mut seen = ask(known);
        if !self.is_complete(&seen) {
            seen.extend(ask(self.lan.addresses().unwrap_or_default()));
        }
        seen.extend(ask(seen.iter().flat_map(|peer| &peer.all).map(raft).collect()));
        seen
    }

    /// Whether all other members have responded.
    fn is_complete(&self, seen: &[Sighting]) -> bool {
        let is_found = |id: &String| {
            *id == self.locator.node.raft().raft_id() || seen.iter().any(|peer| peer.node == *id)
        };
        !self.contact.listed.is_empty() && self.contact.listed.keys().all(is_found)
    }

    /// Updates the address book. A member that has not responded keeps its addresses. Non-members
    /// are recorded only while no leader is known, because they may have joined while this node was
    /// off.
    fn record(&mut self, seen: &[Sighting]) {
        let PeerContact { listed, leader, .. } = &self.contact;
        self.book.peers.retain(|id, _| listed.contains_key(id));
        let nodes = seen.iter().map(|peer| &peer.node);
        for id in nodes.filter(|id| listed.contains_key(*id) || leader.is_none()) {
            let peer = self.book.peers.entry(id.clone()).or_default();
            let Some(best) = sightings::best(seen, id, listed.get(id), &peer.route) else {
                continue;
            };
            if best.route.working != peer.route.working {
                log::info!("{id} answers at {}", best.route.working);
            }
            (peer.route, peer.all) = (best.route.clone(), best.all.clone());
        }
    }

    /// The address to advertise in a single-node cluster. No peer can confirm an address, so the
    /// old one is kept if possible, or else the default route decides.
    fn address_alone(&self) -> Option<IpAddr> {
        let kept = self.book.own.and_then(|old| address_book::same_or_renewed(&self.local, old));
        kept.or_else(|| network::routed_address(&self.local, &[]))
    }

    /// The address to advertise, or `None` if no local address has reached a peer. Of two addresses
    /// that reach equally many members, IPv4 is preferred, because more clients can follow a
    /// redirect to it.
    fn address_with_peers(&mut self, seen: &[Sighting]) -> Option<IpAddr> {
        let (chosen, moves_at) = (self.locator.chosen?, self.moves_at.take());
        let working =
            Vec::from_iter(self.local.iter().filter(|local| reached_from(seen, local) > 0));
        let rank = |local: &LocalAddress| {
            (reached_from(seen, local), local.ip.is_ipv4(), local.ip == chosen)
        };
        let best = working.iter().max_by_key(|local| rank(local))?.ip;
        let has_worked =
            self.book.own == Some(chosen) || working.iter().any(|local| local.ip == chosen);
        if best == chosen || !has_worked || self.locator.lacks_advertised() {
            return Some(best);
        }
        // Schedule a switch only while all members respond, because otherwise a restart could cost
        // the majority.
        if self.is_complete(seen) {
            let seconds = BETTER_FOR_SECONDS + os::random_u64() % (2 * BETTER_FOR_SECONDS);
            self.moves_at = moves_at.or(Some(Instant::now() + Duration::from_secs(seconds)));
        }
        Some(if self.moves_at.is_some_and(|at| Instant::now() >= at) { best } else { chosen })
    }

    /// The pause before the next search. It grows with the time since the last change.
    fn pause(&self, seen: &[Sighting]) -> Duration {
        let longest = if self.contact.leader.is_none() || self.moves_at.is_some() {
            PAUSE_WITHOUT_LEADER
        } else if self.contact.has_silent_peer || !self.is_complete(seen) {
            PAUSE_WITH_LEADER
        } else {
            PAUSE_AT_REST
        };
        self.changed_at.elapsed().min(longest)
    }
}
