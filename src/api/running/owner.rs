//! Determines the user to whom a request or a batch of queued writes belongs, for the list of
//! running work.

use std::net::Ipv4Addr;

use crate::common::auth::{Credentials, Needed, Users, Verdict};
use crate::engine::db::running::WorkClient;

/// Identifies the sender of an already authorised request from its `Authorization` header. The name
/// counts as verified only if an anonymous caller would have been refused, because otherwise the
/// password need not have been checked.
pub(in crate::api) fn work_client(
    users: &Users,
    authorization: Option<&str>,
    needed: Needed<'_>,
) -> WorkClient {
    if authorization.is_none() || !users.are_enforced() {
        return WorkClient::default();
    }
    let anonymous_verdict = users.check(&Credentials::None, Ipv4Addr::UNSPECIFIED.into(), needed);
    let user = users.name_of(&Credentials::read(authorization.into_iter()));
    WorkClient { user, is_verified: anonymous_verdict == Verdict::Refused, ..WorkClient::default() }
}
