//! Warns when a request turns the enforcement of foreign keys on or off for the whole cluster, as
//! the first line of an SQL dump does.
//!
//! rqlite's clients rely on that cluster-wide effect of `PRAGMA foreign_keys`. Some of them reject
//! an unknown field in a response, so the warning is a header and a line in the log.

use crate::common::http::Header;
use crate::common::util::error_code::{
    FOREIGN_KEYS_HEADER, KEYS_TURNED_OFF, KEYS_TURNED_ON, WARNING_HEADER,
};
use crate::engine::db::class::StatementClass;
use crate::engine::db::report::RequestFacts;
use crate::engine::db::scan::contains;
use crate::engine::db::splitter::Splitter;
use crate::replication::command::Statement;

/// Returns the response headers for a request that has run. `shows_setting` (the query parameter
/// `codes`) adds a header with the current setting.
pub(super) fn headers(facts: &RequestFacts, shows_setting: bool) -> Vec<Header> {
    let mut headers = Vec::new();
    if facts.had_foreign_keys != facts.has_foreign_keys {
        headers.push(warn(facts.has_foreign_keys));
    }
    if shows_setting {
        let setting = if facts.has_foreign_keys { "on" } else { "off" };
        headers.push((FOREIGN_KEYS_HEADER, setting.into()));
    }
    headers
}

/// Returns the value of the last `PRAGMA foreign_keys` in the statements. This is needed for a
/// queued request, which gets its response before it runs.
pub(in crate::api) fn last_setting(statements: &[Statement]) -> Option<bool> {
    let texts = statements.iter().filter(|statement| contains(&statement.sql, "foreign_keys"));
    let classes = texts.flat_map(|text| Splitter::pieces(&text.sql)).map(StatementClass::from_sql);
    classes.rev().find_map(|class| match class {
        StatementClass::ForeignKeys(is_on) => Some(is_on),
        _ => None,
    })
}

/// Logs the warning for a new setting, and returns its header.
pub(in crate::api) fn warn(is_on: bool) -> Header {
    let warning = if is_on {
        format!(
            "{KEYS_TURNED_ON} for the whole cluster, until a request has PRAGMA foreign_keys=OFF"
        )
    } else {
        format!(
            "{KEYS_TURNED_OFF} for the whole cluster, until a request has PRAGMA foreign_keys=ON. \
             Send a dump to /db/load, where that pragma ends with the text"
        )
    };
    log::warn!("{warning}");
    (WARNING_HEADER, warning.into())
}
