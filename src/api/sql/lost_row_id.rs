//! Says when a write asks for the `last_insert_rowid()` of an earlier request.
//!
//! A refusal would differ from plain SQLite on a new connection, and from the released interface.
//! So the warning is a header and a line in the log, as for foreign keys.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::db::row_id;
use crate::http::Header;
use crate::os;
use crate::util::error_code::WARNING_HEADER;

const WARNING: &str = "a write calls last_insert_rowid() before the first INSERT of its request. If \
                       it stores a row, check that for 0 or a wrong id. Next time, send it in one \
                       request with the INSERT, or use the id in the INSERT's response";

/// An application repeats this mistake in each request, which would fill the log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Logs the warning if a request needs it, and returns its header.
pub(in crate::api) fn warn<'s>(texts: impl Iterator<Item = &'s str> + Clone) -> Option<Header> {
    row_id::find_unset(texts)?;
    let mut logged_at = os::lock(&LOGGED_AT);
    if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        log::warn!("{WARNING}");
    }
    Some((WARNING_HEADER, WARNING.into()))
}
