//! Bugs that tests inject to check that the node simulation finds them. Other builds omit them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    /// Requests are acknowledged although their entry came from an outdated draft and had no
    /// effect.
    AcknowledgesVoidEntry,
    /// A body that has become the database is reused when the same file is loaded again.
    UsedFileStaysBody,
    /// A transaction writes although the database has changed since it read.
    WritesOnStaleRead,
    /// A transaction shows its client data of entries that are not committed.
    ShowsUncommitted,
    /// A COMMIT is answered when it has run in the draft.
    CommitAnsweredEarly,
    /// The statements after the loss of a transaction commit one by one.
    LostSlipsIntoAutocommit,
    /// A COMMIT with an unknown outcome is reported as rolled back.
    UnknownCountsAsLost,
    /// A page is used as the disk gives it.
    ReadsUnchecked,
    /// A start takes the checksums from what the disk holds.
    SumsFromDisk,
    /// A checkpoint does not save the checksums.
    SumsLostInCrash,
    /// A damaged page is replaced with the first bytes that arrive.
    RepairsUnchecked,
    /// A clone of a running member's disk starts.
    CloneStarts,
    /// A node that a takeover has left out goes on.
    IgnoresTakeover,
    /// A single node with data gives way to the cluster of its flags.
    DataGivesWay,
    /// A node that has restored a backup by itself is not called back.
    BackupStays,
    /// An empty node hears only the claims in Raft's messages.
    IgnoresReplicas,
    /// A node answers reads before it has its data.
    ReadsWithoutData,
    /// A change of the settings is taken although it has not seen the one before it.
    OverwritesSettings,
    /// A change of the settings waits for the next regular checkpoint.
    SettingsOnlyInLog,
    /// A change of the members, such as a takeover, drops the cluster state.
    MembersDropState,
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
