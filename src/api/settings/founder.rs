//! Gives the cluster the targets and flags of the box of `init`, and keeps those copies current.
//!
//! That box is the *founder*. It never uses a copy, so its file and flags count there at once. It
//! sends a change to the leader with the call `founder`. What a command has touched stays.

use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::import::BoxFiles;
use super::members::SETTINGS_ANSWER_MAX;
use super::values::checked;
use crate::api::Api;
use crate::api::encode::errors::ApiError;
use crate::backup::{ClusterTarget, InheritedTargets};
use crate::node::{StateError, WriteOptions};
use crate::os;
use crate::settings::{ClusterState, ClusterValue, Record};
use crate::util::advice::advice;

/// Says that `init` has taken the first box's files in, so that no crash makes it do so again.
#[derive(Serialize, Deserialize)]
struct InitDone(bool);

impl Record for InitDone {
    const KIND: &'static str = "init";
}

#[derive(Default)]
pub(in crate::api) struct FounderStatus {
    progress: Mutex<FounderProgress>,
    /// Says which copies are outdated, and what to do.
    pub(in crate::api) warning: Mutex<Option<String>>,
}

#[derive(Default)]
struct FounderProgress {
    /// The versions of the box's targets and of the settings when the copies were last current.
    compared: Option<(u64, u64)>,
    /// What a leader has last taken. A clone of this box must not cause changes without end.
    sent: Value,
}

impl BoxFiles {
    fn make_copies(&self, state: &mut ClusterState) {
        let is_empty = self.targets.is_empty() && self.values.is_empty();
        if is_empty || state.get::<InitDone>("done").is_some() {
            return;
        }
        state.put("done", &InitDone(true));
        InheritedTargets::default().replace(&self.targets, state);
        for name in self.values.keys() {
            if state.get::<ClusterValue>(name).is_none() {
                self.copy_value(name, state);
            }
        }
    }

    fn update_copies(&self, state: &mut ClusterState) {
        let inherited = InheritedTargets::of(state);
        if !inherited.is_empty() {
            inherited.replace(&self.targets, state);
        }
        for name in inherited_values(state) {
            self.copy_value(&name, state);
        }
    }

    fn copy_value(&self, name: &str, state: &mut ClusterState) {
        state.remove::<ClusterValue>(name);
        if let Some(Ok(value)) = self.values.get(name).map(|given| checked(name, given)) {
            state.put(name, &ClusterValue { value, is_from_init: true });
        }
    }

    /// The commands that would end the outdated copies.
    fn fixes(&self, state: &ClusterState) -> Vec<String> {
        let (mut wanted, mut fixes) = (state.clone(), Vec::new());
        self.update_copies(&mut wanted);
        let (old, new) = (ClusterTarget::all_in(state), ClusterTarget::all_in(&wanted));
        for gone in old.iter().filter(|old| new.iter().all(|it| it.id() != old.id())) {
            fixes.push(advice!("quorlite backups remove {}", gone.label()));
        }
        if new.iter().any(|it| !old.contains(it)) {
            fixes.push(advice!("quorlite backups add FILE"));
        }
        for name in inherited_values(state) {
            match wanted.get::<ClusterValue>(&name) {
                None => fixes.push(advice!("quorlite settings unset {}", name)),
                same if same == state.get(&name) => {}
                Some(_) => fixes.push(advice!("quorlite settings set {} VALUE", name)),
            }
        }
        fixes.iter().map(ToString::to_string).collect()
    }
}

fn inherited_values(state: &ClusterState) -> Vec<String> {
    let all = state.all::<ClusterValue>().into_iter();
    all.filter(|(_, it)| it.is_from_init).map(|(name, _)| name).collect()
}

impl Api {
    /// Begins the cluster state with this box's targets and flags. Returns false if the caller must
    /// try again later. The users stay in their file, so that an edit of it keeps working.
    pub(crate) fn import_at_init(&self) -> bool {
        if !self.node.is_leader() || self.node.check_ready().is_err() {
            return false;
        }
        let Ok(files) = BoxFiles::without_users(self) else { return false };
        let changed = self.edit_copies(&|state| files.make_copies(state));
        match changed.and_then(|()| self.node.begin_cluster_state(&WriteOptions::default())) {
            Ok(()) => files.warnings.iter().for_each(|warning| log::warn!("{warning}")),
            Err(StateError::Propose(_) | StateError::NotUpgraded(_)) => return false,
            Err(StateError::Refused(_) | StateError::TooLarge) => log::warn!(
                "other boxes will not inherit the targets and flags of this one: quorlite settings \
                 import --dry-run says why"
            ),
        }
        true
    }

    fn edit_copies(&self, edit: &dyn Fn(&mut ClusterState)) -> Result<(), StateError<ApiError>> {
        self.node.change_cluster_state("the box of init", &WriteOptions::default(), |state| {
            edit(state);
            Ok(())
        })
    }

    /// On the founder, brings the copies up to date. Returns a warning while that fails.
    pub(crate) fn follow_founder(&self) -> Option<String> {
        if !self.node.setting_values().is_founder {
            return None;
        }
        let status = &self.box_facts.founder;
        let mut progress = os::lock(&status.progress);
        let fixes = self.fixes_after_update(&mut progress)?;
        let warning = (!fixes.is_empty() && self.node.cluster().members.len() > 1).then(|| {
            format!(
                "the other boxes still have the earlier targets or flags of this box of init. They \
                 follow once a leader takes the change. If this stays, run: {}",
                fixes.join("; ")
            )
        });
        let before = std::mem::replace(&mut *os::lock(&status.warning), warning.clone());
        if let Some(why) = warning.as_ref().filter(|why| before.as_ref() != Some(why)) {
            log::warn!("{why}");
        }
        warning
    }

    /// `None` while the file has an error. The backups report that, and go on as they were.
    fn fixes_after_update(&self, progress: &mut FounderProgress) -> Option<Vec<String>> {
        let (board, state) = (self.settings.backups.as_ref()?, self.node.cluster_state().get());
        let versions = Some((board.version(), state.settings_version()));
        if progress.compared == versions {
            return Some(Vec::new());
        }
        let mut fixes = Vec::new();
        if !InheritedTargets::of(&state).is_empty() || !inherited_values(&state).is_empty() {
            let files = BoxFiles::without_users(self).ok()?;
            board.reload().ok()?;
            fixes = files.fixes(&state);
            let copy = json!(files);
            if !fixes.is_empty() && progress.sent != copy && self.send_copy(&copy).is_some() {
                log::info!("the cluster now follows the changed targets or flags of this box");
                files.warnings.iter().for_each(|warning| log::warn!("{warning}"));
                progress.sent = copy;
                return Some(Vec::new());
            }
        }
        if fixes.is_empty() {
            progress.compared = versions;
        }
        Some(fixes)
    }

    /// The nodes of a set-up have TLS, so secrets may travel.
    fn send_copy(&self, files: &Value) -> Option<()> {
        let applied = if self.node.is_leader() {
            self.take_copy(files)?
        } else {
            let address = self.node.cluster().leader()?.raft_address.clone();
            self.with_ticket(json!({ "files": files }), |question| {
                self.ask_within(&address, "founder", question, SETTINGS_ANSWER_MAX).ok()
            })?
        };
        // The next comparison must see the change.
        self.await_state(applied.as_u64()?);
        Some(())
    }

    /// Answers the call `founder` with the new version of the state.
    pub(crate) fn answer_founder(&self, question: &Value) -> Option<Value> {
        self.confirm_sender(question)?;
        self.take_copy(&question["files"])
    }

    fn take_copy(&self, files: &Value) -> Option<Value> {
        let files = BoxFiles::deserialize(files).ok()?;
        self.node.check_ready().ok()?;
        self.edit_copies(&|state| files.update_copies(state)).ok()?;
        Some(json!(self.node.cluster_state().get().version()))
    }
}
