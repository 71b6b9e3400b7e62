//! Gives a node its addresses and id where no flag names them: in the mode `lan`, where all share
//! one command line, and after `init` or `join`.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::ServerError;
use super::services::PollTask;
use super::setup::{self, SetupFolder};
use crate::config::{Address, Config, DiscoveryConfig, DiscoveryMode};
use crate::{discovery, os, outbound};

/// Interval between checks for an address and for signals.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// How long a warning may delay the start. The names that it is about are in a local file.
const RESOLVE_MAX: Duration = Duration::from_secs(1);

/// An address that no host has (RFC 5737), so the way to it is the default route.
const UNASSIGNED_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::new(203, 0, 113, 1), 9);

/// Replaces advertised wildcards by this machine's address. Waits until it has one, and returns
/// `None` if a signal ends the wait.
pub(super) fn resolve(
    config: &Config,
    signals: &mut Signals,
) -> Result<Option<Config>, ServerError> {
    warn_of_loopback(config);
    let setup = SetupFolder::of(&config.folder);
    let mut has_warned = false;
    let resolved = loop {
        let found = match lan_config(config) {
            Some(wanted) => discovery::lan_address(wanted, config)
                .map_err(|why| ServerError(why.to_string()))?
                .map(|ip| with_host(config, &ip.to_string())),
            None if setup.is_some() => resolve_now(config),
            None => Some(config.clone()),
        };
        if let Some(resolved) = found {
            break resolved;
        }
        if !std::mem::replace(&mut has_warned, true) {
            log::warn!("waiting until the network interface exists and has an IPv4 address");
        }
        if signals.pending().any(|signal| signal != SIGHUP) {
            return Ok(None);
        }
        std::thread::sleep(POLL_EVERY);
    };
    if let Some(Err(why)) = setup.map(|setup| setup.refresh(&resolved)) {
        log::warn!("the certificate and client.conf may name old addresses: {why}");
    }
    Ok(Some(resolved))
}

/// The configuration with the addresses of this moment, or `None` if the machine has none.
pub(super) fn resolve_now(config: &Config) -> Option<Config> {
    let raft = &config.raft_advertised;
    let host = if is_wildcard(raft) { own_address(config)?.to_string() } else { raft.host.clone() };
    Some(with_host(config, &host))
}

fn is_wildcard(address: &Address) -> bool {
    address.is_unspecified() || address.host.is_empty()
}

fn with_host(config: &Config, host: &str) -> Config {
    let mut resolved = config.clone();
    for address in [&mut resolved.raft_advertised, &mut resolved.http_advertised] {
        if is_wildcard(address) {
            host.clone_into(&mut address.host);
        }
    }
    resolved
}

/// The address on the way to the other members, or else to the world, or else the first one.
fn own_address(config: &Config) -> Option<IpAddr> {
    let all = if_addrs::get_if_addrs().ok()?;
    let usable = || all.iter().filter(|one| !one.is_loopback() && one.ip().is_ipv4());
    let members =
        config.cluster.join.iter().filter_map(|to| Some((to.host.parse().ok()?, to.port)));
    let routed = members.chain([UNASSIGNED_ADDRESS]).find_map(|to| {
        // Connecting a UDP socket sends nothing.
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        let from = socket.connect(to).and_then(|()| socket.local_addr()).ok()?.ip();
        usable().find(|one| one.ip() == from)
    });
    routed.or_else(|| usable().find(|one| one.is_oper_up())).map(if_addrs::Interface::ip)
}

/// Calls `restart` when the address that the node has chosen has given way to another.
pub(super) fn poll_task(
    given: &Config,
    resolved: &Config,
    restart: impl Fn() + Send + Sync + 'static,
) -> Option<PollTask> {
    if SetupFolder::of(&given.folder).is_none() || !is_wildcard(&given.raft_advertised) {
        return None;
    }
    let (chosen, given) = (resolved.raft_advertised.host.parse::<IpAddr>().ok()?, given.clone());
    Some(Box::new(move || {
        if if_addrs::get_if_addrs().is_ok_and(|all| all.iter().all(|one| one.ip() != chosen))
            && let Some(new) = own_address(&given)
        {
            log::warn!("this box has the address {new} in place of {chosen}: restarting");
            restart();
        }
    }))
}

/// Debian gives a machine's own name the address 127.0.1.1. Listening elsewhere instead would open
/// a node that has been private so far.
fn warn_of_loopback(config: &Config) {
    for (flag, address) in [("http", &config.http_address), ("raft", &config.raft_address)] {
        if !address.is_loopback()
            && !is_wildcard(address)
            && let Ok(found) = outbound::resolve(&address.to_string(), RESOLVE_MAX)
            && found.iter().all(|one| one.ip().is_loopback())
        {
            log::warn!(
                "no other machine can reach {address}: here that name is the loopback address {} \
                 (see /etc/hosts). Use -{flag}-addr 0.0.0.0:{} -{flag}-adv-addr {address}",
                found[0].ip(),
                address.port
            );
        }
    }
}

/// A random id. Small machines often share a host name, and DHCP reuses addresses.
pub(super) fn new_id(config: &Config) -> Option<String> {
    if lan_config(config).is_some() {
        Some(format!("node-{:.8}", os::random_name()))
    } else if SetupFolder::of(&config.folder).is_some() {
        Some(format!("{}-{:.6}", setup::host_name(), os::random_name()))
    } else {
        None
    }
}

fn lan_config(config: &Config) -> Option<&DiscoveryConfig> {
    config.cluster.discovery.as_ref().filter(|lan_config| lan_config.mode == DiscoveryMode::Lan)
}
