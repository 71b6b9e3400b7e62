//! `/backups`: lists the scheduled backups at their targets, or takes them at once.

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::http::Method;

pub(in crate::api) fn backups(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if let Some(board) = &call.api.settings.backups
        && call.request.method == Method::Post
    {
        let refusal = |why| ApiError::Text(409, format!("no backup was taken: {why}"));
        board.prepare_on_demand().map_err(refusal)?;
    }
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let text = "the leader takes no scheduled backups: start it with -auto-backup";
    let board = call.api.settings.backups.as_ref().ok_or_else(|| reply::text(409, text))?;
    let waits = || call.node.is_leader() && !call.request.client.is_gone();
    let found = if call.request.method == Method::Post {
        board.take_now(&waits)
    } else {
        board.inventory()
    };
    Ok(call.served(call.json(&found)))
}
