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
//! | `{"forgotten":7}` | `has_forgotten`: whether all states before that entry are deleted |
//!
//! Undo records contain user data, and the Raft address may be unauthenticated. The lender
//! therefore first calls back the `member` specified in the request, and checks that this member
//! issued the `ticket` (a random one-time token).

use std::io::{self, BufRead as _, Cursor, Read};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::Api;
use crate::api::settings::members::{LOOK_EVERY, SETTINGS_ANSWER_MAX};
use crate::node::Member;
use crate::restore::{Moment, Point};
use crate::settings::ForgottenPast;
use crate::util::sort;
use crate::util::streams;
use crate::{memory, os};

/// The name of the node-to-node call that this module implements.
pub(in crate::api) const PAST_CALL: &str = "past";

/// The timeout for asking a member for its oldest state. It is short because a member responds
/// without reading its disk, and an unreachable host delays every lookup by this long.
const OLDEST_WAIT_MAX: Duration = Duration::from_secs(2);

/// The maximum number of segment bytes in one response. Each side holds about four copies of them
/// in memory.
const SLICE_BYTES: usize = 512 << 10;

/// The timeout for one slice, which is enough on a link of 200 kbit/s.
const SLICE_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Default, Serialize, Deserialize)]
struct OldestAnswer {
    oldest: Option<Point>,
}

/// A request for a slice of the undo segment that ends at the entry `up_to`.
#[derive(Serialize, Deserialize)]
struct SliceQuestion {
    up_to: u64,
    offset: u64,
    bytes_max: Option<usize>,
    #[serde(default)]
    member: String,
    #[serde(default)]
    ticket: String,
}

/// The response to a `SliceRequest`. Exactly one of the fields is set.
#[derive(Serialize, Deserialize)]
struct SliceAnswer {
    /// The slice, encoded in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
}

/// What was learned about the other members' undo logs. It improves the error message for a point
/// in time that is too old.
#[derive(Default)]
pub(super) struct OtherPasts {
    /// The oldest state on any other member. Set only if that state is older than this node's
    /// oldest, and no member reaches the requested point in time.
    pub(super) oldest: Option<Point>,
    /// The ids of the members that did not respond.
    pub(super) unread: Vec<String>,
    /// The id of a member that has the requested state, but whose records could not be copied.
    pub(super) holder: Option<String>,
}

/// Extends this node's undo log back to `moment`, if another member has the records. Stops early
/// once `is_gone` reports that the client has disconnected.
pub(super) fn reach(api: &Api, moment: Moment, is_gone: &dyn Fn() -> bool) -> OtherPasts {
    let mut others = OtherPasts::default();
    let forgotten = ForgottenPast::entry_in(&api.node.cluster_state().get());
    let Some(own) = oldest(api).filter(|it| it.entry > forgotten) else { return others };
    let mut older = Vec::new();
    for (member, answer) in api.ask_all(PAST_CALL, &json!({}), OLDEST_WAIT_MAX, &|| json!({})) {
        match OldestAnswer::deserialize(&answer).unwrap_or_default().oldest {
            Some(point) if (forgotten..own.entry).contains(&point.entry) => {
                older.push((point, member));
            }
            None if answer.is_null() => others.unread.push(member.id),
            Some(_) | None => {}
        }
    }
    sort::by_key(&mut older, |(point, _)| point.entry);
    others.oldest = older.first().map(|(point, _)| *point).filter(|it| !it.reaches(moment));
    let ticket = os::random_name();
    os::lock(&api.box_facts.tickets).insert(ticket.clone());
    for (_, lender) in older.into_iter().filter(|(point, _)| point.reaches(moment)) {
        while let Some(own) = oldest(api).filter(|it| !it.reaches(moment))
            && !is_gone()
        {
            let adopted = api.node.adopt_past(&mut segment(api, &lender, own.entry, &ticket));
            // Another request may have fetched the same records meanwhile.
            if oldest(api).is_none_or(|now| now.entry >= own.entry) {
                let why = adopted.map_or_else(|why| why.to_string(), |_| "no room".to_owned());
                log::info!("the older past of node {} is not taken: {why}", lender.id);
                others.holder = Some(lender.id);
                break;
            }
        }
    }
    os::lock(&api.box_facts.tickets).remove(&ticket);
    others
}

fn oldest(api: &Api) -> Option<Point> {
    api.node.past_reach().map(Point::from)
}

/// Returns a reader that downloads the lender's undo segment ending at the entry `up_to`, one slice
/// at a time.
fn segment<'a>(api: &'a Api, lender: &'a Member, up_to: u64, ticket: &str) -> impl Read + 'a {
    let mut question = SliceQuestion {
        up_to,
        offset: 0,
        bytes_max: Some(memory::scaled(SLICE_BYTES)),
        member: api.node.cluster().id.clone(),
        ticket: ticket.to_owned(),
    };
    let mut slice = Cursor::new(Vec::new());
    streams::from_fn(move |buffer| {
        if slice.fill_buf()?.is_empty() {
            let answer =
                api.ask_within(&lender.raft_address, PAST_CALL, &json!(question), SLICE_WAIT_MAX);
            let SliceAnswer { bytes, refusal } =
                serde_json::from_value(answer.map_err(io::Error::other)?)?;
            let bytes = bytes.and_then(|text| STANDARD.decode(text).ok());
            let bytes = bytes.ok_or_else(|| io::Error::other(json!(refusal).to_string()))?;
            question.offset += bytes.len() as u64;
            slice = Cursor::new(bytes);
        }
        slice.read(buffer)
    })
}

impl Api {
    /// Handles the call `past` from another member. See the module comment for its three forms.
    pub(crate) fn answer_past(&self, question: &Value) -> Value {
        if let Some(entry) = question["forgotten"].as_u64() {
            return json!({ "has_forgotten": self.await_forgetting(entry) });
        }
        match SliceQuestion::deserialize(question).map(|question| self.lend(&question)) {
            Ok(Ok(bytes)) => {
                json!(SliceAnswer { bytes: Some(STANDARD.encode(bytes)), refusal: None })
            }
            Ok(Err(why)) => json!(SliceAnswer { bytes: None, refusal: Some(why) }),
            Err(_) => json!(OldestAnswer { oldest: oldest(self) }),
        }
    }

    fn lend(&self, question: &SliceQuestion) -> Result<Vec<u8>, String> {
        if self.has_ticket(question.member.as_bytes(), &question.ticket) != Ok(true) {
            return Err("no member confirms that it has asked".to_owned());
        }
        let bytes_max = question.bytes_max.unwrap_or(SLICE_BYTES).min(memory::scaled(SLICE_BYTES));
        self.node
            .lend_past(question.up_to, question.offset, bytes_max)
            .map_err(|why| why.to_string())
    }

    /// Waits for a limited time until this node has deleted its historical states before `entry`.
    /// Returns whether it has.
    fn await_forgetting(&self, entry: u64) -> bool {
        let has_forgotten = || {
            ForgottenPast::entry_in(&self.node.cluster_state().get()) >= entry
                && oldest(self).is_none_or(|it| it.entry >= entry)
        };
        let began = Instant::now();
        while !has_forgotten() && began.elapsed() < SETTINGS_ANSWER_MAX {
            std::thread::sleep(LOOK_EVERY);
        }
        has_forgotten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_question_of_release_0_5_is_read() {
        let sent = r#"{"bytes_max":9,"member":"a","offset":0,"ticket":"t","up_to":7}"#;
        assert_eq!(json!(serde_json::from_str::<SliceQuestion>(sent).unwrap()).to_string(), sent);
    }
}
