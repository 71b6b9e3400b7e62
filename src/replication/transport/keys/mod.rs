//! The keys by which the members of a cluster recognise each other without any configuration.
//!
//! Each node has its own key pair, and the membership records the public keys, so that removing a
//! member revokes its access. They are recorded even while the cluster is open, so that a member
//! that is offline when the first user is added already knows them.
//!
//! Before its first request to an address, a node calls `hello` there to learn the receiver's key.
//! It then signs that key together with the address, and sends this *proof* with every request. A
//! removed node may still be called, for example because it is listed in `-join`, but the proof
//! that it receives is not valid at any other address or node. A proof does not protect against an
//! attacker who can read the traffic between two members, which needs TLS.
//!
//! A node accepts the keys of its last committed membership, its [`KeyRing`]. An uncommitted
//! removal must not count, because the removed node may be the next leader. Until the ring changes,
//! the node also accepts *guests*: keys that a voucher proves (see `key_ring`), and keys that the
//! node has found at a member's address (see `node::joining::admission`). A node that has no keys
//! for its cluster yet, such as one with an empty disk, refuses nobody.
//!
//! | file | contents |
//! |---|---|
//! | `pair` | signatures |
//! | `key_ring` | the accepted keys, and vouchers for newer ones |
//! | `file` | `member.key` |
//! | `shared` | the shared key of release 0.8.0, during an upgrade |

mod file;
mod key_ring;
mod pair;
mod shared;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::file::KeyFile;
use self::key_ring::LogPosition;
pub(crate) use self::key_ring::{KeyRing, Voucher, prune_vouchers};
pub use self::pair::PublicKey;
use self::pair::{KeyPair, has_signed};
use self::shared::SharedKey;
use crate::common::http::Request;
use crate::common::os;

/// The request header with the caller's public key and its proof, separated by a dot.
const PROOF_HEADER: &str = "x-quorlite-proof";

/// The request header with the shared key.
pub(crate) const SHARED_KEY_HEADER: &str = "x-quorlite-key";

/// The response header with which a node reports that it did not recognise the caller, and has
/// changed nothing. The caller may repeat the request after a new `hello`.
pub(crate) const UNKNOWN_HEADER: &str = "x-quorlite-unknown";

/// The path of the call `hello`, which anybody may make.
pub(crate) const HELLO_PATH: &str = "/node/hello";

/// Limit on the entries of each cache. A full cache is emptied.
const CACHED_MAX: usize = 1024;

/// The headers with which a request proves that a member has sent it.
pub(crate) type KeyHeaders = [Option<(&'static str, Arc<str>)>; 2];

/// Limit on the key and the address that a caller of `hello` can make this node remember.
const STATED_BYTES_MAX: usize = 600;

/// The request and the response of `hello`, in which a node describes itself. Nothing in it is
/// believed, except for valid vouchers.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Hello {
    pub(crate) key: PublicKey,
    /// The Raft id, or empty if the node has lost it.
    pub(crate) node: String,
    /// The advertised Raft address.
    address: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    vouchers: Vec<Voucher>,
}

/// What the headers of a request prove.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Proved {
    Member,
    /// The caller has a key that this node does not know, and has stated this Raft address.
    UnknownKey {
        key: PublicKey,
        address: String,
    },
    Nothing,
}

/// This node's key pair, and the keys that it accepts. Clones share them. The default has no key
/// pair and no file.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("NodeKeys")]
pub struct NodeKeys(Arc<SharedKeys>);

#[derive(Default)]
struct SharedKeys {
    directory: Option<PathBuf>,
    /// This node's advertised Raft address.
    address: String,
    /// Never locked during I/O, because every heartbeat reads it.
    state: Mutex<KeyState>,
    /// What the files hold.
    stored: Mutex<(Option<KeyFile>, SharedKey)>,
}

#[derive(Default)]
struct KeyState {
    pair: Option<KeyPair>,
    /// The pair that replaces `pair` once a cluster has recorded it; see [`NodeKeys::assign_to`].
    next: Option<KeyPair>,
    /// The Raft id that `pair` belongs to; empty if that is not known yet.
    node: String,
    ring: KeyRing,
    guests: BTreeSet<PublicKey>,
    shared: SharedKey,
    /// This node's proof for each address; `None` if the node there has release 0.8.0.
    proofs: BTreeMap<String, Option<Arc<str>>>,
    /// The callers' proofs whose signature has been verified.
    verified: BTreeMap<String, ()>,
    /// The Raft address that the owner of each key has stated in `hello`.
    stated: BTreeMap<PublicKey, String>,
}

impl KeyState {
    fn ring_of(&self, cluster: &str) -> Option<&KeyRing> {
        Some(&self.ring).filter(|ring| !cluster.is_empty() && ring.cluster == cluster)
    }

    fn headers(&self, proof: Option<Arc<str>>) -> KeyHeaders {
        let shared = self.shared.0.clone().map(|key| (SHARED_KEY_HEADER, key));
        [proof.map(|proof| (PROOF_HEADER, proof)), shared]
    }

    fn use_next_pair(&mut self) {
        if let Some(next) = self.next.take() {
            (self.pair, self.proofs) = (Some(next), BTreeMap::new());
        }
    }

    fn uses_shared_key(&self, cluster: &str) -> bool {
        self.ring_of(cluster).is_none_or(|ring| ring.is_upgrading)
    }
}

impl NodeKeys {
    /// Reads the keys from a data directory, or generates a pair that [`Self::store`] will write.
    pub(crate) fn open(directory: &Path, address: String) -> Self {
        let (file, shared) = (KeyFile::read(directory), SharedKey::read(directory));
        let pair = file.as_ref().and_then(|file| KeyPair::from_seed(&file.seed));
        let next = file.as_ref().and_then(|file| KeyPair::from_seed(file.next_seed.as_ref()?));
        let (node, ring) = file.clone().map_or_default(|file| (file.node, file.ring));
        let (pair, stored) = (pair.or_else(|| Some(KeyPair::generate())), (file, shared.clone()));
        let state = Mutex::new(KeyState { pair, next, node, ring, shared, ..KeyState::default() });
        let (directory, stored) = (Some(directory.to_owned()), Mutex::new(stored));
        Self(Arc::new(SharedKeys { directory, address, state, stored }))
    }

    fn state(&self) -> MutexGuard<'_, KeyState> {
        os::lock(&self.0.state)
    }

    /// Assigns the keys to the node with this Raft id, and returns the public key to record for it.
    ///
    /// Each data directory gets its own key, so that readmitting a removed node does not make old
    /// copies of its disk valid again. Under the same node id, the earlier key stays in use until
    /// the new one is recorded, which lets a member replace its data without a login.
    pub(crate) fn assign_to(&self, node: &str) -> Option<PublicKey> {
        let mut state = self.state();
        if state.pair.is_some() && !state.node.is_empty() && state.node != node {
            if id_of(&state.node) == id_of(node) {
                state.next = Some(KeyPair::generate());
            } else {
                *state = KeyState { pair: Some(KeyPair::generate()), ..KeyState::default() };
            }
        }
        node.clone_into(&mut state.node);
        Some(state.next.as_ref().or(state.pair.as_ref())?.public.clone())
    }

    /// Takes what the response to this node's join has about keys.
    pub(crate) fn record_admission(
        &self,
        cluster: &str,
        ring: Option<KeyRing>,
        shared: Option<&str>,
    ) {
        self.state().use_next_pair();
        ring.into_iter().for_each(|ring| self.set_ring(ring));
        shared.inspect(|key| self.replace_shared_key(cluster, key));
    }

    /// The cluster whose keys this node has.
    pub(crate) fn cluster(&self) -> Option<String> {
        let state = self.state();
        let of_ring = Some(&*state.ring.cluster).filter(|name| !name.is_empty());
        of_ring.or_else(|| state.shared.cluster()).map(str::to_owned)
    }

    pub(crate) fn ring(&self, cluster: &str) -> Option<KeyRing> {
        self.state().ring_of(cluster).cloned()
    }

    /// Accepts the keys of `ring` from now on, and no others.
    pub(crate) fn set_ring(&self, ring: KeyRing) {
        let mut state = self.state();
        if !ring.is_upgrading && state.shared.0.take().is_some() {
            log::info!("every member has its own key, so the shared key is no longer valid");
        }
        if state.next.as_ref().is_some_and(|next| ring.keys.contains(&next.public)) {
            state.use_next_pair();
        }
        (state.ring, state.guests) = (ring, BTreeSet::new());
        drop(state);
        self.store();
    }

    pub(crate) fn add_guest(&self, key: PublicKey) {
        self.state().guests.insert(key);
    }

    /// Signs that this node, as the leader, records `key` in the entry `at`.
    pub(crate) fn vouch(&self, cluster: &str, key: &str, at: LogPosition) -> Option<Voucher> {
        Some(Voucher::new(cluster, key, at, self.state().pair.as_ref()?))
    }

    /// The value of [`SHARED_KEY_HEADER`], during an upgrade.
    pub(crate) fn shared_key(&self) -> Option<Arc<str>> {
        self.state().shared.0.clone()
    }

    /// Takes the shared key from a node that has admitted this node to `cluster`.
    pub(crate) fn replace_shared_key(&self, cluster: &str, key: &str) {
        let mut state = self.state();
        if state.uses_shared_key(cluster) {
            state.shared.replace(cluster, key);
        }
        drop(state);
        self.store();
    }

    /// Whether this node can tell the members of `cluster` from strangers.
    pub(crate) fn can_refuse(&self, cluster: &str) -> bool {
        let state = self.state();
        !state.uses_shared_key(cluster) || state.shared.cluster() == Some(cluster)
    }

    /// Writes the files that are outdated. After a failure, such as a full disk, the keys stay in
    /// use and the next call tries again.
    pub(crate) fn store(&self) {
        let mut stored = os::lock(&self.0.stored);
        let state = self.state();
        let Some((directory, pair)) = self.0.directory.as_ref().zip(state.pair.as_ref()) else {
            return;
        };
        let (node, seed, ring) = (state.node.clone(), pair.seed.clone(), state.ring.clone());
        let next_seed = state.next.as_ref().map(|next| next.seed.clone());
        let (file, shared) = (KeyFile { node, seed, next_seed, ring }, state.shared.clone());
        drop(state);
        let mut write = || {
            if stored.0.as_ref() != Some(&file) {
                file.write(directory)?;
                stored.0 = Some(file.clone());
            }
            if stored.1 != shared {
                shared.write(directory)?;
                stored.1 = shared.clone();
            }
            std::io::Result::Ok(())
        };
        write().unwrap_or_else(|error| log::debug!("the keys are not stored yet: {error}"));
    }

    /// Returns the request of `hello`, or `None` if this node has no key pair.
    pub(super) fn hello(&self) -> Option<Hello> {
        let state = self.state();
        let (key, node) = (state.pair.as_ref()?.public.clone(), state.node.clone());
        Some(Hello {
            key,
            node,
            address: self.0.address.clone(),
            vouchers: state.ring.vouchers.clone(),
        })
    }

    pub(crate) fn answer_hello(&self, question: &Value) -> Value {
        let Hello { key, address, vouchers, .. } = Hello::deserialize(question).unwrap_or_default();
        let ring = self.state().ring.clone();
        let guests = ring.vouched_for(&vouchers);
        let mut state = self.state();
        if state.ring == ring {
            state.guests.extend(guests);
        }
        if key.len() + address.len() <= STATED_BYTES_MAX {
            cache(&mut state.stated, key, address);
        }
        drop(state);
        json!(Hello { vouchers: Vec::new(), ..self.hello().unwrap_or_default() })
    }

    pub(super) fn has_proof_for(&self, address: &str) -> bool {
        self.state().proofs.contains_key(address)
    }

    /// Returns the headers for a request to `address`, or `None` if `hello` must come first.
    pub(super) fn headers_for(&self, address: &str) -> Option<KeyHeaders> {
        let state = self.state();
        let proof = if state.pair.is_some() { state.proofs.get(address)?.clone() } else { None };
        Some(state.headers(proof))
    }

    /// Signs and remembers the proof for the node that has given `answer` at `address`, which has
    /// resolved to `socket`. Without an answer, that node needs no proof.
    pub(super) fn prove(
        &self,
        address: &str,
        socket: SocketAddr,
        answer: Option<&Hello>,
    ) -> KeyHeaders {
        let mut state = self.state();
        let proof = answer.zip(state.pair.as_ref()).map(|(answer, pair)| {
            // Both are addresses that this node has really called, whatever the answer says.
            let place = if answer.address == address { address } else { &socket_text(socket) };
            format!("{}.{}", pair.public, pair.sign(&proof_text(&answer.key, place))).into()
        });
        cache(&mut state.proofs, address.to_owned(), proof.clone());
        state.headers(proof)
    }

    /// Makes the next request to `address` begin with `hello`.
    pub(crate) fn forget_proof(&self, address: &str) {
        self.state().proofs.remove(address);
    }

    /// Checks the caller of a node that belongs to `cluster`, which is empty if there is none.
    pub(crate) fn check(&self, cluster: &str, request: &Request<'_>) -> Proved {
        let (proof, shared) = (request.header(PROOF_HEADER), request.header(SHARED_KEY_HEADER));
        self.check_headers(cluster, proof, shared, &|| request.client.local_address())
    }

    fn check_headers(
        &self,
        cluster: &str,
        proof: Option<&str>,
        shared: Option<&str>,
        local_address: &dyn Fn() -> Option<SocketAddr>,
    ) -> Proved {
        let mut state = self.state();
        if state.uses_shared_key(cluster) && state.shared.admits(cluster, shared) {
            return Proved::Member;
        }
        let Some((header, (key, signature))) = proof.zip(proof.and_then(|all| all.split_once('.')))
        else {
            return Proved::Nothing;
        };
        if !state.verified.contains_key(header) {
            let own = state.pair.as_ref().map_or_default(|pair| pair.public.clone());
            drop(state);
            let is_for = |place: &str| has_signed(key, &proof_text(&own, place), signature);
            if !is_for(&self.0.address)
                && !local_address().is_some_and(|at| is_for(&socket_text(at)))
            {
                return Proved::Nothing;
            }
            state = self.state();
            cache(&mut state.verified, header.to_owned(), ());
        }
        if state.ring_of(cluster).is_some_and(|ring| ring.keys.contains(key))
            || state.guests.contains(key)
        {
            return Proved::Member;
        }
        let stated = state.stated.remove_entry(key);
        stated.map_or(Proved::Nothing, |(key, address)| Proved::UnknownKey { key, address })
    }
}

/// Strips the incarnation (the random id of the data directory) from a Raft ID.
pub(crate) fn id_of(node: &str) -> &str {
    node.rsplit_once('/').map_or(node, |(id, _)| id)
}

fn proof_text(receiver: &str, address: &str) -> String {
    format!("Quorlite proof\n{receiver}\n{address}")
}

/// A listener for both IP versions sees an IPv4 address in its IPv6 form.
fn socket_text(socket: SocketAddr) -> String {
    SocketAddr::new(socket.ip().to_canonical(), socket.port()).to_string()
}

fn cache<V>(entries: &mut BTreeMap<String, V>, key: String, value: V) {
    if entries.len() >= CACHED_MAX {
        entries.clear();
    }
    entries.insert(key, value);
}
