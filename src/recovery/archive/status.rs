//! The settings of an archive (the log at a backup target), and the handle through which jobs and
//! request handlers read its state, report events and send requests to its core.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::receipts::LogReceipts;
use super::report::{ArchiveLocation, ArchiveReport, ArchiveReportRequest};
use crate::common::encrypt::EncryptionKeys;
use crate::common::util::hex;
use crate::common::util::stop::Stop;
use crate::common::{duration, os};
use crate::recovery::backends::BackendConfig;
use crate::recovery::core::state::archive::{ArchiveEvent, ArchiveRules, ArchiveState};
use crate::recovery::core::state::archive_alarms;
use crate::recovery::core::uploads::{UploadAnswer, UploadRequest};
use crate::recovery::driver::{Mailbox, Nudge, PendingReply, StateHandle};
use crate::recovery::restore::format::catalogue::rfc3339;
use crate::recovery::restore::format::index::{BaseBackup, ReplayCheck};
use crate::recovery::restore::{Archive, ArchiveError, ArchiveStore};

/// An upload that takes longer raises the alarm, because a target that hangs reports no error.
const SEND_MAX: Duration = Duration::from_mins(1);

const NO_IDENTITY: &str = "there is no identity_file here: run quorlite verify where the key is";

const NOT_READY: &str = "the leader has not opened it yet, or it has no backup yet. Try again soon";

#[derive(Clone)]
pub(crate) struct ArchiveSettings {
    /// The interval at which entries are uploaded.
    pub(crate) every: Duration,
    /// The interval between signs of life, unless they are turned off.
    pub(crate) alive_every: Option<Duration>,
    /// Whether each new backup is verified against the previous backup plus the log.
    pub(crate) verifies: bool,
    /// Whether the log is removed together with its backups.
    pub(crate) expires: bool,
    /// Bytes of disk space to leave free.
    pub(crate) min_free: os::FreeMargin,
    /// The settings of the target's backend.
    pub(crate) address: BackendConfig,
    pub(crate) keys: EncryptionKeys,
    /// The position of this archive among the node's archives.
    pub(crate) number: usize,
}

/// The handle of a target's archive. For a target without one, reads return the default value, and
/// events are ignored. Clones are cheap.
#[derive(Clone, Default)]
pub(crate) struct TargetArchive(pub(super) Option<Arc<ArchiveParts>>);

pub(super) struct ArchiveParts {
    pub(super) settings: ArchiveSettings,
    /// The target's label, used in suggested commands.
    pub(super) label: String,
    /// A hash that identifies the target in messages between nodes, without revealing its settings.
    pub(super) key: String,
    pub(super) receipts: LogReceipts,
    pub(super) requests: Mailbox<UploadRequest, UploadAnswer>,
    pub(super) state: StateHandle,
}

impl ArchiveSettings {
    pub(crate) fn initial_state(&self) -> ArchiveState {
        ArchiveState::new(ArchiveRules {
            verifies: self.verifies && !self.keys.is_missing_identity(),
            lag_max: self.every.saturating_add(SEND_MAX),
        })
    }
}

impl TargetArchive {
    /// `destination` is the description of the target.
    pub(crate) fn new(
        settings: Option<ArchiveSettings>,
        label: &str,
        destination: &str,
        state: &StateHandle,
    ) -> Self {
        Self(settings.map(|settings| {
            let mut sub = settings.address.sub.clone();
            let address = json!([destination, sub.take("command"), sub.take("endpoint")]);
            Arc::new(ArchiveParts {
                settings,
                label: label.to_owned(),
                key: hex::encode(&Sha256::digest(address.to_string())),
                receipts: LogReceipts::default(),
                requests: Mailbox::new(state.driver()),
                state: state.clone(),
            })
        }))
    }

    /// Sends a request to the archive's core. Returns `None` if there is no archive.
    pub(crate) fn request(&self, request: UploadRequest) -> Option<PendingReply<UploadAnswer>> {
        Some(self.0.as_ref()?.requests.send(request))
    }

    pub(crate) fn nudge(&self) -> Option<Nudge> {
        Some(self.0.as_ref()?.requests.nudge().clone())
    }

    pub(crate) fn read<T: Default>(&self, read: impl FnOnce(&ArchiveState) -> T) -> T {
        self.0
            .as_ref()
            .map_or_default(|parts| parts.state.get().archive.as_ref().map_or_default(read))
    }

    pub(crate) fn report(&self, event: ArchiveEvent) {
        self.report_and_read(event, |_| ());
    }

    /// Reads the state that results from an event, before any other event changes it.
    fn report_and_read<T: Default>(
        &self,
        event: ArchiveEvent,
        read: impl FnOnce(&ArchiveState) -> T,
    ) -> T {
        let state = self.0.as_ref().map(|parts| parts.state.report(event));
        state.map_or_default(|state| state.archive.as_ref().map_or_default(read))
    }

    /// The monotonic time of the state.
    pub(crate) fn now(&self) -> Duration {
        self.0.as_ref().map_or_default(|parts| parts.state.now().monotonic)
    }

    pub(crate) fn key(&self) -> &str {
        self.0.as_ref().map_or("", |parts| &parts.key)
    }

    /// Whether the node has no secret key for the encrypted log that it writes.
    pub(crate) fn lacks_identity(&self) -> bool {
        self.0.as_ref().is_some_and(|parts| parts.settings.keys.is_missing_identity())
    }

    /// Returns true if retention must keep this backup. Otherwise the archive now knows that the
    /// backup and its log are being deleted.
    pub(crate) fn refuses_removal(&self, name: &str) -> bool {
        self.report_and_read(ArchiveEvent::Expiring(name.to_owned()), |log| log.must_keep(name))
    }

    /// Like `refuses_removal`, for a backup whose points in time must remain restorable.
    pub(crate) fn refuses_redundant(&self, name: &str) -> bool {
        self.report_and_read(ArchiveEvent::Thinning(name.to_owned()), |log| !log.can_rebuild(name))
    }

    pub(crate) fn alarm(&self) -> Option<String> {
        self.read(|log| archive_alarms::alarm(log, self.now()))
    }

    /// Builds the leader's response to a follower's request.
    pub(crate) fn answer(&self, request: &ArchiveReportRequest) -> ArchiveReport {
        let Some(parts) = &self.0 else { return ArchiveReport::default() };
        self.read(|log| {
            let location = ArchiveLocation {
                target: parts.key.clone(),
                timeline: log.timeline(),
                disk: log.disk.clone(),
                backed_up: log.index.as_ref().and_then(|index| Some(index.bases.last()?.entry())),
                receipts: request.receipts.map(|end| parts.receipts.share(end)),
            };
            let archived = Some(log.progress.archived);
            ArchiveReport { archived, place: Some(location), drain: None }
        })
    }

    /// The section `log` of the target's status.
    pub(crate) fn to_json(&self) -> Option<Value> {
        self.read(|log| Some(to_json(log, self.lacks_identity(), self.now())))
    }

    /// Names, help texts and values for `/metrics`.
    pub(crate) fn gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        self.read(|log| gauges(log, self.now()))
    }

    /// The name of the timeline that this node writes, once it has a backup.
    pub(crate) fn timeline(&self) -> Result<String, ArchiveError> {
        let (timeline, error) = self.read(|log| {
            let index = log.index.as_ref().filter(|index| !index.bases.is_empty());
            (index.map(|index| index.timeline.clone()), log.error.clone())
        });
        timeline.ok_or_else(|| unreadable(error.as_deref().unwrap_or(NOT_READY)))
    }

    /// Reads a timeline from the configured target. `stop` ends all work on the result.
    pub(crate) fn open(&self, timeline: &str, stop: &Stop) -> Result<Archive, ArchiveError> {
        let settings = &self.0.as_ref().ok_or_else(|| unreadable("this node has none"))?.settings;
        let store = ArchiveStore::new(&settings.address, settings.keys.clone(), stop)
            .map_err(unreadable)?;
        Ok(Archive::all(&store.folding(), Some(timeline), stop)?.remove(0))
    }
}

fn unreadable(reason: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Target(format!("cannot read the archive: {reason}"))
}

fn to_json(log: &ArchiveState, lacks_identity: bool, now: Duration) -> Value {
    let verified = log.last_verification().filter(|(_, result)| **result == ReplayCheck::Passed);
    let newest = log.index.as_ref().and_then(|index| index.bases.last());
    let current = log.losses().iter().map(|loss| (loss, archive_alarms::describe(log, loss)));
    let earlier =
        log.earlier_losses().iter().map(|earlier| (&earlier.loss, Some(earlier.text.clone())));
    let lost = current.chain(earlier).map(|(loss, text)| {
        json!({ "file": loss.file, "first_entry": loss.first, "last_entry": loss.last, "text": text })
    });
    json!({
        "timeline": log.timeline(),
        "last_entry": log.progress.archived,
        "last_copy_entry": newest.map(BaseBackup::entry),
        "lag_entries": log.progress.applied.saturating_sub(log.progress.archived),
        "lag": duration::print(log.lag(now)),
        "gaps": log.gaps(),
        "checked": log.check().map(|check| rfc3339(check.unix_ms)),
        "lost": lost.collect::<Value>(),
        "proven": verified.map(|(name, _)| name),
        "not_proven_because": lacks_identity.then_some(NO_IDENTITY).or(log.verification_error.as_deref()),
        "alarm": archive_alarms::alarm(log, now),
    })
}

fn gauges(log: &ArchiveState, now: Duration) -> Vec<(&'static str, &'static str, u64)> {
    let (entries, gaps) =
        (log.progress.applied.saturating_sub(log.progress.archived), log.gaps().len());
    let has_failed = matches!(log.last_verification(), Some((_, ReplayCheck::Failed(_))));
    let seconds = log.lag(now).as_secs();
    let losses = (log.losses().len() + log.earlier_losses().len()) as u64;
    vec![
        ("archive_lag_entries", "Applied entries that are not archived yet.", entries),
        ("archive_lag_seconds", "How long the oldest of them has waited.", seconds),
        ("archive_gaps", "Ranges of entries that cannot be restored.", gaps as u64),
        ("archive_losses", "Files or series of files that the daily check found missing.", losses),
        (
            "archive_proof_failed",
            "1 if the archive failed its last verification.",
            has_failed.into(),
        ),
    ]
}
