//! Replicates the secret of the join token, with which a new host is admitted to the cluster.
//!
//! The secret is a quorum register outside the Raft log: each member stores it in a file, and the
//! value with the highest generation wins. A member synchronises with a majority of the voters
//! before it admits a host, so a replaced token fails even on a member that was off during the
//! replacement.
//!
//! A new secret passes only between nodes that list the same members. It therefore cannot reach a
//! removed host, not even through a member that has missed the removal.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::token::TokenSecret;
use super::{SECRET, SetupDir, SetupError};
use crate::api::Api;
use crate::common::os;
use crate::node::{Member, RaftStatus};

/// How long a member may take to store the secret, including a sync on a slow SD card.
const ASK_MAX: Duration = Duration::from_secs(3);

/// The body of a call to `/node/secret`. Nodes are identified by their Raft ids.
#[derive(Serialize, Deserialize)]
struct SecretOffer {
    node: String,
    members: Vec<String>,
    secret: String,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
enum SecretAnswer {
    /// The secret that the receiver has now, which may be newer than the one offered.
    Stored(String),
    /// One of the two nodes has not yet learned of a membership change.
    OtherMembers,
    /// The leader does not list the caller.
    Removed,
}

pub(in crate::server) struct SecretRegister {
    setup: SetupDir,
    raft: Arc<RaftStatus>,
    api: Arc<Api>,
    /// Held while the file of the secret is compared and replaced.
    storing: Mutex<()>,
}

impl SecretRegister {
    pub(super) fn new(setup: SetupDir, raft: Arc<RaftStatus>, api: Arc<Api>) -> Self {
        Self { setup, raft, api, storing: Mutex::default() }
    }

    /// Offers this node's secret to all members, adopts any newer secret, and returns the result.
    /// Fails unless a majority of the voters confirms.
    pub(super) fn sync(&self) -> Result<TokenSecret, SetupError> {
        let (node, members) = (self.raft.raft_id(), self.raft.raft_ids());
        let offer = &SecretOffer { node, members, secret: self.store(None)?.text() };
        let cluster = self.raft.cluster();
        let answers: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = cluster
                .members
                .values()
                .map(|member| {
                    scope.spawn(move || self.ask(member, offer).zip(Some(member.is_voter)))
                })
                .collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
        });
        let answered =
            answers.iter().filter(|reply| matches!(reply, (SecretAnswer::Stored(_), true))).count();
        let voters = cluster.members.values().filter(|member| member.is_voter).count();
        if voters == 0 {
            return Err(SetupError::Alone);
        } else if answers.iter().any(|(answer, _)| *answer == SecretAnswer::Removed) {
            return Err(SetupError::Removed);
        } else if answered <= voters / 2 {
            return Err(SetupError::NoMajority(answered, voters));
        }
        self.store(None)
    }

    /// Offers the secret to one member, and stores the member's secret if it is newer. Returns
    /// `None` if the call or storing fails.
    fn ask(&self, member: &Member, offer: &SecretOffer) -> Option<SecretAnswer> {
        if member.id == self.raft.cluster().id {
            return Some(SecretAnswer::Stored(offer.secret.clone()));
        }
        let answer =
            self.api.peers.ask_within(&member.raft_address, "secret", &json!(offer), ASK_MAX);
        let answer = SecretAnswer::deserialize(&answer.ok()?).ok()?;
        if let SecretAnswer::Stored(secret) = &answer {
            self.store(Some(TokenSecret::parse(secret)?)).ok()?;
        }
        Some(answer)
    }

    /// Stores `offered` if it is newer than the stored secret, and returns the current secret.
    pub(super) fn store(&self, offered: Option<TokenSecret>) -> Result<TokenSecret, SetupError> {
        let _storing = os::lock(&self.storing);
        let stored = self.setup.read(SECRET).ok().and_then(|text| TokenSecret::parse(&text));
        let newest = stored.max(offered);
        let newest = newest.ok_or_else(|| SetupError::Damaged(self.setup.0.join(SECRET)))?;
        self.setup.write(SECRET, &newest.text()).map(|()| newest)
    }

    /// Handles a call to `/node/secret`.
    pub(in crate::server) fn answer(&self, question: &Value) -> Result<Value, SetupError> {
        let store = |text| self.store(TokenSecret::parse(text)).map(|newest| newest.text());
        let offer = SecretOffer::deserialize(question).map_err(|_| SetupError::Removed)?;
        let members = self.raft.raft_ids();
        let is_listed = members.contains(&offer.node);
        Ok(json!(if is_listed && members == offer.members {
            SecretAnswer::Stored(store(&offer.secret)?)
        } else if is_listed && self.store(None)?.text() == offer.secret {
            SecretAnswer::Stored(offer.secret.clone())
        } else if !is_listed && self.raft.is_leader() {
            SecretAnswer::Removed
        } else {
            SecretAnswer::OtherMembers
        }))
    }
}
