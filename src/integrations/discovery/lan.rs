//! Discovers the nodes on this host's network segments by multicast DNS (RFC 6762).
//!
//! A node sends queries only while it is looking for its cluster, and the thread `lan` only answers
//! them, so a healthy cluster sends nothing. Only holders of the cluster secret can create or read
//! the messages.
//!
//! A *sealed* message is a random nonce followed by the output of ChaCha20-Poly1305. A query
//! requests the TXT record of `<challenge>._quorlite._tcp.local`, where the challenge is an empty
//! sealed message in hexadecimal. The record is the node's Raft address, padded to a fixed length,
//! sealed with that name as associated data, and encoded in base64.
//!
//! A node presents the secret to every address that it connects to. The address is therefore taken
//! from the sealed message and never from the packet's header, and an answer is valid only for the
//! query that it responds to.
//!
//! The secret must be random, because guesses can be tested against a captured packet.

use std::io;
use std::net::{
    IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, ToSocketAddrs as _,
    UdpSocket,
};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use simple_dns::rdata::{RData, TXT};
use simple_dns::{CLASS, Name, Packet, PacketFlag, ParsingOptions, Question, ResourceRecord, TYPE};
use socket2::{Domain, Socket, Type};

use super::DiscoveryError;
use crate::common::config::{Also, Config};
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::os;
use crate::common::util::hex;
use crate::node::List;

const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 251), 5353);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);

/// Interval between the answering thread's checks for new interfaces and addresses.
const LINKS_EVERY: Duration = Duration::from_secs(2);

/// The receive buffer's size. Our messages are shorter, so longer ones belong to other programs.
const MESSAGE_BYTES_MAX: usize = 512;

/// How long answers are collected after each query of a lookup. A lookup sends two queries, because
/// multicast loses packets. RFC 6762, section 5.2, requires a second between queries, and a node
/// pauses half a second between lookups. Wi-Fi delays multicast packets by a few beacon intervals.
const LISTEN_FOR: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(500)];

/// The pause after an answer or a failure, so that replayed queries cannot cause a flood.
const PAUSE: Duration = Duration::from_millis(10);

const SERVICE: &str = "._quorlite._tcp.local";

/// The length to which addresses are padded. Sealed and in base64, this fits the 255 bytes of a TXT
/// string.
const ADDRESS_BYTES_MAX: usize = 152;

/// The record's TTL. No name is queried twice, so caches should drop the record, but 0 would mean
/// that the record is withdrawn.
const LIFETIME_SECONDS: u32 = 1;

pub(crate) struct Lan {
    key: LanKey,
    links: LanLinks,
}

/// A function that lists the current links.
type LanLinks = Arc<dyn Fn() -> Vec<LanLink> + Send + Sync>;

/// One address of this host, on which it sends queries and answers them.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct LanLink {
    pub(crate) ip: IpAddr,
    /// The index of the interface, which only IPv6 needs.
    pub(crate) interface: u32,
    /// The Raft address that answers on this link contain.
    pub(crate) address: String,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use multicast DNS on {0}: {1}")]
pub(crate) struct NoMulticast(IpAddr, io::Error);

impl Lan {
    /// Starts the mode `lan`, which uses one IPv4 address.
    pub(super) fn start(
        fields: &mut Fields,
        name: &str,
        config: &Config,
    ) -> Result<Self, DiscoveryError> {
        let secret = config.cluster.secret.as_ref();
        let secret = secret.ok_or_else(|| ConfigError::rule("lan requires -cluster-secret"))?;
        let interface = interface(fields, config)?.unwrap_or(Ipv4Addr::LOCALHOST);
        if config.raft_address.is_loopback() {
            log::warn!(
                "only nodes on this machine can find this node: use -raft-addr 0.0.0.0:4002"
            );
        }
        let address = config.raft_advertised.to_string();
        let rule = format!("{address} is longer than {ADDRESS_BYTES_MAX} bytes");
        forbid(address.len() > ADDRESS_BYTES_MAX, &rule)?;
        let mut secrets = vec![secret.bytes()];
        if let Some(Also::Other(bytes)) = secret.also() {
            secrets.push(bytes);
        }
        let link = LanLink { ip: interface.into(), interface: 0, address };
        link.open()
            .and_then(|_| Self::start_on(Arc::new(move || vec![link.clone()]), &secrets, name))
            .map_err(|error| NoMulticast(interface.into(), error).into())
    }

    /// Starts the thread that answers queries. The thread owns nothing durable and ends with the
    /// process. Our own queries use the first of `secrets`, and answers accept any of them.
    pub(crate) fn start_on(links: LanLinks, secrets: &[&[u8]], name: &str) -> io::Result<Self> {
        let keys: Vec<_> = secrets.iter().map(|secret| LanKey::new(secret, name)).collect();
        let lan = Self { key: LanKey::new(secrets[0], name), links: Arc::clone(&links) };
        os::spawn("lan", move || answer_queries(&links, &keys)).map(|_| lan)
    }
}

impl List for Lan {
    fn addresses(&self) -> Result<Vec<String>, String> {
        let (query, mut addresses, mut sockets) = (self.key.query(), Vec::new(), Vec::new());
        let mut failure = None;
        for wait in LISTEN_FOR {
            failure = open_all(&self.links, &mut sockets);
            for (link, socket) in &sockets {
                let sent = socket.send_to(&query.packet, link.group());
                failure = failure.or(sent.err().map(|error| NoMulticast(link.ip, error)));
            }
            receive(&sockets, wait, &mut |_, packet| {
                let address = self.key.address(&query, packet);
                addresses.extend(address.filter(|address| !addresses.contains(address)));
            });
        }
        match failure {
            _ if !addresses.is_empty() => Ok(addresses),
            Some(error) => Err(error.to_string()),
            None => {
                Err("this node does not receive its own multicast packets: allow UDP port 5353"
                    .to_owned())
            }
        }
    }
}

type OpenLink = (LanLink, UdpSocket);

fn answer_queries(links: &LanLinks, keys: &[LanKey]) {
    let mut sockets = Vec::new();
    loop {
        // A link that fails to open is retried in the next round.
        open_all(links, &mut sockets);
        receive(&sockets, LINKS_EVERY, &mut |(link, socket), packet| {
            if let Some(packet) = keys.iter().find_map(|key| key.answer(packet, &link.address)) {
                // A failure is ignored, because the other node repeats its query.
                socket.send_to(&packet, link.group()).ok();
                std::thread::sleep(PAUSE);
            }
        });
    }
}

/// Opens and closes sockets so that `sockets` matches the current links. Returns the last failure.
fn open_all(links: &LanLinks, sockets: &mut Vec<OpenLink>) -> Option<NoMulticast> {
    let (mut wanted, mut failure) = (links(), None);
    sockets.retain(|(link, _)| wanted.contains(link));
    wanted.retain(|link| sockets.iter().all(|(open, _)| open != link));
    for link in wanted {
        match link.open() {
            Ok(socket) => sockets.push((link, socket)),
            Err(error) => failure = Some(NoMulticast(link.ip, error)),
        }
    }
    failure
}

/// Calls `handle` for every packet that arrives within `time`.
fn receive(sockets: &[OpenLink], time: Duration, handle: &mut dyn FnMut(&OpenLink, &[u8])) {
    let (end, mut buffer) = (Instant::now() + time, [0; MESSAGE_BYTES_MAX]);
    let mut polled: Vec<_> =
        sockets.iter().map(|link| PollFd::new(&link.1, PollFlags::IN)).collect();
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        if poll(&mut polled, Some(&Timespec::try_from(left).expect("it is seconds"))).is_err() {
            std::thread::sleep(PAUSE);
        }
        for open in sockets {
            if let Ok(length) = open.1.recv(&mut buffer) {
                handle(open, &buffer[..length]);
            }
        }
    }
}

impl LanLink {
    fn group(&self) -> SocketAddr {
        match self.ip {
            IpAddr::V4(_) => GROUP.into(),
            IpAddr::V6(_) => SocketAddrV6::new(GROUP_V6, GROUP.port(), 0, self.interface).into(),
        }
    }

    fn open(&self) -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::for_address(self.group()), Type::DGRAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        // A socket on the wildcard address would take unicast packets away from avahi.
        socket.bind(&self.group().into())?;
        // RFC 6762, section 11, requires a hop limit of 255. Routers never forward these groups.
        if let IpAddr::V4(ip) = self.ip {
            socket.join_multicast_v4(GROUP.ip(), &ip)?;
            socket.set_multicast_all_v4(false)?;
            socket.set_multicast_if_v4(&ip)?;
            socket.set_multicast_ttl_v4(255)?;
        } else {
            // The scope id of the group address has already bound the socket to the interface.
            socket.join_multicast_v6(&GROUP_V6, self.interface)?;
            socket.set_multicast_hops_v6(255)?;
        }
        Ok(socket.into())
    }
}

/// Chooses the network interface and returns its IPv4 address. In order of preference, this is the
/// configured interface, the one with the Raft address, the one that multicast is routed through,
/// or the first that is up.
pub(super) fn interface(
    fields: &mut Fields,
    config: &Config,
) -> Result<Option<Ipv4Addr>, DiscoveryError> {
    let interfaces = if_addrs::get_if_addrs().map_err(DiscoveryError::Interfaces)?;
    let first = |fits: &dyn Fn(&if_addrs::Interface) -> bool| {
        interfaces.iter().filter(|iface| fits(iface)).find_map(|iface| match iface.ip() {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        })
    };
    if let Some(name) = fields.non_empty_text("interface")? {
        return Ok(first(&|iface| iface.name == name));
    }
    if config.raft_address.is_loopback() {
        return Ok(Some(Ipv4Addr::LOCALHOST));
    }
    let given = [&config.raft_address, &config.raft_advertised].into_iter();
    let given = given.flat_map(|address| address.to_string().to_socket_addrs().unwrap_or_default());
    // Connecting a UDP socket sends nothing.
    let routed = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
        .and_then(|socket| socket.connect(GROUP).and_then(|()| socket.local_addr()));
    let is_lan = |iface: &if_addrs::Interface| !iface.is_loopback() && !iface.is_p2p();
    let preferred =
        given.chain(routed).find_map(|to| first(&|iface| is_lan(iface) && iface.ip() == to.ip()));
    Ok(preferred.or_else(|| first(&|iface| is_lan(iface) && iface.is_oper_up())))
}

/// Unlike unicast DNS, multicast DNS allows several questions in a query and flags in the class.
fn parse_mdns(packet: &[u8]) -> Option<Packet<'_>> {
    Packet::parse_with(packet, ParsingOptions::new().mdns(true)).ok()
}

struct LanKey(LessSafeKey);

struct LanQuery {
    name: String,
    packet: Vec<u8>,
}

impl LanKey {
    /// Derives the key from the secret. The hash of the secret that nodes send to each other does
    /// not reveal this key.
    fn new(secret: &[u8], cluster_name: &str) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"quorlite lan 1").extract(secret);
        let context = [cluster_name.as_bytes()];
        let key = extracted.expand(&context, &CHACHA20_POLY1305).expect("a key is short");
        Self(LessSafeKey::new(key.into()))
    }

    fn query(&self) -> LanQuery {
        let challenge = self.seal(SERVICE, Vec::new());
        let name = hex::encode(&challenge) + SERVICE;
        let mut packet = Packet::new_query(0);
        let qname = Name::new_unchecked(&name);
        packet.questions.push(Question::new(qname, TYPE::TXT.into(), CLASS::IN.into(), false));
        let packet = packet.build_bytes_vec().expect("a Vec takes everything");
        LanQuery { name, packet }
    }

    /// Returns the answer packet if `packet` is a query that was created with this key.
    fn answer(&self, packet: &[u8], address: &str) -> Option<Vec<u8>> {
        let qname = parse_mdns(packet)?.questions.pop()?.qname;
        let digits = str::from_utf8(qname.as_bytes().next()?).ok()?;
        self.open(SERVICE, hex::decode(digits)?)?;
        let name = format!("{digits}{SERVICE}");
        let sealed = self.seal(&name, format!("{address:ADDRESS_BYTES_MAX$}").into_bytes());
        let sealed = STANDARD.encode(sealed);
        let text = RData::TXT(TXT::new().with_string(&sealed).ok()?);
        let mut reply = Packet::new_reply(0);
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        let name = Name::new_unchecked(&name);
        reply.answers.push(ResourceRecord::new(name, CLASS::IN, LIFETIME_SECONDS, text));
        reply.build_bytes_vec().ok()
    }

    /// Returns the Raft address in `packet` if it is an answer to exactly this query.
    fn address(&self, query: &LanQuery, packet: &[u8]) -> Option<String> {
        let RData::TXT(text) = parse_mdns(packet)?.answers.pop()?.rdata else {
            return None;
        };
        let sealed = STANDARD.decode(String::try_from(text).ok()?).ok()?;
        String::from_utf8(self.open(&query.name, sealed)?.trim_ascii_end().to_vec()).ok()
    }

    fn seal(&self, context: &str, mut text: Vec<u8>) -> Vec<u8> {
        let mut random = [0; NONCE_LEN];
        os::fill_random(&mut random);
        let nonce = Nonce::assume_unique_for_key(random);
        self.0.seal_in_place_append_tag(nonce, Aad::from(context), &mut text).expect("it is short");
        [&random, text.as_slice()].concat()
    }

    /// Decrypts a sealed message. Returns `None` unless it was sealed with this key and `context`.
    fn open(&self, context: &str, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (nonce, text) = sealed.split_first_chunk_mut()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.0.open_in_place(nonce, Aad::from(context), text).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fresh_answer_with_the_same_secret_counts() {
        let key = LanKey::new(b"secret", "a");
        let query = key.query();
        let answer = key.answer(&query.packet, "board:4002").unwrap();
        assert_eq!(key.address(&query, &answer).as_deref(), Some("board:4002"));
        assert_eq!(key.address(&key.query(), &answer), None, "a replay");
        assert_eq!(key.answer(&answer, "b:1"), None, "an answer is no question");
        let longest = key.answer(&query.packet, &"x".repeat(ADDRESS_BYTES_MAX)).unwrap();
        assert_eq!(longest.len(), answer.len(), "the length tells nothing");
        for stranger in [LanKey::new(b"other", "a"), LanKey::new(b"secret", "b")] {
            assert_eq!(key.answer(&stranger.query().packet, "board:4002"), None);
            assert_eq!(stranger.address(&query, &answer), None);
        }
    }

    #[test]
    fn a_query_may_have_several_questions() {
        let key = LanKey::new(b"secret", "a");
        let (other, query) = (key.query(), key.query());
        let mut merged = parse_mdns(&other.packet).unwrap();
        merged.questions.extend(parse_mdns(&query.packet).unwrap().questions);
        let answer = key.answer(&merged.build_bytes_vec().unwrap(), "b:1").unwrap();
        assert_eq!(key.address(&query, &answer).as_deref(), Some("b:1"));
    }

    #[test]
    fn no_altered_packet_gives_another_address() {
        let key = LanKey::new(b"secret", "a");
        let query = key.query();
        for packet in [query.packet.clone(), key.answer(&query.packet, "b:1").unwrap()] {
            for (at, bit) in (0..packet.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let mut altered = packet.clone();
                altered[at] ^= 1 << bit;
                for bytes in [&altered, &altered[..at]] {
                    drop(key.answer(bytes, "b:1"));
                    assert!(key.address(&query, bytes).is_none_or(|address| address == "b:1"));
                }
            }
        }
    }
}
