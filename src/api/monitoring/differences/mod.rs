//! Notices where the members' own files and flags make their users, targets or settings differ.
//!
//! A node asks the others with the call `in-effect` when it starts, when the members change, and
//! when its own settings do. It then sends `{"changed":true}`, so that they ask too. Once all have
//! answered, an idle cluster sends nothing.

pub(in crate::api) mod compare;
mod disks;
pub(in crate::api) mod known;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, thread};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::compare::{MemberSettings, SettingsInEffect, differences, lagging};
use self::known::ComparisonInputs;
use crate::api::Api;
use crate::api::forward::NodeCallError;
use crate::findings::Finding;
use crate::node::Member;
use crate::os::{self, Sleeper, Worker};

/// A change reaches all logs within two of these pauses, and an idle node rarely wakes for them.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// The status with which a release refuses a call that it does not know.
const UNKNOWN_CALL: u16 = 409;

#[derive(Serialize, Deserialize)]
struct InEffectQuestion {
    changed: bool,
}

#[derive(Serialize, Deserialize)]
struct InEffectAnswer {
    id: String,
    in_effect: Option<SettingsInEffect>,
}

impl Api {
    /// Answers the call `in-effect`.
    pub(crate) fn answer_in_effect(&self, question: &Value) -> Value {
        if InEffectQuestion::deserialize(question).is_ok_and(|it| it.changed) {
            self.known_settings.announcements.fetch_add(1, Ordering::Relaxed);
        }
        json!(InEffectAnswer {
            id: self.node.cluster().id,
            in_effect: Some(self.settings_in_effect())
        })
    }

    fn settings_in_effect(&self) -> SettingsInEffect {
        loop {
            let state = self.node.cluster_state().get();
            let found = SettingsInEffect {
                version: state.version(),
                basis: state.settings_digest(),
                users: self.user_digests(),
                targets: self.target_summaries(),
                values: self.value_summaries(&state),
            };
            let after = self.node.cluster_state().get();
            if after.version() == found.version || after.settings_digest() == found.basis {
                return found;
            }
        }
    }

    fn comparison_inputs(&self) -> ComparisonInputs {
        ComparisonInputs {
            announcements: self.known_settings.announcements.load(Ordering::Relaxed),
            members: self.node.cluster().members,
            // The renewal of a lock is no reason to ask.
            own: SettingsInEffect { version: 0, ..self.settings_in_effect() },
        }
    }

    /// Asks these members now, and leaves out those that do not answer.
    pub(in crate::api) fn ask_settings(&self, members: &[&Member]) -> Vec<MemberSettings> {
        self.exchange_settings(members, &BTreeSet::new())
    }

    /// Like [`Self::ask_settings`], and announces a change to the members in `untold`.
    fn exchange_settings(
        &self,
        members: &[&Member],
        untold: &BTreeSet<String>,
    ) -> Vec<MemberSettings> {
        let ask = |it: &Member| self.settings_of(it, untold.contains(&it.id));
        if let [member] = members {
            return Vec::from_iter(ask(member));
        }
        thread::scope(|scope| {
            let spawn = |it| thread::Builder::new().spawn_scoped(scope, move || ask(it)).ok();
            let asked: Vec<_> = members.iter().copied().filter_map(spawn).collect();
            asked.into_iter().filter_map(|asked| asked.join().ok()?).collect()
        })
    }

    fn settings_of(&self, member: &Member, changed: bool) -> Option<MemberSettings> {
        let Member { id, raft_address, is_voter, .. } = member.clone();
        let in_effect: Option<SettingsInEffect> = if id == self.node.cluster().id {
            Some(self.settings_in_effect())
        } else {
            match self.ask(&raft_address, "in-effect", &json!(InEffectQuestion { changed })) {
                Ok(it) => InEffectAnswer::deserialize(it).ok().filter(|it| it.id == id)?.in_effect,
                Err(NodeCallError::Status(UNKNOWN_CALL)) => None,
                Err(_) => return None,
            }
        };
        let has_targets = match &in_effect {
            Some(it) => !it.targets.is_empty(),
            None => self.ask_for_backups(&raft_address, &json!({})).ok()?.is_configured,
        };
        Some(MemberSettings { id, is_voter, has_targets, in_effect })
    }

    /// The members' settings for a frequent probe. It asks only if something has just changed.
    pub(super) fn recent_settings(&self) -> Vec<MemberSettings> {
        let (then, answers) = os::lock(&self.known_settings.last).clone();
        let now = self.comparison_inputs();
        if now == then { answers } else { self.ask_settings(&Vec::from_iter(now.members.values())) }
    }

    /// The differences that the thread has last found.
    pub(super) fn known_differences(&self) -> Vec<Finding> {
        differences(&os::lock(&self.known_settings.last).1)
    }
}

/// Starts the thread. Dropping the result stops it.
pub(crate) fn watch_differences(api: &Arc<Api>) -> io::Result<Worker> {
    /// Enough for a thread that sleeps. A shutdown does not wait for a member that hangs.
    const STOP_MAX: Duration = Duration::from_millis(100);
    let api = Arc::clone(api);
    Worker::spawn("differences", STOP_MAX, move |sleeper| watch(&api, sleeper))
}

fn watch(api: &Api, sleeper: &Sleeper) {
    let (mut untold, mut logged) = (BTreeSet::new(), BTreeSet::new());
    let (mut pause, mut is_complete) = (Duration::ZERO, false);
    while sleeper.sleep(std::mem::replace(&mut pause, LOOK_EVERY)) {
        let (now, then) = (api.comparison_inputs(), os::lock(&api.known_settings.last).0.clone());
        if now.own != then.own || now.members != then.members {
            untold = now.members.keys().cloned().collect();
        } else if is_complete && now == then {
            continue;
        }
        let answers = api.exchange_settings(&Vec::from_iter(now.members.values()), &untold);
        untold.retain(|id| answers.iter().all(|it| it.id != *id));
        let found = differences(&answers);
        let has_all = answers.len() == now.members.len() && lagging(&answers).is_empty();
        if has_all {
            logged.retain(|text| found.iter().any(|it| it.text == *text));
        }
        // An older release announces nothing, so it is asked again.
        is_complete = has_all && answers.iter().all(|it| it.in_effect.is_some());
        *os::lock(&api.known_settings.last) = (now, answers);
        for Finding { text, fix, .. } in found {
            if logged.insert(text.clone()) {
                log::warn!("{text}; {fix}");
            }
        }
    }
}
