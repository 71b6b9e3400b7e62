//! The requests and responses of `/settings`, `/users` and the routes below them.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The request that sets or unsets a named setting.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ValueRequest {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Value>,
    /// Ends CDC even if events wait.
    #[serde(default)]
    pub(crate) force: bool,
    #[serde(default)]
    pub(crate) allow_cleartext: bool,
}

/// The response of `/settings`. After a change, it has only that setting.
#[derive(Serialize, Deserialize)]
pub(crate) struct SettingList {
    pub(crate) settings: Vec<ListedSetting>,
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedSetting {
    pub(crate) name: String,
    /// Without its secrets.
    pub(crate) value: Value,
    pub(crate) source: String,
}

/// The request of `/settings/import`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ImportRequest<Files> {
    /// The id of the called node. Where the members differ, it shows that the caller has chosen.
    pub(crate) node: Option<String>,
    pub(crate) dry_run: bool,
    /// Takes a target in even if a voter cannot use it.
    pub(crate) force: bool,
    pub(crate) allow_cleartext: bool,
    /// The called node adds this.
    pub(crate) files: Option<Files>,
}

/// Its response.
#[derive(Serialize, Deserialize)]
pub(crate) struct ImportReport {
    pub(crate) node: String,
    pub(crate) changes: Vec<ImportedRecord>,
    /// A sentence for each difference between the members that is or may be.
    pub(crate) differences: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// What an import does with a user, a target or a setting.
#[derive(Serialize, Deserialize)]
pub(crate) struct ImportedRecord {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) value: Value,
    pub(crate) result: String,
    /// Says that the cluster keeps another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) conflict: Option<String>,
}

/// The response of `/settings/restore`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RestoredSettings {
    /// They are this cluster's own, so nothing changes.
    pub(crate) is_own: bool,
    pub(crate) changes: Vec<String>,
}

/// The response of `GET /users`.
#[derive(Serialize, Deserialize)]
pub(crate) struct UserList {
    pub(crate) users: Vec<ListedUser>,
    /// The names that the cluster has removed, whatever a box's file says.
    #[serde(default)]
    pub(crate) removed: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedUser {
    pub(crate) username: String,
    pub(crate) perms: Vec<String>,
    pub(crate) tokens: usize,
    pub(crate) source: String,
}

/// The request that changes a user. A route refuses the fields of other routes, even if empty.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserRequest {
    pub(crate) username: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) perms: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hash: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keep_newest: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) force: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_cleartext: bool,
}

/// Its response. It has a secret only if the server has made one.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChangedUser {
    pub(crate) username: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    pub(crate) warnings: Vec<String>,
}
