//! Lets the leader copy older undo records from another member, with the node-to-node call `past`.
//!
//! Each node keeps its own undo log (the records from which it reconstructs historical states), so
//! a follower's log may reach further back than the leader's. When a request needs a state that is
//! too old for the leader, `source` calls `extend_undo_log`, which asks all members for their
//! oldest state and downloads the missing segments from a member (the lender) that has them.
//!
//! | request | response |
//! |---|---|
//! | `{}` | the `oldest` state that this node can reconstruct |
//! | `{"up_to":7,"offset":0,..}` | `bytes` of the segment up to that entry; empty at its end |
//! | `{"forgotten":7,..}` | erases old data up to that entry, and lists the `obstacles` |
//!
//! Undo records contain user data, and the Raft address may be unauthenticated. The lender
//! therefore first calls back the `member` specified in the request, and checks that this member
//! issued the `ticket` (a random one-time token).

use std::io::{self, BufRead as _, Cursor, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::Api;
use crate::api::cluster::peers::SETTINGS_ANSWER_MAX;
use crate::api::cluster::tickets::MemberTickets;
use crate::api::settings::members::POLL_EVERY;
use crate::api::temp_db::TempWorkspace;
use crate::common::settings::UndoLogCutoff;
use crate::common::util::streams;
use crate::common::{memory, os};
use crate::node::{Handle, Member, Obstacle};
use crate::recovery::restore::{Moment, Point};

/// The name of the node-to-node call that this module implements.
pub(in crate::api) const UNDO_LOG_CALL: &str = "past";

/// The timeout for asking a member for its oldest state. It is short because a member responds
/// without reading its disk, and an unreachable host delays every lookup by this long.
const OLDEST_WAIT_MAX: Duration = Duration::from_secs(2);

/// The maximum number of segment bytes in one response. Each side holds about four copies of them
/// in memory.
const SLICE_BYTES: usize = 512 << 10;

/// The timeout for one slice, which is enough on a link of 200 kbit/s.
const SLICE_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Default, Serialize, Deserialize)]
struct OldestResponse {
    oldest: Option<Point>,
}

/// A request for a slice of the undo segment that ends at the entry `up_to`.
#[derive(Serialize, Deserialize)]
struct SliceRequest {
    up_to: u64,
    /// The position of the slice within the segment, in bytes.
    offset: u64,
    bytes_max: Option<usize>,
    /// The id of the requesting member.
    #[serde(default)]
    member: String,
    /// The random token that the lender has `member` confirm.
    #[serde(default)]
    ticket: String,
}

/// The response to a `SliceRequest`. Exactly one of the fields is set.
#[derive(Serialize, Deserialize)]
struct SliceResponse {
    /// The slice, encoded in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
}

/// What was learned about the other members' undo logs. It improves the error message for a point
/// in time that is too old.
#[derive(Default)]
pub(super) struct PeerUndoLogs {
    /// The oldest state on any other member. Set only if that state is older than this node's
    /// oldest, and no member reaches the requested point in time.
    pub(super) oldest: Option<Point>,
    /// The ids of the members that did not respond.
    pub(super) unreachable: Vec<String>,
    /// The id of a member that has the requested state, but whose records could not be copied.
    pub(super) holder: Option<String>,
}

/// Extends this node's undo log back to `moment`, if another member has the records. Stops early
/// once `is_gone` reports that the client has disconnected.
pub(super) fn extend_undo_log(
    api: &Api,
    moment: Moment,
    is_gone: &dyn Fn() -> bool,
) -> PeerUndoLogs {
    let mut peers = PeerUndoLogs::default();
    let forgotten = UndoLogCutoff::entry_in(&api.node.cluster_state().get());
    let Some(local_oldest) = oldest_state(&api.node).filter(|point| point.entry > forgotten) else {
        return peers;
    };
    let mut older = Vec::new();
    for (member, response) in
        api.peers.ask_all(UNDO_LOG_CALL, &json!({}), OLDEST_WAIT_MAX, &|| json!({}))
    {
        match OldestResponse::deserialize(&response).unwrap_or_default().oldest {
            Some(point) if (forgotten..local_oldest.entry).contains(&point.entry) => {
                older.push((point, member));
            }
            None if response.is_null() => peers.unreachable.push(member.id),
            Some(_) | None => {}
        }
    }
    older.sort_by_key(|(point, _)| point.entry);
    peers.oldest = older.first().map(|(point, _)| *point).filter(|point| !point.reaches(moment));
    let ticket = os::random_name();
    api.tickets.hold(&ticket, || {
        for (_, lender) in older.into_iter().filter(|(point, _)| point.reaches(moment)) {
            while let Some(local_oldest) =
                oldest_state(&api.node).filter(|point| !point.reaches(moment))
                && !is_gone()
            {
                let adopted = api.node.time_travel().import_undo_log(&mut segment_reader(
                    api,
                    &lender,
                    local_oldest.entry,
                    &ticket,
                ));
                // Another request may have fetched the same records meanwhile.
                if oldest_state(&api.node).is_none_or(|now| now.entry >= local_oldest.entry) {
                    let reason =
                        adopted.map_or_else(|error| error.to_string(), |_| "no room".to_owned());
                    log::info!("cannot copy the older undo log of node {}: {reason}", lender.id);
                    peers.holder = Some(lender.id);
                    break;
                }
            }
        }
    });
    peers
}

fn oldest_state(node: &Handle) -> Option<Point> {
    node.time_travel().oldest_undo_point().map(Point::from)
}

/// Returns a reader that downloads the lender's undo segment ending at the entry `up_to`, one slice
/// at a time.
fn segment_reader<'a>(
    api: &'a Api,
    lender: &'a Member,
    up_to: u64,
    ticket: &str,
) -> impl Read + 'a {
    let mut request = SliceRequest {
        up_to,
        offset: 0,
        bytes_max: Some(memory::scaled(SLICE_BYTES)),
        member: api.node.raft().cluster().id.clone(),
        ticket: ticket.to_owned(),
    };
    let mut slice = Cursor::new(Vec::new());
    streams::from_fn(move |buffer| {
        if slice.fill_buf()?.is_empty() {
            let response = api.peers.ask_within(
                &lender.raft_address,
                UNDO_LOG_CALL,
                &json!(request),
                SLICE_WAIT_MAX,
            );
            let SliceResponse { bytes, refusal } =
                serde_json::from_value(response.map_err(io::Error::other)?)?;
            let bytes = bytes.and_then(|text| STANDARD.decode(text).ok());
            let bytes = bytes.ok_or_else(|| io::Error::other(json!(refusal).to_string()))?;
            request.offset += bytes.len() as u64;
            slice = Cursor::new(bytes);
        }
        slice.read(buffer)
    })
}

/// Handles the call `past` from another member. See the module comment for its three forms.
pub(in crate::api) fn answer_undo_log_call(
    request: &Value,
    node: &Handle,
    tickets: &MemberTickets,
    temp_db: &Arc<TempWorkspace>,
) -> Value {
    if let Some(entry) = request["forgotten"].as_u64() {
        let has_forgotten = await_forgetting(node, entry);
        let obstacles = match request["archived"].as_u64() {
            Some(archived) if has_forgotten && entry > 0 => {
                temp_db.clear();
                node.erasing().erase_files(archived)
            }
            _ => vec![Obstacle::Behind],
        };
        return json!({
            "has_forgotten": has_forgotten,
            "may_pass": obstacles.iter().any(Obstacle::may_pass),
            "obstacles": obstacles.iter().map(Obstacle::to_string).collect::<Vec<_>>(),
        });
    }
    match SliceRequest::deserialize(request).map(|request| lend(&request, node, tickets)) {
        Ok(Ok(bytes)) => {
            json!(SliceResponse { bytes: Some(STANDARD.encode(bytes)), refusal: None })
        }
        Ok(Err(error)) => json!(SliceResponse { bytes: None, refusal: Some(error) }),
        Err(_) => json!(OldestResponse { oldest: oldest_state(node) }),
    }
}

/// Returns the requested slice of this node's undo log, once the member has confirmed the
/// ticket.
fn lend(request: &SliceRequest, node: &Handle, tickets: &MemberTickets) -> Result<Vec<u8>, String> {
    if tickets.is_held_by(request.member.as_bytes(), &request.ticket) != Ok(true) {
        return Err("no member confirms that it has asked".to_owned());
    }
    let bytes_max = request.bytes_max.unwrap_or(SLICE_BYTES).min(memory::scaled(SLICE_BYTES));
    node.time_travel()
        .export_undo_log(request.up_to, request.offset, bytes_max)
        .map_err(|error| error.to_string())
}

/// Waits for a limited time until this node has deleted its historical states before `entry`.
/// Returns whether it has.
fn await_forgetting(node: &Handle, entry: u64) -> bool {
    let has_forgotten = || {
        UndoLogCutoff::entry_in(&node.cluster_state().get()) >= entry
            && oldest_state(node).is_none_or(|point| point.entry >= entry)
    };
    let began = Instant::now();
    while !has_forgotten() && began.elapsed() < SETTINGS_ANSWER_MAX {
        std::thread::sleep(POLL_EVERY);
    }
    has_forgotten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slice_request_from_release_0_5_is_parsed() {
        let sent = r#"{"bytes_max":9,"member":"a","offset":0,"ticket":"t","up_to":7}"#;
        assert_eq!(json!(serde_json::from_str::<SliceRequest>(sent).unwrap()).to_string(), sent);
    }
}
