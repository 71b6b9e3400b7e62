//! Detects members whose users, backup targets, settings or extensions differ because of their
//! local files and flags.
//!
//! Such a difference often has no effect until another member becomes leader, so it is reported
//! early: in the log, and as a finding (a diagnosed problem) of `doctor`.
//!
//! The thread `differences` fetches each member's effective settings with the node-to-node call
//! `in-effect`. It does so at startup, when the membership changes, and when this node's own
//! settings change. In those cases it sends `{"changed":true}`, which makes the other members fetch
//! the settings too. Once all members have responded, an idle cluster sends nothing.
//!
//! `compare` and `disks` evaluate the responses.

pub(in crate::api) mod compare;
mod disks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::compare::{MemberSettings, SettingsInEffect, differences, lagging};
use crate::api::cluster::peers::Peers;
use crate::api::settings::members::SettingsQueries;
use crate::common::findings::Finding;
use crate::common::os::{self, Sleeper, Worker};
use crate::engine::run::extensions;
use crate::node::{Handle, Member, RaftStatus, StateStore};
use crate::recovery::backup::BackupHandle;

/// The polling interval of the thread. A change is logged on all members within two intervals, and
/// an idle node rarely wakes.
const POLL_EVERY: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
struct InEffectRequest {
    /// Announces a change of the caller's settings or of the membership.
    changed: bool,
}

#[derive(Serialize, Deserialize)]
struct InEffectResponse {
    id: String,
    in_effect: SettingsInEffect,
}

/// The cached responses are valid for as long as this value stays the same.
#[derive(Clone, Default, PartialEq)]
struct ComparisonInputs {
    announcements: u64,
    members: BTreeMap<String, Member>,
    /// This node's own settings.
    local: SettingsInEffect,
}

/// Fetches the members' effective settings, and caches them until something changes.
pub(crate) struct SettingsComparison {
    raft: Arc<RaftStatus>,
    cluster_state: Arc<StateStore>,
    peers: Arc<Peers>,
    local: Arc<SettingsQueries>,
    backups: Option<BackupHandle>,
    /// The number of changes that other members have announced.
    announcements: AtomicU64,
    /// The thread's latest responses, and the inputs at the time when they were fetched.
    last: Mutex<(ComparisonInputs, Vec<MemberSettings>)>,
}

impl SettingsComparison {
    pub(in crate::api) fn new(
        node: &Handle,
        peers: Arc<Peers>,
        local: Arc<SettingsQueries>,
        backups: Option<BackupHandle>,
    ) -> Self {
        let (announcements, last) = (AtomicU64::new(0), Mutex::default());
        Self {
            raft: Arc::clone(node.raft()),
            cluster_state: Arc::clone(node.cluster_state()),
            peers,
            local,
            backups,
            announcements,
            last,
        }
    }

    /// Handles the call `in-effect` from another member.
    pub(in crate::api) fn answer(&self, request: &Value) -> Value {
        if InEffectRequest::deserialize(request).is_ok_and(|request| request.changed) {
            self.announcements.fetch_add(1, Ordering::Relaxed);
        }
        json!(InEffectResponse { id: self.raft.cluster().id, in_effect: self.settings_in_effect() })
    }

    /// Summarises this node's effective settings. Retries if the cluster's settings change
    /// meanwhile, so that the summary matches its version.
    fn settings_in_effect(&self) -> SettingsInEffect {
        loop {
            let state = self.cluster_state.get();
            let settings = SettingsInEffect {
                version: state.version(),
                basis: state.settings_digest(),
                users: self.local.user_digests(),
                targets: self.backups.as_ref().map_or_default(BackupHandle::tested_summaries),
                values: self.local.value_summaries(&state),
                extensions: Some(extensions::checksums()),
                processor: std::env::consts::ARCH.to_owned(),
            };
            let after = self.cluster_state.get();
            if after.version() == settings.version || after.settings_digest() == settings.basis {
                return settings;
            }
        }
    }

    fn comparison_inputs(&self) -> ComparisonInputs {
        ComparisonInputs {
            announcements: self.announcements.load(Ordering::Relaxed),
            members: self.raft.cluster().members,
            // Ignore the version, because renewing a lock raises it without changing any setting.
            local: SettingsInEffect { version: 0, ..self.settings_in_effect() },
        }
    }

    /// Fetches the settings of `members` now, omitting those that do not respond.
    pub(in crate::api) fn fetch(&self, members: &[&Member]) -> Vec<MemberSettings> {
        self.exchange_settings(members, &BTreeSet::new())
    }

    /// Like [`Self::fetch`], but also announces a change to the members in `to_notify`.
    fn exchange_settings(
        &self,
        members: &[&Member],
        to_notify: &BTreeSet<String>,
    ) -> Vec<MemberSettings> {
        let ask = |member: &Member| self.fetch_one(member, to_notify.contains(&member.id));
        if let [member] = members {
            return Vec::from_iter(ask(member));
        }
        thread::scope(|scope| {
            let spawn =
                |member| thread::Builder::new().spawn_scoped(scope, move || ask(member)).ok();
            let threads: Vec<_> = members.iter().copied().filter_map(spawn).collect();
            threads.into_iter().filter_map(|handle| handle.join().ok()?).collect()
        })
    }

    /// Fetches one member's settings. Returns `None` if the member does not respond.
    fn fetch_one(&self, member: &Member, changed: bool) -> Option<MemberSettings> {
        let Member { id, raft_address, is_voter, .. } = member.clone();
        let in_effect = if id == self.raft.cluster().id {
            self.settings_in_effect()
        } else {
            let body = self
                .peers
                .ask(&raft_address, "in-effect", &json!(InEffectRequest { changed }))
                .ok()?;
            InEffectResponse::deserialize(body).ok().filter(|reply| reply.id == id)?.in_effect
        };
        Some(MemberSettings { id, is_voter, in_effect })
    }

    /// Returns the members' settings for a frequent probe. Uses the cached responses unless
    /// something has changed since they were fetched.
    pub(super) fn recent(&self) -> Vec<MemberSettings> {
        let (cached_inputs, responses) = os::lock(&self.last).clone();
        let now = self.comparison_inputs();
        if now == cached_inputs {
            responses
        } else {
            self.fetch(&Vec::from_iter(now.members.values()))
        }
    }

    /// Returns the differences in the responses that the thread fetched last.
    pub(super) fn known(&self) -> Vec<Finding> {
        differences(&os::lock(&self.last).1)
    }

    /// Starts the thread `differences`, which stops when the returned `Worker` is dropped.
    pub(crate) fn start_watching(self: &Arc<Self>) -> io::Result<Worker> {
        /// Long enough to stop a sleeping thread. A shutdown must not wait for a call to a member
        /// that hangs.
        const STOP_MAX: Duration = Duration::from_millis(100);
        let comparison = Arc::clone(self);
        Worker::spawn("differences", STOP_MAX, move |sleeper| comparison.watch(sleeper))
    }

    fn watch(&self, sleeper: &Sleeper) {
        let (mut to_notify, mut logged) = (BTreeSet::new(), BTreeSet::new());
        let (mut pause, mut is_complete) = (Duration::ZERO, false);
        while sleeper.sleep(std::mem::replace(&mut pause, POLL_EVERY)) {
            let (now, cached_inputs) = (self.comparison_inputs(), os::lock(&self.last).0.clone());
            if now.local != cached_inputs.local || now.members != cached_inputs.members {
                to_notify = now.members.keys().cloned().collect();
            } else if is_complete && now == cached_inputs {
                continue;
            }
            let responses =
                self.exchange_settings(&Vec::from_iter(now.members.values()), &to_notify);
            to_notify.retain(|id| responses.iter().all(|member| member.id != *id));
            let findings = differences(&responses);
            is_complete = responses.len() == now.members.len() && lagging(&responses).is_empty();
            if is_complete {
                logged.retain(|text| findings.iter().any(|finding| finding.text == *text));
            }
            *os::lock(&self.last) = (now, responses);
            for Finding { text, fix, .. } in findings {
                if logged.insert(text.clone()) {
                    log::warn!("{text}; {fix}");
                }
            }
        }
    }
}
