//! Lists the nodes by the address records of a name, or by SRV records.

use std::io;
use std::net::ToSocketAddrs as _;

use serde_json::{Value, json};

use super::resolver::Resolver;
use super::{PLACE, filled, variable};
use crate::config::Address;
use crate::fields::{ConfigError, Fields};
use crate::node::List;

/// rqlite's default for the name and for the service.
const DEFAULT: &str = "rqlite";

/// The variable whose addresses replace the lookup.
const OVERRIDE: &str = "RQLITE_DISCO_DNS_HOSTS";

/// The mode `dns`.
pub(super) enum Hosts {
    Named(String, u16),
    Given(Vec<String>),
}

impl Hosts {
    pub(super) fn new(
        fields: &mut Fields,
        own_port: u16,
        status: &mut Value,
    ) -> Result<Self, ConfigError> {
        let name = filled(fields, "name")?.unwrap_or_else(|| DEFAULT.to_owned());
        let port =
            fields.count("port")?.filter(|port| *port > 0).map_or(Ok(own_port), u16::try_from);
        let port = port.map_err(|_| ConfigError::wrong("port", PLACE, "at most 65535"))?;
        status["name"] = json!(name);
        status["port"] = json!(port);
        let Some(list) = variable(OVERRIDE) else { return Ok(Self::Named(name, port)) };
        let addresses = list.split(',').map(|text| match text.trim().parse::<Address>() {
            Ok(address) => Ok(address.to_string()),
            Err(why) => Err(ConfigError::rule(format!(
                "{OVERRIDE} holds the invalid address {text:?}: {why}"
            ))),
        });
        addresses.collect::<Result<_, _>>().map(Self::Given)
    }
}

impl List for Hosts {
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
pub(super) struct Services(String);

impl Services {
    pub(super) fn new(fields: &mut Fields, status: &mut Value) -> Result<Self, ConfigError> {
        let name = filled(fields, "name")?.unwrap_or_else(|| DEFAULT.to_owned());
        let service = filled(fields, "service")?.unwrap_or_else(|| DEFAULT.to_owned());
        status["name"] = json!(name);
        status["service"] = json!(service);
        Ok(Self(format!("_{service}._tcp.{name}")))
    }
}

impl List for Services {
    fn addresses(&self) -> Result<Vec<String>, String> {
        let targets = Resolver::of_system().services(&self.0);
        let targets = targets.map_err(|why| format!("cannot look up {}: {why}", self.0))?;
        // A target without an address stays in the list, where it counts as a silent node.
        let addresses = targets.into_iter().flat_map(|(host, port)| {
            look_up(&host, port).unwrap_or_else(|_| vec![format!("{host}:{port}")])
        });
        Ok(addresses.collect())
    }
}

fn look_up(host: &str, port: u16) -> io::Result<Vec<String>> {
    Ok((host, port).to_socket_addrs()?.map(|address| address.to_string()).collect())
}
