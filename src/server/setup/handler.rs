//! The running node's side of `quorlited init`, `join` and `rekey`: serves `POST /setup/*` on the
//! HTTP address, and keeps the stored list of members up to date.
//!
//! `/setup/ca` returns the CA certificate to anyone. Every other request body begins with a
//! *proof*. For `/setup/join`, that is the pass from the join token. For the other paths it is
//! the SHA-256 of the CA's key, which only someone with access to a member's setup files can know.

use std::cell::Cell;
use std::io::Read as _;
use std::sync::{Arc, Mutex, Once};

use serde::{Deserialize, Serialize};
use serde_json::json;
use subtle::ConstantTimeEq as _;

use super::key_steps::KeySteps;
use super::keys::{RETIRED, SetupFiles};
use super::locator::Locator;
use super::secret::SecretRegister;
use super::token::{TokenSecret, digest};
use super::{
    ADMIN, AUTHORITY, AUTHORITY_KEY, FLAGS, FOUNDER, FOUNDING, MEMBERS, OWNER_PASSWORD, SHARED,
    SetupDir, SetupError,
};
use crate::api::Api;
use crate::common::config::Config;
use crate::common::disk::durable;
use crate::common::http::{Handler, Method, Reply, Request};
use crate::common::os;
use crate::common::util::hex;
use crate::node::{Handle, Member};
use crate::recovery::cluster::InheritedAuthorities;
use crate::server::peers::{read_question, text};
use crate::server::pending::{PendingReasons, PendingSettings};
use crate::server::services::PollTask;

pub(super) const AUTHORITY_PATH: &str = "/setup/ca";
pub(super) const JOIN_PATH: &str = "/setup/join";
pub(super) const TOKEN_PATH: &str = "/setup/token";
pub(super) const NEW_TOKEN_PATH: &str = "/setup/new-token";
pub(super) const KEYS_PATH: &str = "/setup/keys";

/// The maximum length of the proof, in hex digits, at the start of a request body.
const PROOF_BYTES_MAX: u64 = 64;

/// The response to a caller with a valid proof: the cluster's keys and members.
#[derive(Serialize, Deserialize)]
pub(super) struct SetupGrant {
    /// The Raft and HTTP address of each member, beginning with the one that responds.
    pub(super) members: Vec<(String, String)>,
    /// All addresses of the members.
    #[serde(default)]
    pub(super) further: Vec<(String, String)>,
    pub(super) files: SetupFiles,
    /// The Raft ids of the members.
    #[serde(default)]
    pub(super) nodes: Option<Vec<String>>,
    /// The settings that are not in effect, for commands that run on the node's own host.
    #[serde(default)]
    pub(super) pending: Option<PendingReasons>,
}

/// Wraps the API of a node that `init` or `join` has set up. It handles `/setup/*` and passes all
/// other requests to the API.
pub(in crate::server) struct SetupHandler {
    setup: SetupDir,
    node: Handle,
    api: Arc<Api>,
    /// This node's advertised Raft and HTTP addresses.
    advertised: (String, String),
    pub(in crate::server) locator: Option<Arc<Locator>>,
    /// The contents of `setup/flags` at startup.
    flags: String,
    pending: Arc<PendingSettings>,
    pub(in crate::server) secret: SecretRegister,
    keys: KeySteps,
    /// Whether `client.conf` has been switched to the owner password since startup.
    has_owner_login: Mutex<bool>,
}

impl Handler for SetupHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        if request.path.starts_with("/users") {
            let reply = self.api.answer(request);
            self.keep_client_working();
            return reply;
        }
        if request.method != Method::Post {
            return self.api.answer(request);
        }
        let paths = [AUTHORITY_PATH, JOIN_PATH, TOKEN_PATH, NEW_TOKEN_PATH, KEYS_PATH];
        let Some(path) = paths.into_iter().find(|path| *path == request.path) else {
            return self.api.answer(request);
        };
        let mut proof = String::new();
        // An unreadable body is treated as a wrong proof.
        request.body.by_ref().take(PROOF_BYTES_MAX).read_to_string(&mut proof).ok();
        let proof = hex::decode(&proof).unwrap_or_default();
        let answer = match path {
            AUTHORITY_PATH => self.setup.read(AUTHORITY).map(|pem| pem.trim_end().to_owned()),
            KEYS_PATH => self.key_step(&proof, request),
            _ => self.grant(path, &proof),
        };
        match answer {
            Ok(answer) if path == JOIN_PATH => {
                log::info!("{} presented the join token and received the keys", request.peer.ip());
                text(200, &answer)
            }
            Ok(answer) => text(200, &answer),
            Err(error @ (SetupError::WrongSecret | SetupError::ExpiredToken)) => {
                text(403, &error.to_string())
            }
            Err(error @ SetupError::OldFlags) => text(409, &error.to_string()),
            Err(error @ SetupError::Removed) => text(410, &error.to_string()),
            Err(error) => text(503, &error.to_string()),
        }
    }
}

impl SetupHandler {
    /// Returns `None` unless `init` or `join` has set up the data directory.
    pub(in crate::server) fn new(
        config: &Config,
        node: Handle,
        api: &Arc<Api>,
        pending: &Arc<PendingSettings>,
        locator: Option<Arc<Locator>>,
    ) -> Option<Self> {
        let advertised = (config.raft_advertised.to_string(), config.http_advertised.to_string());
        let (setup, api) = (SetupDir::find(&config.folder)?, Arc::clone(api));
        let flags = setup.read(FLAGS).unwrap_or_default();
        let pending = Arc::clone(pending);
        if let Ok(password) = setup.owner_password() {
            api.all_users.admit_owner(ADMIN, &password);
        }
        if config.users.file == Some(setup.0.join(super::USERS)) {
            api.all_users.set_initial(&super::keys::FIRST_USERS);
        }
        let secret = SecretRegister::new(setup.clone(), Arc::clone(node.raft()), Arc::clone(&api));
        let keys = KeySteps::new(config, setup.clone(), node.clone(), Arc::clone(&api));
        let has_owner_login = Mutex::default();
        Some(Self {
            locator,
            setup,
            node,
            api,
            advertised,
            flags,
            pending,
            secret,
            keys,
            has_owner_login,
        })
    }

    /// Switches `client.conf` to the owner password, which still works after the admin's password
    /// is changed. This waits until the replicated cluster state is in use, because a leader of an
    /// older release would reject that password.
    pub(in crate::server) fn keep_client_working(&self) {
        let mut is_done = os::lock(&self.has_owner_login);
        if !*is_done && self.node.cluster_state().get().has_begun() {
            // On a full disk, the next poll tries again.
            *is_done = self.setup.use_owner_password().is_ok();
        }
    }

    /// After `init`, copies this host's backup targets and flags into the replicated cluster state.
    /// Later calls change nothing.
    fn finish_founding(&self) {
        let marker = self.setup.0.join(FOUNDING);
        if marker.exists() && self.api.founder.import_at_init() {
            // If this fails, the next poll removes the marker.
            durable::remove(&marker).ok();
        }
        self.keep_client_working();
    }

    /// Returns true once this node honours the authorities that a restore has brought back.
    fn inherit(&self) -> bool {
        InheritedAuthorities::from_state(&self.node.cluster_state().get())
            .is_some_and(|inherited| self.setup.inherit(inherited, &self.api.all_users).is_ok())
    }

    fn key_step(&self, proof: &[u8], request: &mut Request<'_>) -> Result<String, SetupError> {
        check(proof, &digest(&self.setup.read(AUTHORITY_KEY)?))?;
        let step = read_question(request).and_then(|step| serde_json::from_value(step).ok());
        Ok(json!(self.keys.answer(&step.ok_or(SetupError::OlderRelease)?)?).to_string())
    }

    /// Checks the proof, and returns a `SetupGrant` as JSON. For paths other than `JOIN_PATH`, it
    /// also reloads the backup configuration, and for `NEW_TOKEN_PATH` it replaces the token's
    /// secret.
    fn grant(&self, path: &str, proof: &[u8]) -> Result<String, SetupError> {
        let mut pending = PendingReasons::new();
        if path == JOIN_PATH {
            self.secret.sync()?.check(proof, &self.setup.read(AUTHORITY_KEY)?, os::wall_clock())?;
        } else {
            check(proof, &digest(&self.setup.read(AUTHORITY_KEY)?))?;
            // The command has just changed the flags, and must wait for this node to restart.
            if self.setup.read(FLAGS)? != self.flags {
                return Err(SetupError::OldFlags);
            }
            pending = self.pending.after_reload();
            pending.extend(self.node.cluster_state().setting_values().overridden());
            if self.flags.lines().any(|line| line == "-fk=false")
                && self.node.foreign_keys().are_enforced()
            {
                let reason = "the cluster still enforces foreign keys, because -fk=false only leaves \
                           them as they are: run quorlite settings set fk false";
                pending.insert("fk".to_owned(), reason.to_owned());
            }
            let old = self.secret.sync()?;
            pending.extend(self.api.founder.update().map(|reason| (FOUNDER.to_owned(), reason)));
            if path == NEW_TOKEN_PATH {
                self.secret.store(Some(TokenSecret::superseding(Some(old))))?;
                self.secret.sync()?;
            }
        }
        self.finish_founding();
        let others =
            self.others().into_iter().map(|member| (member.raft_address, member.http_address));
        let files = SHARED.iter().map(|name| Ok(((*name).to_owned(), self.setup.read(name)?)));
        let mut files = files.collect::<Result<SetupFiles, SetupError>>()?;
        for name in [OWNER_PASSWORD, RETIRED] {
            files.extend(self.setup.read(name).map(|text| (name.to_owned(), text)));
        }
        let nodes = Some(self.node.raft().raft_ids());
        let members = [self.advertised.clone()].into_iter().chain(others).collect();
        let further = self.locator.iter().flat_map(|locator| locator.all_addresses()).collect();
        Ok(json!(SetupGrant { members, further, files, nodes, pending: Some(pending) }).to_string())
    }

    fn others(&self) -> Vec<Member> {
        let cluster = self.node.raft().cluster();
        cluster.members.into_values().filter(|member| member.id != cluster.id).collect()
    }

    /// Returns a task that maintains the setup files, and stores the list of other members when it
    /// changes. The list is kept when the node is alone, so that it never founds a second cluster.
    /// After a change, the token's secret is also synchronised, because it may have been replaced
    /// since a new member ran `join`.
    pub(in crate::server) fn poll_task(self: Arc<Self>) -> PollTask {
        let known = Mutex::new(String::new());
        self.finish_founding();
        let (warned, has_inherited) = (Once::new(), Cell::new(self.inherit()));
        Box::new(move || {
            has_inherited.set(has_inherited.get() || self.inherit());
            if let Err(error) = self.setup.spare().update() {
                warned.call_once(|| {
                    log::warn!("the setup files have no spare copy: {error}");
                });
            }
            self.finish_founding();
            self.api.founder.update();
            let line =
                |member: Member| format!("{} {}\n", member.raft_address, member.http_address);
            let lines: String = self.others().into_iter().map(line).collect();
            let mut known = os::lock(&known);
            if !lines.is_empty()
                && *known != lines
                && self.setup.write(MEMBERS, &lines).is_ok()
                && self.node.raft().cluster().leader.is_some()
                && self.secret.sync().is_ok()
            {
                *known = lines;
            }
        })
    }
}

/// Compares a proof with the expected value in constant time.
fn check(proof: &[u8], expected: &[u8]) -> Result<(), SetupError> {
    if bool::from(expected.ct_eq(proof)) { Ok(()) } else { Err(SetupError::WrongSecret) }
}
