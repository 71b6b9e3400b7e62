//! The call `past` between members: a leader copies the older undo records that it lacks.
//!
//! | question | answer |
//! |---|---|
//! | `{}` | the `oldest` state of this node |
//! | `{"up_to":7,"offset":0,..}` | `bytes` of the segment up to that entry; none at its end |
//! | `{"forgotten":7}` | `has_forgotten` all up to that entry |
//!
//! The records hold the user's data, and the Raft address may have no secret. So the lender first
//! asks the named `member` whether the `ticket` is its own.

use std::io::{self, BufRead as _, Cursor, Read};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::api::Api;
use crate::api::settings::members::{LOOK_EVERY, SETTINGS_ANSWER_MAX};
use crate::node::Member;
use crate::restore::{Moment, Point};
use crate::settings::ForgottenPast;
use crate::util::streams;
use crate::{memory, os};

pub(in crate::api) const PAST_CALL: &str = "past";

/// A member knows its oldest state without reading. A box that is off costs this each time.
const OLDEST_WAIT_MAX: Duration = Duration::from_secs(2);

/// The bytes of one answer. Each side has them in memory about four times.
const SLICE_BYTES: usize = 512 << 10;

/// Enough for a slice on a link of 200 kbit/s.
const SLICE_WAIT_MAX: Duration = Duration::from_secs(30);

/// What the other members add to the refusal of a moment.
#[derive(Default)]
pub(super) struct OtherPasts {
    /// Their oldest state, if that is older than this node's, and none of them has the moment.
    pub(super) oldest: Option<Point>,
    /// The ids of those that have not answered.
    pub(super) unread: Vec<String>,
    /// The id of one that has the moment, but whose records were not taken.
    pub(super) holder: Option<String>,
}

/// Extends this node's past back to the moment, if a member has it.
pub(super) fn reach(api: &Api, moment: Moment, is_gone: &dyn Fn() -> bool) -> OtherPasts {
    let mut others = OtherPasts::default();
    let forgotten = ForgottenPast::entry_in(&api.node.cluster_state().get());
    let Some(own) = oldest(api).filter(|it| it.entry > forgotten) else { return others };
    let mut older = Vec::new();
    for (member, answer) in api.ask_all(PAST_CALL, &json!({}), OLDEST_WAIT_MAX, &|| json!({})) {
        match Point::from_json(&answer["oldest"]) {
            Some(point) if (forgotten..own.entry).contains(&point.entry) => {
                older.push((point, member));
            }
            None if answer.is_null() => others.unread.push(member.id),
            Some(_) | None => {}
        }
    }
    older.sort_by_key(|(point, _)| point.entry);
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

/// Reads the lender's records that end at the entry `up_to`, a slice at a time.
fn segment<'a>(api: &'a Api, lender: &'a Member, up_to: u64, ticket: &str) -> impl Read + 'a {
    let mut question = json!({
        "up_to": up_to,
        "bytes_max": memory::scaled(SLICE_BYTES),
        "member": api.node.cluster().id,
        "ticket": ticket,
    });
    let (mut slice, mut offset) = (Cursor::new(Vec::new()), 0);
    streams::from_fn(move |buffer| {
        if slice.fill_buf()?.is_empty() {
            question["offset"] = json!(offset);
            let answer = api.ask_within(&lender.raft_address, PAST_CALL, &question, SLICE_WAIT_MAX);
            let answer = answer.map_err(io::Error::other)?;
            let bytes = answer["bytes"].as_str().and_then(|text| STANDARD.decode(text).ok());
            let bytes = bytes.ok_or_else(|| io::Error::other(answer["refusal"].to_string()))?;
            offset += bytes.len() as u64;
            slice = Cursor::new(bytes);
        }
        slice.read(buffer)
    })
}

impl Api {
    pub(crate) fn answer_past(&self, question: &Value) -> Value {
        let number = |name: &str| question[name].as_u64();
        if let Some(entry) = number("forgotten") {
            return json!({ "has_forgotten": self.await_forgetting(entry) });
        }
        let Some((up_to, offset)) = number("up_to").zip(number("offset")) else {
            return json!({ "oldest": oldest(self).map(Point::to_json) });
        };
        let [member, ticket] = ["member", "ticket"].map(|it| question[it].as_str().unwrap_or(""));
        if self.has_ticket(member.as_bytes(), ticket) != Ok(true) {
            return json!({ "refusal": "no member confirms that it has asked" });
        }
        let wanted = number("bytes_max").and_then(|bytes| usize::try_from(bytes).ok());
        let bytes_max = wanted.unwrap_or(SLICE_BYTES).min(memory::scaled(SLICE_BYTES));
        match self.node.lend_past(up_to, offset, bytes_max) {
            Ok(bytes) => json!({ "bytes": STANDARD.encode(bytes) }),
            Err(why) => json!({ "refusal": why.to_string() }),
        }
    }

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
