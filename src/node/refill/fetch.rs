//! The receiving side of a *refill*: determines whether a starting node has lost its identity file
//! or its checkpoint record (`db/mark`), and fetches replacements from a peer.
//!
//! The database is transferred one window at a time. The node sends the checksums of its old bytes,
//! and writes the blocks that differ over the old file.
//!
//! No file changes until `decide` has chosen a source. Each step can be repeated after a crash.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::decide::{NoSource, Offer, OwnFacts};
use super::source::{DeltaHead, DeltaQuestion, DeltaWindow, SILENCE_MAX, WINDOW_BYTES};
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os::{self, SpaceSource, fs, lock};
use crate::common::util::advice::advice;
use crate::engine::export::delta::{self, Patched};
use crate::engine::files::lineage::TermRange;
use crate::engine::files::mark::{AppliedState, Mark};
use crate::engine::files::partial::OldDatabase;
use crate::engine::files::{alone, owner};
use crate::engine::undo_log;
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::{Member, Membership, is_address};
use crate::node::joining::calls::PeerCaller as _;
use crate::node::joining::clones;
use crate::node::joining::info::InfoQuestion;
use crate::node::joining::messages::MemberRequest;
use crate::node::scrub;
use crate::node::settings::Settings;
use crate::replication::raft::EntryId;
use crate::replication::storage::Log;
use crate::replication::storage::watermark::{StoredWatermark, Watermark};
use crate::replication::transport::CallConnection;

/// The name of an empty file with which a running node requests a refill at its next start.
pub(super) const REQUEST_FILE: &str = "refill";

const ASK_EVERY: Duration = Duration::from_millis(500);

/// How long a node that knows no peer waits for a call. Peers call an unresponsive member every
/// second.
const LISTEN_MAX: Duration = Duration::from_secs(5);

/// Limit on the addresses that callers can add.
const ADDRESSES_MAX: usize = 64;

/// Interval between log messages about why the node is waiting.
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// A node that needs its peers before it can start.
pub(crate) struct Refill {
    settings: Settings,
    pub(super) own: OwnFacts,
    /// The membership in the checkpoint record, if that is readable.
    members: Option<Membership>,
    /// The Raft addresses of the peers found so far.
    addresses: Mutex<BTreeSet<String>>,
    /// A random token. The source calls the member's address with it, to verify who has requested
    /// the data.
    ticket: String,
}

impl Refill {
    /// Locks the data directory and prepares a refill. Returns `None` if nothing is lost that peers
    /// could supply. The normal start reports any other faults.
    pub(crate) fn if_needed(settings: &Settings) -> Option<(Self, DirectoryLock)> {
        let directory = &settings.directory;
        let lock =
            fs::is_dir(&directory.join("db")).then(|| DirectoryLock::take(directory))?.ok()?;
        let has_log = Log::is_in(&directory.join("raft")).ok()?;
        let (identity, is_damaged) = match IdentityFile::open(directory, has_log) {
            Ok(None) if !has_log => return None,
            Ok(identity) => (identity, false),
            Err(error) if error.is_damage() => (None, true),
            Err(_) => return None,
        };
        let refill = Self::new(settings, identity.as_ref());
        // A first start has no identity yet, and release 0.1.0 may have written none.
        let mut listed = refill.members.iter().flat_map(|members| members.members.values());
        let is_missing = identity.is_none() && listed.any(|member| !member.incarnation.is_empty());
        (is_damaged || is_missing || refill.needs_database()).then_some((refill, lock))
    }

    pub(super) fn new(settings: &Settings, identity: Option<&IdentityFile>) -> Self {
        let directory = &settings.directory;
        let state = Mark::read(&directory.join("db")).map_or_default(|mark| mark.applied_state);
        let members = Membership::decode(state.membership.as_bytes());
        let watermark = StoredWatermark::read(&directory.join("raft")).ok();
        let changed = watermark.map(|stored| stored.watermark().changed);
        let changed = changed.map(|id| TermRange { term: id.term, id: 0, last: id.index });
        let known = identity.and_then(IdentityFile::forced).into_iter().chain(&members);
        let cluster = identity.and_then(IdentityFile::cluster).map(str::to_owned);
        let own = OwnFacts {
            cluster: cluster.or_else(|| Some(members.as_ref()?.cluster.clone())),
            node: identity.map(IdentityFile::node_id),
            incarnation: owner::read(&directory.join("db")),
            id: settings.id.clone(),
            address: settings.raft_address.clone(),
            since: known.map(|membership| membership.since).max().unwrap_or(0),
            alone_since: alone::read(&directory.join("db")).unwrap_or_default(),
            changes: changed.into_iter().chain(state.lineage().term_ranges.pop()).collect(),
            is_partly_overwritten: OldDatabase::new(directory).is_being_overwritten(),
        };
        let (addresses, ticket) = (Mutex::default(), os::random_name());
        let refill = Self { settings: settings.clone(), own, members, addresses, ticket };
        settings.cluster.join.iter().for_each(|address| refill.add_address(address));
        refill.members.iter().for_each(|members| refill.add_voter_addresses(members));
        refill
    }

    /// The id of this node's cluster, if that is not lost.
    pub(crate) fn cluster(&self) -> Option<String> {
        self.own.cluster.clone().or_else(|| self.settings.cluster.keys.cluster())
    }

    /// Answers a call on the Raft address during the refill, or returns `None` for any call but
    /// `ticket`. A node that has lost its membership learns its peers' addresses from their `info`
    /// calls.
    pub(crate) fn answer(&self, name: &str, question: &Value) -> Option<Value> {
        if name == "info"
            && let InfoQuestion { raft: Some(address), to: Some(_), .. } =
                InfoQuestion::from_json(question)
        {
            self.add_address(&address);
        }
        (name == "ticket").then(|| json!(*question == self.ticket))
    }

    /// Retries until the refill succeeds, or until waiting cannot help. In the latter case, the
    /// normal start reports what is wrong.
    pub(crate) fn run(&self, is_stopped: &mut dyn FnMut() -> bool) {
        let (began, mut reported_at) = (os::now(), None::<Instant>);
        let directory = self.settings.directory.display();
        while !is_stopped() {
            let reason = match self.attempt(is_stopped) {
                Ok(Ok(()) | Err(NoSource::Alone)) => return,
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            let can_run = self.own.node.is_some() && !self.old_database().has_lost_mark();
            let has_listened = os::since(began) >= LISTEN_MAX;
            if has_listened && (can_run || lock(&self.addresses).is_empty()) {
                return log::warn!("this node gets no files from a peer: {reason}");
            }
            if has_listened && reported_at.is_none_or(|at| os::since(at) >= REPORT_EVERY) {
                reported_at = Some(os::now());
                log::error!(
                    "the identity or db/mark in {directory} is damaged, and this node waits for \
                     its peers: {reason}. If that lasts, stop it and run `{}`, then `{}`. Start it \
                     with -join, or restore that file if the cluster is gone",
                    advice!("quorlited rescue {} rescued.db", directory),
                    advice!("quorlited forget {}", directory)
                );
            }
            std::thread::sleep(ASK_EVERY);
        }
    }

    /// Makes one attempt. The inner error means that no peer qualifies as a source.
    fn attempt(&self, is_stopped: &mut dyn FnMut() -> bool) -> io::Result<Result<(), NoSource>> {
        let directory = &self.settings.directory;
        if let (None, Some(members)) = (&self.own.node, &self.members)
            && let Some(own) = self.own.find_in(members)
            && members.configuration().is_only_voter(&own.node_id())
        {
            return self.restore_identity(own, members).map(Ok);
        }
        let offers = self.offers();
        if offers.is_empty()
            && self.own.incarnation.is_some()
            && let Some(discovery) = &self.settings.cluster.discovery
        {
            discovery.addresses().iter().flatten().for_each(|address| self.add_address(address));
        }
        let facts = OwnFacts {
            is_partly_overwritten: self.old_database().is_being_overwritten(),
            ..self.own.clone()
        };
        let (offer, own) = match facts.choose(&offers) {
            Ok(chosen) => chosen,
            Err(error) => return Ok(Err(error)),
        };
        let source = offer.membership.find(&offer.node).ok_or(io::ErrorKind::InvalidData)?;
        if own.raft_address != self.own.address {
            // The peer refuses this if the member still answers at its old address.
            let member = Member { raft_address: self.own.address.clone(), ..own.clone() };
            let question = json!(MemberRequest::new(member));
            let notified = self.settings.cluster.call(&source.raft_address, "notify", &question);
            // Give up immediately, because a clone that kept waiting would replace the real member
            // at that member's next restart.
            if let Some(error) = notified.as_ref().err().filter(|error| clones::is_refusal(error)) {
                log::error!("{error}");
                return Ok(Err(NoSource::Alone));
            }
            notified.map_err(io::Error::other)?;
        }
        if self.needs_database() {
            self.fetch_database(source, own, is_stopped)?;
        }
        if self.own.node.is_none() {
            // Nothing shows that the log has this member's votes, so record a loss, which makes the
            // node distrust its log.
            durable::create_folder(&directory.join("raft"))?;
            Watermark::record_loss(&directory.join("raft"), EntryId::default())?;
            self.restore_identity(own, &offer.membership)?;
        }
        Ok(Ok(()))
    }

    fn restore_identity(&self, own: &Member, members: &Membership) -> io::Result<()> {
        IdentityFile::restore(&self.settings.directory, own, &members.cluster)
            .map_err(io::Error::other)?;
        log::warn!("the identity was damaged or missing, and is restored from the list of members");
        Ok(())
    }

    /// Overwrites the local database with that of `source`.
    fn fetch_database(
        &self,
        source: &Member,
        own: &Member,
        is_stopped: &mut dyn FnMut() -> bool,
    ) -> io::Result<()> {
        let (flags, directory) = (&self.settings.cluster, &self.settings.directory);
        let mut peer = CallConnection::new(&source.raft_address, flags.way(), SILENCE_MAX);
        let mut question = DeltaQuestion {
            node: own.node_id(),
            ticket: self.ticket.clone(),
            raft: self.own.address.clone(),
            ..DeltaQuestion::default()
        };
        let head = peer.call("delta", &json!(question)).map_err(io::Error::other)?;
        let head = DeltaHead::deserialize(head).unwrap_or_default();
        let state = AppliedState::decode(head.applied_state.as_bytes());
        let (Some(state), length @ 1..) = (state, head.bytes) else {
            return Err(io::Error::other(format!("node {} runs a later release", source.id)));
        };
        let space = SpaceSource::default();
        if self.check_free_space(length, &space).is_err() {
            durable::remove_dir_tree(&directory.join(undo_log::DIR_NAME))?;
            self.check_free_space(length, &space)?;
        }
        log::warn!("this node overwrites its database with that of node {}", source.id);
        let (mut partial, mut received) = (self.old_database().begin_overwrite()?, 0);
        for offset in (0..length.div_ceil(WINDOW_BYTES)).map(|number| number * WINDOW_BYTES) {
            if is_stopped() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let bytes = WINDOW_BYTES.min(length - offset);
            partial.patch_next(usize::try_from(bytes).expect("a window is small"), |old| {
                let (mut sums, mut new) = (Vec::new(), Vec::new());
                delta::checksums(old, bytes).read_to_end(&mut sums)?;
                (question.offset, question.sums) = (Some(offset), STANDARD.encode(sums));
                let answer = peer.call("delta", &json!(question)).map_err(io::Error::other)?;
                let delta = STANDARD.decode(DeltaWindow::deserialize(answer)?.delta);
                let delta = delta.map_err(io::Error::other)?;
                received += delta.len();
                Patched::new(old, &*delta)?.read_to_end(&mut new)?;
                if new.len() == old.len() {
                    Ok(new)
                } else {
                    Err(io::ErrorKind::InvalidData.into())
                }
            })?;
        }
        let index = state.applied.index;
        scrub::clear_damage(directory);
        partial.finish(state)?;
        log::warn!(
            "the database is as of entry {index}, by a delta of {received} of {length} bytes"
        );
        durable::remove(&directory.join(REQUEST_FILE))
    }

    /// Fails unless a database of `bytes` fits on the disk when it overwrites the old database. The
    /// `space` of a running node may shorten the undo log for it.
    pub(super) fn check_free_space(&self, bytes: u64, space: &SpaceSource) -> io::Result<()> {
        let needed = bytes.saturating_sub(self.old_database().bytes());
        let free = space.reclaim(&self.settings.directory, needed, os::SpaceNeed::Write)?;
        if free < needed {
            return Err(io::Error::other(format!("it needs {needed} free bytes, and has {free}")));
        }
        Ok(())
    }

    /// Collects the offers from all known addresses, including those learnt from the offers
    /// themselves.
    pub(super) fn offers(&self) -> Vec<Offer> {
        let (mut queried, mut offers) = (BTreeSet::new(), Vec::new());
        loop {
            let next = lock(&self.addresses).difference(&queried).next().cloned();
            let Some(address) = next else { return offers };
            let answer = self.settings.cluster.call(&address, "offer", &Value::Null);
            if let Ok(Ok(offer)) = answer.map(|value| Offer::deserialize(&value)) {
                self.add_voter_addresses(&offer.membership);
                offers.push(offer);
            }
            queried.insert(address);
        }
    }

    pub(super) fn add_voter_addresses(&self, membership: &Membership) {
        let voters = membership.members.values().filter(|member| member.is_voter);
        voters.for_each(|member| self.add_address(&member.raft_address));
    }

    fn add_address(&self, address: &str) {
        let mut addresses = lock(&self.addresses);
        if address != self.own.address && is_address(address) && addresses.len() < ADDRESSES_MAX {
            addresses.insert(address.to_owned());
        }
    }

    fn needs_database(&self) -> bool {
        self.old_database().has_lost_mark()
            || fs::is_present(&self.settings.directory.join(REQUEST_FILE))
    }

    fn old_database(&self) -> OldDatabase {
        OldDatabase::new(&self.settings.directory)
    }
}
