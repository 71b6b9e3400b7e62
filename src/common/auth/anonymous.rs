//! Summarises what a cluster allows without a login. Backup targets record this, so that a restore
//! can refuse to load data into a cluster that protects it less than the old one did.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::permission::{Needed, Permission};
use super::record::ClusterUser;
use super::users::Users;
use super::users_file::{EVERYBODY, UsersFile};
use crate::common::settings::ClusterState;

/// The variants are ordered from the most protected to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AnonymousAccess {
    /// No data, although health checks may be allowed.
    None,
    /// Data can be read or written, but some requests need a login.
    Some,
    #[default]
    All,
}

impl AnonymousAccess {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Some => "some",
            Self::All => "all",
        }
    }

    /// An unknown name gives the most protected variant.
    pub(crate) fn from_name(name: &str) -> Self {
        [Self::Some, Self::All].into_iter().find(|all| all.name() == name).unwrap_or(Self::None)
    }

    fn from_users(users: &UsersFile) -> Self {
        let has = |permission| users.everybody.covers(Needed::All(&[permission]));
        if has(Permission::All) {
            Self::All
        } else if [Permission::Query, Permission::Execute, Permission::Backup].into_iter().any(has)
        {
            Self::Some
        } else {
            Self::None
        }
    }

    /// What the record of the user `*` allows, or `None` if `records` have no such user.
    pub(crate) fn from_records(records: &BTreeMap<String, Value>) -> Option<Self> {
        let record = ClusterUser::deserialize(records.get(EVERYBODY)?).unwrap_or_default();
        let records = [(EVERYBODY.to_owned(), record)].into();
        Some(Self::from_users(&UsersFile::allow_all().overridden_by(&records)))
    }
}

impl Users {
    /// What this node allows without a login if the cluster has this `state`.
    pub(crate) fn anonymous_access(&self, state: &ClusterState) -> AnonymousAccess {
        AnonymousAccess::from_users(&self.file().overridden_by(&state.all()))
    }
}
