//! Tests new backup targets on all members before they are added to the cluster, because any voter
//! may become the leader and have to use them, and makes the members reload their targets.
//!
//! The leader drives the steps with the node-to-node call `trial`. Each member first writes to the
//! targets. For a directory target, each member then checks which other members' test files it can
//! see, which shows whether the hosts share a disk. A failure on a voter refuses the targets,
//! unless the request is forced. Only `same_disk` permits a directory on the disk of the data.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::cluster::peers::{Peers, SETTINGS_ANSWER_MAX};
use crate::api::cluster::tickets::MemberTickets;
use crate::api::encode::errors::ApiError;
use crate::common::os;
use crate::node::{Handle, Member, RaftStatus, StateStore};
use crate::recovery::backup::{self, BackupHandle, TargetSpec, TargetTrial, TrialStep};

/// Each member with the result of its trial, or `None` if it did not respond.
type Trials = Vec<(Member, Option<TargetTrial>)>;

#[derive(Default)]
struct TrialProblems {
    refusals: Vec<String>,
    /// Whether forcing the request does not help.
    is_final: bool,
    warnings: Vec<String>,
}

/// Brings a change of the backup targets to all members: a trial before it, and a reload after it.
pub(in crate::api) struct TargetRollout {
    raft: Arc<RaftStatus>,
    cluster_state: Arc<StateStore>,
    folder: PathBuf,
    peers: Arc<Peers>,
    tickets: Arc<MemberTickets>,
    backups: Option<BackupHandle>,
}

impl TargetRollout {
    pub(in crate::api) fn new(
        node: &Handle,
        peers: Arc<Peers>,
        tickets: Arc<MemberTickets>,
        backups: Option<BackupHandle>,
    ) -> Self {
        Self {
            raft: Arc::clone(node.raft()),
            cluster_state: Arc::clone(node.cluster_state()),
            folder: node.folder().to_owned(),
            peers,
            tickets,
            backups,
        }
    }

    /// Validates targets that are about to be added to the cluster, and tests them on all members.
    /// Returns warnings.
    pub(super) fn admit(
        &self,
        targets: &[TargetSpec],
        is_forced: bool,
    ) -> Result<Vec<String>, ApiError> {
        let in_effect = self.backups.as_ref().map_or_default(BackupHandle::tested_summaries);
        let (state, mut warnings) = (self.cluster_state.get(), Vec::new());
        for target in targets {
            warnings.extend(target.review(&in_effect, &state, &self.folder, is_forced)?);
        }
        Ok([self.try_on_members(targets, is_forced)?, warnings].concat())
    }

    /// Makes the members put the cluster's targets into effect now. A member that misses the call
    /// does so at its next poll.
    pub(super) fn reload(&self) {
        self.reload_within(SETTINGS_ANSWER_MAX);
    }

    /// Like [`Self::reload`], and returns each member's report on its backups.
    pub(super) fn reload_within(&self, timeout: Duration) -> Vec<(Member, Value)> {
        let request = &json!({ "reload": true });
        let local_response = || json!(backup::report(self.backups.as_ref(), request));
        self.peers.ask_all("backups", request, timeout, &local_response)
    }

    /// Runs the trial on all members. Returns the warnings, or fails if a voter cannot use a target
    /// and `is_forced` is false.
    fn try_on_members(
        &self,
        targets: &[TargetSpec],
        is_forced: bool,
    ) -> Result<Vec<String>, ApiError> {
        let (mut problems, name) = (TrialProblems::default(), os::random_name());
        let mut nodes = Vec::new();
        for (member, trial) in self.ask_for_trial(targets, &name, &TrialStep::Write) {
            nodes.extend(trial.as_ref().map(|_| member.id.clone()));
            problems.add(&member, trial);
        }
        let is_forced = is_forced && !problems.is_final;
        if targets.iter().any(TargetSpec::is_directory) {
            let trials = self.ask_for_trial(targets, &name, &TrialStep::FindProbes(nodes));
            let mut separate = Vec::new();
            for (position, target) in targets.iter().enumerate() {
                if problems.compare_dirs(&trials, position, &target.place()) {
                    separate.push(target.id());
                }
            }
            if !problems.refusals.is_empty() && !is_forced {
                separate.clear();
            }
            self.ask_for_trial(targets, &name, &TrialStep::End(separate));
        }
        if problems.refusals.is_empty() || is_forced {
            return Ok([problems.refusals, problems.warnings].concat());
        }
        let reasons = problems.refusals.join("\n");
        let advice = "\nBackups would fail while such a node is the leader. Fix the problem, \
                      or override this check with --force";
        let advice = if problems.is_final { "" } else { advice };
        Err(ApiError::Text(409, format!("nothing was changed: {reasons}{advice}")))
    }

    /// Handles the call `trial`. A trial writes files and anybody may be able to reach the Raft
    /// address, so the sending member must first confirm the request.
    pub(in crate::api) fn answer_trial(&self, request: &Value) -> Option<Value> {
        self.tickets.confirm_sender(request)?;
        self.try_targets(request)
    }

    fn try_targets(&self, request: &Value) -> Option<Value> {
        let mut targets = Vec::<TargetSpec>::deserialize(&request["targets"]).ok()?;
        for (position, target) in targets.iter_mut().enumerate() {
            *target = target.with_same_disk(request["same_disk"][position].as_bool());
        }
        let (backups, step) = (self.backups.as_ref()?, TrialStep::read(request)?);
        let node = self.raft.cluster().id;
        Some(json!(TargetTrial::run(backups, &targets, &step, [request["trial"].as_str()?, &node])))
    }

    fn ask_for_trial(&self, targets: &[TargetSpec], name: &str, step: &TrialStep) -> Trials {
        // As in the cluster state, `same_disk` is kept apart from the fields that 0.7.0 knows.
        let (targets, same_disk): (Vec<_>, Vec<_>) = (targets.iter())
            .map(|target| {
                (target.for_any_member(), target.with_default_disk().location.address.same_disk)
            })
            .unzip();
        let request = json!({
            "targets": targets, "same_disk": same_disk, "trial": name, "step": step.to_json(),
        });
        let responses = self.tickets.with_ticket(request, |request| {
            let local_response = || self.try_targets(request).unwrap_or_default();
            self.peers.ask_all(
                "trial",
                request,
                step.time_max() + SETTINGS_ANSWER_MAX,
                &local_response,
            )
        });
        responses
            .into_iter()
            .map(|(member, response)| (member, serde_json::from_value(response).ok()))
            .collect()
    }
}

impl TrialProblems {
    fn add(&mut self, member: &Member, trial: Option<TargetTrial>) {
        let name = |phrase: String| format!("node {} {phrase}", member.id);
        let Some(trial) = trial else {
            let off = "does not answer, so it has not tested the target. It will receive the \
                       target when it is back: repeat the command then";
            return self.warnings.push(name(off.to_owned()));
        };
        self.is_final |= member.is_voter && trial.needs_same_disk;
        // A failure on a read replica is only a warning, because a replica takes no backups.
        let failures = if member.is_voter { &mut self.refusals } else { &mut self.warnings };
        failures.extend(trial.failures.into_iter().map(name));
        self.warnings.extend(trial.notices.into_iter().map(name));
    }

    /// Checks which members share the directory of the target at index `position`, and records a
    /// warning or a refusal. Returns true if there are several directories and each voter has its
    /// own.
    fn compare_dirs(&mut self, trials: &Trials, position: usize, location: &str) -> bool {
        let (mut all, mut voter_dirs, mut voters) = (Vec::new(), Vec::new(), 0);
        for (member, trial) in trials {
            let seen = trial.as_ref().and_then(|trial| trial.seen.get(position));
            let Some(seen) = seen.filter(|ids| !ids.is_empty()) else { continue };
            voters += usize::from(member.is_voter);
            for (dirs, counts) in [(&mut all, true), (&mut voter_dirs, member.is_voter)] {
                if counts && !dirs.contains(&seen.as_str()) {
                    dirs.push(seen.as_str());
                }
            }
        }
        let is_separate = all.len() > 1 && voter_dirs.len() == voters;
        if is_separate {
            self.warnings.push(format!(
                "{location} is a different disk on each machine. A disk receives backups only \
                 while its node is the leader, so restore from the node that led last, and add a \
                 target that all nodes share"
            ));
        } else if all.len() > 1 {
            let list = if voter_dirs.len() > 1 { &mut self.refusals } else { &mut self.warnings };
            list.push(format!(
                "only some machines share {location}: there is one directory for node {}. Mount \
                 the shared disk on all of them",
                all.join(", and another for node ")
            ));
        }
        is_separate
    }
}
