//! Loads the files that the configuration names before startup: certificates, users, backups.
//!
//! Builds the TLS setup of both listeners and of outgoing connections.

use std::sync::Arc;

use super::error::{ServerError, sentence};
use super::services::Watched;
use crate::auth::{Credentials, Users};
use crate::config::{Config, DiscoveryMode, Tls};
use crate::discovery::Service;
use crate::node::JoinAs;
use crate::otlp::Collector;
use crate::tls::{Caller, Demands, Doorkeeper, Trust};
use crate::{backup, cdc};

/// The loaded files.
pub(super) struct Parts {
    pub(super) encryption: Arc<Encryption>,
    /// `None` disables authentication.
    pub(super) users: Option<Arc<Users>>,
    /// The client of the discovery service.
    pub(super) discovery: Option<Service>,
    /// The credentials for joining a cluster.
    pub(super) join_as: Option<JoinAs>,
    /// Automatic backups, until they are started.
    pub(super) backups: Option<backup::Configured>,
    /// Change data capture, until it is started.
    pub(super) cdc: Option<cdc::Config>,
    /// The receiver of metrics, until the push is started.
    pub(super) collector: Option<Collector>,
}

impl Parts {
    pub(super) fn read(config: &Config) -> Result<Self, ServerError> {
        let backups = backups(config)?;
        let encryption = Arc::new(Encryption::new(config)?);
        let users = users(config)?;
        let join_as = join_as(config, users.as_ref())?;
        let cdc = config.cdc.as_deref().map(cdc::Config::read).transpose();
        let cdc = cdc.map_err(|why| ServerError(format!("failed to create CDC service: {why}")))?;
        let collector = collector(config)?;
        let discovery = discovery(config)?;
        Ok(Self { encryption, users, discovery, join_as, backups, cdc, collector })
    }

    /// Fails as a start would.
    pub(super) fn check(mut config: Config) -> Result<(), ServerError> {
        // That one would begin to answer on the network.
        config.cluster.discovery.take_if(|wanted| wanted.mode == DiscoveryMode::Lan);
        Self::read(&config)?;
        super::restore::check_command(&config)
    }

    /// The backup status. Available only until `backups` is taken to start them.
    pub(super) fn backup_board(&self) -> Option<backup::Board> {
        self.backups.as_ref().map(backup::Configured::board)
    }

    /// The files to reload while the server runs.
    pub(super) fn watched(&self) -> Vec<Watched> {
        let encryption = Arc::clone(&self.encryption);
        // No polling is needed: TLS handshakes check for changed files.
        let certificates = Watched {
            look: Box::new(|| {}),
            read_again: Box::new(move || encryption.look_again()),
        };
        self.users.iter().map(watched).chain([certificates]).collect()
    }
}

fn backups(config: &Config) -> Result<Option<backup::Configured>, ServerError> {
    let Some(file) = &config.auto_backup else { return Ok(None) };
    let read = backup::Configured::read(file, &config.folder);
    read.map(Some).map_err(|why| ServerError(format!("failed to start auto-backups: {why}")))
}

fn discovery(config: &Config) -> Result<Option<Service>, ServerError> {
    let service = config.cluster.discovery.as_ref().map(|wanted| Service::new(wanted, config));
    service.transpose().map_err(|why| ServerError(format!("failed to start discovery: {why}")))
}

fn users(config: &Config) -> Result<Option<Arc<Users>>, ServerError> {
    let Some(path) = &config.users.file else { return Ok(None) };
    let loaded = Users::load(path);
    let users =
        loaded.map_err(|why| ServerError(format!("failed to get credential store: {why}")))?;
    Ok(Some(Arc::new(users)))
}

/// Builds the `-join-as` credentials, and tries them once so that a mistake fails at startup.
fn join_as(config: &Config, users: Option<&Arc<Users>>) -> Result<Option<JoinAs>, ServerError> {
    let (Some(name), Some(users)) = (config.users.join_as.clone(), users) else { return Ok(None) };
    let users = Arc::clone(users);
    let header = move || {
        let password = users.plain_password(&name);
        let password = password.map_err(|why| format!("cannot join as {name:?}: {why}"))?;
        Ok(Credentials::header(&name, &password))
    };
    header().map_err(ServerError)?;
    Ok(Some(JoinAs(Arc::new(header))))
}

fn watched(users: &Arc<Users>) -> Watched {
    let (one, other) = (Arc::clone(users), Arc::clone(users));
    Watched {
        look: Box::new(move || one.reload_if_changed()),
        read_again: Box::new(move || other.read_again()),
    }
}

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
