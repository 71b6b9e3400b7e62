//! The routes that list the writes to the database, newest first and one page at a time.
//!
//! `/db/history` reads a node's Raft log and undo log (its local record of recent changes).
//! `/db/archive` reaches further back by also reading the archive (the Raft log stored at a backup
//! target). It starts with the leader's local logs, because the newest writes may not have been
//! archived yet, and then continues in the archive.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::source::{self, ARCHIVE_ENCRYPTED, NO_UNDO_LOG};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::params::{Params, QueryFlag};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::http::Reply;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Ancestor;
use crate::engine::history::{self, LoggedStatement};
use crate::node::{Handle, Level};
use crate::recovery::backup::BackupHandle;
use crate::recovery::restore::{
    Archive, ArchiveAnswer, ArchiveError, ArchiveHistory, ClusterOrigin, HistoryAnswer,
    LockedEntries, Point, StoredSettings,
};
use crate::recovery::revert::describe_script;

/// A page ends after the entry that brings it to this many statements. Entries are never split.
const LISTED_MAX: usize = 100;

/// A page also ends once this many statements have been searched, so that a search with few matches
/// does not make a request slow.
const SEARCHED_MAX: usize = 20_000;

/// The timeout for confirming leadership. A leader that takes longer is about to lose its
/// leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// How long a follower waits for the leader to confirm its leadership and return the page.
const FORWARD_MAX: Duration = Duration::from_secs(5);

/// `/db/archive`: returns one page of writes, going backwards from the entry `index`, or from the
/// newest entry. With `wait`, a new leader first finds out which timelines it writes.
pub(in crate::api) fn changes(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    ensure_current(call)?;
    let backups = source::archives(call);
    if let Some(backups) = backups
        && call.has(QueryFlag::Wait)
    {
        source::await_archives(call, backups);
    }
    let archive = backups.map(|backups| source::cluster_archive(call, backups, &Stop::default()));
    // An unreachable backup target must not prevent listing the writes in the undo log.
    let (archive, archive_error) =
        match (archive.transpose(), call.node.time_travel().oldest_undo_point()) {
            (Ok(None), None) if !call.node.time_travel().undo_log().limits().is_on() => {
                return Err(ApiError::Text(409, NO_UNDO_LOG.to_owned()).into());
            }
            (Err(error @ ArchiveError::Locked(_)), _) => (None, Some(error)),
            (Err(error), None) => return Err(error.into()),
            (Ok(archive), _) => (archive, None),
            (Err(error), Some(_)) => (None, Some(error)),
        };
    let mut page =
        ChangesPage { search_words: call.params.grep.to_lowercase(), ..ChangesPage::default() };
    let mut last = if call.params.index == 0 { u64::MAX } else { call.params.index };
    let (mut is_in_log, mut gaps) = (true, Vec::new());
    while is_in_log && last > 0 && page.next.is_none() {
        let changes;
        (changes, last, is_in_log) = source::history_page(call.api, last)?;
        is_in_log &= changes.into_iter().all(|change| page.offer(change));
    }
    let mut locked = None;
    let needs_archive = last > 0 && page.next.is_none();
    if needs_archive {
        let mut visit = |change| match change {
            Ok(change) => page.offer(change),
            Err(error) => {
                gaps.push(error);
                true
            }
        };
        let read = match &archive {
            Some(archive) => ArchiveHistory::new(archive).visit_statements(Some(last), &mut visit),
            None => archive_error.map_or(Ok(()), Err),
        };
        match read {
            // The response still identifies the timeline, so that a client that has the key can
            // read the archive itself.
            Err(ArchiveError::Locked(_)) => {
                locked = Some(LockedEntries { entry: last, why: ARCHIVE_ENCRYPTED.to_owned() });
            }
            Err(error) if call.node.time_travel().oldest_undo_point().is_some() => {
                gaps.push(error.to_string());
            }
            read => read?,
        }
    }
    let local = call.node.time_travel().oldest_undo_point().map(Point::from);
    let oldest = archive.iter().map(Archive::first).chain(local).min_by_key(|point| point.entry);
    let timelines = backups.map_or_default(BackupHandle::timelines);
    let response = ArchiveAnswer {
        changes: page.changes,
        summaries: page.summaries,
        next: page.next,
        gaps,
        oldest,
        local_oldest: local,
        last_load: call.node.database().last_load(),
        timeline: timelines.first().cloned(),
        timelines,
        locked,
        clock: archive.as_ref().map(Archive::clock_record).cloned(),
    };
    Ok(call.served(call.json(&json!(response))))
}

/// Collects the statements for one page of `/db/archive`.
#[derive(Default)]
struct ChangesPage {
    /// The search words, in lower case. A statement must contain all of them.
    search_words: String,
    changes: Vec<LoggedStatement>,
    summaries: BTreeMap<u64, String>,
    /// The number of statements examined so far, whether or not they matched.
    searched: usize,
    /// Drops the repeats of a statement that changed nothing.
    repeats: history::RepeatFilter,
    /// The entry of the most recently examined statement.
    entry: Option<u64>,
    /// The entry at which the next page begins. Set once this page is full.
    next: Option<u64>,
}

impl ChangesPage {
    /// Adds a statement to the page if it matches the search. Returns false if the page is full and
    /// the statement belongs to the next page.
    fn offer(&mut self, change: LoggedStatement) -> bool {
        let entry = Some(change.entry);
        let is_full = self.changes.len() >= LISTED_MAX || self.searched >= SEARCHED_MAX;
        if is_full && entry != self.entry {
            self.next = entry;
            return false;
        }
        (self.entry, self.searched) = (entry, self.searched + 1);
        if self.repeats.has_seen(&change) {
            return true;
        }
        let user = change.user.as_deref().unwrap_or_default().to_lowercase();
        let mut words = self.search_words.split_whitespace();
        let summary = summarize(&change);
        // The omitted part of a truncated request may contain any word.
        let contains = |word: &str| match &summary {
            Some(summary) => summary.to_lowercase().contains(word),
            None => change.is_partial() || change.contains(word),
        };
        if words.all(|word| contains(word) || user.contains(word)) {
            self.summaries.extend(entry.zip(summary));
            self.changes.push(change);
        }
        true
    }
}

/// Describes a write whose SQL no user has written: a revert, or a restore of tables or of a file.
fn summarize(change: &LoggedStatement) -> Option<String> {
    if !change.is_load() {
        return describe_script(change);
    }
    let source = change.restored.as_ref().map(|name| format!(" from {name}"));
    Some(format!("restore of the whole database{}", source.unwrap_or_default()))
}

/// `/db/history`: returns one page of writes, going backwards from the entry `index`, or from the
/// newest entry.
pub(in crate::api) fn history(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if call.has(QueryFlag::Leader) {
        call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Small)?;
    }
    ensure_current(call)?;
    let last = if call.params.index == 0 { u64::MAX } else { call.params.index };
    let (changes, next, has_more) = source::history_page(call.api, last)?;
    let clock = || call.node.time_travel().open().and_then(|past| past.clock_record()).ok();
    let page = HistoryAnswer {
        changes,
        next,
        has_more: has_more && next > 0,
        lists_unchanged: true,
        clock: call.has(QueryFlag::Clock).then(clock),
        lineage: call.has(QueryFlag::Lineage).then(|| cluster_origin(call.node)),
    };
    Ok(call.served(reply::with_unapplied(call.json(&json!(page)), call.node.raft().unapplied())))
}

/// Returns this cluster's name, and that of another cluster from which its database was restored,
/// if any.
fn cluster_origin(node: &Handle) -> ClusterOrigin {
    let (cluster, (_, lineage)) = (node.raft().cluster_name(), node.database().lineage());
    let mut sources = lineage.ancestors.iter().filter_map(Ancestor::as_source);
    let restored_from = sources.find(|(name, _)| *name != cluster).map(|(name, _)| name.to_owned());
    ClusterOrigin { cluster, restored_from, is_new: StoredSettings::are_wanted_by(node) }
}

/// Ensures that the history lists every write that was acknowledged before the request.
///
/// A follower or a newly elected leader may not have applied the latest writes. Before listing
/// them, a leader therefore confirms its leadership, and a follower forwards the request to the
/// leader. A node that cannot reach a leader lists what it has, because the history is needed most
/// during an outage.
///
/// Returns `Ok` if this node should serve the requested page of history itself. `Err` holds the
/// page as returned by the leader.
fn ensure_current(call: &mut RouteCall<'_, '_>) -> Result<(), Reply> {
    let (_, applied) = call.node.raft().progress();
    if (1..=applied).contains(&call.params.index) || call.has(QueryFlag::NoLeader) {
        return Ok(());
    }
    // A new leader may not have applied the latest writes yet, and an old leader may have been
    // replaced without knowing it.
    if call.node.raft().is_leader()
        && call.node.leadership().await_leader(Level::Linearizable, CONFIRM_MAX).is_ok()
    {
        return Ok(());
    }
    if !call.node.raft().has_leader() {
        return Ok(());
    }
    let mut params = Params::default();
    (params.given_timeout, params.origin) = (Some(FORWARD_MAX), call.params.origin);
    let mut call = RouteCall { request: call.request, params: &params, admission: None, ..*call };
    match call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Small) {
        Err(page) if page.status == 200 => Err(page),
        Ok(()) | Err(_) => Ok(()),
    }
}
