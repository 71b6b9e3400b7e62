//! Permissions, sets of them, and the requirements that operations have. The names are rqlite's,
//! with a few additions.
//!
//! The public enum `Permission` is released, so it cannot get new variants. Permissions that were
//! added later, such as `settings` and `kill`, exist only as names in `EXTRA_PERMISSIONS` and as
//! bits in `Permissions`. An operation requires one of them through a sentinel `Needed` constant,
//! such as `SETTINGS`, which is recognised by comparing its value.

use Permission::{
    All, Backup, Execute, Join, JoinReadOnly, JoinReadReplica, LeaderOps, Load, Query, Ready,
    Remove, Snapshot, Status, Ui,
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
}

impl Permission {
    /// Every permission.
    pub const ALL: [Self; 14] = [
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

/// The permission to change users, backup targets and named settings. The released [`Permission`]
/// cannot get a new variant, so this value stands for "`all` or `settings`".
pub(crate) const SETTINGS: Needed<'static> = Needed::OneOf(&[All]);

pub(crate) const SETTINGS_OR_BACKUP: Needed<'static> = Needed::OneOf(&[All, Backup]);

pub(crate) const SETTINGS_NAME: &str = "settings";

/// Stands for "`join` or `promote`".
pub(crate) const PROMOTE: Needed<'static> = Needed::OneOf(&[Join, All]);

/// Stands for "`remove` or `demote`".
pub(crate) const DEMOTE: Needed<'static> = Needed::OneOf(&[Remove, All]);

/// Stands for `cdc-hwm-update`, or a permission to join, which exposes all data anyway.
pub(crate) const CDC: Needed<'static> = Needed::OneOf(&[Join, JoinReadOnly, JoinReadReplica, All]);

/// Stands for `kill`: listing and ending other users' work. `All` is repeated so that the value
/// differs from [`SETTINGS`].
pub(crate) const KILL: Needed<'static> = Needed::OneOf(&[All, All]);
/// Stands for `kill`, or a permission with which a user can have work of their own.
pub(crate) const OWN_WORK: Needed<'static> = Needed::OneOf(&[Query, Execute, Backup, Load, All]);

/// The permissions that have no variant, each with the requirements that it satisfies. Only these
/// requirements list `All`, which distinguishes them from ordinary ones. Their bits follow those of
/// the variants.
const EXTRA_PERMISSIONS: [(&str, &[Needed<'static>]); 5] = [
    (SETTINGS_NAME, &[SETTINGS, SETTINGS_OR_BACKUP]),
    ("promote", &[PROMOTE]),
    ("demote", &[DEMOTE]),
    ("cdc-hwm-update", &[CDC]),
    ("kill", &[KILL, OWN_WORK]),
];

/// All permissions, in the order in which error messages suggest them. Those that expose no rows
/// come first. `settings` is nearly `all`, because its holder can grant any permission.
#[rustfmt::skip]
const NARROWEST_FIRST: [&str; Permission::ALL.len() + EXTRA_PERMISSIONS.len()] = [
    "ready", "ui", "status", "cdc-hwm-update", "kill", "snapshot", "leader-ops", "promote",
    "demote", "remove", "query", "execute", "backup", "load", "join-read-only", "join-read-replica",
    "join", SETTINGS_NAME, "all",
];

fn extra_bit(index: usize) -> u32 {
    1 << (Permission::ALL.len() + index)
}

/// A set of permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Permissions(u32);

impl Permissions {
    pub(super) const ALL: Self = Self(All.bit());

    /// Returns the set that contains only the permission with this name.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        let extra = EXTRA_PERMISSIONS.iter().position(|entry| entry.0 == name).map(extra_bit);
        Permission::from_name(name).map(Permission::bit).or(extra).map(Self)
    }

    pub(super) fn names(self) -> Vec<String> {
        let all = Permission::ALL
            .map(Permission::name)
            .into_iter()
            .chain(EXTRA_PERMISSIONS.map(|entry| entry.0));
        let has = |name: &&str| {
            Self::from_name(name).is_some_and(|permission| self.union(permission) == self)
        };
        all.filter(has).map(str::to_owned).collect()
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
        let rank = |name: &&str| NARROWEST_FIRST.iter().position(|listed| listed == name);
        match needed {
            Needed::All(all) => {
                let is_missing =
                    |permission: &&Permission| !self.covers(Needed::All(&[**permission]));
                all.iter().filter(is_missing).map(|permission| permission.name()).collect()
            }
            Needed::OneOf(any) => {
                let extra =
                    EXTRA_PERMISSIONS.iter().filter(|(_, covered)| covered.contains(&needed));
                let names = any
                    .iter()
                    .map(|permission| permission.name())
                    .chain(extra.map(|(name, _)| *name));
                names.min_by_key(rank).into_iter().collect()
            }
        }
    }

    /// Whether this set satisfies `needed`.
    pub(super) fn covers(self, needed: Needed<'_>) -> bool {
        let has = |permission: &Permission| self.0 & (permission.bit() | All.bit()) != 0;
        let extra = || {
            EXTRA_PERMISSIONS
                .iter()
                .position(|entry| entry.1.contains(&needed))
                .map_or(0, extra_bit)
        };
        match needed {
            Needed::All(needed) => needed.iter().all(has),
            Needed::OneOf(needed) => needed.iter().any(has) || self.0 & extra() != 0,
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
        for name in Permissions(u32::MAX).names() {
            assert!(NARROWEST_FIRST.contains(&name.as_str()), "{name}");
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
