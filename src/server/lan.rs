//! Gives each node its own addresses and id in the mode `lan`, where all share one command line.

use std::time::Duration;

use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::ServerError;
use crate::config::{Config, DiscoveryConfig, DiscoveryMode};
use crate::{discovery, os};

/// Interval between checks for an address and for signals.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Replaces advertised wildcards by this machine's address. Waits until it has one, and returns
/// `None` if a signal ends the wait.
pub(super) fn settle(
    config: &Config,
    signals: &mut Signals,
) -> Result<Option<Config>, ServerError> {
    let mut settled = config.clone();
    let Some(wanted) = wanted(config) else { return Ok(Some(settled)) };
    let mut is_told = false;
    let ip = loop {
        if let Some(ip) =
            discovery::lan_address(wanted, config).map_err(|why| ServerError(why.to_string()))?
        {
            break ip;
        }
        if !std::mem::replace(&mut is_told, true) {
            log::warn!("waiting until the network interface exists and has an IPv4 address");
        }
        if signals.pending().any(|signal| signal != SIGHUP) {
            return Ok(None);
        }
        std::thread::sleep(LOOK_EVERY);
    };
    for address in [&mut settled.raft_advertised, &mut settled.http_advertised] {
        if address.is_unspecified() || address.host.is_empty() {
            address.host = ip.to_string();
        }
    }
    Ok(Some(settled))
}

/// A random id. Boards often share a host name, and DHCP gives an old address to a new board.
pub(super) fn new_id(config: &Config) -> Option<String> {
    wanted(config).map(|_| format!("node-{:.8}", os::random_name()))
}

fn wanted(config: &Config) -> Option<&DiscoveryConfig> {
    config.cluster.discovery.as_ref().filter(|wanted| wanted.mode == DiscoveryMode::Lan)
}
