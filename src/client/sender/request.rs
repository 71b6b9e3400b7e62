//! Sends statements outside a session, to rqlite's routes `/db/request`, `/db/query` and
//! `/db/execute`. Each such request acts as a new connection.

use std::io::{self, Write as _};

use super::batch::{CODES, SqlBatch};
use super::once::OnceOptions;
use super::pending::{PendingStatement, PendingStatements};
use super::replies::{SendError, SentRequest, SqlReplies};
use super::statement::StatementKind;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy, with_query};
use crate::client::failure::Failure;
use crate::client::sender::parts::ResponseParts;
use crate::client::session::Session;
use crate::client::temporary::spool::{Spool, spool_failure};
use crate::engine::sql::class::StatementClass;

const UNAUTHORISED: u16 = 401;

/// The route for statements that are sent outside a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::client) enum SqlRoute {
    /// For both reads and writes. The reads of a user who may not write fall back to `Query`.
    #[default]
    Request,
    Query,
    Execute,
}

#[derive(Clone, Default)]
pub(in crate::client) struct SendOptions {
    pub(in crate::client) route: SqlRoute,
    /// The parameters of a plain request. A session honours those that control the format of rows.
    pub(in crate::client) url_parameters: Vec<String>,
    /// Whether the statements of a request run after one of them has failed.
    pub(in crate::client) continues: bool,
}

#[derive(Default)]
pub(in crate::client) struct PlainSender {
    /// The options of `--once`, which sends a write with an idempotency key.
    pub(in crate::client) once: OnceOptions,
    /// Overrides how the message for an HTTP error is built from its status line and its text.
    pub(in crate::client) format_error: Option<fn(&str, &str) -> String>,
    /// Whether the server has accepted this user's reads only at `/db/query`, and not at
    /// `/db/request`.
    is_reader: bool,
}

impl PlainSender {
    /// Sends a batch to `/db/query`.
    pub(in crate::client) fn query(
        &mut self,
        session: &mut Session,
        batch: SqlBatch,
        url_parameters: &[String],
    ) -> Result<SqlReplies, Failure> {
        let (count, body) = (batch.len(), Spool::from_bytes(batch.into_body()));
        let parts = self.post(session, SqlRoute::Query, url_parameters.to_vec(), &body, &[])?;
        Ok(SqlReplies::from_parts(parts, count))
    }

    /// Sends the first `count` pending statements as one request. With `transaction`, they are one
    /// transaction of the server, which replaces their BEGIN and COMMIT, and begins with the given
    /// statement unless that is empty.
    pub(in crate::client) fn send(
        &mut self,
        session: &mut Session,
        pending: &PendingStatements,
        count: usize,
        options: &SendOptions,
        transaction: Option<&str>,
    ) -> SentRequest {
        let (statements, mut parameters) =
            (&pending.list()[..count], options.url_parameters.clone());
        let stops = count > 1 && !options.continues && transaction.is_none();
        // The queue runs each statement regardless of the others, but a text stops at an error.
        let is_one_text = stops && parameters.iter().any(|parameter| parameter == "queue");
        parameters.extend(transaction.map(|_| "transaction".to_owned()));
        parameters.extend((stops && !is_one_text).then(|| "stop_on_error".to_owned()));
        // At `/db/execute`, a lone `PRAGMA foreign_keys=ON` would change the cluster's setting.
        let sets_cluster =
            statements.iter().any(|next| next.class == StatementClass::ForeignKeys(true))
                && statements.iter().all(|next| next.class.is_pragma() || next.is_begin_or_end());
        let route = if sets_cluster { SqlRoute::Request } else { options.route };
        let body = body(pending, statements, if is_one_text { count } else { 1 }, transaction);
        let replies = body.map_err(spool_failure).and_then(|(body, positions)| {
            let parts = self.post(session, route, parameters, &body, statements)?;
            Ok(match transaction {
                Some(_) => SqlReplies::from_transaction(parts, positions),
                None => SqlReplies::from_parts(parts, if is_one_text { 1 } else { count }),
            })
        });
        SentRequest { count, replies: replies.map_err(SendError::RequestFailed) }
    }

    fn post(
        &mut self,
        session: &mut Session,
        route: SqlRoute,
        mut parameters: Vec<String>,
        body: &Spool,
        statements: &[PendingStatement],
    ) -> Result<ResponseParts, Failure> {
        let mut inner = statements.iter().filter(|next| !next.is_begin_or_end());
        let is_read = match route {
            SqlRoute::Query => true,
            SqlRoute::Request => inner.clone().all(|next| next.class.is_read()),
            SqlRoute::Execute => false,
        };
        let fits_query = route == SqlRoute::Request
            && inner.all(|next| next.class.is_read() || next.kind == StatementKind::ShowsSetting);
        parameters.push(CODES.to_owned());
        if self.once.is_on() && !is_read {
            return self.once.send(session, &with_query(route.path(), &parameters), body);
        }
        let effect = if is_read { SideEffect::None } else { SideEffect::Some };
        let mut post = |route: SqlRoute| {
            let target = with_query(route.path(), &parameters);
            let call = ClientCall::post(&target, CallBody::SpooledJson(body), effect);
            session.client.send(call.with_timeout(TimeoutPolicy::Idle))
        };
        let mut response =
            post(if fits_query && self.is_reader { SqlRoute::Query } else { route })?;
        // Try `/db/request` first, because only the server knows whether a SELECT writes. Fall back
        // to `/db/query` for a user who may only read.
        if fits_query && !self.is_reader && response.status == UNAUTHORISED {
            response = post(SqlRoute::Query)?;
            self.is_reader = response.status != UNAUTHORISED;
        }
        let response = match self.format_error {
            Some(format) => response.successful_with(format),
            None => response.successful(),
        };
        Ok(ResponseParts::from_success(response?, effect))
    }
}

impl SqlRoute {
    fn path(self) -> &'static str {
        match self {
            Self::Request => "db/request",
            Self::Query => "db/query",
            Self::Execute => "db/execute",
        }
    }
}

/// Builds a body with `per_text` statements in each element. For a transaction, also returns the
/// index in `statements` that each element has.
fn body(
    pending: &PendingStatements,
    statements: &[PendingStatement],
    per_text: usize,
    transaction: Option<&str>,
) -> io::Result<(Spool, Vec<Option<usize>>)> {
    let (mut body, mut reader, mut positions) = (Spool::new(), pending.reader(), Vec::new());
    if let Some(first) = transaction.filter(|first| !first.is_empty()) {
        SqlBatch::write(&mut body, 0, first, "")?;
        positions.push(None);
    }
    for (index, group) in statements.chunks(per_text).enumerate() {
        let (sql, values) = (reader.read(group)?, pending.arguments(index).unwrap_or_default());
        if transaction.is_none() {
            SqlBatch::write(&mut body, index, &sql, values)?;
        } else if !group[0].is_begin_or_end() {
            SqlBatch::write(&mut body, positions.len(), &sql, values)?;
            positions.push(Some(index));
        }
    }
    body.write_all(b"]")?;
    Ok((body, positions))
}
