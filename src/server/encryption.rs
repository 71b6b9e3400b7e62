//! Builds the TLS setup of both listeners and of outgoing connections.

use std::sync::Arc;

use super::error::{ServerError, sentence};
use crate::config::{Config, Tls};
use crate::otlp::Collector;
use crate::tls::{Caller, Demands, Doorkeeper, Trust};

/// This node's TLS acceptors and connector.
pub(super) struct Encryption {
    /// Accepts connections on the HTTP address.
    pub(super) api: Option<Arc<Doorkeeper>>,
    /// Accepts connections on the Raft address.
    pub(super) nodes: Option<Arc<Doorkeeper>>,
    /// Connects to other nodes.
    pub(super) caller: Option<Arc<Caller>>,
}

impl Encryption {
    pub(super) fn new(config: &Config) -> Result<Self, ServerError> {
        Ok(Self {
            api: doorkeeper(&config.http_tls, false)?,
            nodes: doorkeeper(&config.node_tls, true)?,
            caller: caller(&config.node_tls)?,
        })
    }

    /// Reads all certificates and keys again, changed or not.
    pub(super) fn look_again(&self) {
        if let Some(caller) = &self.caller {
            caller.reload();
        }
        for doorkeeper in [&self.api, &self.nodes].into_iter().flatten() {
            doorkeeper.reload();
        }
    }
}

/// Builds the connector. A node uses TLS to call others if its own Raft listener does.
fn caller(tls: &Tls) -> Result<Option<Arc<Caller>>, ServerError> {
    if tls.identity.is_none() {
        return Ok(None);
    }
    Caller::new(trust(tls)).map(|caller| Some(Arc::new(caller))).map_err(sentence)
}

/// Loads the files for calling the collector of metrics, if there is one.
pub(super) fn collector(config: &Config) -> Result<Option<Collector>, ServerError> {
    let Some(otlp) = &config.otlp else { return Ok(None) };
    let collector = Collector::new(&otlp.endpoint.to_string(), otlp.tls.as_ref().map(trust));
    collector.map(Some).map_err(|why| ServerError(format!("cannot push metrics: {why}")))
}

fn trust(tls: &Tls) -> Trust {
    Trust {
        trusts_any: tls.trusts_any_server,
        authorities: tls.authorities.clone(),
        identity: tls.identity.clone().map(|identity| (identity.certificate, identity.key)),
        server_name: tls.server_name.clone(),
    }
}

fn doorkeeper(tls: &Tls, warns: bool) -> Result<Option<Arc<Doorkeeper>>, ServerError> {
    let Some(identity) = tls.identity.clone() else { return Ok(None) };
    let demands = Demands {
        certificate: identity.certificate,
        key: identity.key,
        authorities: tls.authorities.clone(),
        verifies_callers: tls.verifies_clients,
        common_name: tls.client_common_name.clone(),
        warns,
    };
    Doorkeeper::new(demands).map(|keeper| Some(Arc::new(keeper))).map_err(sentence)
}
