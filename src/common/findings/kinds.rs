//! The table of all kinds of findings (the problems that `quorlite doctor` lists), and of the
//! probes that each kind fails.
//!
//! The manual's page `monitoring` has the same rows. Scripts rely on the probes, so the row of a
//! released kind must stay. A kind that fails no probe is a *note*.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A health check whose result a script or a monitoring service acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Probe {
    Doctor,
    /// `quorlite backups sync`.
    Sync,
    #[serde(rename = "readyz")]
    Ready,
    #[serde(rename = "backup_max_age")]
    BackupAge,
    /// The heartbeat that a backup target's configuration sends to a monitoring service.
    Heartbeat,
}

/// The severity of a finding or check. The worst comes last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tone {
    #[default]
    Neutral,
    Good,
    Warn,
    Bad,
}

/// The minimum that the operator must do to silence `doctor`: fix the cause, or just accept the
/// finding.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Fix,
    Accept,
}

pub(crate) struct KindRow {
    kind: FindingKind,
    /// The name is stored with acceptances, so it must never change.
    pub(crate) name: &'static str,
    /// A few words for the summary of the check that has this finding.
    pub(crate) state: &'static str,
    pub(crate) tone: Tone,
    pub(crate) fails: &'static [Probe],
    remedy: Remedy,
}

/// Defines the kinds and their rows in the same order. A row holds the name, the state, the tone,
/// the probes that the kind fails, and the remedy.
macro_rules! kinds {
    ($($kind:ident = $name:literal, $state:literal, $tone:ident, [$($probe:ident)*], $remedy:ident;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum FindingKind {
            $($kind),*
        }

        static ROWS: &[KindRow] = &[$(KindRow {
            kind: FindingKind::$kind,
            name: $name,
            state: $state,
            tone: Tone::$tone,
            fails: &[$(Probe::$probe),*],
            remedy: Remedy::$remedy,
        }),*];
    };
}

kinds! {
    // Backups.
    NotRestorable = "not-restorable", "not restorable", Bad, [Doctor Sync BackupAge Heartbeat], Fix;
    LogNotStored = "log-not-stored", "failing", Bad, [Doctor Sync BackupAge Heartbeat], Fix;
    BackupInDoubt = "backup-in-doubt", "in doubt", Bad, [Doctor Sync BackupAge Heartbeat], Fix;
    LostMoments = "lost-moments", "failing", Bad, [Doctor BackupAge Heartbeat], Fix;
    NotVerified = "not-verified", "not verified", Warn, [Doctor Sync Heartbeat], Fix;
    // The cluster cannot see backups that a cron job takes with the client, so the operator may
    // accept this.
    NoBackups = "no-backups", "off", Warn, [Doctor Sync BackupAge], Accept;
    BackupsStopped = "backups-stopped", "stopped", Bad, [Doctor Sync BackupAge], Fix;
    TargetNotRun = "target-not-run", "file not in effect", Warn, [Doctor Sync BackupAge], Fix;
    NoBackupYet = "no-backup-yet", "none yet", Warn, [Doctor BackupAge], Fix;
    FewerBackups = "fewer-backups", "different", Warn, [Doctor BackupAge], Fix;
    SettingsNotStored = "settings-not-stored", "warning", Warn, [Doctor Sync], Fix;
    BackupFailed = "backup-failed", "failing", Bad, [Doctor], Fix;
    BackupLate = "backup-late", "late", Warn, [Doctor], Fix;
    ArchiveStarting = "archive-starting", "starting", Warn, [Doctor], Fix;
    HeartbeatFailed = "heartbeat-failed", "warning", Warn, [Doctor], Fix;
    TargetWarning = "target-warning", "warning", Warn, [Doctor], Fix;
    SameDisk = "same-disk", "same disk", Warn, [Doctor], Fix;
    LostPin = "lost-pin", "pin lost", Bad, [Doctor], Fix;
    OutOfReach = "out-of-reach", "target out of reach", Warn, [Doctor], Accept;
    OtherDisk = "other-disk", "other disk", Warn, [Doctor], Accept;
    PinnedDisk = "pinned-disk", "unmounted disk", Bad, [Doctor], Accept;
    DamagedBackup = "damaged-backup", "damaged", Warn, [Doctor], Accept;
    LifecycleRule = "lifecycle-rule", "removed early", Warn, [Doctor], Accept;
    PinExpires = "pin-expires", "removed early", Warn, [Doctor], Accept;
    VerifyOff = "verify-off", "not verified", Warn, [Doctor], Accept;
    NotProven = "not-proven", "not proven", Warn, [Doctor], Accept;
    KeptForMinutes = "kept-for-minutes", "kept for minutes", Warn, [Doctor], Accept;
    Shrunk = "shrunk", "warning", Warn, [Doctor], Accept;
    NotEncrypted = "not-encrypted", "warning", Warn, [Doctor], Accept;
    ArchiveGap = "archive-gap", "has a gap", Neutral, [], Accept;
    FormerCluster = "former-cluster", "older backups", Neutral, [], Accept;
    KeptVersions = "kept-versions", "old versions", Neutral, [], Accept;
    ColdStorage = "cold-storage", "cold storage", Neutral, [], Accept;
    SeparateDisks = "separate-disks", "separate disks", Neutral, [], Accept;
    FolderNotSynced = "folder-not-synced", "not synced", Neutral, [], Accept;
    // The cluster.
    Superseded = "superseded", "left out", Bad, [Doctor Ready BackupAge], Fix;
    NoMajority = "no-majority", "lost", Bad, [Doctor Ready BackupAge], Fix;
    NoLeader = "no-leader", "no leader", Bad, [Doctor Ready BackupAge], Fix;
    VoterMissing = "voter-missing", "survives no failure", Warn, [Doctor], Fix;
    NotMember = "not-member", "not a member", Warn, [Doctor], Fix;
    RemovedBox = "removed-box", "second cluster", Bad, [Doctor], Fix;
    SecondCluster = "second-cluster", "second cluster", Bad, [Doctor], Accept;
    Unknown = "unknown", "unknown", Warn, [Doctor], Fix;
    LocksHidden = "locks-hidden", "hidden", Bad, [Doctor], Fix;
    CdcFailing = "cdc-failing", "failing", Bad, [Doctor], Fix;
    CdcDropping = "cdc-dropping", "dropping", Bad, [Doctor], Fix;
    CdcStopped = "cdc-stopped", "stopped", Bad, [Doctor], Fix;
    CdcPartial = "cdc-partial", "not everywhere", Warn, [Doctor], Accept;
    FewVoters = "few-voters", "survives no failure", Warn, [Doctor], Accept;
    SettingsDiffer = "settings-differ", "different", Warn, [Doctor], Accept;
    MixedReleases = "mixed-releases", "mixed", Warn, [Doctor], Accept;
    // A member.
    NotReady = "not-ready", "not ready", Warn, [Doctor Ready BackupAge], Fix;
    Unreachable = "unreachable", "unreachable", Bad, [Doctor], Fix;
    WritesHeldUp = "writes-held-up", "writes wait", Bad, [Doctor], Fix;
    Behind = "behind", "behind", Warn, [Doctor], Fix;
    RescuedWrites = "rescued-writes", "lost writes", Bad, [Doctor], Fix;
    ReadOnlyDisk = "read-only-disk", "read-only disk", Bad, [Doctor], Fix;
    FileDeleted = "file-deleted", "file deleted", Bad, [Doctor], Fix;
    NotInEffect = "not-in-effect", "file not in effect", Warn, [Doctor], Fix;
    LoginOptional = "login-optional", "open", Bad, [Doctor], Fix;
    ReplicaAway = "replica-away", "unreachable", Bad, [Doctor], Accept;
    DiskFillsUp = "disk-fills-up", "disk fills up", Warn, [Doctor], Accept;
    FewInodes = "few-inodes", "few inodes", Warn, [Doctor], Accept;
    DiskErrors = "disk-errors", "disk errors", Warn, [Doctor], Accept;
    WrongClock = "wrong-clock", "wrong clock", Warn, [Doctor], Accept;
    OpenHttp = "open-http", "open", Bad, [Doctor], Accept;
    OpenRaft = "open-raft", "open", Bad, [Doctor], Accept;
    CannotJoin = "cannot-join", "cannot join", Warn, [Doctor], Accept;
    CertExpired = "cert-expired", "certificate expired", Bad, [Doctor], Accept;
    CertExpiring = "cert-expiring", "certificate expires", Warn, [Doctor], Accept;
    Cleartext = "cleartext", "no TLS", Neutral, [], Accept;
    ReadableFile = "readable-file", "readable", Neutral, [], Accept;
    OddUser = "odd-user", "odd user", Neutral, [], Accept;
    FlagOverridden = "flag-overridden", "overridden", Neutral, [], Accept;
    StartWarning = "start-warning", "warning", Neutral, [], Accept;
}

impl FindingKind {
    pub(crate) fn row(self) -> &'static KindRow {
        &ROWS[self as usize]
    }

    pub(crate) fn fails(self, probe: Probe) -> bool {
        self.row().fails.contains(&probe)
    }

    pub(crate) fn can_be_accepted(self) -> bool {
        self.row().remedy == Remedy::Accept
    }
}

impl Serialize for FindingKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.row().name)
    }
}

/// A kind from a later release becomes [`FindingKind::Unknown`], so that it never counts as
/// healthy.
impl<'de> Deserialize<'de> for FindingKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Ok(ROWS.iter().find(|row| row.name == name).map_or(Self::Unknown, |row| row.kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_same_table() {
        let page = include_str!("../../manual/monitoring.md");
        let section =
            page.split("\n### ").find(|section| section.starts_with("The kinds")).unwrap();
        let cells = |line: &str| line.split('|').take(4).map(str::trim).collect::<String>();
        let listed: Vec<_> =
            section.lines().filter(|line| line.starts_with("| `")).map(cells).collect();
        let wanted = ROWS.iter().map(|row| {
            let letters: String =
                row.fails.iter().map(|probe| format!("{probe:?}").remove(0)).collect();
            let accept = if row.kind.can_be_accepted() { "yes" } else { "" };
            format!("`{}`{letters}{accept}", row.name)
        });
        assert_eq!(listed, wanted.collect::<Vec<_>>());
    }

    #[test]
    fn a_kind_that_fails_any_probe_also_fails_doctor() {
        for KindRow { kind, fails, tone, .. } in ROWS {
            if fails.iter().any(|probe| *probe != Probe::Doctor) {
                // A cluster without a backup target has no use for the other backup probes.
                let is_optional = *kind == FindingKind::NoBackups;
                assert!(kind.fails(Probe::Doctor), "{kind:?}");
                assert_eq!(kind.can_be_accepted(), is_optional, "{kind:?}");
            }
            assert_eq!(fails.is_empty(), *tone == Tone::Neutral, "{kind:?}");
        }
    }
}
