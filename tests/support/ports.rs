//! Ports on loopback that no other test uses, in this process or in another.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

/// The kernel and `scripts/cluster` choose their ports above this range.
const PORTS: Range<u16> = 10_000..20_000;

/// A process reserves this many ports at a time.
const BLOCK: u16 = 100;

/// Browsers refuse to connect to this port (Fetch Standard, "bad port").
const BAD_PORT: u16 = 10080;

/// The unused ports of the current block, and the reservations of all blocks of this process.
static RESERVED: Mutex<(Range<u16>, Vec<UnixDatagram>)> = Mutex::new((0..0, Vec::new()));

/// Returns a port that stays free until the caller uses it, and between restarts of its server.
pub(crate) fn free_port() -> u16 {
    let (unused, reservations) = &mut *quorlite::common::os::lock(&RESERVED);
    loop {
        if let Some(port) = unused.find(|port| *port != BAD_PORT && is_free(*port)) {
            return port;
        }
        let block = PORTS.step_by(BLOCK.into()).find_map(|first| Some((first, reserve(first)?)));
        let (first, reservation) = block.expect("a block of ports is free");
        reservations.push(reservation);
        *unused = first..first + BLOCK;
    }
}

/// Reserves the block of ports that begins at `first`, or returns `None` if it is taken. Only one
/// process can bind an abstract socket name, and the kernel frees the name when that process exits.
fn reserve(first: u16) -> Option<UnixDatagram> {
    let name = net::SocketAddr::from_abstract_name(format!("quorlite-test-ports-{first}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

/// Whether the port can be bound. The probe does not listen, because a child that another thread
/// forks would then keep the port occupied.
fn is_free(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket can be made");
    probe.set_reuse_address(true).expect("a socket option can be set");
    probe.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}
