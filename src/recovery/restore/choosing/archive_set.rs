//! The first step of a point-in-time restore: opens the archives at all targets and chooses one.
//!
//! An *archive* is the backups and the Raft log of one timeline (one cluster's sequence of entries)
//! at one target. The choice is made by `planner`, which does no I/O. This file reads what the
//! planner needs, and turns its warnings and refusals into messages. If the chosen archive fails
//! later, `rebuild_with_fallbacks` tries the same state at another target.

use std::collections::BTreeMap;
use std::path::Path;

use super::choices::{TimelineOptions, diverged_error};
use super::descent::StoredState;
use super::moment::{Moment, Point, local_time};
use super::planner::{
    self, ArchiveFacts, LogSearch, NamedBy, PlanInput, PlanRefusal, PlanWarning, RestorePlan,
    SearchOutcome,
};
use crate::common::util::stop::Stop;
use crate::recovery::restore::building::rebuild::{BuiltState, Step, build_state, clear_dir};
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::reading::contents::{Logs, TargetContents, open_timelines};
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::open_target::OpenTarget;
use crate::recovery::restore::reading::presence::{UnreadTarget, read_target};
use crate::recovery::restore::reading::reader::Archive;
use crate::recovery::restore::reading::store::ArchiveError;
use crate::recovery::restore::reading::takeover::ParentArchive;

/// Receives warnings about targets that are skipped or chosen.
pub(crate) type WarningSink<'a> = &'a mut dyn FnMut(String);

/// The open archives of all targets. There is at least one.
pub struct ArchiveSet {
    locations: Vec<TargetLocation>,
    /// The archives of each location. The list is empty for a target that is `unread`.
    targets: Vec<Vec<Archive>>,
    unread: Vec<UnreadTarget>,
    options: TimelineOptions,
    /// Whether the running cluster has specified which timelines it writes.
    is_named_by_cluster: bool,
    stop: Stop,
}

/// The planner's input, and the open archives to which its ids refer.
struct ReadArchives<'a> {
    input: PlanInput<'a>,
    archives: Vec<&'a Archive>,
    /// By archive id, the timeline from before a takeover (a manual failover), if it has the wanted
    /// entry.
    parents: BTreeMap<usize, ParentArchive>,
}

impl ArchiveSet {
    /// Opens the named timeline, or all that have a backup. Fails only if no target has one.
    pub fn open(
        locations: &[TargetLocation],
        options: TimelineOptions,
        stop: &Stop,
        warn: WarningSink<'_>,
    ) -> Result<Self, ArchiveError> {
        let (mut targets, mut failures) = (Vec::new(), Vec::new());
        for location in locations {
            let opened = match options.timeline.as_deref() {
                None if locations.len() > 1 => read_target(location, stop),
                name => open_timelines(location, name, stop),
            };
            targets.push(opened.unwrap_or_else(|error| {
                failures.push((location, error));
                Vec::new()
            }));
        }
        if targets.iter().all(Vec::is_empty) {
            let last = failures.pop();
            for (location, reason) in failures {
                warn(UnreadTarget::new(location, &reason).to_string());
            }
            // If no target has failed, all hold only full backups, and any of them reports that.
            targets[0] = last.map_or_else(
                || open_timelines(&locations[0], None, stop),
                |(_, error)| Err(error),
            )?;
            failures = Vec::new();
        }
        let unread = failures.iter().map(|(at, reason)| UnreadTarget::new(at, reason)).collect();
        Ok(Self {
            locations: locations.to_vec(),
            targets,
            unread,
            options,
            is_named_by_cluster: false,
            stop: stop.clone(),
        })
    }

    pub(crate) fn timelines(&self) -> impl Iterator<Item = &Archive> {
        self.targets.iter().flatten()
    }

    /// Whether there is more to choose from than one timeline.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.timelines().count() > 1 || self.options.require_read(&self.unread).is_err()
    }

    /// Keeps only the timelines that the running cluster writes, as selected by `is_wanted`. If
    /// none matches, keeps all and returns false.
    pub(crate) fn prefer(&mut self, is_wanted: impl Fn(&Archive) -> bool) -> bool {
        let has_one = self.timelines().any(&is_wanted);
        if has_one {
            self.targets.iter_mut().for_each(|archives| archives.retain(&is_wanted));
            self.is_named_by_cluster = true;
        }
        has_one
    }

    /// Reads the backups at the targets in addition to the archives.
    fn contents(&self) -> TargetContents {
        let open = |(location, all): (&TargetLocation, &Vec<Archive>)| {
            Some((OpenTarget::for_location(location, &self.stop).ok()?, all.clone()))
        };
        let (sources, opened) = self.locations.iter().zip(&self.targets).filter_map(open).unzip();
        let logs = match self.options.timeline {
            Some(_) => Logs::Configured,
            None => Logs::Opened(opened),
        };
        TargetContents::read(sources, logs, &self.stop)
    }

    /// Reads the targets, and returns the archive that the planner chooses for `moment`.
    pub fn pick(mut self, moment: Moment, warn: WarningSink<'_>) -> Result<Archive, FetchError> {
        if moment == Moment::Latest && self.options.may_follow() && !self.is_named_by_cluster {
            let options = self.options.follow(&self.locations, &self.stop)?;
            return Self::open(&self.locations, options, &self.stop, warn)?.pick(moment, warn);
        }
        // A timeline that was named exists at only one target, so the others do not matter.
        if self.named_by() == NamedBy::Nobody {
            self.options.require_read(&self.unread)?;
        }
        let contents =
            if self.needs_catalogues(moment) { self.contents() } else { TargetContents::default() };
        if moment == Moment::Latest
            && self.named_by() == NamedBy::Nobody
            && !contents.states().is_empty()
        {
            // These archives also include the backups that are missing from a stale index.
            self.targets = contents.targets().iter().map(|at| at.archives.clone()).collect();
        }
        let read = self.read_archives(moment, contents.states());
        match planner::plan_restore(&read.input) {
            Ok(plan) => {
                let source = read.into_source(plan, warn);
                let (has_other_targets, abandons_others) =
                    (self.locations.len() > 1, self.options.abandons_others());
                Ok(Archive { has_other_targets, abandons_others, ..source })
            }
            Err(refusal) => Err(read.explain(refusal, &contents, &self.options)),
        }
    }

    fn named_by(&self) -> NamedBy<'_> {
        match &self.options.timeline {
            Some(name) => NamedBy::User(name),
            None if self.is_named_by_cluster => NamedBy::Cluster,
            None => NamedBy::Nobody,
        }
    }

    /// Whether the planner needs the catalogues (the lists of backups). They reveal backups that
    /// are later than a log, and which timelines belong to restore drills.
    fn needs_catalogues(&self, moment: Moment) -> bool {
        match self.named_by() {
            NamedBy::Cluster => false,
            NamedBy::User(_) => moment == Moment::Latest,
            NamedBy::Nobody => {
                moment == Moment::Latest
                    || self.targets.iter().any(|archives| archives.len() > 1)
                    || self
                        .timelines()
                        .any(|new| self.timelines().any(|old| new.index.replaces(&old.index)))
            }
        }
    }

    /// Gathers the planner's input. Where the choice depends on it, this downloads and searches
    /// logs, and opens the timelines from before a takeover.
    fn read_archives<'a>(&'a self, moment: Moment, states: &'a [StoredState]) -> ReadArchives<'a> {
        let archives: Vec<&Archive> = self.timelines().collect();
        let mut facts = Vec::new();
        for (target, at_target) in self.targets.iter().enumerate() {
            for archive in at_target {
                let last_time = match archives.len() {
                    1 => Ok(archive.last_backup_time()),
                    _ => archive.last_time(),
                };
                facts.push(ArchiveFacts {
                    id: facts.len(),
                    target,
                    index: &archive.index,
                    last_time,
                    search: None,
                    shared_with_parent: Ok(None),
                });
            }
        }
        let (named_by, accepts_any) = (self.named_by(), self.options.accepts_any);
        let input = PlanInput { moment, named_by, accepts_any, states, archives: facts };
        // Search only the shortlisted logs, because a search downloads the whole log since a
        // backup.
        let shortlist = planner::shortlist(&input).unwrap_or_default();
        let ids: Vec<usize> = shortlist.iter().map(|archive| archive.id).collect();
        let mut read = ReadArchives { input, archives, parents: BTreeMap::new() };
        if ids.len() > 1 {
            read.search_logs(&ids);
        }
        if let Moment::Before(entry) = moment
            && self.is_named_by_cluster
        {
            read.open_parents(&ids, entry.saturating_sub(1));
        }
        read
    }
}

impl ReadArchives<'_> {
    /// Searches the logs of the archives `ids` for the point in time, and stores the results in the
    /// planner's input.
    fn search_logs(&mut self, ids: &[usize]) {
        let moment = self.input.moment;
        let results: Vec<_> = ids.iter().map(|id| self.archives[*id].search(moment)).collect();
        let mut intact_ends = Vec::new();
        if moment == Moment::Latest {
            intact_ends.extend(results.iter().flatten().map(|(end, _)| *end));
            intact_ends.dedup();
        }
        for (&id, result) in ids.iter().zip(results) {
            let (archive, facts) = (self.archives[id], &mut self.input.archives[id]);
            let outcome = match result {
                Ok((state, is_end)) if is_end => SearchOutcome::EndsAt(state),
                Ok((state, _)) => SearchOutcome::Reaches(state),
                Err(error) => {
                    let passed =
                        intact_ends.iter().copied().filter(|end| is_intact_beyond(archive, *end));
                    SearchOutcome::Fails { error, intact_beyond: passed.collect() }
                }
            };
            let repeated_time = archive.ambiguous_time_error(moment);
            facts.search =
                Some(LogSearch { end: archive.end(facts.target), repeated_time, outcome });
        }
    }

    /// For each of the archives `ids`, opens the timeline from before its takeover, if that
    /// timeline has `entry`.
    fn open_parents(&mut self, ids: &[usize], entry: u64) {
        for &id in ids {
            let shared = &mut self.input.archives[id].shared_with_parent;
            match ParentArchive::open(self.archives[id], entry) {
                Ok(Some(parent)) => {
                    *shared = Ok(Some(parent.archive.last_shared()));
                    self.parents.insert(id, parent);
                }
                Ok(None) => {}
                Err(error) => *shared = Err(error),
            }
        }
    }

    /// Reports the warnings of a plan, and returns its source archive with the fallbacks attached.
    fn into_source(self, plan: RestorePlan, warn: WarningSink<'_>) -> Archive {
        for warning in plan.warnings {
            warn(match warning {
                PlanWarning::LeftOut { archive, error } => {
                    format!("{} is left out: {error}", self.archives[archive].target_name())
                }
                PlanWarning::IntactButEarlier { archive, end } => {
                    hint_for_end(self.archives[archive], end)
                }
            });
        }
        let mut source = if plan.uses_parent {
            self.parents[&plan.source].archive.clone()
        } else {
            self.archives[plan.source].clone()
        };
        source.is_complete = plan.is_complete;
        if let Moment::At(time) = self.input.moment {
            let later = self.archives.iter().filter(|archive| archive.first().time > time);
            let next = later.min_by_key(|archive| archive.first().time);
            source.next_timeline = next.map(|next| (next.timeline().to_owned(), next.first()));
        }
        for (id, state) in plan.fallbacks {
            source.fallbacks.push((state, self.archives[id].clone()));
        }
        source
    }

    fn explain(
        &self,
        refusal: PlanRefusal<'_>,
        contents: &TargetContents,
        options: &TimelineOptions,
    ) -> FetchError {
        match refusal {
            PlanRefusal::Diverged(diverged) => diverged_error(&diverged, &self.archives, options),
            PlanRefusal::BackupIsLater { backup, log_end } => {
                let file =
                    contents.targets()[backup.target].source.backend.locate(&backup.backup.name);
                let timeline = &log_end.backup.name;
                let end = Point { entry: log_end.backup.index, time: log_end.backup.taken_at };
                FetchError::BackupIsLater(format!(
                    "the archive ends at {end}, but {file} of {} is later. Get that with restore \
                     --newest-copy, or the end of the archive with --timeline={timeline} \
                     --before {}",
                    local_time(backup.backup.taken_at),
                    end.entry + 1
                ))
            }
            PlanRefusal::AmbiguousEntry(ids) => {
                self.ask_to_choose(&ids, "each with its own entry numbers")
            }
            PlanRefusal::Overlapping(ids) => {
                self.ask_to_choose(&ids, "and not one after the other")
            }
            PlanRefusal::NotSharedWithParent(id) => self.parents[&id].not_shared().into(),
            PlanRefusal::Archive(error) => error.into(),
        }
    }

    /// Builds an error that lists the timelines and gives the `reason` why the user must choose
    /// one.
    fn ask_to_choose(&self, ids: &[usize], reason: &str) -> FetchError {
        let mut lines = String::new();
        for &id in ids {
            let from = local_time(self.archives[id].first().time);
            let to = match &self.input.archives[id].last_time {
                Ok(time) => local_time(*time),
                Err(error) => return error.clone().into(),
            };
            lines += &format!("\n  {}  from {from} to {to}", self.archives[id].timeline());
        }
        FetchError::Diverged(format!(
            "several sources have written here, {reason}. Choose one with --timeline:{lines}"
        ))
    }
}

impl Archive {
    /// The name of the archive's target in messages.
    pub(crate) fn target_name(&self) -> String {
        self.store.describe()
    }

    /// Returns " at TARGET" for messages, or an empty string if there is only one target.
    pub(crate) fn at_target(&self) -> String {
        if self.has_other_targets { format!(" at {}", self.target_name()) } else { String::new() }
    }

    pub(crate) fn cluster(&self) -> Option<&str> {
        self.index.cluster()
    }

    /// Like [`Self::build`], but if this archive fails, tries the other targets that have the same
    /// state.
    pub(crate) fn rebuild_with_fallbacks(
        &self,
        point: Point,
        temp_dir: &Path,
        on_step: &mut dyn FnMut(Step),
        warn: WarningSink<'_>,
    ) -> Result<BuiltState, ArchiveError> {
        let mut built = build_state(self, point.entry, temp_dir, on_step);
        for (reached, fallback) in &self.fallbacks {
            let failure = match &built {
                Ok(_) | Err(ArchiveError::Local(_)) => break,
                Err(failure) => failure,
            };
            if *reached != point || fallback.cluster() != self.cluster() {
                warn(hint_for_end(fallback, *reached));
                continue;
            }
            warn(format!("{failure}; {} is tried instead", fallback.target_name()));
            clear_dir(temp_dir)?;
            let fallback = Self {
                reserve: self.reserve,
                reindexes: self.reindexes,
                purpose: self.purpose,
                ..fallback.clone()
            };
            built = build_state(&fallback, point.entry, temp_dir, on_step);
        }
        built
    }
}

/// Whether the archive has an intact state that is later than `point`.
fn is_intact_beyond(archive: &Archive, point: Point) -> bool {
    archive.first().time > point.time
        || archive.search(Moment::At(point.time)).is_ok_and(|(_, is_end)| !is_end)
}

fn hint_for_end(archive: &Archive, end: Point) -> String {
    let (target, timeline) = (archive.target_name(), archive.timeline());
    let next = end.entry + 1;
    format!("{target} has the state after {end}: get it with --timeline={timeline} --before {next}")
}
