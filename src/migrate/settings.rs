//! Completes the settings that a release up to 0.7.0 stored at a backup target.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::common::auth::AnonymousAccess;

/// Derives what the old cluster allowed without a login. Those releases stored only the `records`
/// of the cluster's users, and the users from the leader's file.
pub(crate) fn anonymous_access(
    records: &BTreeMap<String, Value>,
    file_users: &BTreeMap<String, Value>,
) -> AnonymousAccess {
    let by_file = if file_users.is_empty() { AnonymousAccess::All } else { AnonymousAccess::None };
    AnonymousAccess::from_records(records).unwrap_or(by_file)
}
