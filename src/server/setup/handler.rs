//! Serves `/setup/*`: admits machines that have the join token, and stores the list of members.
//!
//! The token's secret is a register on a majority of the voters. A member reads a majority before
//! it admits a box, so a replaced token fails also on a member that was off at the time.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use subtle::ConstantTimeEq as _;

use super::token::{TokenSecret, digest};
use super::{
    ADMIN, AUTHORITY, AUTHORITY_KEY, FLAGS, FOUNDER, FOUNDING, MEMBERS, OWNER_PASSWORD, SECRET,
    SHARED, SetupError, SetupFolder,
};
use crate::api::Api;
use crate::config::Config;
use crate::http::{Handler, Method, Reply, Request};
use crate::node::{Handle, Member};
use crate::os;
use crate::server::peers::text;
use crate::server::pending::{PendingReasons, PendingSettings};
use crate::server::services::PollTask;
use crate::storage::durable;
use crate::util::hex;

pub(super) const AUTHORITY_PATH: &str = "/setup/ca";
pub(super) const JOIN_PATH: &str = "/setup/join";
pub(super) const TOKEN_PATH: &str = "/setup/token";
pub(super) const NEW_TOKEN_PATH: &str = "/setup/new-token";

/// A request holds one secret in hexadecimal digits.
const PROOF_BYTES_MAX: u64 = 64;

/// How long a member may take to store the secret. That includes a sync on a slow card.
const ASK_MAX: Duration = Duration::from_secs(3);

/// The texts of files by their names.
pub(super) type SetupFiles = BTreeMap<String, String>;

/// The answer to a box that has shown a secret.
#[derive(Serialize, Deserialize)]
pub(super) struct SetupGrant {
    /// The Raft and HTTP address of each member, beginning with the one that answers.
    pub(super) members: Vec<(String, String)>,
    pub(super) files: SetupFiles,
    /// For the box's own commands, the settings that are not in effect. Release 0.4.0 does not
    /// tell them.
    #[serde(default)]
    pub(super) pending: Option<PendingReasons>,
}

/// Wraps the API of a node that was set up, and passes all other requests on to it.
pub(in crate::server) struct SetupHandler {
    setup: SetupFolder,
    node: Handle,
    api: Arc<Api>,
    own: (String, String),
    /// The remembered flags of this start.
    flags: String,
    pending: Arc<PendingSettings>,
    /// Held while the file of the secret is compared and replaced.
    storing: Mutex<()>,
    /// Whether the client's file has got the owner's password since the start.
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
        let paths = [AUTHORITY_PATH, JOIN_PATH, TOKEN_PATH, NEW_TOKEN_PATH];
        let Some(path) = paths.into_iter().find(|path| *path == request.path) else {
            return self.api.answer(request);
        };
        let mut proof = String::new();
        // An unreadable body is a wrong secret.
        request.body.by_ref().take(PROOF_BYTES_MAX).read_to_string(&mut proof).ok();
        let answer = match path {
            AUTHORITY_PATH => self.setup.read(AUTHORITY).map(|pem| pem.trim_end().to_owned()),
            _ => self.grant(path, &hex::decode(&proof).unwrap_or_default()),
        };
        match answer {
            Ok(answer) if path == JOIN_PATH => {
                log::info!("{} has shown the token, and has got the keys", request.peer.ip());
                text(200, &answer)
            }
            Ok(answer) => text(200, &answer),
            Err(why @ SetupError::WrongSecret) => text(403, &why.to_string()),
            Err(why @ SetupError::OldFlags) => text(409, &why.to_string()),
            Err(why) => text(503, &why.to_string()),
        }
    }
}

impl SetupHandler {
    pub(in crate::server) fn of(
        config: &Config,
        node: Handle,
        api: &Arc<Api>,
        pending: &Arc<PendingSettings>,
    ) -> Option<Self> {
        let own = (config.raft_advertised.to_string(), config.http_advertised.to_string());
        let (setup, api) = (SetupFolder::of(&config.folder)?, Arc::clone(api));
        let flags = setup.read(FLAGS).unwrap_or_default();
        let pending = Arc::clone(pending);
        if let Ok(password) = setup.owner_password() {
            api.all_users.admit_owner(ADMIN, &password);
        }
        let (storing, has_owner_login) = Default::default();
        Some(Self { setup, node, api, own, flags, pending, storing, has_owner_login })
    }

    /// Waits for the cluster state, because an older leader would refuse the owner's password.
    pub(in crate::server) fn keep_client_working(&self) {
        let mut is_done = os::lock(&self.has_owner_login);
        if !*is_done && self.node.cluster_state().get().has_begun() {
            // On a full disk, the next poll tries again.
            *is_done = self.setup.use_owner_password().is_ok();
        }
    }

    /// Makes the settings of the first box the cluster's. A second call changes nothing.
    fn finish_founding(&self) {
        let marker = self.setup.0.join(FOUNDING);
        if marker.exists() && self.api.import_at_init() {
            // The next poll removes a file that stays.
            durable::remove(&marker).ok();
        }
        self.keep_client_working();
    }

    fn grant(&self, path: &str, proof: &[u8]) -> Result<String, SetupError> {
        let check = |right: &[u8]| {
            if bool::from(right.ct_eq(proof)) { Ok(()) } else { Err(SetupError::WrongSecret) }
        };
        let mut pending = PendingReasons::new();
        if path == JOIN_PATH {
            check(&self.sync_secret()?.bytes)?;
        } else {
            check(&digest(&self.setup.read(AUTHORITY_KEY)?))?;
            // The command has just changed them, and waits for the restart.
            if self.setup.read(FLAGS)? != self.flags {
                return Err(SetupError::OldFlags);
            }
            pending = self.pending.after_reload();
            pending.extend(self.node.setting_values().overridden());
            if self.flags.lines().any(|line| line == "-fk=false") && self.node.has_foreign_keys() {
                let why = "the cluster still enforces foreign keys, because -fk=false only leaves \
                           them as they are: run quorlite execute 'PRAGMA foreign_keys=OFF'";
                pending.insert("fk".to_owned(), why.to_owned());
            }
            let old = self.sync_secret()?;
            pending.extend(self.api.follow_founder().map(|why| (FOUNDER.to_owned(), why)));
            if path == NEW_TOKEN_PATH {
                self.store(Some(TokenSecret::after(Some(old))))?;
                self.sync_secret()?;
            }
        }
        self.finish_founding();
        let others = self.others().into_iter().map(|it| (it.raft_address, it.http_address));
        let files = SHARED.iter().map(|name| Ok(((*name).to_owned(), self.setup.read(name)?)));
        let mut files = files.collect::<Result<SetupFiles, SetupError>>()?;
        files.extend(self.setup.read(OWNER_PASSWORD).map(|it| (OWNER_PASSWORD.to_owned(), it)));
        let members = [self.own.clone()].into_iter().chain(others).collect();
        Ok(json!(SetupGrant { members, files, pending: Some(pending) }).to_string())
    }

    fn others(&self) -> Vec<Member> {
        let cluster = self.node.cluster();
        cluster.members.into_values().filter(|member| member.id != cluster.id).collect()
    }

    /// Gives this node's secret to all members, and takes a newer one. Needs a majority.
    fn sync_secret(&self) -> Result<TokenSecret, SetupError> {
        let (question, cluster) = (json!(self.store(None)?.text()), self.node.cluster());
        let ask = |member: &Member| {
            if member.id == cluster.id {
                return Some(());
            }
            let answer = self.api.ask_within(&member.raft_address, "token", &question, ASK_MAX);
            self.store(Some(TokenSecret::parse(answer.ok()?.as_str()?)?)).ok().map(drop)
        };
        let answered = std::thread::scope(|scope| {
            let start = |member| scope.spawn(move || ask(member).is_some() && member.is_voter);
            let asked: Vec<_> = cluster.members.values().map(start).collect();
            asked.into_iter().filter_map(|asked| asked.join().ok()).filter(|has| *has).count()
        });
        let voters = cluster.members.values().filter(|member| member.is_voter).count();
        if voters == 0 {
            return Err(SetupError::Alone);
        } else if answered <= voters / 2 {
            return Err(SetupError::NoMajority(answered, voters));
        }
        self.store(None)
    }

    /// Stores `offered` if it is newer, and returns the secret that counts.
    fn store(&self, offered: Option<TokenSecret>) -> Result<TokenSecret, SetupError> {
        let _storing = os::lock(&self.storing);
        let stored = self.setup.read(SECRET).ok().and_then(|text| TokenSecret::parse(&text));
        let newest = stored.max(offered);
        let newest = newest.ok_or_else(|| SetupError::Damaged(self.setup.0.join(SECRET)))?;
        self.setup.write(SECRET, &newest.text()).map(|()| newest)
    }

    /// Answers another member's [`Self::sync_secret`].
    pub(in crate::server) fn exchange(&self, question: &Value) -> Result<Value, SetupError> {
        Ok(json!(self.store(question.as_str().and_then(TokenSecret::parse))?.text()))
    }

    /// Follows the membership. The list stays when the node is alone, so that it never founds a
    /// second cluster. A new member gets the secret, which may have changed since its `join`.
    pub(in crate::server) fn poll_task(self: Arc<Self>) -> PollTask {
        let known = Mutex::new(String::new());
        self.finish_founding();
        Box::new(move || {
            self.finish_founding();
            self.api.follow_founder();
            let line =
                |member: Member| format!("{} {}\n", member.raft_address, member.http_address);
            let lines: String = self.others().into_iter().map(line).collect();
            let mut known = os::lock(&known);
            if !lines.is_empty()
                && *known != lines
                && self.setup.write(MEMBERS, &lines).is_ok()
                && self.node.cluster().leader.is_some()
                && self.sync_secret().is_ok()
            {
                *known = lines;
            }
        })
    }
}
