//! Loads the files that the configuration refers to, such as certificates, users and backup
//! targets, and builds the TLS setup of both listeners and of outgoing connections.
//!
//! This happens before the node starts, so that a mistake in a file fails early.
//! `Components::check` does the same without starting a node, to test whether a restart would
//! succeed.

use std::path::PathBuf;
use std::sync::Arc;

use super::error::{ServerError, failed_to, to_error};
use super::services::PollTask;
use super::setup::SetupDir;
use crate::common::auth::{Credentials, Users};
use crate::common::config::{Config, DiscoveryMode, Tls};
use crate::common::os::fs;
use crate::common::tls::{Caller, Demands, Doorkeeper, Trust};
use crate::integrations::cdc;
use crate::integrations::discovery::DiscoveryClient;
use crate::integrations::otlp::Collector;
use crate::node::{Capture, JoinAs};
use crate::recovery::cluster::{ReloadingBackups, StartingBackups};
use crate::replication::transport::NodeKeys;

/// The parts of a server that are built from its configuration files.
pub(super) struct Components {
    /// Accepts TLS on the HTTP address. A `Doorkeeper` is a TLS acceptor.
    pub(super) api_tls: Option<Arc<Doorkeeper>>,
    /// Accepts TLS on the Raft address.
    pub(super) node_tls: Option<Arc<Doorkeeper>>,
    /// The TLS client for calls to other nodes. It is set if this node's own Raft listener uses
    /// TLS.
    pub(super) caller: Option<Arc<Caller>>,
    /// The users from the file of `-auth`, if there is one.
    pub(super) users: Option<Arc<Users>>,
    /// The client of the discovery service.
    pub(super) discovery: Option<DiscoveryClient>,
    /// The keys by which the members recognise each other.
    pub(super) keys: NodeKeys,
    /// The credentials for joining a cluster.
    pub(super) join_as: Option<JoinAs>,
    /// The credentials for calling `/node/cdc`. A node that has them also requires credentials from
    /// its callers. Despite its name, `JoinAs` only produces an `Authorization` header.
    pub(super) cdc_as: Option<JoinAs>,
    /// The backup configuration as it was read at startup.
    pub(super) backups: StartingBackups,
    /// The scheduled backups while they run; `None` before the node has started and after they have
    /// ended.
    pub(super) running_backups: Option<ReloadingBackups>,
    /// Change data capture, until it is started.
    pub(super) cdc: Option<cdc::CdcConfig>,
    /// The receiver of metrics, until the push is started.
    pub(super) collector: Option<Collector>,
}

impl Components {
    pub(super) fn read(config: &Config) -> Result<Self, ServerError> {
        let backups = StartingBackups::read(config.auto_backup.as_deref(), &config.folder);
        let backups = backups.map_err(failed_to("start auto-backups"))?;
        let issued = SetupDir::find(&config.folder).map(|setup| setup.certificates());
        // The last argument: only the Raft address logs failed handshakes as warnings.
        let api_tls = acceptor(&config.http_tls, issued.unwrap_or_default(), false)?;
        let node_tls = acceptor(&config.node_tls, Vec::new(), true)?;
        let caller = if node_tls.is_some() {
            Some(Arc::new(Caller::new(trust(&config.node_tls)).map_err(to_error)?))
        } else {
            None
        };
        let users = config.users.file.as_deref().map(Users::load).transpose();
        let users = users.map_err(failed_to("get credential store"))?.map(Arc::new);
        let join_as = match config.users.join_as.clone().zip(config.users.join_password.clone()) {
            Some((name, file)) => Some(credentials_in_file(name, file)?),
            None => credentials("join", config.users.join_as.clone(), users.as_ref())?,
        };
        let cdc_as = credentials("run CDC", config.cdc_as.clone(), users.as_ref())?;
        let cdc = config.cdc.as_deref().map(cdc::CdcConfig::read).transpose();
        let cdc = cdc.map_err(failed_to("create CDC service"))?;
        let collector = collector(config)?;
        let discovery =
            config.cluster.discovery.as_ref().map(|wanted| DiscoveryClient::new(wanted, config));
        let discovery = discovery.transpose().map_err(failed_to("start discovery"))?;
        Ok(Self {
            api_tls,
            node_tls,
            caller,
            users,
            discovery,
            keys: NodeKeys::open(&config.folder, config.raft_advertised.to_string()),
            join_as,
            cdc_as,
            backups,
            running_backups: None,
            cdc,
            collector,
        })
    }

    /// Returns what the node must record for change data capture, if `-cdc-config` is set.
    pub(super) fn capture(&self) -> Option<&Capture> {
        self.cdc.as_ref().map(|cdc| &cdc.capture)
    }

    /// Returns a task that reloads the users file when it changes. Certificates need no polling,
    /// because each handshake checks for changed files.
    pub(super) fn poll_task(&self) -> Option<PollTask> {
        let users = self.users.clone()?;
        Some(Box::new(move || users.reload_if_changed()))
    }

    /// Reloads the users, certificates, keys and backup configuration.
    pub(super) fn reload_files(&self) {
        self.users.iter().for_each(|users| users.read_again());
        self.running_backups.iter().for_each(ReloadingBackups::read_again);
        self.caller.iter().for_each(|caller| caller.reload());
        self.api_tls.iter().chain(&self.node_tls).for_each(|acceptor| acceptor.reload());
    }

    /// Loads the files only to find the errors that a real start would report.
    pub(super) fn check(mut config: Config) -> Result<Self, ServerError> {
        // Skip LAN discovery, because creating its client would start to answer on the network.
        config.cluster.discovery.take_if(|wanted| wanted.mode == DiscoveryMode::Lan);
        let components = Self::read(&config)?;
        super::restore::check_command(&config).map(|()| components)
    }
}

/// Builds the credentials of the user `name`, and evaluates them once so that a mistake fails at
/// startup.
fn credentials(
    purpose: &'static str,
    name: Option<String>,
    users: Option<&Arc<Users>>,
) -> Result<Option<JoinAs>, ServerError> {
    let (Some(name), Some(users)) = (name, users) else { return Ok(None) };
    let users = Arc::clone(users);
    let header = move || {
        let password = users.plain_password(&name);
        let password =
            password.map_err(|error| format!("cannot {purpose} as {name:?}: {error}"))?;
        Ok(Credentials::header(&name, &password))
    };
    header().map_err(ServerError)?;
    Ok(Some(JoinAs(Arc::new(header))))
}

/// Like `credentials`, for a user whose password is the first line of `file`.
fn credentials_in_file(name: String, file: PathBuf) -> Result<JoinAs, ServerError> {
    let header = move || {
        let text = fs::read_to_string(&file)
            .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        let password = text.lines().next().filter(|line| !line.is_empty());
        let password = password.ok_or_else(|| format!("{} has no password", file.display()))?;
        Ok(Credentials::header(&name, password))
    };
    header().map_err(ServerError)?;
    Ok(JoinAs(Arc::new(header)))
}

/// Loads the files for calling the collector of metrics, if there is one.
fn collector(config: &Config) -> Result<Option<Collector>, ServerError> {
    let Some(otlp) = &config.otlp else { return Ok(None) };
    let collector = Collector::new(&otlp.endpoint.to_string(), otlp.tls.as_ref().map(trust));
    collector.map(Some).map_err(|error| ServerError(format!("cannot push metrics: {error}")))
}

fn trust(tls: &Tls) -> Trust {
    Trust {
        trusts_any: tls.trusts_any_server,
        authorities: tls.authorities.clone(),
        identity: tls.identity.clone().map(|identity| (identity.certificate, identity.key)),
        server_name: tls.server_name.clone(),
    }
}

/// Builds a listener's TLS acceptor; `None` if the listener has no certificate. `issued` lists the
/// certificate files that `init` or `join` has created. With `warns`, failed handshakes are logged
/// as warnings.
fn acceptor(
    tls: &Tls,
    issued: Vec<PathBuf>,
    warns: bool,
) -> Result<Option<Arc<Doorkeeper>>, ServerError> {
    let Some(identity) = tls.identity.clone() else { return Ok(None) };
    let demands = Demands {
        certificate: identity.certificate,
        key: identity.key,
        authorities: tls.authorities.clone(),
        verifies_callers: tls.verifies_clients,
        common_name: tls.client_common_name.clone(),
        warns,
    };
    Doorkeeper::new(demands, issued)
        .map(|local_catalogue| Some(Arc::new(local_catalogue)))
        .map_err(to_error)
}
