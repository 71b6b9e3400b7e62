//! The call `settings` between members, before and after a change of the cluster's settings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum SettingsQuestion {
    /// Gets a [`TicketAnswer`].
    Ticket { ticket: String },
    /// The digests of a node that rejoins. Gets a [`RecordsAnswer`].
    Records { records: BTreeMap<String, String> },
    /// The name of a setting. Gets a [`ValueAnswer`].
    Value { value: String },
    /// Gets a [`UserAnswer`].
    User { user: String },
    /// Gets `{}`, once the member has applied this version of the state.
    Version { version: u64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TicketAnswer {
    /// Whether a client on the member's box waits for that request.
    pub(crate) is_own: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RecordsAnswer {
    /// The names of the records that the member has otherwise.
    pub(crate) differ: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ValueAnswer {
    /// What counts on the member, without secrets.
    pub(crate) value: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserAnswer {
    pub(crate) knows: bool,
    pub(crate) joins_as: bool,
    /// Whether the member needs no password at all.
    pub(crate) is_open: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn questions_are_written_as_release_0_5_0_does() {
        let records = [("user a".to_owned(), "0f".to_owned())].into();
        for (question, sent) in [
            (SettingsQuestion::Ticket { ticket: "t".into() }, json!({"ticket": "t"})),
            (SettingsQuestion::Records { records }, json!({"records": {"user a": "0f"}})),
            (SettingsQuestion::Value { value: "v".into() }, json!({"value": "v"})),
            (SettingsQuestion::User { user: "a".into() }, json!({"user": "a"})),
            (SettingsQuestion::Version { version: 7 }, json!({"version": 7})),
        ] {
            assert_eq!(json!(question), sent);
            assert_eq!(SettingsQuestion::deserialize(sent).unwrap(), question);
        }
    }
}
