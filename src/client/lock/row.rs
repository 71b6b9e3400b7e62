//! The SQL behind `quorlite lock`: reads and updates a lock's row in the table `quorlite_locks`.
//!
//! Every change, including a renewal, gives the row a new random token. A waiter that has seen the
//! same token for a whole lease knows that the holder has stopped, regardless of the wall clocks.
//! The waiter then takes the lock with a compare-and-swap on that token. All writes are safe to
//! retry.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::sender::results::{ResponseBody, StatementReply};
use crate::client::session::Session;
use crate::client::sql::WatchRequest;
use crate::common::os;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::locks::CREATE;

/// The leader's clock in milliseconds.
const NOW: &str = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";

const SELECT_ROW: &str = "SELECT json_object('holder', holder, 'token', token, 'lease', lease, \
    'renewed', renewed, 'kept_until', kept_until) FROM quorlite_locks WHERE name = ?";

/// The header with the milliseconds since a restore or a takeover (manual failover) may have
/// removed lock rows.
const REPLACED_HEADER: &str = "x-quorlite-replaced";

/// A lock's row. Times are in milliseconds, by the leader's clock.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub(super) struct LockRow {
    /// The holder as `HOST PID RANDOM`. `None` after a release.
    pub(super) holder: Option<String>,
    /// A random value that changes with every write to the row.
    pub(super) token: String,
    pub(super) lease: u32,
    /// The time of the acquisition or of the last renewal.
    pub(super) renewed: i64,
    /// The lock stays unavailable until this time even after a release, because of `--at-least`.
    pub(super) kept_until: i64,
}

/// The identity under which one run of `quorlite lock` acquires, renews and releases a lock.
pub(super) struct LockClaim {
    name: String,
    holder: String,
    pub(super) lease: Duration,
}

impl LockClaim {
    pub(super) fn new(name: &str, lease: Duration) -> Self {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let holder = format!("{host} {} {}", std::process::id(), os::random_name());
        Self { name: name.to_owned(), holder, lease }
    }

    pub(super) fn is_own(&self, row: &LockRow) -> bool {
        row.holder.as_ref() == Some(&self.holder)
    }

    pub(super) fn watch_request(&self) -> WatchRequest {
        WatchRequest::new(
            "db/query?transaction".to_owned(),
            json!([[SELECT_ROW, self.name]]).to_string().into(),
        )
    }

    /// Takes the lock if its token is still `seen`. Returns the fencing number, or `None` if
    /// another run has changed the row.
    ///
    /// The fencing number follows the clock, so that it increases even after an older row has been
    /// restored. `kept_until` never decreases, because a run that was cut off from the cluster
    /// later compares its start time with it.
    pub(super) fn take(
        &self,
        session: &mut Session,
        seen: Option<&str>,
        at_least: Duration,
    ) -> Result<Option<i64>, Failure> {
        let sql = format!(
            "INSERT INTO quorlite_locks VALUES(?1, ?2, ?3, {NOW}, ?4, {NOW}, iif(?5, {NOW} + ?5, 0)) \
             ON CONFLICT DO UPDATE SET holder = ?2, token = ?3, fence = max(fence + 1, {NOW}), \
             lease = ?4, renewed = {NOW}, kept_until = max(kept_until, excluded.kept_until) \
             WHERE token IS ?6 OR holder = ?2 RETURNING fence"
        );
        let (lease, kept) = (self.lease.as_millis(), at_least.as_millis());
        let take = json!([sql, self.name, self.holder, os::random_name(), lease, kept, seen]);
        value(&self.write(session, &json!([[CREATE], take]))?)
    }

    /// Renews the lease. Returns `false` if this run no longer holds the lock.
    pub(super) fn renew(&self, session: &mut Session) -> Result<bool, Failure> {
        self.update(session, &format!("renewed = {NOW}")).map(|fence| fence.is_some())
    }

    pub(super) fn release(&self, session: &mut Session) -> Result<(), Failure> {
        self.update(session, "holder = NULL").map(drop)
    }

    /// Applies the SQL assignment `change` and sets a new token, if this run holds the lock.
    /// Returns the fencing number, or `None` if it does not hold the lock.
    fn update(&self, session: &mut Session, change: &str) -> Result<Option<i64>, Failure> {
        let sql = format!(
            "UPDATE quorlite_locks SET token = ?, {change} WHERE name = ? AND holder = ? \
             RETURNING fence"
        );
        let update = json!([[sql, os::random_name(), self.name, self.holder]]);
        value_if_table(&self.write(session, &update)?)
    }

    /// Sends a write. It times out after an eighth of the lease, so that another node can be tried
    /// in time.
    fn write(&self, session: &mut Session, statements: &Value) -> Result<ResponseBody, Failure> {
        let body = statements.to_string();
        let call = ClientCall::post(
            "db/execute?transaction&codes",
            CallBody::Json(body.as_bytes()),
            SideEffect::None,
        );
        let response =
            session.client.send(call.with_timeout(TimeoutPolicy::Within(self.lease / 8)))?;
        ResponseBody::from_response(response, SideEffect::None)
    }

    /// Returns the leader's clock in Unix milliseconds, and the time since a restore or a takeover
    /// replaced the locks, if one did. `time` is the timeout of the request.
    pub(super) fn clock(
        &self,
        session: &mut Session,
        time: Duration,
    ) -> Result<(i64, Option<Duration>), Failure> {
        let body = json!([format!("SELECT {NOW}")]).to_string();
        let call = ClientCall::post(
            "db/query?watch=1s",
            CallBody::Json(body.as_bytes()),
            SideEffect::None,
        );
        let response = session.client.send(call.with_timeout(TimeoutPolicy::Within(time)))?;
        let replaced = response.header(REPLACED_HEADER).and_then(|text| text.parse().ok());
        let now = value(&ResponseBody::from_response(response, SideEffect::None)?)?
            .ok_or_else(Failure::not_of_this_api)?;
        Ok((now, replaced.map(Duration::from_millis)))
    }
}

/// Waits up to `time` for the row to change. Returns `None` if it did not, and `Some(None)` if the
/// row does not exist.
pub(super) fn wait_for_change(
    session: &mut Session,
    watch_request: &mut WatchRequest,
    time: Duration,
) -> Result<Option<ObservedRow>, Failure> {
    let Some(received) = watch_request.poll(session, time)? else { return Ok(None) };
    let row =
        value_if_table::<String>(&received)?.map(|text| serde_json::from_str(&text)).transpose();
    let bad = |error| Failure::refused(format!("the lock's row in quorlite_locks is odd: {error}"));
    Ok(Some(row.map_err(bad)?))
}

/// A lock that is held, or kept because of `--at-least`. Times are in milliseconds.
#[derive(Deserialize)]
pub(super) struct ListedLock {
    pub(super) name: String,
    pub(super) holder: Option<String>,
    pub(super) fence: i64,
    pub(super) lease: u64,
    /// The time since the last renewal.
    pub(super) age: u64,
    /// The remaining time of `--at-least`.
    pub(super) kept: u64,
}

pub(super) fn list(session: &mut Session) -> Result<Vec<ListedLock>, Failure> {
    let sql = format!(
        "SELECT json_group_array(json_object('name', name, 'holder', holder, 'fence', fence, \
         'lease', lease, 'age', max({NOW} - renewed, 0), 'kept', max(kept_until - {NOW}, 0)) \
         ORDER BY name) FROM quorlite_locks WHERE holder NOTNULL OR kept_until > {NOW}"
    );
    let body = json!([sql]).to_string();
    let response = session.client.post("db/query?codes", body.as_bytes(), SideEffect::None)?;
    let text = value_if_table::<String>(&ResponseBody::from_response(response, SideEffect::None)?)?;
    serde_json::from_str(text.as_deref().unwrap_or("[]"))
        .map_err(|error| Failure::refused(format!("a row in quorlite_locks is odd: {error}")))
}

/// Extracts the host and the process id from a holder, which has the form `HOST PID RANDOM`.
pub(super) fn host_and_process(holder: &str) -> Option<(&str, &str)> {
    holder.rsplit_once(' ')?.0.rsplit_once(' ')
}

/// The row, if there is one.
pub(super) type ObservedRow = Option<LockRow>;

/// Like `value`, but treats a missing table as no result. The table is created with the first lock,
/// and under release 0.4.0 a restore may remove it.
fn value_if_table<T: for<'d> Deserialize<'d>>(
    received: &ResponseBody,
) -> Result<Option<T>, Failure> {
    let cause = received.results()?.error().and_then(|(_, error)| error.cause);
    if cause == Some(SqlCause::NoTable) { Ok(None) } else { value(received) }
}

/// The first value of the last statement.
fn value<T: for<'d> Deserialize<'d>>(received: &ResponseBody) -> Result<Option<T>, Failure> {
    match received.results()?.results.last() {
        Some(StatementReply::Failed(error)) => Err(Failure::refused(error)),
        Some(StatementReply::Rows(rows)) => (rows.values.iter().flatten().next())
            .map(|cell| serde_json::from_str(cell.get()).map_err(|_| Failure::not_of_this_api()))
            .transpose(),
        Some(StatementReply::WriteCounts(_)) | None => Ok(None),
    }
}
