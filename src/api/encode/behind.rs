//! Marks responses that may lack acknowledged writes.
//!
//! A node without a leader may not know whether its last log entries are committed. It still serves
//! reads at level none, and adds a header as a warning.

use crate::http::Reply;

/// Header with the number of local log entries that the response does not reflect.
const HEADER: &str = "X-QUORLITE-UNAPPLIED";

pub(in crate::api) fn note(reply: &mut Reply, unapplied: u64) {
    if unapplied > 0 {
        reply.headers.push((HEADER, unapplied.to_string().into()));
    }
}
