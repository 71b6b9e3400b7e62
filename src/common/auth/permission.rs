//! Permissions, sets of them, and the requirements that operations have. The names are rqlite's,
//! with a few additions.

use Permission::{
    All, Backup, CdcHwmUpdate, Demote, Execute, Join, JoinReadOnly, JoinReadReplica, Kill,
    LeaderOps, Load, Optimize, Promote, Query, Ready, Remove, Settings, Snapshot, Status, Ui,
};

/// Something that a user may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Everything.
    All,
    /// Write.
    Execute,
    /// Read.
    Query,
    /// Fetch backups of the database.
    Backup,
    /// Replace the database.
    Load,
    /// Take and reap snapshots, and run scrubs and repairs.
    Snapshot,
    /// Remove members from the cluster.
    Remove,
    /// Transfer leadership.
    LeaderOps,
    /// Read the node's status and metrics.
    Status,
    /// Check readiness.
    Ready,
    /// Use the console in the browser.
    Ui,
    /// Join the cluster, as a voter or as a read replica.
    Join,
    /// Join the cluster as a read replica.
    JoinReadOnly,
    /// The newer name of `JoinReadOnly`.
    JoinReadReplica,
    /// Change users, backup targets and named settings.
    Settings,
    /// Make a read replica a voter.
    Promote,
    /// Make a voter a read replica.
    Demote,
    /// Make the calls of change data capture to other nodes.
    CdcHwmUpdate,
    /// List and end the work of other users.
    Kill,
    /// Update the query planner's statistics.
    Optimize,
}

impl Permission {
    /// Every permission.
    pub const ALL: [Self; 20] = [
        All,
        Execute,
        Query,
        Backup,
        Load,
        Snapshot,
        Remove,
        LeaderOps,
        Status,
        Ready,
        Ui,
        Join,
        JoinReadOnly,
        JoinReadReplica,
        Settings,
        Promote,
        Demote,
        CdcHwmUpdate,
        Kill,
        Optimize,
    ];

    /// Returns the name used in the users file.
    pub const fn name(self) -> &'static str {
        match self {
            All => "all",
            Execute => "execute",
            Query => "query",
            Backup => "backup",
            Load => "load",
            Snapshot => "snapshot",
            Remove => "remove",
            LeaderOps => "leader-ops",
            Status => "status",
            Ready => "ready",
            Ui => "ui",
            Join => "join",
            JoinReadOnly => "join-read-only",
            JoinReadReplica => "join-read-replica",
            Settings => "settings",
            Promote => "promote",
            Demote => "demote",
            CdcHwmUpdate => "cdc-hwm-update",
            Kill => "kill",
            Optimize => "optimize",
        }
    }

    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|permission| permission.name() == name)
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The permissions that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needed<'p> {
    /// All of these. An empty list requires nothing.
    All(&'p [Permission]),
    /// At least one of these.
    OneOf(&'p [Permission]),
}

pub(crate) const SETTINGS: Needed<'static> = Needed::All(&[Settings]);
pub(crate) const SETTINGS_OR_BACKUP: Needed<'static> = Needed::OneOf(&[Backup, Settings]);
pub(crate) const PROMOTE: Needed<'static> = Needed::OneOf(&[Join, Promote]);
pub(crate) const DEMOTE: Needed<'static> = Needed::OneOf(&[Remove, Demote]);
pub(crate) const KILL: Needed<'static> = Needed::All(&[Kill]);

/// A permission to join is enough, because it exposes all data anyway.
pub(crate) const CDC: Needed<'static> =
    Needed::OneOf(&[Join, JoinReadOnly, JoinReadReplica, CdcHwmUpdate]);

/// `kill`, or a permission with which a user can have work of their own.
pub(crate) const OWN_WORK: Needed<'static> = Needed::OneOf(&[Query, Execute, Backup, Load, Kill]);

/// All permissions, in the order in which error messages suggest them. Those that expose no rows
/// come first. `settings` is nearly `all`, because its holder can grant any permission.
#[rustfmt::skip]
const NARROWEST_FIRST: [Permission; Permission::ALL.len()] = [
    Ready, Ui, Status, CdcHwmUpdate, Optimize, Kill, Snapshot, LeaderOps, Promote, Demote, Remove,
    Query, Execute, Backup, Load, JoinReadOnly, JoinReadReplica, Join, Settings, All,
];

/// A set of permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Permissions(u32);

impl Permissions {
    pub(super) const ALL: Self = Self(All.bit());

    /// Returns the set that contains only the permission with this name.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Permission::from_name(name).map(Permission::bit).map(Self)
    }

    pub(super) fn names(self) -> Vec<String> {
        let all = Permission::ALL.into_iter().filter(|permission| self.0 & permission.bit() != 0);
        all.map(|permission| permission.name().to_owned()).collect()
    }

    /// The names of all permissions, for a message.
    pub(super) fn listed() -> String {
        Self(u32::MAX).names().join(", ")
    }

    /// Returns the union of both sets.
    pub(super) fn union(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Returns the fewest permissions that must be added for this set to satisfy `needed`. Among
    /// alternatives, it picks the one that grants the least access.
    pub(super) fn missing_for(self, needed: Needed<'_>) -> Vec<&'static str> {
        match needed {
            Needed::All(all) => {
                let is_missing =
                    |permission: &&Permission| !self.covers(Needed::All(&[**permission]));
                all.iter().filter(is_missing).map(|permission| permission.name()).collect()
            }
            Needed::OneOf(any) => {
                let narrowest = NARROWEST_FIRST.into_iter().find(|listed| any.contains(listed));
                narrowest.map(Permission::name).into_iter().collect()
            }
        }
    }

    /// Whether this set satisfies `needed`.
    pub(super) fn covers(self, needed: Needed<'_>) -> bool {
        let has = |permission: &Permission| self.0 & (permission.bit() | All.bit()) != 0;
        match needed {
            Needed::All(needed) => needed.iter().all(has),
            Needed::OneOf(needed) => needed.iter().any(has),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_names_round_trip() {
        for permission in Permission::ALL {
            assert_eq!(Permission::from_name(permission.name()), Some(permission));
        }
        for wrong in ["", "ALL", "exec", "join-read", "leader_ops"] {
            assert_eq!(Permission::from_name(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn every_permission_has_a_rank() {
        for permission in Permission::ALL {
            assert!(NARROWEST_FIRST.contains(&permission), "{permission:?}");
        }
    }

    #[test]
    fn all_that_is_needed_must_be_allowed() {
        let mut granted = Permissions::default();
        assert!(granted.covers(Needed::All(&[])) && !granted.covers(Needed::All(&[Query])));
        granted = Permissions(Query.bit());
        assert!(
            granted.covers(Needed::All(&[Query]))
                && !granted.covers(Needed::All(&[Query, Execute]))
        );
        assert!(
            granted.covers(Needed::OneOf(&[Query, Execute]))
                && !granted.covers(Needed::OneOf(&[Load]))
        );
        let everybody = Permissions(Execute.bit());
        assert!(granted.union(everybody).covers(Needed::All(&[Query, Execute])));
        granted = Permissions::ALL;
        for permission in Permission::ALL {
            assert!(granted.covers(Needed::All(&[permission])), "{permission:?}");
        }
    }
}
