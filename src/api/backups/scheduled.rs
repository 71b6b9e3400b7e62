//! `/backups`: lists the scheduled backups at their targets, or takes them at once.

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::http::Method;

const NO_TARGET: &str = "start it with -auto-backup, or run quorlite backups add FILE";

pub(in crate::api) fn backups(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if let Some(board) = &call.api.settings.backups
        && call.request.method == Method::Post
    {
        let refusal = |why| ApiError::Text(409, format!("no backup was taken: {why}"));
        board.prepare_on_demand().map_err(refusal)?;
    }
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let none = || {
        let unusable = call.api.settings.backups.as_ref().and_then(|it| it.unusable_alarm(None));
        let why = unusable.as_deref().unwrap_or(NO_TARGET);
        reply::text(409, &format!("the leader takes no scheduled backups: {why}"))
    };
    let board = call.api.backups().ok_or_else(none)?;
    let waits = || call.node.is_leader() && !call.request.client.is_gone();
    let found = if call.request.method == Method::Post {
        board.take_now(&waits)
    } else {
        board.inventory()
    };
    // The last target may have been removed meanwhile.
    found["targets"].get(0).ok_or_else(none)?;
    Ok(call.served(call.json(&found)))
}
