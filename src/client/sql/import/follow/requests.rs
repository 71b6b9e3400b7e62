//! The HTTP requests of `import --follow`, and the SQL that maintains its progress record.
//!
//! Every request is safe to repeat, so the client abandons a frozen node early instead of waiting
//! for it.
//!
//! The progress record is a row in the table of idempotency keys (`PLAIN`). `engine::history`
//! recognises the statements on that table by their beginnings, so keep the two modules in step.

use crate::client::connection::{CallBody, ClientCall, ServerResponse, SideEffect, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::sender::SqlBatch;
use crate::client::sender::results::{ResponseBody, StatementError};
use crate::client::session::Session;
use crate::client::sql::import::send::TOO_LARGE;
use crate::common::os;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::history::IMPORT_START;
use crate::engine::keys::PLAIN;

/// A record older than this is renewed when it is used, which makes it the newest key. Keys expire
/// after a day, so an outage then begins with nearly a full day left, and the record does not keep
/// later keys from expiring.
const RENEWAL_SECONDS: u32 = 30 * 60;

const NO_SPACE: u16 = 507;

pub(super) enum TransactionResult {
    Committed,
    /// The statement with this index has failed.
    Failed(usize, StatementError),
    /// The server refused the request because of its size, with this message.
    TooLarge(String),
}

/// Sends `statements` as one transaction, with an idempotency key if `key` is given. A full disk is
/// returned as the retryable `NotReady`, because it is temporary.
pub(super) fn post(
    session: &mut Session,
    statements: &[&str],
    key: Option<String>,
) -> Result<TransactionResult, Failure> {
    let mut batch = SqlBatch::default();
    for sql in statements {
        batch.push(sql, "", 1);
    }
    let (body, header) = (batch.into_body(), key.map(|key| ("Idempotency-Key", key)));
    let target =
        if header.is_some() { "db/once/execute?codes" } else { "db/execute?transaction&codes" };
    let call = ClientCall::post(target, CallBody::Json(&body), SideEffect::Some);
    let response = send(session, call.with_headers(header.as_slice()))?;
    let received = match (response.status, ResponseBody::from_response(response, SideEffect::Some))
    {
        (TOO_LARGE, Err(error)) => return Ok(TransactionResult::TooLarge(error.text)),
        (NO_SPACE, Err(error)) if !error.is_retryable() => {
            return Err(Failure::not_ready(error.text));
        }
        (_, received) => received?,
    };
    match received.results_of(statements.len())?.error() {
        None => Ok(TransactionResult::Committed),
        Some((_, error)) if error.cause == Some(SqlCause::Full) => Err(Failure::not_ready(error)),
        Some((index, error)) => Ok(TransactionResult::Failed(index, error.clone())),
    }
}

/// Returns the rows of a query whose `N` columns are all text. A missing table yields no rows
/// instead of an error.
pub(super) fn query<const N: usize>(
    session: &mut Session,
    sql: &str,
) -> Result<Vec<[String; N]>, Failure> {
    let mut batch = SqlBatch::default();
    batch.push(sql, "", 1);
    let body = batch.into_body();
    let call = ClientCall::post("db/query?codes", CallBody::Json(&body), SideEffect::None);
    let received = ResponseBody::from_response(send(session, call)?, SideEffect::None)?;
    let results = received.results_of(1)?;
    if let Some((_, error)) = results.error()
        && error.cause != Some(SqlCause::NoTable)
    {
        return Err(Failure::refused(error));
    }
    let rows = results.rows().flat_map(|rows| rows.values.iter()).map(|row| {
        let texts = row.iter().filter_map(|raw| serde_json::from_str(raw.get()).ok());
        texts.collect::<Vec<String>>().try_into().map_err(|_| Failure::not_of_this_api())
    });
    rows.collect()
}

fn send(session: &mut Session, call: ClientCall<'_>) -> Result<ServerResponse, Failure> {
    let policy = TimeoutPolicy::WhileAlive(session.client.settings().timeout);
    session.client.send(call.with_timeout(policy))
}

/// Adds a progress record unless it exists. `values` is the SQL for its columns `request` and
/// `answer`.
pub(super) fn add_record(session: &mut Session, key: &str, values: &str) -> Result<(), Failure> {
    let insert = format!(
        "INSERT INTO {PLAIN}(user, key, at, request, answer) \
         VALUES('', '{key}', unixepoch(), {values}) ON CONFLICT DO NOTHING"
    );
    // First send a request with an idempotency key, because that makes the server create the table
    // and remove expired rows from it.
    for (sql, request_key) in [(IMPORT_START, Some(os::random_name())), (insert.as_str(), None)] {
        if let TransactionResult::Failed(_, StatementError { message, .. })
        | TransactionResult::TooLarge(message) = post(session, &[sql], request_key)?
        {
            return Err(Failure::refused(format!(
                "cannot note the progress in {PLAIN}: {message}"
            )));
        }
    }
    Ok(())
}

/// Returns a statement that fails with a NOT NULL violation unless the record exists and meets
/// `condition`.
pub(super) fn require_record(key: &str, condition: &str) -> String {
    let row = format!("SELECT 1 FROM {PLAIN} WHERE user = '' AND key = '{key}' AND {condition}");
    format!("INSERT INTO {PLAIN}(key) SELECT NULL WHERE NOT EXISTS({row})")
}

/// Returns a statement that applies `assignments` to the record, and a second statement that renews
/// the record if that is due.
pub(super) fn change_record(key: &str, assignments: &str) -> [String; 2] {
    let filter = format!("WHERE user = '' AND key = '{key}'");
    let renewal = format!(
        "UPDATE {PLAIN} SET at = unixepoch(), place = (SELECT max(place) + 1 FROM {PLAIN}) {filter} \
         AND abs(unixepoch() - at) > {RENEWAL_SECONDS}"
    );
    [format!("UPDATE {PLAIN} SET {assignments} {filter}"), renewal]
}
