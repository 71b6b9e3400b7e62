//! The discovery modes `dns` and `dns-srv`, which list the nodes by the address records of a name
//! or by SRV records.
//!
//! `getaddrinfo` does not return SRV records, so a minimal resolver here queries the name servers
//! in `/etc/resolv.conf` directly.
//!
//! With `dns`, `RQLITE_DISCO_DNS_HOSTS=a:4002,b:4002` replaces the lookup. Nodes first connect by
//! IP address, so certificates that contain only names need `-node-verify-server-name`.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use serde_json::{Value, json};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};

use super::{CONFIG_LOCATION, env_var};
use crate::common::config::Address;
use crate::common::fields::{ConfigError, Fields};
use crate::common::os;
use crate::node::List;

/// rqlite's default for the name and for the service.
const DEFAULT: &str = "rqlite";

/// The environment variable whose addresses are used instead of a lookup.
const OVERRIDE: &str = "RQLITE_DISCO_DNS_HOSTS";

const PORT: u16 = 53;

/// The timeout for one name server, as in the C library.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A datagram has 512 bytes at most (RFC 1035, 4.2.1), but some servers send more.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// The mode `dns`.
pub(super) enum DnsHosts {
    /// The name to look up, and the port for its addresses.
    Named(String, u16),
    /// The addresses from the environment variable `OVERRIDE`.
    Given(Vec<String>),
}

impl DnsHosts {
    pub(super) fn new(
        fields: &mut Fields,
        own_port: u16,
        status: &mut Value,
    ) -> Result<Self, ConfigError> {
        let name = fields.non_empty_text("name")?.unwrap_or_else(|| DEFAULT.to_owned());
        let port =
            fields.count("port")?.filter(|port| *port > 0).map_or(Ok(own_port), u16::try_from);
        let port =
            port.map_err(|_| ConfigError::wrong("port", CONFIG_LOCATION, "at most 65535"))?;
        status["name"] = json!(name);
        status["port"] = json!(port);
        let Some(list) = env_var(OVERRIDE) else { return Ok(Self::Named(name, port)) };
        let address = |text: &str| {
            let invalid = |error| format!("{OVERRIDE} holds the invalid address {text:?}: {error}");
            text.trim().parse::<Address>().map(|address| address.to_string()).map_err(invalid)
        };
        let addresses: Result<_, _> = list.split(',').map(address).collect();
        addresses.map(Self::Given).map_err(ConfigError::Rule)
    }
}

impl List for DnsHosts {
    fn addresses(&self) -> Result<Vec<String>, String> {
        match self {
            Self::Named(name, port) => {
                look_up(name, *port).map_err(|error| format!("cannot look up {name}: {error}"))
            }
            Self::Given(addresses) => Ok(addresses.clone()),
        }
    }
}

/// The mode `dns-srv`, with the name of its records.
pub(super) struct SrvRecords(String);

impl SrvRecords {
    pub(super) fn new(fields: &mut Fields, status: &mut Value) -> Result<Self, ConfigError> {
        let name = fields.non_empty_text("name")?.unwrap_or_else(|| DEFAULT.to_owned());
        let service = fields.non_empty_text("service")?.unwrap_or_else(|| DEFAULT.to_owned());
        status["name"] = json!(name);
        status["service"] = json!(service);
        Ok(Self(format!("_{service}._tcp.{name}")))
    }
}

impl List for SrvRecords {
    fn addresses(&self) -> Result<Vec<String>, String> {
        let targets = Resolver::from_system().services(&self.0);
        let targets = targets.map_err(|error| format!("cannot look up {}: {error}", self.0))?;
        // A target that does not resolve stays in the list, where it counts as a node that does not
        // respond.
        let addresses = targets.into_iter().flat_map(|(host, port)| {
            look_up(&host, port).unwrap_or_else(|_| vec![format!("{host}:{port}")])
        });
        Ok(addresses.collect())
    }
}

fn look_up(host: &str, port: u16) -> io::Result<Vec<String>> {
    Ok((host, port).to_socket_addrs()?.map(|address| address.to_string()).collect())
}

/// Hosts with their ports.
type SrvTargets = Vec<(String, u16)>;

pub(super) struct Resolver {
    servers: Vec<IpAddr>,
    /// The search domains.
    search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    dots_min: usize,
}

/// The last failure of a lookup.
#[derive(Debug, thiserror::Error)]
pub(super) enum SrvLookupError {
    #[error("it has no SRV records")]
    NoRecords,
    #[error("name server {0} does not answer")]
    Silent(IpAddr),
    #[error("name server {0}: {1}")]
    Failed(IpAddr, io::Error),
}

impl Resolver {
    /// Reads `/etc/resolv.conf`. This is done for each lookup, because DHCP may write the file
    /// after the node has started.
    fn from_system() -> Self {
        Self::parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
    }

    /// Skips invalid lines and unknown options, as the C library does.
    fn parse(text: &str) -> Self {
        let (config, _errors) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let mut servers: Vec<_> = config.nameservers.iter().map(IpAddr::from).collect();
        if servers.is_empty() {
            servers.push(Ipv4Addr::LOCALHOST.into());
        }
        let search = config.get_last_search_or_domain().cloned().collect();
        Self { servers, search, dots_min: config.ndots as usize }
    }

    pub(super) fn services(&self, name: &str) -> Result<SrvTargets, SrvLookupError> {
        let mut failure = SrvLookupError::NoRecords;
        for name in self.candidates(name) {
            for server in &self.servers {
                match query_srv(SocketAddr::new(*server, PORT), &name) {
                    Ok(targets) if targets.is_empty() => break,
                    Ok(targets) => return Ok(targets),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        failure = SrvLookupError::Silent(*server);
                    }
                    Err(error) => failure = SrvLookupError::Failed(*server, error),
                }
            }
        }
        Err(failure)
    }

    /// Returns the full names to try for `name`, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let domains = self.search.iter().filter(|domain| *domain != ".");
        let mut names: Vec<_> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let position = if name.matches('.').count() >= self.dots_min { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        names
    }
}

fn query_srv(server: SocketAddr, name: &str) -> io::Result<SrvTargets> {
    let mut id = [0; 2];
    os::fill_random(&mut id);
    let mut query = Packet::new_query(u16::from_be_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(io::Error::other)?;
    query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    let sent = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut bytes = by_udp(server, &sent)?;
    if header_buffer::has_flags(&bytes, PacketFlag::TRUNCATION).unwrap_or(false) {
        bytes = by_tcp(server, &sent)?;
    }
    let reply = Packet::parse(&bytes).ok().filter(|reply| reply.id() == query.id());
    let reply = reply.ok_or_else(|| io::Error::other("its response is invalid"))?;
    if !matches!(reply.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("it answers {:?}", reply.rcode())));
    }
    let targets = reply.answers.iter().filter_map(|record| match &record.rdata {
        // A target of "." means that the service is not available (RFC 2782).
        RData::SRV(srv) if !srv.target.get_labels().is_empty() => {
            Some((srv.target.to_string(), srv.port))
        }
        _ => None,
    });
    Ok(targets.collect())
}

fn by_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
    socket.send(query)?;
    let mut reply = vec![0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut reply)?;
    reply.truncate(length);
    Ok(reply)
}

fn by_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, QUERY_TIMEOUT)?;
    stream.set_read_timeout(Some(QUERY_TIMEOUT))?;
    let mut length = u16::try_from(query.len()).map_err(io::Error::other)?.to_be_bytes();
    stream.write_all(&[&length, query].concat())?;
    stream.read_exact(&mut length)?;
    let mut reply = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut reply)?;
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_order_follows_resolv_conf() {
        let text = "#nameserver ::2\nnameserver ::1\nsearch x y # z\noptions new-one ndots:2";
        let resolver = Resolver::parse(text);
        assert_eq!(resolver.servers, [Ipv6Addr::LOCALHOST]);
        assert_eq!(resolver.candidates("a.b"), ["a.b.x", "a.b.y", "a.b"]);
        assert_eq!(resolver.candidates("a.b.c"), ["a.b.c", "a.b.c.x", "a.b.c.y"]);
        assert_eq!(resolver.candidates("a."), ["a"]);
        assert_eq!(Resolver::parse("").servers, [Ipv4Addr::LOCALHOST]);
    }
}
