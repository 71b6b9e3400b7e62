//! Loads the files that the configuration names before startup: certificates, users, backups.

use std::sync::Arc;

use super::encryption::{self, Encryption};
use super::error::ServerError;
use super::files::Watched;
use crate::auth::{Credentials, Users};
use crate::backup;
use crate::cdc;
use crate::config::{Config, DiscoveryMode};
use crate::discovery::Service;
use crate::node::JoinAs;
use crate::otlp::Collector;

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
        let collector = encryption::collector(config)?;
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
