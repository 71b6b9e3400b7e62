//! `/db/archive`: the statements that changed the database, newest first.
//!
//! The newest ones come from the leader's log, because the archive may not have them yet.

use serde_json::{Value, json};

use super::past;
use crate::api::Api;
use crate::api::cluster::members;
use crate::api::encode::errors::Failure;
use crate::api::params::Params;
use crate::api::remote::Carried;
use crate::command::history::is_partial;
use crate::http::{Reply, Request};
use crate::stop::Stop;

/// A page ends with the entry that gives it this many statements.
const LISTED_MAX: usize = 100;

/// A search also ends its page after this many statements, so that each request is short.
const SEARCHED_MAX: usize = 20_000;

/// Returns one page, from the entry `index` or the newest one backwards.
pub(in crate::api) fn changes(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    past::on_leader(api, request, params, Carried::AsSent(&[]), |_| {
        Ok(members::json_reply(&list(api, params)?, params))
    })
}

fn list(api: &Api, params: &Params) -> Result<Value, Failure> {
    let board = past::board(api)?;
    let archive = board.open_archive(&board.timeline()?, &Stop::default())?;
    let mut page = Page { wanted: params.grep.to_lowercase(), ..Page::default() };
    let mut last = if params.index == 0 { u64::MAX } else { params.index };
    let (mut is_in_log, mut gaps) = (true, Vec::new());
    while is_in_log && last > 0 && page.next.is_none() {
        let changes;
        (changes, last, is_in_log) = api.node.history(last).map_err(Failure::InResults)?;
        is_in_log &= changes.into_iter().all(|change| page.take(change));
    }
    let mut locked = None;
    if last > 0 && page.next.is_none() {
        let read = archive.history_from(Some(last), &mut |change| match change {
            Ok(change) => page.take(change),
            Err(why) => {
                gaps.push(why);
                true
            }
        });
        match read {
            // A client that has the key still learns whose timeline this is.
            Err(why) if why.is_locked() => {
                locked = Some(json!({ "entry": last, "why": past::LOCKED }));
            }
            read => read?,
        }
    }
    let oldest = json!({ "entry": archive.first().entry, "unix_ms": archive.first().time });
    Ok(json!({
        "changes": page.changes,
        "next": page.next,
        "gaps": gaps,
        "oldest": oldest,
        "timeline": archive.timeline(),
        "timelines": board.timelines(),
        "locked": locked,
    }))
}

#[derive(Default)]
struct Page {
    /// Words in lower case. A statement must hold each of them.
    wanted: String,
    changes: Vec<Value>,
    searched: usize,
    /// The entry of the last statement.
    entry: Option<u64>,
    /// The entry at which the next page begins, once this one is full.
    next: Option<u64>,
}

impl Page {
    /// Lists a statement if it is wanted. Returns false if it belongs to the next page.
    fn take(&mut self, mut change: Value) -> bool {
        let entry = change["entry"].as_u64();
        let is_full = self.changes.len() >= LISTED_MAX || self.searched >= SEARCHED_MAX;
        if is_full && entry != self.entry {
            self.next = entry;
            return false;
        }
        (self.entry, self.searched) = (entry, self.searched + 1);
        // As text, a 64-bit integer survives the JSON parser of a browser.
        change["parameters"] = json!(change["parameters"].to_string());
        let texts = ["sql", "parameters", "user"].map(|key| change[key].as_str().unwrap_or(""));
        let text = texts.join(" ").to_lowercase();
        if self.wanted.split_whitespace().all(|word| text.contains(word)) || is_partial(texts[0]) {
            self.changes.push(change);
        }
        true
    }
}
