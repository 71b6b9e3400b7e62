//! Lists this host's IP addresses and looks up its routes, to find an address at which other hosts
//! can reach it. Nothing here sends a packet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::IfAddr;

/// The flags `IFA_F_TEMPORARY`, `IFA_F_DADFAILED` and `IFA_F_TENTATIVE` of an IPv6 address.
const NOT_STABLE: u32 = 0x01 | 0x08 | 0x40;

/// Addresses that are reserved for documentation (RFC 5737, RFC 3849). No host has them, so they
/// are reached through the default route.
const UNASSIGNED: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// An address that other machines may be able to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LocalAddress {
    pub(crate) ip: IpAddr,
    /// The index of its interface.
    pub(crate) interface: u32,
    prefix_bits: u32,
}

impl LocalAddress {
    /// Lists the stable, non-loopback addresses of the interfaces that are up: IPv4 first, and then
    /// in the order of their interfaces.
    pub(crate) fn all() -> Vec<Self> {
        let unstable = unstable_addresses();
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
        let usable = interfaces.filter(|interface| {
            interface.is_oper_up()
                && !interface.is_loopback()
                && !unstable.contains(&interface.ip())
        });
        let mut addresses = Vec::from_iter(usable.map(|interface| {
            let prefix_bits = u32::from(match &interface.addr {
                IfAddr::V4(address) => address.prefixlen,
                IfAddr::V6(address) => address.prefixlen,
            });
            Self { ip: interface.ip(), interface: interface.index.unwrap_or(0), prefix_bits }
        }));
        addresses.sort_by_cached_key(|address| (address.ip.is_ipv6(), address.interface));
        addresses
    }

    pub(crate) fn shares_subnet(&self, other: IpAddr) -> bool {
        let equal_bits = match (self.ip, other) {
            (IpAddr::V4(local), IpAddr::V4(other)) => {
                (local.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(local), IpAddr::V6(other)) => {
                (local.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        equal_bits >= self.prefix_bits
    }

    /// Whether packets sent from `source` show that this address works. For IPv6 the subnet is
    /// compared, because connections originate from a temporary address in the same subnet (RFC
    /// 8981).
    pub(crate) fn matches_source(&self, source: IpAddr) -> bool {
        self.ip == source || (source.is_ipv6() && self.shares_subnet(source))
    }
}

/// The source address of packets to `target`, or `None` if there is no route.
pub(crate) fn source_towards(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    // Any port will do, because connecting a UDP socket sends nothing.
    socket.connect(SocketAddr::new(target, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the one of `addresses` that is used to reach the first of `targets` with a route, or
/// else the one that a default route uses.
pub(crate) fn routed_address(addresses: &[LocalAddress], targets: &[IpAddr]) -> Option<IpAddr> {
    let mut sources = targets.iter().chain(&UNASSIGNED).filter_map(|to| source_towards(*to));
    sources.find_map(|source| {
        Some(addresses.iter().find(|address| address.matches_source(source))?.ip)
    })
}

fn unstable_addresses() -> Vec<IpAddr> {
    let table = super::fs::read_to_string("/proc/self/net/if_inet6").unwrap_or_default();
    let read = |line: &str| {
        let mut fields = line.split_whitespace();
        let ip = Ipv6Addr::from_bits(u128::from_str_radix(fields.next()?, 16).ok()?);
        (u32::from_str_radix(fields.nth(3)?, 16).ok()? & NOT_STABLE != 0).then_some(ip.into())
    };
    table.lines().filter_map(read).collect()
}

/// Whether `host` is an IP address that this machine does not have now.
pub(crate) fn is_absent(host: &str) -> bool {
    let bound = host.parse::<IpAddr>().map(|ip| UdpSocket::bind((ip, 0)));
    matches!(bound, Ok(Err(error)) if error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// Whether `host:port` is on this machine's loopback interface.
pub(crate) fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address
            .parse::<SocketAddr>()
            .is_ok_and(|address| address.ip().to_canonical().is_loopback())
}

/// Returns the key for per-address limits: an IPv4 address, or an IPv6 /64 (one subscriber).
pub(crate) fn address_group(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from(u128::from(address) >> 64 << 64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_group_is_ipv4_address_or_ipv6_network() {
        let group = |text: &str| address_group(text.parse().unwrap()).to_string();
        assert_eq!(group("10.1.2.3"), "10.1.2.3");
        assert_eq!(group("::ffff:10.1.2.3"), "10.1.2.3");
        assert_eq!(group("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
    }
}
