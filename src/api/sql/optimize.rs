//! `/db/optimize`: updates the query planner's statistics now, as `-auto-optimize-int` does on a
//! schedule. It is an ordinary write, so the followers receive its pages.

use serde_json::json;

use super::sender::{recorded_sender, writing_user};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::engine::run::outcome::StatementResult;
use crate::node::{
    ANALYSIS_LIMIT_DEFAULT, Allowance, Patience, ProposeError, Statements, WriteKind,
    optimize_request,
};

pub(in crate::api) fn optimize(call: &mut RouteCall<'_, '_>) -> RouteResult {
    // SQLite would silently ignore or truncate a limit outside this range.
    let limit = call.params.analysis_limit.map_or(Some(ANALYSIS_LIMIT_DEFAULT), |limit| {
        u64::try_from(i32::try_from(limit).ok()?).ok()
    });
    let Some(limit) = limit else {
        return Ok(reply::text(400, &format!("limit must be from 0 to {}", i32::MAX)));
    };
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Small)?;
    let (batch, mut payload) = optimize_request(limit);
    if let Some(sender) = recorded_sender(call, writing_user(call)) {
        sender.append_to(&mut payload);
    }
    let (work, wait_max) = (call.begin_write(), call.api.settings.apply_timeout);
    let (kind, patience) =
        (WriteKind::internal(Statements::new(batch, &payload)), Patience::default());
    let answer = call.node.writes().execute(
        call.node.request(),
        &kind,
        wait_max,
        Allowance::Usual,
        &patience,
    );
    let answer = work.finish().map_err(ProposeError::killed).and(answer)?;
    let mut tables = 0;
    for (position, outcome) in answer.outcomes.iter().enumerate() {
        match &outcome.result {
            StatementResult::Failed(error) => return Ok(reply::text(500, error)),
            StatementResult::Rows(rows) if position == 1 => tables = rows.values.len(),
            StatementResult::Rows(_) | StatementResult::Written { .. } => {}
        }
    }
    Ok(call.served(call.json(&json!({ "tables_optimized": tables }))))
}
