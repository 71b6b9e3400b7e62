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

pub(in crate::api) const PAST_CALL: &str = "past";

/// A member knows its oldest state without reading. A box that is off costs this each time.
const OLDEST_WAIT_MAX: Duration = Duration::from_secs(2);

/// The bytes of one answer. Each side has them in memory about four times.
const SLICE_BYTES: usize = 512 << 10;

/// Enough for a slice on a link of 200 kbit/s.
const SLICE_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Default, Serialize, Deserialize)]
struct OldestAnswer {
    oldest: Option<Point>,
}

/// Asks for a slice of the records that end at the entry `up_to`.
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

/// It has one of its fields.
#[derive(Serialize, Deserialize)]
struct SliceAnswer {
    /// In base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
}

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

/// Reads the lender's records that end at the entry `up_to`, a slice at a time.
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
