//! Reports a warning about SQLite connection state (such as a pragma that will not outlast the
//! request) to the client and in the log.
//!
//! Some of rqlite's clients reject an unknown field in a response, so the warning is a header. Most
//! clients do not show headers, so it is also logged.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::common::http::Header;
use crate::common::os;
use crate::common::util::error_code::WARNING_HEADER;
use crate::engine::db::state_warning::StateWarnings;

/// The minimum time between two log lines with the same warning, because an application may cause
/// it with every request.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// When each message was last logged.
static LOGGED_AT: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());

/// Logs a warning, and returns its header.
pub(in crate::api) fn announce(message: &'static str) -> Header {
    let mut logged_at = os::lock(&LOGGED_AT);
    if logged_at.get(message).is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
        logged_at.insert(message, Instant::now());
        log::warn!("{message}");
    }
    (WARNING_HEADER, message.into())
}

/// Logs the warnings of a request, and returns their headers.
pub(in crate::api) fn announce_all(warnings: StateWarnings) -> Vec<Header> {
    warnings.messages().map(announce).collect()
}
