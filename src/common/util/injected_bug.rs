//! Deliberate bugs that tests enable, one at a time, to check that the simulations detect
//! them. The product code calls `planted` where each bug would occur, and that call is a constant
//! false outside unit tests.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    /// Requests are acknowledged although their log entry had no effect, because it came from an
    /// outdated draft (the leader's copy-on-write overlay in which it runs SQL).
    AcknowledgesVoidEntry,
    /// An uploaded file that has become the database is reused as an entry's body when the same
    /// file is loaded again.
    UsedFileStaysBody,
    /// A transaction writes although the database has changed since it read.
    WritesOnStaleRead,
    /// A transaction shows its client data of entries that are not committed.
    ShowsUncommitted,
    /// A COMMIT is acknowledged as soon as it has run in the draft, before its entry is committed.
    CommitAnsweredEarly,
    /// The statements after the loss of a transaction commit one by one.
    LostSlipsIntoAutocommit,
    /// A COMMIT with an unknown outcome is reported as rolled back.
    UnknownCountsAsLost,
    /// A page is read from disk without verifying its checksum.
    ReadsUnchecked,
    /// At startup, the page checksums are recomputed from what is on disk.
    SumsFromDisk,
    /// A checkpoint does not save the checksums.
    SumsLostInCrash,
    /// A damaged page is replaced with the first bytes that arrive.
    RepairsUnchecked,
    /// A node starts from a clone of a running member's disk.
    CloneStarts,
    /// A node that a takeover (a manual failover) has left out keeps running.
    IgnoresTakeover,
    /// A single node discards its data to join the cluster that its flags specify.
    DiscardsDataToJoin,
    /// A node that has restored a backup on its own keeps that data, instead of returning to the
    /// cluster that it belongs to.
    BackupStays,
    /// An empty node learns that it is a member only from Raft messages, and not from other
    /// members' queries.
    IgnoresReplicas,
    /// A node answers reads before it has its data.
    ReadsWithoutData,
    /// A change of the settings is accepted although it is based on an outdated version.
    OverwritesSettings,
    /// A change of the settings waits for the next regular checkpoint.
    SettingsOnlyInLog,
    /// A membership change, such as a takeover, drops the cluster state (users, settings and
    /// locks).
    MembersDropState,
    /// A node keeps serving although a node with a newer membership has forked from it.
    ServesDespiteFork,
    /// A node gives up its data for a forked leader that has an older membership.
    YieldsToOlderMembership,
    /// A node that a fork has stopped serves again after a restart.
    ForgetsDispute,
    /// A node learns of a fork only from the nodes that it knows, and not from those that call it.
    CallerStaysUnknown,
    /// Retention keeps one backup fewer than the user has stated.
    KeepsTooFewBackups,
    /// A failed backup counts as proof that the newest one is current.
    FailedBackupIsGreen,
    /// A restore takes the last of several diverged timelines, instead of asking.
    RestoreDoesNotAsk,
}

/// Always false outside unit tests.
#[cfg(not(test))]
pub(crate) const fn planted(_: InjectedBug) -> bool {
    false
}

#[cfg(test)]
pub(crate) use planting::{plant, planted};

#[cfg(test)]
mod planting {
    use std::cell::Cell;

    use super::InjectedBug;

    std::thread_local! {
        static PLANTED: Cell<Option<InjectedBug>> = const { Cell::new(None) };
    }

    /// Whether this bug is enabled on the current thread.
    pub(crate) fn planted(bug: InjectedBug) -> bool {
        PLANTED.get() == Some(bug)
    }

    /// Enables one bug, or none, on the current thread.
    pub(crate) fn plant(bug: Option<InjectedBug>) {
        PLANTED.set(bug);
    }
}
