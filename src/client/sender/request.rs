//! Sends statements outside a session, to rqlite's routes `/db/request`, `/db/query` and
//! `/db/execute`.
//!
//! On these routes, `PRAGMA foreign_keys` can change the setting for all clients of the cluster.
//! Much of this module therefore confines the pragma to the input that contains it, or warns the
//! user when it has reached the cluster.

use super::StatementSender;
use super::batch::{CODES, SqlBatch};
use super::replies::{SendError, SqlReplies};
use super::rules::{ErrorRule, PragmaRule, SendOptions, SqlRoute};
use super::statement::{ForeignKeysScope, InputStatement};
use crate::client::connection::{
    CallBody, ClientCall, ServerResponse, SideEffect, TimeoutPolicy, with_query,
};
use crate::client::failure::Failure;
use crate::client::parts::ResponseParts;
use crate::client::results::StatementReply;
use crate::client::session::Session;
use crate::client::spool::Spool;
use crate::client::terminal;
use crate::common::util::advice::advice;
use crate::common::util::error_code::{
    FOREIGN_KEYS_HEADER, KEYS_TURNED_OFF, KEYS_TURNED_ON, WARNING_HEADER,
};
use crate::engine::db::class::StatementClass;

const UNAUTHORISED: u16 = 401;

impl StatementSender {
    /// Sends `batch`, which holds `statements`, as one request outside the session.
    pub(in crate::client) fn send_batch(
        &mut self,
        session: &mut Session,
        batch: SqlBatch,
        statements: &[InputStatement],
        options: SendOptions<'_>,
    ) -> Result<SqlReplies, Failure> {
        let count = batch.len();
        self.send_body(session, (&Spool::from_bytes(batch.into_body()), count), statements, options)
    }

    /// Sends the body of a batch with `count` statements. For [`SqlRoute::Execute`], `statements`
    /// need only contain the batch's pragmas and one of its other statements.
    pub(in crate::client) fn send_body(
        &mut self,
        session: &mut Session,
        (body, count): (&Spool, usize),
        statements: &[InputStatement],
        SendOptions { errors, route, url_parameters, .. }: SendOptions<'_>,
    ) -> Result<SqlReplies, Failure> {
        let mut inner = statements.iter().filter(|stmt| !stmt.is_begin_or_end());
        let is_read = match route {
            SqlRoute::Query => true,
            SqlRoute::Request => inner.clone().all(|stmt| stmt.class.is_read()),
            SqlRoute::Execute => false,
        };
        let fits_query = route == SqlRoute::Request
            && inner.all(|stmt| stmt.class.is_read() || stmt.shows_setting());
        let may_turn_keys_off = !is_read
            && !errors.is_transaction()
            && statements.iter().any(|stmt| stmt.class == StatementClass::ForeignKeys(false));
        let keeps_keys = may_turn_keys_off
            && self.pragmas != PragmaRule::Typed
            && ForeignKeysScope::for_input(statements) == ForeignKeysScope::ForInput;
        let mut parameters = url_parameters.to_vec();
        parameters.extend(errors.is_transaction().then(|| "transaction".to_owned()));
        parameters.extend(keeps_keys.then(|| "keep_foreign_keys".to_owned()));
        parameters.push(CODES.to_owned());
        let warn = |session: &Session, response: &ServerResponse| {
            print_warnings(session, response, may_turn_keys_off);
            if keeps_keys && response.header(FOREIGN_KEYS_HEADER) == Some("on") {
                session.terminal.remark(
                    "foreign keys are on again, because the PRAGMA foreign_keys=OFF of a dump ends \
                     with it. To leave them off for later calls, send that pragma by itself",
                );
            }
        };
        if self.once.is_on() && !is_read {
            let target = with_query(route.path(), &parameters);
            let parts = self.once.send(session, &target, body, &warn)?;
            return Ok(SqlReplies::from_parts(parts, count, errors));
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
        let response = self.stream.successful(response)?;
        warn(session, &response);
        Ok(SqlReplies::from_parts(ResponseParts::from_success(response, effect), count, errors))
    }

    /// Sends a line of the shell after [`SendError::NoSessions`].
    pub(in crate::client) fn send_without_session(
        &mut self,
        session: &mut Session,
        line: &[InputStatement],
        options: SendOptions<'_>,
    ) -> Result<SqlReplies, SendError> {
        // The pragma was held back for a session, before it was known that the server has none.
        if let Some(is_on) = self.stream.foreign_keys {
            set_cluster_keys(session, is_on).map_err(SendError::RequestFailed)?;
            self.stream.foreign_keys = None;
        }
        self.send_as_text(session, line, options)
    }

    pub(super) fn send_as_text(
        &mut self,
        session: &mut Session,
        line: &[InputStatement],
        options: SendOptions<'_>,
    ) -> Result<SqlReplies, SendError> {
        let mut batch = SqlBatch::default();
        match line {
            [only] => batch.push(&only.sql, "", 1),
            _ => batch.push(&line.iter().map(|stmt| stmt.sql.as_str()).collect::<String>(), "", 1),
        }
        self.send_batch(session, batch, line, options).map_err(SendError::RequestFailed)
    }

    /// Sends one request that has the same effect as running the statements in a session. A
    /// transaction must be complete.
    pub(super) fn send_as_request(
        &mut self,
        session: &mut Session,
        statements: &[InputStatement],
        mut options: SendOptions<'_>,
    ) -> Result<SqlReplies, SendError> {
        let nothing = SqlReplies::from_steps(Vec::new(), options.errors);
        match statements.last().map(|last| last.class) {
            Some(StatementClass::Rollback) => return Ok(nothing),
            // Only remember the pragma, because sending it alone would affect all clients.
            Some(StatementClass::ForeignKeys(is_on)) if !options.errors.is_transaction() => {
                self.stream.foreign_keys = Some(is_on);
                return Ok(nothing);
            }
            _ => {}
        }
        let (mut batch, mut positions) = (SqlBatch::default(), Vec::new());
        if let Some(is_on) = self.stream.foreign_keys
            && statements.iter().any(needs_foreign_keys)
        {
            // The server confines the pragma to this request if the request is a transaction.
            options.errors = ErrorRule::ALL_OR_NOTHING;
            batch.push(&keys_pragma(is_on).sql, "", 1);
            positions.push(None);
        }
        for (position, stmt) in
            statements.iter().enumerate().filter(|(_, stmt)| !stmt.is_begin_or_end())
        {
            batch.push(&stmt.sql, "", stmt.line);
            positions.push(Some(position));
        }
        if batch.is_empty() {
            return Ok(nothing);
        }
        let replies = self.send_batch(session, batch, statements, options);
        replies.map(|replies| replies.with_positions(positions)).map_err(SendError::RequestFailed)
    }
}

/// Sets `PRAGMA foreign_keys` for all requests to rqlite's routes.
pub(super) fn set_cluster_keys(session: &mut Session, is_on: bool) -> Result<(), Failure> {
    let options = SendOptions::new(ErrorRule::Stop, SqlRoute::Request, &[]);
    let mut sender = StatementSender::new(PragmaRule::Typed);
    let replies = sender.send_as_text(session, &[keys_pragma(is_on)], options)?;
    replies.read(&mut |_, reply| match reply {
        StatementReply::Failed(error) => Err(error.failure()),
        StatementReply::Rows(_) | StatementReply::WriteCounts(_) => Ok(()),
    })?
}

fn keys_pragma(is_on: bool) -> InputStatement {
    InputStatement::new(format!("PRAGMA foreign_keys={};", if is_on { "ON" } else { "OFF" }), 1)
}

/// Whether foreign keys matter to a statement, and it can run in the transaction that sets them.
fn needs_foreign_keys(statement: &InputStatement) -> bool {
    let class = statement.class;
    !(class.is_read()
        || class.is_pragma()
        || statement.is_begin_or_end()
        || matches!(class, StatementClass::Attach | StatementClass::Vacuum))
}

/// Prints the server's warnings. For foreign keys, it also prints how to undo the change.
fn print_warnings(session: &Session, response: &ServerResponse, may_turn_keys_off: bool) {
    let mut has_turned_keys_off = false;
    for warning in response.header_values(WARNING_HEADER) {
        if warning.starts_with(KEYS_TURNED_OFF) {
            has_turned_keys_off = true;
        } else if warning.starts_with(KEYS_TURNED_ON) {
            let command = advice!("quorlite execute 'PRAGMA foreign_keys=OFF'");
            terminal::print_error(format_args!(
                "PRAGMA foreign_keys=ON has turned foreign keys on for all clients of the \
                 cluster. To turn them off again, run: {}",
                session.client.settings().with_connection_options(command)
            ));
        } else {
            terminal::print_error(warning);
        }
    }
    let has = match response.header(FOREIGN_KEYS_HEADER) {
        Some("off") if has_turned_keys_off => "has",
        // An older server and the write queue do not report the effect of the pragma.
        None if may_turn_keys_off => "may have",
        Some(_) | None => return,
    };
    let command = advice!("quorlite execute 'PRAGMA foreign_keys=ON'");
    terminal::print_error(format_args!(
        "PRAGMA foreign_keys=OFF {has} turned foreign keys off for all clients of the cluster. To \
         turn them on, run: {}",
        session.client.settings().with_connection_options(command)
    ));
}
