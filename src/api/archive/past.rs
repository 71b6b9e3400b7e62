//! The routes that list, query or load the past of the database.
//!
//! `/db/archive/state`, `/query` and `/restore`: describe, query or load a past state.
//!
//! The leader answers, because it knows which timeline is the cluster's. All three are POST, so
//! that a page of another site cannot make a node rebuild a database.
//!
//! `/db/archive`: the statements that changed the database, newest first.
//!
//! The newest ones come from the leader's log, because the archive may not have them yet.
//!
//! `/db/history`: the statements in this node's log, newest first. It is never forwarded.
//!
//! `/backups`: lists the scheduled backups at their targets, or takes them at once.

use std::fs::File;
use std::time::Instant;

use serde_json::{Value, json};

use crate::api::call::{Call, Routed};
use crate::api::copies::{conditions, inspect, load};
use crate::api::encode::errors::Failure;
use crate::api::encode::reply;
use crate::api::encode::results::{Endpoint, Form};
use crate::api::encode::rows::Answering;
use crate::api::guards::limits::shorter;
use crate::api::guards::memory::FILE_BYTES;
use crate::api::params::Flag;
use crate::api::remote::{Carried, Task};
use crate::api::scratch::{self, Rebuilt, Turn};
use crate::api::{Api, body};
use crate::backup::Board;
use crate::command::history::{self, is_partial};
use crate::db::readers::{QueryOptions, Readers};
use crate::db::upload::Room;
use crate::http::Method;
use crate::memory::Job;
use crate::node::{Accept, Reading};
use crate::past::{ArchiveError, Moment, Step};
use crate::stop::Stop;

const NO_ARCHIVE: &str = "the leader keeps no archive: add \"log\": \"10s\" to the file of \
    -auto-backup on every node";

const LOCKED: &str = "the archive is encrypted, and the leader lacks the key. Use the \
    client with --identity, or give \"encrypt\" an \"identity_file\" with old and new keys";

const NO_MOMENT: &str = "name one moment: before=ENTRY, at=TIME or at=latest";

const OUTDATED: &str = "this is not the state that was shown, because the archive has changed; \
    nothing was done, so look at it again";

const REPLACED: &str = "the live database is not the one that was shown, because of another \
    restore or a new leader; nothing was done, so look at this state again";

const ABANDONED: &str = "the client hung up before the restore began; nothing was done";

/// A page ends with the entry that gives it this many statements.
const LISTED_MAX: usize = 100;

/// A search also ends its page after this many statements, so that each request is short.
const SEARCHED_MAX: usize = 20_000;

/// Describes the state.
pub(in crate::api) fn state(call: &mut Call<'_, '_>) -> Routed {
    call.lead(Carried::AsSent(&[]), Task::Backup)?;
    let (_turn, state) = reach(call)?;
    let mut described = inspect::describe(&state.file)?;
    described["entry"] = json!(state.point.entry);
    described["unix_ms"] = json!(state.point.time);
    described["tag"] = json!(format!("{}/{}", tag(&state), live_tag(call.api)?));
    Ok(call.served(call.json(&described)))
}

/// Answers as `/db/query` would have.
pub(in crate::api) fn query(call: &mut Call<'_, '_>) -> Routed {
    let (limits, form) = (&call.api.settings.limits, Form::new(Endpoint::Query, call.params));
    let body = call.body()?;
    let body::Submission { statements, payload, held } =
        call.parse(body, body::Form::JsonOrText)?;
    call.check_pragmas(&statements, form)?;
    call.lead(Carried::AsJson(&payload), Task::Backup)?;
    let begun = Job::begin(FILE_BYTES, call.patience());
    let mut job = begun.map_err(|short| Failure::Busy(short.to_string()))?;
    let (turn, state) = job.run(|| reach(call))?;
    let options = QueryOptions {
        transaction: call.has(Flag::Transaction),
        qualify_columns: call.has(Flag::QualifyColumns),
        timeout: shorter(call.params.db_timeout, limits.query_time_max),
        result_bytes_max: limits.result_bytes_max,
    };
    let (readers, gone) = (Readers::of_closed(&state.file), call.gone());
    let (reading, started) = (Reading::of_copy(&readers, options, &gone)?, Instant::now());
    let answering = Answering { reading, statements, form, started, shows_index: false };
    Ok(call.served(reply::pushed(Box::new(move |outlet| {
        let _until_the_last_row = (readers, turn, held);
        job.run(|| answering.run(outlet, None, drop))
    }))))
}

/// Loads the state like an uploaded file, so `/db/undo` takes it back.
pub(in crate::api) fn restore(call: &mut Call<'_, '_>) -> Routed {
    let started = Instant::now();
    call.lead(Carried::AsSent(&[]), Task::Transfer)?;
    let (_turn, state) = reach(call)?;
    let mut file = File::open(&state.file).map_err(scratch::failed)?;
    // A second restore would replace the database that undoes the first.
    let current = (tag(&state), live_tag(call.api)?);
    if !conditions::wants(call.request, |wanted| halves(wanted) == (&current.0, &current.1)) {
        return Err(Failure::Text(412, REPLACED.to_owned()).into());
    }
    // The turn may have come late. Whoever gave up expects later writes to stay.
    if call.request.client.is_gone() {
        return Err(Failure::NotDone(ABANDONED.to_owned()).into());
    }
    log::info!("loading the archived state after {}", state.point);
    let answer = call.node.load(&mut file, Accept::File, call.api.settings.apply_timeout)?;
    Ok(load::loaded(call, &answer, started))
}

pub(in crate::api) fn board(api: &Api) -> Result<&Board, Failure> {
    let board = api.settings.backups.as_ref().filter(|board| board.has_archive());
    board.ok_or_else(|| Failure::Text(409, NO_ARCHIVE.to_owned()))
}

/// Returns the requested state. Its file stays while the turn lasts.
fn reach(call: &Call<'_, '_>) -> Result<(Turn, Rebuilt), Failure> {
    let moment = match (call.params.before, &call.params.at) {
        (Some(entry), None) => Moment::Before(entry),
        (None, Some(time)) => Moment::parse(time).map_err(|why| Failure::Text(400, why))?,
        _ => return Err(Failure::Text(400, NO_MOMENT.to_owned())),
    };
    let mut turn = call.api.scratch.turn(call.params.timeout())?;
    let state = find_or_build(call, moment, &mut turn)?;
    if !conditions::wants(call.request, |wanted| halves(wanted).0 == tag(&state)) {
        return Err(Failure::Text(412, OUTDATED.to_owned()));
    }
    Ok((turn, state))
}

fn find_or_build(call: &Call<'_, '_>, moment: Moment, turn: &mut Turn) -> Result<Rebuilt, Failure> {
    let board = board(call.api)?;
    let timeline = board.own_timeline()?;
    // An entry names its state without a request to the target.
    if let Moment::Before(next @ 1..) = moment
        && let Some(state) = turn.find(&timeline, next - 1)
    {
        return Ok(state);
    }
    let stop = Stop::default();
    let archive = board.archive_of(&timeline, &stop)?;
    let (point, _) =
        archive.locate_asking(moment, |entry, time| was_idle(call.api, entry, time))?;
    if let Some(state) = turn.find(&timeline, point.entry) {
        return Ok(state);
    }
    let build = |room: &Room| {
        let built = archive.leaving(room.reserve).build(point.entry, &room.folder, &mut |step| {
            if let Step::Skipped(why) = step {
                log::warn!("{why}; an older one is tried");
            }
        });
        Ok(built?)
    };
    let file = turn.fill(call.gone(), move || stop.set(), build)?;
    let state = Rebuilt { timeline, point, file };
    turn.keep(state.clone())?;
    Ok(state)
}

/// Whether this node's log shows that nothing was written after `entry`, up to `time`.
fn was_idle(api: &Api, entry: u64, time: i64) -> bool {
    let (mut last, mut is_in_log) = (u64::MAX, true);
    while is_in_log && last > entry {
        let Ok((changes, next, has_more)) = api.node.history(last) else { return false };
        if changes.iter().any(|change| history::is_between(change, entry, time)) {
            return false;
        }
        (last, is_in_log) = (next, has_more);
    }
    last <= entry
}

fn tag(state: &Rebuilt) -> String {
    format!("{}-{}", state.timeline, state.point.entry)
}

/// Changes whenever a file replaces the live database.
fn live_tag(api: &Api) -> Result<String, Failure> {
    let file = api.node.loaded_file(api.settings.apply_timeout)?;
    // Each node numbers its own files.
    let name = format!("{} {}", api.node.cluster().id, file.display());
    Ok(format!("{:x}", crc32c::crc32c(name.as_bytes())))
}

/// Splits a tag of `If-Match` into those of the past state and of the live database.
fn halves(wanted: &str) -> (&str, &str) {
    let wanted = wanted.trim_matches('"');
    wanted.rsplit_once('/').unwrap_or((wanted, ""))
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        // The sentences name the options of the client. A node reads only its own timeline.
        let text = error.to_string();
        let words: Vec<&str> =
            text.split(' ').filter(|it| !it.starts_with("--timeline=")).collect();
        let text = words.join(" ").replace("with --before ", "with before=");
        match error {
            ArchiveError::Locked(_) => Self::Text(409, LOCKED.to_owned()),
            ArchiveError::Usage(_) => Self::Text(400, text),
            ArchiveError::Target(_) => Self::NotDone(text),
            ArchiveError::Damaged(_) => Self::Text(500, text),
            ArchiveError::Local(_) => Self::NoRoom(format!("cannot rebuild that state: {text}")),
        }
    }
}

/// Returns one page, from the entry `index` or the newest one backwards.
pub(in crate::api) fn changes(call: &mut Call<'_, '_>) -> Routed {
    call.lead(Carried::AsSent(&[]), Task::Backup)?;
    let board = board(call.api)?;
    let archive = board.archive_of(&board.own_timeline()?, &Stop::default())?;
    let mut page = Page { wanted: call.params.grep.to_lowercase(), ..Page::default() };
    let mut last = if call.params.index == 0 { u64::MAX } else { call.params.index };
    let (mut is_in_log, mut gaps) = (true, Vec::new());
    while is_in_log && last > 0 && page.next.is_none() {
        let changes;
        (changes, last, is_in_log) = call.node.history(last).map_err(Failure::InResults)?;
        is_in_log &= changes.into_iter().all(|change| page.take(change));
    }
    let mut locked = None;
    if last > 0 && page.next.is_none() {
        let read = archive.statements_from(Some(last), &mut |change| match change {
            Ok(change) => page.take(change),
            Err(why) => {
                gaps.push(why);
                true
            }
        });
        match read {
            // A client that has the key still learns whose timeline this is.
            Err(ArchiveError::Locked(_)) => locked = Some(json!({ "entry": last, "why": LOCKED })),
            read => read?,
        }
    }
    let oldest = json!({ "entry": archive.first().entry, "unix_ms": archive.first().time });
    let listed = json!({
        "changes": page.changes,
        "next": page.next,
        "gaps": gaps,
        "oldest": oldest,
        "timeline": archive.timeline(),
        "timelines": board.timelines(),
        "locked": locked,
    });
    Ok(call.served(call.json(&listed)))
}

#[derive(Default)]
struct Page {
    /// Words in lower case. A statement must hold each of them.
    wanted: String,
    changes: Vec<Value>,
    searched: usize,
    repeats: history::Repeats,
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
        if self.repeats.has_seen(&change) {
            return true;
        }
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

/// Returns one page, from the entry `index` or the newest one backwards.
pub(in crate::api) fn history(call: &mut Call<'_, '_>) -> Routed {
    // A follower's log may lack the newest entries.
    if call.has(Flag::Leader) {
        call.lead(Carried::AsSent(&[]), Task::Small)?;
    }
    let last = if call.params.index == 0 { u64::MAX } else { call.params.index };
    let (changes, next, has_more) = call.node.history(last).map_err(Failure::InResults)?;
    let more = has_more && next > 0;
    let page = json!({ "changes": changes, "next": next, "more": more, "lists_unchanged": true });
    Ok(call.served(call.json(&page)))
}

pub(in crate::api) fn backups(call: &mut Call<'_, '_>) -> Routed {
    if let Some(board) = &call.api.settings.backups
        && call.request.method == Method::Post
    {
        let refusal = |why| Failure::Text(409, format!("no backup was taken: {why}"));
        board.prepare_order().map_err(refusal)?;
    }
    call.lead(Carried::AsSent(&[]), Task::Backup)?;
    let text = "the leader takes no scheduled backups: start it with -auto-backup";
    let board = call.api.settings.backups.as_ref().ok_or_else(|| reply::text(409, text))?;
    let waits = || call.node.is_leader() && !call.request.client.is_gone();
    let found = if call.request.method == Method::Post {
        board.take_now(&waits)
    } else {
        board.inventory()
    };
    Ok(call.served(call.json(&found)))
}
