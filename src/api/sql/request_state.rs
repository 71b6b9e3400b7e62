//! The rules of rqlite's routes for pragmas and temporary objects, which end with their request.
//!
//! A request that would lose such state before using it is refused (see `engine::sql::lost_state`).
//! There is one exception, because rqlite's backup guide teaches it: a request to `/db/execute`
//! that holds only `PRAGMA foreign_keys=ON` turns on the cluster's setting `fk`.

use crate::api::encode::results::SqlEndpoint;
use crate::common::util::advice::advice;
use crate::engine::run::connection::has_recursive_triggers;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lost_state::{LostState, NewRequestSettings};
use crate::engine::sql::splitter::Splitter;
use crate::node::Handle;
use crate::replication::command::Statement;

/// Precedes the command with which an error ends, so that the client can add its connection
/// options.
pub(crate) const BEFORE_COMMAND: &str = "change the whole cluster with: ";

/// Whether the request turns on the cluster's setting `fk`.
pub(in crate::api) fn turns_keys_on(endpoint: SqlEndpoint, statements: &[Statement]) -> bool {
    let [Statement { sql, .. }] = statements else { return false };
    endpoint == SqlEndpoint::Execute
        && StatementClass::from_sql(sql) == StatementClass::ForeignKeys(true)
        && Splitter::pieces(sql).len() == 1
}

/// Returns the settings with which each request starts.
pub(in crate::api) fn new_request_settings(node: &Handle) -> NewRequestSettings {
    NewRequestSettings {
        foreign_keys: Some(node.foreign_keys().are_enforced()),
        recursive_triggers: has_recursive_triggers(),
    }
}

/// Returns the error for a request that would lose its state.
pub(in crate::api) fn refusal(
    node: &Handle,
    endpoint: SqlEndpoint,
    statements: &[Statement],
) -> Option<String> {
    let texts = statements.iter().map(|statement| statement.sql.as_str());
    let lost = LostState::find(texts, new_request_settings(node), false)?;
    (!turns_keys_on(endpoint, statements)).then(|| describe(lost, None))
}

/// Builds the error for lost state. `keys_remedy` replaces the advice for `PRAGMA foreign_keys`.
pub(crate) fn describe(lost: LostState, keys_remedy: Option<String>) -> String {
    let for_cluster = |name: &str, value: bool| {
        let command = advice!("quorlite settings set {} {}", name, value.to_string());
        format!("{BEFORE_COMMAND}{command}")
    };
    let (state, other_remedy) = match lost {
        LostState::TemporaryObject => ("a temporary object".to_owned(), None),
        LostState::ForeignKeys(value) => (
            "PRAGMA foreign_keys".to_owned(),
            keys_remedy.or_else(|| Some(for_cluster("fk", value))),
        ),
        LostState::Pragma(name, value) => (
            format!("PRAGMA {name}"),
            (name == "recursive_triggers").then(|| for_cluster("recursive-triggers", value)),
        ),
    };
    format!(
        "nothing was run, because {state} would end with this request before any statement has \
         used it. Send it in one request or script with the statements that need it{}",
        other_remedy.map_or_default(|remedy| format!(", or {remedy}"))
    )
}
