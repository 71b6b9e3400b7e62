//! The settings of a backup's cluster that must travel with a single file.
//!
//! A target stores all settings next to its backups (see `settings_file`). A downloaded backup has
//! only its sidecar, which records the two without which a restore would do harm: whether the data
//! needed a login, and whether foreign keys were enforced. The node sends them in a header.

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::common::auth::AnonymousAccess;

/// The default is that of a new cluster, and is neither sent nor stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceSettings {
    pub(crate) anonymous: AnonymousAccess,
    pub(crate) foreign_keys: bool,
    /// Whether the data comes from `protect`, and not from a cluster.
    #[serde(rename = "protected_file", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_protected_file: bool,
}

impl SourceSettings {
    pub(crate) const HEADER: &str = "X-QUORLITE-SETTINGS";

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Only the users of its machine could read a protected file, so it counts as data that needed
    /// a login.
    pub(crate) fn for_protected_file(self) -> Self {
        Self { anonymous: AnonymousAccess::None, is_protected_file: true, ..self }
    }

    pub(crate) fn to_header(self) -> Option<String> {
        (!self.is_default()).then(|| json!(self).to_string())
    }

    /// A header that cannot be parsed may have required a login.
    pub(crate) fn from_header(value: Option<&str>) -> Self {
        let unreadable = |_| Self { anonymous: AnonymousAccess::None, ..Self::default() };
        value.map_or_default(|text| serde_json::from_str(text).unwrap_or_else(unreadable))
    }
}
