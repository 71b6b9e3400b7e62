//! The requests and responses of the node-to-node call `settings`.
//!
//! Before a member changes the cluster's users or settings, it uses this call to learn how the
//! change would affect the other members. Afterwards, it uses the call to wait until they have
//! applied the change.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum SettingsQuery {
    /// Checks whether the request that this ticket identifies came from a client on the member's
    /// host. The response is a [`TicketAnswer`].
    Ticket { ticket: String },
    /// Compares the record digests of a rejoining node with the member's. The response is a
    /// [`RecordsAnswer`].
    Records { records: BTreeMap<String, String> },
    /// Requests the value of the setting with this name. The response is a [`ValueAnswer`].
    Value { value: String },
    /// Requests what the member knows about this user. The response is a [`UserAnswer`].
    User { user: String },
    /// Waits for the member to apply this version of the cluster state. The response is `{}`.
    Version { version: u64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TicketAnswer {
    /// Whether a client on the member's host is waiting for the request with that ticket.
    pub(crate) is_own: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RecordsAnswer {
    /// The names of the records that differ on the member.
    pub(crate) differ: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ValueAnswer {
    /// The value in effect on the member, without secrets.
    pub(crate) value: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserAnswer {
    /// Whether the member's users file has the user.
    pub(crate) is_in_file: bool,
    /// Whether the member joins the cluster as this user.
    pub(crate) joins_as: bool,
    /// Whether the member has no users at all.
    pub(crate) is_open: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn queries_are_encoded_as_in_release_0_5_0() {
        let records = [("user a".to_owned(), "0f".to_owned())].into();
        for (query, sent) in [
            (SettingsQuery::Ticket { ticket: "t".into() }, json!({"ticket": "t"})),
            (SettingsQuery::Records { records }, json!({"records": {"user a": "0f"}})),
            (SettingsQuery::Value { value: "v".into() }, json!({"value": "v"})),
            (SettingsQuery::User { user: "a".into() }, json!({"user": "a"})),
            (SettingsQuery::Version { version: 7 }, json!({"version": 7})),
        ] {
            assert_eq!(json!(query), sent);
            assert_eq!(SettingsQuery::deserialize(sent).unwrap(), query);
        }
    }
}
