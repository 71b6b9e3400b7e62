//! Holds back other writes for a revert that a client computes itself from an archive.
//!
//! The client must read the last writes and then send its script, which takes several requests. It
//! therefore asks for a *lease* on the write hold, under a random ticket:
//!
//! | request | effect |
//! |---|---|
//! | `/db/archive/revert?hold=TICKET` | begins or renews the lease, once earlier writes are applied |
//! | `/db/archive/revert?hold=TICKET&renew` | renews the lease, unless it has ended |
//! | `/db/load?hold=TICKET` | runs the script, unless the lease has ended; success ends it |
//! | `/db/archive/revert?hold=TICKET&release` | ends the lease |
//!
//! A lease expires by itself, so that a client which has died cannot block writes for long. It is
//! listed as running work, and can be killed.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::params::QueryFlag;
use crate::api::temp_db::{self, TempGuard};
use crate::common::os;
use crate::engine::running::{self, ListedWork, RunningWork, WorkClient, WorkKind};

/// How long a lease lasts, unless its script is being received.
const LEASE: Duration = Duration::from_secs(10);

const WATCH_EVERY: Duration = Duration::from_millis(20);

const EXPIRED: &str = "nothing was loaded, because other writes are no longer held back";

/// The latest lease, which may have ended.
pub(in crate::api) type LeaseSlot = Arc<Mutex<Option<HoldLease>>>;

pub(in crate::api) struct HoldLease {
    ticket: String,
    ends: Instant,
    /// Outlives the hold, so that the client learns of a kill instead of asking again.
    work: Arc<RunningWork>,
    held: Option<Arc<HeldWrites>>,
}

/// Other writes wait while this exists.
pub(in crate::api) struct HeldWrites {
    _hold: Arc<()>,
    _listed: ListedWork,
    /// Keeps out the node's own reverts, because only one hold may exist.
    _temp_guard: TempGuard,
}

/// Begins, renews or ends the lease with this ticket.
pub(super) fn change(call: &RouteCall<'_, '_>, ticket: &str) -> RouteResult {
    if call.has(QueryFlag::Release) {
        release(call, ticket);
    } else if call.has(QueryFlag::Renew) {
        for_script(call, ticket)?;
    } else if renew(call, ticket)?.is_none() {
        begin(call, ticket)?;
    }
    Ok(call.served(reply::empty(200)))
}

/// Returns the hold for the script of a load, which keeps the lease from expiring.
pub(in crate::api) fn for_script(
    call: &RouteCall<'_, '_>,
    ticket: &str,
) -> Result<Arc<HeldWrites>, ApiError> {
    renew(call, ticket)?.ok_or_else(|| ApiError::Text(412, EXPIRED.to_owned()))
}

pub(in crate::api) fn release(call: &RouteCall<'_, '_>, ticket: &str) {
    os::lock(&call.api.hold_lease).take_if(|lease| lease.ticket == ticket);
}

/// Returns `None` if there is no such lease, or if it has expired.
fn renew(call: &RouteCall<'_, '_>, ticket: &str) -> Result<Option<Arc<HeldWrites>>, ApiError> {
    let mut slot = os::lock(&call.api.hold_lease);
    let Some(lease) = slot.as_mut().filter(|lease| lease.ticket == ticket) else { return Ok(None) };
    if let Some(refusal) = lease.work.refusal() {
        return Err(ApiError::Text(409, refusal));
    }
    lease.ends = os::now() + LEASE;
    Ok(lease.held.clone())
}

fn begin(call: &RouteCall<'_, '_>, ticket: &str) -> Result<(), ApiError> {
    let temp_guard = call.api.temp_db.lock(call.params.timeout())?;
    // The lease outlives this request, so it is a separate item of running work.
    let (request, user) = (running::current(), call.api.verified_user(call.request));
    let client = WorkClient { user, ..WorkClient::default() };
    let listed = call.node.work().running().begin(WorkKind::Revert, client);
    "waiting for the client's script".clone_into(&mut listed.facts().detail);
    let (work, hold) = (Arc::clone(&listed), call.node.write_holds().begin(call.params.timeout()));
    running::set_current(request);
    let held = Arc::new(HeldWrites { _hold: hold?, _listed: listed, _temp_guard: temp_guard });
    let (slot, watched) = (Arc::downgrade(&call.api.hold_lease), Arc::downgrade(&held));
    os::spawn("write-hold", move || expire(&slot, &watched)).map_err(temp_db::failed)?;
    let (ticket, ends) = (ticket.to_owned(), os::now() + LEASE);
    *os::lock(&call.api.hold_lease) = Some(HoldLease { ticket, ends, work, held: Some(held) });
    Ok(())
}

/// Ends the hold once its lease has expired or is killed.
fn expire(slot: &Weak<Mutex<Option<HoldLease>>>, held: &Weak<HeldWrites>) {
    while held.strong_count() > 0
        && let Some(slot) = slot.upgrade()
    {
        if let Some(lease) = os::lock(&slot).as_mut() {
            let has_expired = os::now() >= lease.ends && held.strong_count() == 1;
            if has_expired || lease.work.is_killed() {
                lease.held = None;
            }
        }
        std::thread::sleep(WATCH_EVERY);
    }
}
