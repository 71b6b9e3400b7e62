//! Reads the `-disco-*` flags, which configure how a node discovers the other nodes.

use super::arguments::FlagValues;

/// The default of `-bootstrap-expect` in the mode `lan`: the smallest cluster that survives the
/// loss of a node.
const LAN_NODES: i64 = 3;

/// How a node finds the others.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("DiscoveryConfig({mode:?}, ..)")]
pub struct DiscoveryConfig {
    /// The kind of service.
    pub mode: DiscoveryMode,
    /// The name of the cluster in the service.
    pub key: String,
    /// A JSON object, the path of a file that contains one, or empty. It may contain a password.
    pub config: String,
}

/// A kind of discovery service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscoveryMode {
    /// A key in Consul.
    Consul,
    /// A key in etcd.
    Etcd,
    /// The addresses of a name.
    Dns,
    /// SRV records.
    DnsSrv,
    /// Multicast DNS.
    Lan,
}

impl DiscoveryConfig {
    pub(super) fn new(values: &FlagValues) -> Option<Self> {
        let (key, config) = (values.text("disco-key"), values.text("disco-config"));
        let mode = DiscoveryMode::from_name(values.text("disco-mode"))?;
        Some(Self { mode, key: key.to_owned(), config: config.to_owned() })
    }
}

impl DiscoveryMode {
    fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Consul, Self::Etcd, Self::Dns, Self::DnsSrv, Self::Lan];
        all.into_iter().find(|mode| mode.name() == name)
    }

    /// The value of `-disco-mode`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Consul => "consul-kv",
            Self::Etcd => "etcd-kv",
            Self::Dns => "dns",
            Self::DnsSrv => "dns-srv",
            Self::Lan => "lan",
        }
    }
}

pub(super) fn is_lan(values: &FlagValues) -> bool {
    values.text("disco-mode") == DiscoveryMode::Lan.name()
}

pub(super) fn bootstrap_expect(values: &FlagValues) -> i64 {
    match values.int("bootstrap-expect") {
        0 if is_lan(values) && !values.switch("raft-non-voter") => LAN_NODES,
        given => given,
    }
}

/// Returns warnings about flags that the selected mode does not use.
pub(super) fn notices(values: &FlagValues) -> impl Iterator<Item = String> {
    values.changed().filter_map(|flag| match (flag.0, values.text("disco-mode")) {
        (name @ ("disco-key" | "disco-config"), "") => {
            Some(format!("-{name} has no effect without -disco-mode"))
        }
        ("disco-key", "dns" | "dns-srv") => Some("-disco-key has no effect with DNS".to_owned()),
        _ => None,
    })
}
