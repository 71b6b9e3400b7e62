//! Clients for the discovery services (`-disco-mode`), through which a starting node finds the
//! other nodes.
//!
//! A service either lists the addresses of nodes, or offers a *register*: a single key with
//! compare-and-swap that the nodes share.
//!
//! | mode | module | provides |
//! |---|---|---|
//! | `dns`, `dns-srv` | `dns` | a [`List`] of addresses |
//! | `lan` | `lan` | a [`List`] of the nodes that know the cluster secret |
//! | `consul-kv`, `etcd-kv` | `consul`, `etcd`, `web` | a [`Register`] |
//!
//! The decision to create or join a cluster is made in `node::joining`, not here. Creating a client
//! does not contact the service, so a node can start while its service is down.

mod consul;
mod dns;
mod etcd;
mod lan;
mod web;

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::common::config::{Config, DiscoveryConfig, DiscoveryMode};
use crate::common::fields::{ConfigError, Fields, expand};
use crate::common::{os, text};
use crate::node::{Discovery, List, Register};

pub(crate) use lan::{Lan, LanLink};

/// Where the fields are, for error messages.
const CONFIG_LOCATION: &str = "in -disco-config";

/// The section `disco` of `/status`.
pub(crate) type DiscoveryStatus = Arc<Mutex<Value>>;

/// The client of the configured service.
pub(crate) struct DiscoveryClient {
    pub(crate) discovery: Discovery,
    pub(crate) status: DiscoveryStatus,
}

/// Why the node cannot start with this service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("-disco-config is neither a JSON object nor a readable file: {0}")]
    Unreadable(io::Error),
    #[error("-disco-config: {0}")]
    Syntax(ConfigError),
    #[error(transparent)]
    Token(#[from] web::KvRequestError),
    #[error("cannot list the network interfaces: {0}")]
    Interfaces(io::Error),
    #[error(transparent)]
    Multicast(#[from] lan::NoMulticast),
}

impl DiscoveryClient {
    pub(crate) fn new(settings: &DiscoveryConfig, config: &Config) -> Result<Self, DiscoveryError> {
        let mut read = read_fields(&settings.config)?;
        let (fields, key) = (&mut read, settings.key.as_str());
        let status = Arc::new(Mutex::new(json!({ "mode": settings.mode.name() })));
        let list = |client: Box<dyn List>| Discovery::List(WithStatus::new(client, &status));
        let register =
            |client: Box<dyn Register>| Discovery::Register(WithStatus::new(client, &status));
        let discovery = match settings.mode {
            DiscoveryMode::Dns => {
                let port = config.raft_address.port;
                list(Box::new(dns::DnsHosts::new(fields, port, &mut os::lock(&status))?))
            }
            DiscoveryMode::DnsSrv => {
                list(Box::new(dns::SrvRecords::new(fields, &mut os::lock(&status))?))
            }
            DiscoveryMode::Lan => list(Box::new(Lan::start(fields, key, config)?)),
            DiscoveryMode::Consul => {
                register(Box::new(consul::Consul::new(fields, key, &env_var)?))
            }
            DiscoveryMode::Etcd => register(Box::new(etcd::Etcd::new(fields, key)?)),
        };
        finish(read);
        Ok(Self { discovery, status })
    }
}

/// Returns this machine's address for the mode `lan`, or `None` while it has none.
pub(crate) fn lan_address(
    settings: &DiscoveryConfig,
    config: &Config,
) -> Result<Option<Ipv4Addr>, DiscoveryError> {
    lan::interface(&mut read_fields(&settings.config)?, config)
}

/// A client whose results appear in `/status`.
struct WithStatus<C> {
    client: C,
    status: DiscoveryStatus,
}

impl<C> WithStatus<C> {
    fn new(client: C, status: &DiscoveryStatus) -> Arc<Self> {
        Arc::new(Self { client, status: Arc::clone(status) })
    }

    /// Records the error, or the time of the last successful contact, in the status.
    fn record<T, E: serde::Serialize>(&self, result: Result<T, E>) -> Result<T, E> {
        let mut status = os::lock(&self.status);
        if let Err(error) = &result {
            status["last_error"] = json!(error);
        } else {
            let now = Timestamp::UNIX_EPOCH.checked_add(os::wall_clock()).unwrap_or_default();
            status["last_contact"] = json!(now.to_string());
            status.as_object_mut().expect("the status is an object").remove("last_error");
        }
        result
    }
}

impl List for WithStatus<Box<dyn List>> {
    fn addresses(&self) -> Result<Vec<String>, String> {
        let mut addresses = self.record(self.client.addresses())?;
        addresses.sort();
        addresses.dedup();
        os::lock(&self.status)["last_addresses"] = json!(addresses);
        Ok(addresses)
    }
}

impl Register for WithStatus<Box<dyn Register>> {
    fn name(&self) -> String {
        self.client.name()
    }

    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String> {
        self.record(
            self.client.read().map_err(|error| format!("cannot read {}: {error}", self.name())),
        )
    }

    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String> {
        let result = self.client.swap(revision, value);
        self.record(result.map_err(|error| format!("cannot write {}: {error}", self.name())))
    }
}

/// Reads `-disco-config`. Errors do not quote it, because it may hold a password.
fn read_fields(given: &str) -> Result<Fields, DiscoveryError> {
    let text = match given.trim() {
        "" => "{}".to_owned(),
        literal if literal.starts_with('{') => literal.to_owned(),
        _ => text::read(Path::new(given)).map_err(DiscoveryError::Unreadable)?,
    };
    let value = expand::parse(&text, &|name| std::env::var(name).ok());
    let value = value.map_err(DiscoveryError::Syntax)?;
    Ok(Fields::new(CONFIG_LOCATION, value)?)
}

/// Warns about unknown fields. They are not an error, because rqlite starts with them.
fn finish(fields: Fields) {
    fields.finish().unwrap_or_else(|error| log::warn!("{error} has no effect"));
}

fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
