//! Chooses a node's advertised addresses and its id when no flag specifies them, and restarts the
//! node when the chosen address changes.
//!
//! This is needed in two cases: with the discovery mode `lan`, where all nodes share one command
//! line, and in a data directory that `quorlited init` or `join` has set up (see `server::setup`).

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::ServerError;
use super::error::to_error;
use super::services::PollTask;
use super::setup::{self, Locator, SetupDir};
use crate::common::config::{Config, DiscoveryConfig, DiscoveryMode};
use crate::common::findings::warn_until_restart;
use crate::common::os::network::LocalAddress;
use crate::common::{os, outbound};
use crate::integrations::discovery;
use crate::node::RaftStatus;

/// Interval between checks for an address and for signals.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// How long the name lookup for the loopback warning may delay startup. The names in question are
/// in `/etc/hosts`, so they resolve quickly.
const RESOLVE_MAX: Duration = Duration::from_secs(1);

/// Replaces advertised wildcard addresses by this host's address. Only a new node in the discovery
/// mode `lan` waits for the host to get an address. Returns `None` if a signal interrupts that
/// wait.
pub(super) fn resolve(
    config: &Config,
    signals: &mut Signals,
) -> Result<Option<Config>, ServerError> {
    warn_of_loopback(config);
    let setup = SetupDir::find(&config.folder);
    let mut has_warned = false;
    let resolved = loop {
        let candidate = match lan_config(config) {
            Some(wanted) => discovery::lan_address(wanted, config)
                .map_err(|error| ServerError(error.to_string()))?
                .or(config.folder.join("identity").exists().then_some(Ipv4Addr::LOCALHOST))
                .map(|ip| config.advertising(&ip.to_string())),
            None if let Some(setup) = &setup => Some(setup.address_book().advertising(config)),
            None => Some(config.clone()),
        };
        if let Some(resolved) = candidate {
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
    if let Some(Err(error)) = setup.map(|setup| setup.refresh(&resolved)) {
        log::warn!("the certificate and client.conf may name old addresses: {error}");
    }
    Ok(Some(resolved))
}

/// Whether a node that `init` or `join` has set up would advertise a different address if it
/// started now.
pub(super) fn has_moved(given: &Config, resolved: &Config) -> bool {
    let differs = |setup: SetupDir| {
        setup.address_book().advertising(given).raft_advertised != resolved.raft_advertised
    };
    lan_config(given).is_none() && SetupDir::find(&given.folder).is_some_and(differs)
}

/// Returns a task that calls `restart` when the address that the node has chosen is replaced by
/// another; `None` if there is nothing to watch.
pub(super) fn poll_task(
    given: &Config,
    resolved: &Config,
    locator: Option<Arc<Locator>>,
    raft: Arc<RaftStatus>,
    restart: impl Fn() + Send + 'static,
) -> Result<Option<PollTask>, ServerError> {
    let Some(wanted) = lan_config(given).cloned() else {
        return locator.map(|locator| locator.start(restart)).transpose().map_err(to_error);
    };
    let chosen = resolved.raft_advertised.host.parse::<Ipv4Addr>();
    let (Ok(chosen), true) = (chosen, given.raft_advertised.is_wildcard()) else { return Ok(None) };
    let given = given.clone();
    Ok(Some(Box::new(move || {
        let is_held = LocalAddress::all().iter().any(|local| local.ip == chosen);
        if (!is_held || raft.cluster().leader.is_none())
            && let Ok(Some(new)) = discovery::lan_address(&wanted, &given)
            && new != chosen
        {
            log::warn!("this machine's address is now {new} instead of {chosen}: restarting");
            restart();
        }
    })))
}

/// Warns if a listen address is a host name that resolves only to loopback, as Debian maps a
/// machine's own name to 127.0.1.1. The address is not corrected, because listening elsewhere would
/// expose a node that has been private so far.
fn warn_of_loopback(config: &Config) {
    for (flag, address) in [("http", &config.http_address), ("raft", &config.raft_address)] {
        if !address.is_loopback()
            && !address.is_wildcard()
            && let Ok(resolved) = outbound::resolve(&address.to_string(), RESOLVE_MAX)
            && resolved.iter().all(|socket| socket.ip().is_loopback())
        {
            let text = format!(
                "no other machine can reach {address}: here that name is the loopback address {} \
                 (see /etc/hosts)",
                resolved[0].ip()
            );
            let port = address.port;
            let fix = format!("use -{flag}-addr 0.0.0.0:{port} -{flag}-adv-addr {address}");
            warn_until_restart(&text, &fix);
        }
    }
}

/// Returns a random id for a new node, or `None` to use the default. The id is random because small
/// machines often share a host name, and DHCP reuses addresses.
pub(super) fn new_id(config: &Config) -> Option<String> {
    if lan_config(config).is_some() {
        Some(format!("node-{:.8}", os::random_name()))
    } else if SetupDir::find(&config.folder).is_some() {
        Some(format!("{}-{:.6}", setup::host_name(), os::random_name()))
    } else {
        None
    }
}

fn lan_config(config: &Config) -> Option<&DiscoveryConfig> {
    config.cluster.discovery.as_ref().filter(|lan_config| lan_config.mode == DiscoveryMode::Lan)
}
