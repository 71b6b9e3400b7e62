//! Lists what can be restored from each target, as JSON for `quorlite backups` and the console.
//!
//! For a timeline, that is its copies, its end, and the spans of time that it covers.

use std::ops::RangeInclusive;
use std::path::Path;

use serde_json::{Value, json};

use super::catalogue::{Catalogue, Entry, Log, moment};
use super::index::Base;
use super::location::Location;
use super::log_file::time_of;
use super::moment::Point;
use super::plan::{self, History, Position, Stored};
use super::reader::{Archive, point_of};
use super::shelf::Shelf;
use super::store::{ArchiveError, Flaw};
use super::survey::{Survey, timelines};
use crate::command::{Command, Work};
use crate::raft::EntryId;
use crate::stop::Stop;
use crate::storage;

const NOTHING: &str = "it holds no backup; if it is a disk, mount it";

/// The sentence that ends a refusal. `file` names the targets.
pub(crate) fn pointer(file: &Path) -> String {
    format!("To see what can be restored, run: quorlite backups --from {}", file.display())
}

/// Each target has `label`, `place`, `error` and `histories`, the newest first.
/// A target comes with its catalogue if the nodes keep that.
pub(crate) fn inventory(
    targets: impl Iterator<Item = (Location, Option<Catalogue>)>,
    stop: &Stop,
) -> Value {
    let (mut shelves, mut unusable) = (Vec::new(), Vec::new());
    for (location, known) in targets {
        match Shelf::of(&location, stop) {
            Ok(shelf) => shelves.push(Shelf { known, ..shelf }),
            Err(why) => unusable.push(json!({
                "label": location.label, "place": location.address.kind, "error": why.to_string(), "histories": [],
            })),
        }
    }
    let survey = Survey::with_logs(&mut shelves, stop);
    let all = History::all(&survey.states);
    let unbeaten = plan::unbeaten(&survey.states);
    let targets = shelves.iter().enumerate().map(|(target, shelf)| {
        let failure = survey.failures.iter().find(|(at, _)| *at == target);
        let mut error = failure.map(|(_, why)| why.to_string());
        let mut histories = Vec::new();
        for history in &all {
            let is_own = |it: &&Stored| it.target == target;
            // The configured name is a guess until the target shows the file.
            let is_real = |it: &&Stored| it.copy.taken_at > 0 || shelf.shows(&it.copy.name);
            let archives = &survey.archives[target];
            let copies = history.copies().filter(is_own).filter(is_real);
            let copies: Vec<Value> = copies.map(|copy| describe(copy, archives, shelf)).collect();
            let mut log = Vec::new();
            for end in history.logs().filter(is_own) {
                match spans(end, &survey) {
                    Ok(spans) => log.extend(spans),
                    Err(why) => error = Some(why.to_string()),
                }
            }
            let rank = match unbeaten.iter().any(|best| history.0.contains(&best.head())) {
                true if unbeaten.len() == 1 => "newest",
                true => "rival",
                false => "earlier",
            };
            if !copies.is_empty() || !log.is_empty() {
                // This name works even if the other targets are away.
                let name = History(history.0.iter().copied().filter(is_own).collect()).name();
                let cluster = &history.head().position.cluster;
                histories.push(json!({
                    "name": name, "cluster": cluster, "rank": rank, "copies": copies, "log": log,
                }));
            }
        }
        let has_log = |it: &Stored| it.target == target && it.copy.log.is_some();
        if survey.archives[target].is_empty() && survey.states.iter().any(has_log) {
            error =
                error.or(timelines(&shelf.location, None, stop).err().map(|why| why.to_string()));
        }
        error = error.or_else(|| histories.is_empty().then(|| NOTHING.to_owned()));
        let (label, place) = (&shelf.location.label, shelf.place.locate(shelf.place.name()));
        json!({ "label": label, "place": place, "error": error, "histories": histories })
    });
    json!({ "targets": targets.chain(unusable).collect::<Vec<_>>(), "has_rivals": unbeaten.len() > 1 })
}

fn describe(state: &Stored, archives: &[Archive], shelf: &Shelf) -> Value {
    let (copy, known) = (&state.copy, |number: u64| (number > 0).then_some(number));
    let size = (!state.is_missing).then(|| shelf.size(&copy.name)).flatten();
    let is_changed =
        size.zip(known(copy.stored_bytes)).is_some_and(|(found, stored)| found != stored);
    let is_blamed = archives.iter().any(|archive| Flaw::is_blamed(&archive.index, &copy.name));
    let health = match () {
        () if state.is_missing => "missing",
        () if copy.is_broken || is_changed || is_blamed => "broken",
        () if copy.is_verified => "verified",
        () => "not verified",
    };
    json!({
        "name": copy.name,
        "taken_at": (copy.taken_at > 0).then(|| moment(copy.taken_at)),
        "entry": known(copy.index).filter(|_| !copy.tag.is_empty()),
        "bytes": known(copy.bytes),
        "stored_bytes": size.or(known(copy.stored_bytes)),
        "rows": copy.rows(),
        "encrypted": !copy.encrypted_to.is_empty(),
        "health": health,
    })
}

/// The spans of the timeline that has this `end`, the newest first.
fn spans(end: &Stored, survey: &Survey) -> Result<Vec<Value>, ArchiveError> {
    let mut archives = survey.archives[end.target].iter();
    let archive = archives.find(|it| it.timeline() == end.copy.name).expect("the end is of one");
    let is_there = |it: &Stored| it.target == end.target && !it.is_missing && !it.copy.is_broken;
    let has_copy = |name: &str| survey.states.iter().any(|it| is_there(it) && it.copy.name == name);
    let spans =
        archive.spans(Point { entry: end.copy.index, time: end.copy.taken_at }, has_copy)?;
    let describe = |[first, last]: [Point; 2]| {
        json!({
            "timeline": archive.timeline(),
            "from": moment(first.time), "to": moment(last.time),
            "first_entry": first.entry, "last_entry": last.entry,
        })
    };
    let counts = |[first, last]: &[Point; 2]| first != last || last.entry == end.copy.index;
    Ok(spans.into_iter().rev().filter(counts).map(describe).collect())
}

impl Archive {
    /// Its copies, as far as the index describes them.
    pub(super) fn copies(&self) -> impl Iterator<Item = Entry> {
        self.index.bases.iter().map(|base| {
            let (applied, EntryId { term, index }) =
                (base.start.standing.applied, base.start.standing.changed);
            Entry {
                name: base.name.clone(),
                is_taken: true,
                taken_at: base.time,
                index: applied.index,
                term: applied.term,
                tag: format!("{}-{term}-{index}", self.cluster().unwrap_or_default()),
                stored_sha256: base.sha256.clone(),
                log: Some(Log { timeline: self.timeline().to_owned(), start: base.start.clone() }),
                replaces: self.index.takeover.iter().flat_map(|it| it.replaces.clone()).collect(),
                lineage: self.index.lineage.clone(),
                ..Entry::default()
            }
        })
    }

    /// The newest state, as far as it can be read.
    pub(super) fn end(&self, target: usize) -> Stored {
        let copy = self.copies().last().expect("an open archive has a copy");
        let (lineage, copied) = (&self.index.lineage, copy.index);
        let noted = lineage.stretches.last().map(|it| EntryId { term: it.term, index: it.last });
        let mut changed = copy.position().changed.max(noted.unwrap_or_default());
        let (mut end, mut may_be_later) = (None, false);
        for position in (0..self.index.file_count()).rev() {
            let Ok(Ok(entries)) = self.store.entries(&self.index, position) else {
                // Whatever the file holds, the cluster must not pass for an empty one.
                changed.index = changed.index.max(1);
                let summary = self.store.summary(&self.index, position);
                may_be_later |= !matches!(&summary, Ok(Ok(file)) if file.last <= copied);
                match summary {
                    Ok(Err(_)) => continue,
                    Ok(Ok(file)) => end = end.or(file.time.map(|time| (file.last, time))),
                    Err(_) => {}
                }
                break;
            };
            let last = entries.last().map_or(0, |entry| entry.id.index);
            end = end.or(entries.iter().rev().find_map(time_of).map(|time| (last, time)));
            let found = entries.iter().rfind(|entry| is_change(entry)).map(|entry| entry.id);
            changed = changed.max(found.unwrap_or_default());
            if found.is_some() || entries[0].id.index <= copied {
                break;
            }
        }
        let (index, taken_at) = end.filter(|end| end.0 > copied).unwrap_or((copied, copy.taken_at));
        let position = Position::at(self.cluster().unwrap_or_default(), changed, lineage);
        let name = self.timeline().to_owned();
        let copy = Entry { name, index, taken_at, replaces: copy.replaces, ..Entry::default() };
        Stored { position, is_log: true, may_be_later, ..Stored::of(target, copy) }
    }

    /// The spans in which every moment can be restored, the oldest first. It reads little of the
    /// log, so it finds the files that are missing but not those that are damaged.
    pub(super) fn spans(
        &self,
        end: Point,
        has_copy: impl Fn(&str) -> bool,
    ) -> Result<Vec<[Point; 2]>, ArchiveError> {
        let mut holes = self.lost_entries()?;
        holes.extend(self.index.breaks.iter().map(|found| found.first..=found.last));
        holes.push(0..=self.index.expired);
        let mut spans: Vec<[Point; 2]> = Vec::new();
        for base in self.index.bases.iter().filter(|base| has_copy(&base.name)) {
            if spans.last().is_some_and(|[_, last]| last.entry >= base.entry()) {
                continue;
            }
            let later = holes.iter().filter(|hole| *hole.end() > base.entry());
            let last = later.map(|hole| hole.start().saturating_sub(1).max(base.entry())).min();
            spans.push([point_of(base), last.map_or(end, |last| self.point_at(last, base))]);
        }
        Ok(spans)
    }

    /// The entries of the files that the target does not show.
    fn lost_entries(&self) -> Result<Vec<RangeInclusive<u64>>, ArchiveError> {
        let (Self { store, index, .. }, mut holes) = (self, Vec::new());
        let listing = store.listing()?;
        let is_lost = |at: &usize| index.find(*at).is_some_and(|(run, it)| listing.lacks(run, it));
        let lost: Vec<usize> = (0..index.file_count()).filter(is_lost).collect();
        for series in lost.chunk_by(|one, next| one + 1 == *next) {
            // The leader may have merged the pieces since the index was read.
            if !matches!(store.entries(index, series[0]), Ok(Err(_))) {
                continue;
            }
            let next = Some(series[series.len() - 1] + 1).filter(|at| *at < index.file_count());
            let summary = |at: Option<usize>| at.and_then(|at| store.summary(index, at).ok()?.ok());
            let first = summary(series[0].checked_sub(1)).map_or(0, |file| file.last + 1);
            let last = summary(next).map_or(u64::MAX, |file| file.first - 1);
            holes.extend((first <= last).then_some(first..=last));
        }
        Ok(holes)
    }

    /// The state after an entry that is not before `base`. Without a key, it has the time of that.
    fn point_at(&self, entry: u64, base: &Base) -> Point {
        let entries = || self.after(entry - 1).ok()?.next().ok()??.ok();
        let time = (entry > base.entry()).then(entries).flatten().and_then(|all| time_of(&all[0]));
        Point { entry, time: time.unwrap_or(base.time) }
    }
}

fn is_change(entry: &storage::Entry) -> bool {
    entry.command().and_then(|body| Command::decode(body).ok()).is_some_and(|it| match it.work {
        Work::Pages(pages) => pages.has_changes,
        Work::Batch(_) | Work::Load { .. } | Work::Script { .. } => true,
        Work::Read | Work::Begin { .. } => false,
    })
}
