//! `/db/archive/keys`: reports the tables in which no key has been reused for another row since a
//! given log entry.
//!
//! In those tables, an equal key in the old and the new state identifies the same row. The leader
//! determines this from its undo log.

use serde_json::json;

use super::source;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::guards::memory::FILE_BYTES;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::recovery::restore::Moment;
use crate::recovery::revert::{SameRowsRequest, SameRowsResponse, tables_with_same_rows};

pub(in crate::api) fn same_rows(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.body()?;
    let SameRowsRequest { before, tables } =
        serde_json::from_slice(&body.bytes).map_err(|error| {
            reply::text(400, &format!("the body is not the expected JSON: {error}"))
        })?;
    call.forward_unless_leader(ForwardBody::AsSent(&body.bytes), ForwardKind::Backup)?;
    let mut job = call.job(FILE_BYTES)?;
    let response = job.run(|| -> Result<_, ApiError> {
        let since = source::find_local(call, Moment::Before(before))?;
        let up_to = call.params.index.checked_sub(1).unwrap_or(u64::MAX);
        let same_rows = tables_with_same_rows(&since.undo_log, (since.point.entry, up_to), &tables);
        Ok(json!(SameRowsResponse { since: since.point, same_rows: same_rows.unwrap_or_default() }))
    })?;
    Ok(call.served(call.json(&response)))
}
