//! Lists the nodes on one network segment by multicast DNS (RFC 6762), over IPv4.
//!
//! A node asks only while it looks for its cluster, and the thread `lan` only answers. A healthy
//! cluster therefore sends nothing. `message` keeps strangers out.

mod message;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, ToSocketAddrs as _, UdpSocket};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use self::message::{ADDRESS_BYTES_MAX, Key};
use super::{StartError, filled};
use crate::config::{Also, Config};
use crate::fields::{ConfigError, Fields};
use crate::node::List;
use crate::os;

const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 251), 5353);

/// Our messages are shorter. Longer ones belong to other programs.
const MESSAGE_BYTES_MAX: usize = 512;

/// How long answers to each question of a lookup are collected. There are two, because multicast
/// loses packets. RFC 6762, section 5.2, wants a second between questions, and a node pauses half
/// a second between lookups. Wi-Fi holds multicast back for a few beacons.
const LISTEN_FOR: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(500)];

/// Pause after an answer or a failure, so that replayed questions cannot cause a flood.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Lan {
    key: Key,
    interface: Ipv4Addr,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use multicast DNS on {0}: {1}")]
pub(crate) struct NoMulticast(Ipv4Addr, io::Error);

impl Lan {
    /// Starts the thread that answers. It owns nothing durable and ends with the process.
    pub(super) fn start(
        fields: &mut Fields,
        name: &str,
        config: &Config,
    ) -> Result<Self, StartError> {
        let secret = config
            .cluster
            .secret
            .as_ref()
            .ok_or_else(|| ConfigError::rule("lan requires -cluster-secret"))?;
        let interface = interface(fields, config)?.ok_or(StartError::NoIpv4)?;
        if interface.is_loopback() {
            log::warn!(
                "only nodes on this machine can find this node: use -raft-addr 0.0.0.0:4002"
            );
        }
        let address = config.raft_advertised.to_string();
        if address.len() > ADDRESS_BYTES_MAX {
            let rule = format!("{address} is longer than {ADDRESS_BYTES_MAX} bytes");
            return Err(ConfigError::rule(rule).into());
        }
        let mut keys = vec![Key::new(secret.bytes(), name)];
        if let Some(Also::Other(bytes)) = secret.also() {
            keys.push(Key::new(bytes, name));
        }
        open(interface)
            .and_then(|socket| os::spawn("lan", move || answer(&socket, &keys, &address)))
            .map_err(|error| NoMulticast(interface, error))?;
        Ok(Self { key: Key::new(secret.bytes(), name), interface })
    }

    fn ask(&self) -> io::Result<Vec<String>> {
        let socket = open(self.interface)?;
        let query = self.key.query();
        let (mut found, mut buffer) = (Vec::new(), [0; MESSAGE_BYTES_MAX]);
        for wait in LISTEN_FOR {
            socket.send_to(&query.packet, GROUP)?;
            let end = Instant::now() + wait;
            while let Some(left) = end.checked_duration_since(Instant::now()) {
                socket.set_read_timeout(Some(left.max(PAUSE)))?;
                match socket.recv(&mut buffer) {
                    Ok(length) => {
                        let address = self.key.address(&query, &buffer[..length]);
                        found.extend(address.filter(|address| !found.contains(address)));
                    }
                    Err(error)
                        if matches!(
                            error.kind(),
                            ErrorKind::WouldBlock | ErrorKind::Interrupted
                        ) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(found)
    }
}

impl List for Lan {
    fn addresses(&self) -> Result<Vec<String>, String> {
        let found = self.ask().map_err(|error| NoMulticast(self.interface, error).to_string())?;
        if found.is_empty() {
            return Err("this node does not even hear itself: allow UDP port 5353".to_owned());
        }
        Ok(found)
    }
}

fn answer(socket: &UdpSocket, keys: &[Key], address: &str) {
    let mut buffer = [0; MESSAGE_BYTES_MAX];
    loop {
        if let Ok(length) = socket.recv(&mut buffer) {
            let packet = keys.iter().find_map(|key| key.answer(&buffer[..length], address));
            let Some(packet) = packet else { continue };
            // The other node asks again if this fails.
            socket.send_to(&packet, GROUP).ok();
        }
        std::thread::sleep(PAUSE);
    }
}

fn open(interface: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.set_reuse_address(true)?;
    // A socket on the wildcard address would take unicast packets away from avahi.
    socket.bind(&GROUP.into())?;
    socket.join_multicast_v4(GROUP.ip(), &interface)?;
    socket.set_multicast_all_v4(false)?;
    socket.set_multicast_if_v4(&interface)?;
    // RFC 6762, section 11. Routers never forward this group.
    socket.set_multicast_ttl_v4(255)?;
    Ok(socket.into())
}

/// Picks the interface and returns its address: the named one, that of the Raft address, that of
/// the route, or the first that is up.
pub(super) fn interface(
    fields: &mut Fields,
    config: &Config,
) -> Result<Option<Ipv4Addr>, StartError> {
    let all = if_addrs::get_if_addrs().map_err(StartError::Interfaces)?;
    let first = |fits: &dyn Fn(&if_addrs::Interface) -> bool| {
        all.iter().filter(|one| fits(one)).find_map(|one| match one.ip() {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        })
    };
    if let Some(name) = filled(fields, "interface")? {
        return Ok(first(&|one| one.name == name));
    }
    if config.raft_address.is_loopback() {
        return Ok(Some(Ipv4Addr::LOCALHOST));
    }
    let given = [&config.raft_address, &config.raft_advertised].into_iter();
    let given = given.flat_map(|address| address.to_string().to_socket_addrs().unwrap_or_default());
    // Connecting a UDP socket sends nothing.
    let routed = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
        .and_then(|socket| socket.connect(GROUP).and_then(|()| socket.local_addr()));
    let is_lan = |one: &if_addrs::Interface| !one.is_loopback() && !one.is_p2p();
    let preferred =
        given.chain(routed).find_map(|to| first(&|one| is_lan(one) && one.ip() == to.ip()));
    Ok(preferred.or_else(|| first(&|one| is_lan(one) && one.is_oper_up())))
}
