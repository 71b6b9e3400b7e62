//! Does to the database what each kind of committed entry says.
//!
//! Most entries contain the pages that the leader changed, and consecutive ones share an SQLite
//! transaction. Other entries, such as a load (a replacement of the database) or a membership
//! change, are applied one at a time.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::differences::{Difference, DivergenceAlarm, count_fitting};
use super::named_settings::NamedSettings;
use crate::common::os;
use crate::common::settings::StateChange;
use crate::common::stats::{self, Stat};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::files::alone;
use crate::engine::replay::{self, OlderEntries};
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::sizes::DatabaseSizes;
use crate::engine::state_machine::{PagesTask, Written};
use crate::node::cluster::membership::Membership;
use crate::node::directory::skipped;
use crate::node::messages::NodeChannels;
use crate::node::proposals::NewEntry;
use crate::node::settings::HostSettings;
use crate::node::shared::SharedState;
use crate::node::writer::store::Store;
use crate::node::writer::upkeep::Upkeep;
use crate::replication::command::{Changes, Command, Pages, Stamp, Work};
use crate::replication::raft::{EntryKind, Index, leadership_in};
use crate::replication::storage::Entry;

/// Bytes of changes per SQLite transaction. Trades the cost of commits against latency.
const PAGES_BYTES_PER_TRANSACTION: usize = 1 << 20;

/// A client whose write frees at least this much is notified that the undo log still occupies the
/// space.
const NOTICE_BYTES_MIN: u64 = 1 << 20;

const NOT_EMPTY: &str = "the database is not empty";

/// An entry and its decoded command.
type Decoded<'e> = (&'e Entry, Cow<'e, Command>);

/// The result of applying consecutive entries.
pub(super) struct AppliedRun {
    /// The outcomes of each entry. Those of page entries are empty, because their callers already
    /// have outcomes from the draft.
    pub(super) outcomes: Vec<Vec<Outcome>>,
    /// The stamp of the last entry.
    pub(super) stamp: Option<Stamp>,
}

impl AppliedRun {
    /// The result of one entry.
    fn single(outcomes: Vec<Outcome>, stamp: Option<Stamp>) -> Self {
        Self { outcomes: vec![outcomes], stamp }
    }
}

/// Applies entries of every kind.
pub(in crate::node::writer) struct EntryEffects {
    /// Entries that the operator has listed to be skipped.
    skipped: BTreeSet<Index>,
    older: OlderEntries,
    settings: NamedSettings,
    divergence: DivergenceAlarm,
    shared: Arc<SharedState>,
}

impl EntryEffects {
    pub(in crate::node::writer) fn new(
        skipped: BTreeSet<Index>,
        host: HostSettings,
        free_bytes_min: u64,
        channels: &NodeChannels,
    ) -> Self {
        let (shared, sessions) = (|| Arc::clone(&channels.shared), Arc::clone(&channels.sessions));
        Self {
            skipped,
            older: OlderEntries::default(),
            settings: NamedSettings::new(host, free_bytes_min, sessions, shared()),
            divergence: DivergenceAlarm::new(channels.tasks.clone(), shared()),
            shared: shared(),
        }
    }

    pub(in crate::node::writer) fn settings(&self) -> &NamedSettings {
        &self.settings
    }

    /// Closes the connection on which entries with SQL were replayed, because a snapshot may have
    /// replaced its database since.
    pub(super) fn reset(&mut self) {
        self.older = OlderEntries::default();
    }

    /// Applies the leading entries of `run` that can share one transaction, or else only the first
    /// entry. Their change events go to the outbox first.
    pub(super) fn apply(
        &mut self,
        store: &mut Store,
        upkeep: &mut Upkeep,
        run: &VecDeque<NewEntry>,
    ) -> Result<AppliedRun, Fault> {
        let group = leading_pages(run);
        if group.is_empty() {
            return self.apply_other(store, upkeep, run);
        }
        store.publish_events(group.iter().map(|(entry, command)| (*entry, &**command)))?;
        self.write_pages(store, upkeep, &group)
    }

    /// Writes the pages that a leader's transactions changed.
    fn write_pages(
        &mut self,
        store: &mut Store,
        upkeep: &mut Upkeep,
        group: &[Decoded<'_>],
    ) -> Result<AppliedRun, Fault> {
        let mut sources = Vec::with_capacity(group.len());
        for (entry, command) in group {
            let Work::Pages(pages) = &command.work else { unreachable!("they are all alike") };
            let changes = store.saver_mut().bodies_mut().changes_of(entry, pages)?;
            sources.push((changes, pages, command.stamp, entry.id));
        }
        let (first, state) = (group[0].0, store.machine().applied_state());
        let fitting = count_fitting(state, sources.iter().map(|(_, pages, ..)| *pages));
        if fitting == 0 {
            return Err(self.divergence.raise(first.id.index, Difference::Chain));
        }
        sources.truncate(fitting);
        let all = sources.iter_mut().map(|(changes, ..)| changes).collect();
        let count = upkeep.space().prepare_to_apply(store, all)?;
        sources.truncate(count);
        let mut tasks = Vec::with_capacity(sources.len());
        for (changes, pages, stamp, id) in &mut sources {
            tasks.push(PagesTask { id: *id, stamp: *stamp, pages, changes: changes.as_mut() });
        }
        let machine = store.machine();
        if store.events().outbox().is_some() && machine.sizes().is_resized_by(tasks[0].changes) {
            store.events().save()?;
        }
        // Write together only entries with similar timestamps, because the undo log expires the
        // entries of one call together.
        let (limits, time) = (machine.undo_log().limits(), tasks[0].stamp.unix_milliseconds);
        let close =
            tasks.iter().take_while(|task| limits.are_close(time, task.stamp.unix_milliseconds));
        let bodies: Vec<&[u8]> = close.zip(group).map(|(_, (entry, _))| &*entry.body).collect();
        // A large entry is cheapest to write directly to the WAL, unless it would have to wait for
        // a running checkpoint. In that case, provide a second reader of its changes.
        let (pages, before) = (tasks[0].pages, machine.sizes().database_bytes());
        let would_wait =
            matches!(pages.changes, Changes::InBody(_)) && machine.stored().is_writing_back();
        let second = would_wait.then(|| store.saver_mut().bodies_mut().changes_of(first, pages));
        let mut second = second.transpose()?;
        let second = second.as_mut().map(|reader| -> &mut dyn BufRead { reader });
        let written = store.change(|machine, drafter| {
            machine.write_entries(&mut tasks[..bodies.len()], &bodies, second, drafter)
        })?;
        if written == [Written::Differs] {
            let next = store.machine().applied().index + 1;
            return Err(self.divergence.raise(next, Difference::Pages));
        }
        upkeep.record_size(store, before);
        let tasks = &tasks[..written.len()];
        let entries = group.iter().zip(tasks).map(|((entry, _), task)| (*entry, task.pages));
        self.publish_shrinkage(store, before, entries);
        let stamp = tasks.last().map(|task| task.stamp);
        Ok(AppliedRun { outcomes: vec![Vec::new(); written.len()], stamp })
    }

    /// Publishes which of `entries` has moved a large part of a database of `before` bytes into the
    /// undo log, if one has, so that its client can be told.
    fn publish_shrinkage<'e>(
        &self,
        store: &mut Store,
        before: u64,
        entries: impl Iterator<Item = (&'e Entry, &'e Pages)>,
    ) {
        let needs_notice = |bytes: u64| bytes + NOTICE_BYTES_MIN <= before;
        if !needs_notice(store.machine().sizes().database_bytes())
            || store.machine().undo_log().bytes() < NOTICE_BYTES_MIN
        {
            return;
        }
        for (entry, pages) in entries {
            let changes = store.saver_mut().bodies_mut().changes_of(entry, pages).ok();
            if changes.and_then(DatabaseSizes::bytes_after).is_some_and(needs_notice) {
                return self.shared.writer.last_shrunk.store(entry.id.index, Ordering::Release);
            }
        }
    }

    /// Applies the first entry of `run`, which has no pages.
    fn apply_other(
        &mut self,
        store: &mut Store,
        upkeep: &mut Upkeep,
        run: &VecDeque<NewEntry>,
    ) -> Result<AppliedRun, Fault> {
        let new = &run[0];
        let (entry, id) = (&new.entry, new.entry.id);
        let Some(command) = command_of(new) else {
            apply_raft_entry(store, entry);
            return Ok(AppliedRun::single(Vec::new(), None));
        };
        if replay::should_skip(&self.skipped, id.index, &command.work) {
            log::warn!("entry {} is skipped because {} lists it", id.index, skipped::NAME);
            store.change(|machine, _| machine.skip(id, None));
            return Ok(AppliedRun::single(vec![failed(skipped::SKIPPED.to_owned())], None));
        }
        store.publish_events([(entry, &*command)])?;
        let stamp = command.stamp;
        let outcomes = match &command.work {
            Work::Read => {
                store.change(|machine, _| machine.apply_read(id, stamp, &entry.body));
                Vec::new()
            }
            Work::State(change) => {
                store.change(|machine, _| machine.skip(id, Some(stamp)));
                self.change_state(store, upkeep, change.clone());
                Vec::new()
            }
            // Check at apply time, so that every node sees the same earlier writes and agrees.
            Work::Load { only_if_empty: true, .. }
                if !store.change(|machine, _| machine.is_empty())? =>
            {
                store.change(|machine, _| machine.skip(id, Some(stamp)));
                vec![failed(NOT_EMPTY.to_owned())]
            }
            Work::Load { sha256, only_if_empty, .. } => {
                let failures = load(store, entry, stamp, sha256)?;
                stats::add(Stat::NumRestores, u64::from(*only_if_empty && failures.is_empty()));
                failures
            }
            Work::Begin { changed, pages } => {
                let begun = store
                    .change(|machine, _| machine.begin_pages(id, stamp, (*changed, *pages)))?;
                if begun == Written::Differs {
                    // The leader compared its data with a majority before this entry, so the local
                    // data is the wrong one.
                    let next = store.machine().applied().index + 1;
                    return Err(self.divergence.raise(next, Difference::Outvoted));
                }
                Vec::new()
            }
            Work::Pages(_) => unreachable!("`write_pages` applies these"),
            Work::Batch(_) | Work::Script { .. } => return self.apply_older(store, run),
        };
        Ok(AppliedRun::single(outcomes, Some(stamp)))
    }

    /// Hands the leading entries of `run`, which an old release wrote, to the engine's replayer.
    fn apply_older(
        &mut self,
        store: &mut Store,
        run: &VecDeque<NewEntry>,
    ) -> Result<AppliedRun, Fault> {
        let Self { older, skipped, .. } = self;
        let decoded = run.iter().map_while(|new| Some((new.entry.id, command_of(new)?)));
        let entries = decoded
            .take_while(|(id, command)| !replay::should_skip(skipped, id.index, &command.work));
        let sha256 = Command::body_named_by(&run[0].entry.body).ok().flatten();
        let body = sha256.map(|sha256| store.saver_mut().bodies_mut().path(&sha256)).transpose()?;
        let applied = store.change(|machine, drafter| {
            drafter.discard();
            older.apply(machine, entries, body.as_deref())
        })?;
        let stamp = applied.last().map(|(stamp, _)| *stamp);
        Ok(AppliedRun {
            outcomes: applied.into_iter().map(|(_, outcomes)| outcomes).collect(),
            stamp,
        })
    }

    /// Applies the change of the cluster state in the last applied entry.
    ///
    /// A changed setting is written to the checkpoint record (`Mark`) before any client sees it.
    /// Otherwise a power cut could lose the record of its commit, and the archived log, which omits
    /// settings, cannot restore it.
    fn change_state(&self, store: &mut Store, upkeep: &mut Upkeep, change: StateChange) {
        let changes_settings = change.changes_settings();
        store.change(|machine, _| machine.applied_state_mut().change_cluster_state(change));
        if changes_settings {
            self.settings.apply(store, true);
        }
        if changes_settings && !planted(InjectedBug::SettingsOnlyInLog) {
            upkeep.checkpoint_settings(store);
        }
    }
}

/// Applies one of Raft's own entries: a membership, or the first entry of a leader.
fn apply_raft_entry(store: &mut Store, Entry { id, kind, body }: &Entry) {
    if *kind == EntryKind::Membership {
        let text = String::from_utf8_lossy(body);
        let voters =
            |text: &str| Membership::decode(text.as_bytes()).map(|members| members.voters());
        let (old, new) = (voters(&store.machine().applied_state().membership), voters(&text));
        if new == Some(1) && old > new {
            alone::write(store.machine().folder(), *id);
        } else if new > Some(1) && old != new {
            store.thresholds_mut().note_new_voters(id.index);
        }
        store.change(|machine, _| machine.applied_state_mut().set_membership(&text));
    } else {
        store.change(|machine, _| {
            machine.applied_state_mut().begin_leadership(*id, leadership_in(body));
        });
    }
    store.change(|machine, _| machine.skip(*id, None));
}

/// Replaces the database with the file in a detached body. Returns no outcomes on success, and one
/// failed outcome if the file is unusable.
fn load(
    store: &mut Store,
    entry: &Entry,
    stamp: Stamp,
    sha256: &str,
) -> Result<Vec<Outcome>, Fault> {
    let (origin, sender) = (Command::origin(&entry.body), Command::load_sender(&entry.body));
    let after = store.machine().applied_state().clone().after_load(entry.id, stamp, &origin);
    let replaced = store.load(entry.id.index, sha256, |machine, drafter, file| {
        machine.replace_next(after, stamp, file, &sender, drafter)
    })?;
    if let Err(unusable) = replaced {
        return Ok(vec![failed(unusable)]);
    }
    // Do this before responding, so that the client can immediately load the same file again.
    store.after_load(entry.id);
    Ok(Vec::new())
}

/// Returns the leading entries with pages that can share a transaction. One whose pages are in a
/// detached body is written alone.
fn leading_pages(run: &VecDeque<NewEntry>) -> Vec<Decoded<'_>> {
    let (mut group, mut bytes) = (Vec::new(), 0);
    for new in run {
        let Some(command) = command_of(new) else { break };
        let Work::Pages(pages) = &command.work else { break };
        let is_alone = matches!(pages.changes, Changes::InBody(_));
        if group.is_empty() || !is_alone {
            group.push((&new.entry, command));
        }
        bytes += new.entry.body.len();
        if is_alone || bytes > PAGES_BYTES_PER_TRANSACTION {
            break;
        }
    }
    group
}

/// Returns an entry's command, or `None` if the entry is not for the state machine.
fn command_of(pending: &NewEntry) -> Option<Cow<'_, Command>> {
    let entry = &pending.entry;
    if entry.kind != EntryKind::Command {
        return None;
    }
    if let Some(waiting) = &pending.waiting {
        return Some(Cow::Borrowed(&waiting.command));
    }
    match Command::decode(&entry.body) {
        Ok(command) => Some(Cow::Owned(command)),
        Err(error) => os::die(&format!(
            "entry {} cannot be read: {error}; was it written by a later version?",
            entry.id.index
        )),
    }
}

fn failed(text: String) -> Outcome {
    Outcome::new(StatementResult::Failed(text), None)
}
