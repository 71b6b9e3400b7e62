//! Chooses among the archives at several targets.
//!
//! Each target has timelines of its own. The best one reaches the wanted moment, or ends last.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::error::FetchError;
use super::location::Location;
use super::moment::{Moment, Point, local_time};
use super::plan::{self, History};
use super::reader::Archive;
use super::rebuild::{Step, empty};
use super::shelf::Shelf;
use super::store::ArchiveError;
use super::survey::{Survey, Wish, question, timelines};
use super::takeover;
use crate::stop::Stop;

/// Takes a sentence about a target that is passed over or chosen.
pub(crate) type Tell<'a> = &'a mut dyn FnMut(String);

/// The timelines of each target. There is at least one.
pub(crate) struct Choice {
    locations: Vec<Location>,
    /// For each location. A target that does not answer has none.
    targets: Vec<Vec<Archive>>,
    wish: Wish,
    /// Whether the user or the live cluster has named the timelines.
    is_named: bool,
    stop: Stop,
}

impl Choice {
    /// Opens the named timeline, or all that have a copy. Fails only if no target has one.
    pub(crate) fn open(
        locations: &[Location],
        wish: Wish,
        stop: &Stop,
        warn: Tell<'_>,
    ) -> Result<Self, ArchiveError> {
        let (mut targets, mut failures) = (Vec::new(), Vec::new());
        let has_log = locations.iter().any(|location| !location.lacks_log);
        for location in locations {
            let is_wanted = !(has_log && location.lacks_log);
            let all = is_wanted.then(|| timelines(location, wish.timeline.as_deref(), stop));
            let all =
                all.and_then(|all| all.map_err(|why| failures.push((&location.label, why))).ok());
            targets.push(all.unwrap_or_default());
        }
        let (last, is_named) =
            (failures.pop_if(|_| targets.iter().all(Vec::is_empty)), wish.timeline.is_some());
        // A timeline is at one target only.
        for (label, why) in failures.iter().filter(|_| !is_named || last.is_some()) {
            warn(format!("target {label} is left out, and may have a later state: {why}"));
        }
        let (locations, stop) = (locations.to_vec(), stop.clone());
        last.map_or(Ok(Self { locations, targets, wish, is_named, stop }), |(_, why)| Err(why))
    }

    pub(crate) fn timelines(&self) -> impl Iterator<Item = &Archive> {
        self.targets.iter().flatten()
    }

    /// Leaves out the other timelines if there is a wanted one, and returns whether there is.
    pub(crate) fn prefer(&mut self, is_wanted: impl Fn(&Archive) -> bool) -> bool {
        let has_one = self.timelines().any(&is_wanted);
        self.targets.iter_mut().for_each(|all| all.retain(|it| !has_one || is_wanted(it)));
        self.is_named |= has_one;
        has_one
    }

    /// Reads the copies of the targets too.
    fn survey(&self) -> (Vec<Shelf>, Survey) {
        let open = |(location, all): (&Location, &Vec<Archive>)| {
            Some((Shelf::of(location, &self.stop).ok()?, all.clone()))
        };
        let (mut shelves, opened): (Vec<_>, _) =
            self.locations.iter().zip(&self.targets).filter_map(open).unzip();
        let survey = match self.wish.timeline {
            Some(_) => Survey::with_logs(&mut shelves, &self.stop),
            None => Survey::read(&mut shelves, opened, &self.stop),
        };
        (shelves, survey)
    }

    /// Leaves out the drills that wrote nothing. Fails for a time at which one that has written ran
    /// beside the cluster that it was restored from.
    fn leave_out_drills(&mut self, moment: Moment) -> Result<(), FetchError> {
        let (_, survey) = self.survey();
        let has = |history: &History<'_>, archive: &Archive| {
            history.logs().any(|end| end.timeline() == Some(archive.timeline()))
        };
        let idle = plan::idle_restores(&survey.states);
        self.prefer(|archive| !idle.iter().any(|history| has(history, archive)));
        let Moment::At(at) = moment else { return Ok(()) };
        let rivals = plan::unbeaten(&survey.states);
        for drill in rivals.iter().filter(|new| rivals.iter().any(|old| new.is_outlived_by(old))) {
            if self.timelines().any(|archive| has(drill, archive) && archive.first().time <= at) {
                return Err(question(&rivals, &self.wish));
            }
        }
        Ok(())
    }

    /// Leaves at each target the last timeline of the newest history, or of the named one.
    fn keep_newest(&mut self) -> Result<(), FetchError> {
        let (shelves, survey) = self.survey();
        // An earlier timeline of a history is meant as it is.
        let is_meant = |it: &History<'_>| self.wish.timeline.iter().all(|name| *name == it.name());
        let Some(history) = survey.choose(&self.wish)?.filter(is_meant) else { return Ok(()) };
        let (head, own) = (history.head(), history.logs().next());
        if let Some(end) = own.or(survey.states.iter().rfind(|state| state.is_log))
            && own
                .is_none_or(|end| end.position.changed < head.position.changed && !head.is_missing)
            && !self.wish.takes_any
        {
            let (place, timeline) =
                (shelves[head.target].place.locate(&head.copy.name), &end.copy.name);
            let end = Point { entry: end.copy.index, time: end.copy.taken_at };
            return Err(FetchError::Archive(ArchiveError::Usage(format!(
                "the archive ends at {end}, but {place} of {} is later. Get that with restore \
                 --newest-copy, or the end of the archive with --timeline={timeline} --before {}",
                local_time(head.copy.taken_at),
                end.entry + 1
            ))));
        }
        if self.is_named {
            return Ok(());
        }
        let mut targets = BTreeSet::new();
        let last: Vec<_> = history.logs().filter(|end| targets.insert(end.target)).collect();
        self.targets.clone_from(&survey.archives);
        self.prefer(|archive| last.iter().any(|end| end.copy.name == archive.timeline()));
        Ok(())
    }

    /// Takes the timeline that has the best state for `moment`.
    pub(crate) fn pick(mut self, moment: Moment, warn: Tell<'_>) -> Result<Archive, FetchError> {
        if moment == Moment::Latest && (!self.is_named || self.wish.timeline.is_some()) {
            self.keep_newest()?;
        } else if !self.is_named && self.targets.iter().any(|all| all.len() > 1) {
            self.leave_out_drills(moment)?;
        }
        // A replaced cluster may still write to a target that its successor has not reached.
        let in_force = takeover::in_force(&self.timelines().collect::<Vec<_>>(), moment)?;
        self.prefer(|archive| in_force.contains(archive.timeline()));
        let all = self.targets.into_iter().filter(|all| !all.is_empty());
        let mut picked =
            all.map(|all| Archive::pick(all, moment)).collect::<Result<Vec<_>, _>>()?;
        if picked.len() == 1 {
            return Ok(Archive { has_rivals: self.locations.len() > 1, ..picked.remove(0) });
        }
        let ends: Vec<_> = picked.iter().enumerate().map(|(at, archive)| archive.end(at)).collect();
        let is_one_history = moment == Moment::Latest || History::all(&ends).len() == 1;
        if matches!(moment, Moment::Before(_)) && !is_one_history {
            return Err(Archive::ask_to_choose(&picked, "each with entry numbers of its own")?);
        }
        let reached = |archive: &Archive| Some(archive.search(moment).ok().filter(|it| !it.1)?.0);
        let states: Vec<_> =
            picked.iter().filter(|_| !is_one_history).filter_map(reached).collect();
        if states.iter().any(|state| *state != states[0]) {
            return Err(Archive::ask_to_choose(&picked, "and not one after the other")?);
        }
        // A target that ends before a step back of the clock seems to be the newest, and certain.
        let mut setbacks = BTreeSet::new();
        for archive in picked.iter().filter(|_| is_one_history) {
            archive.start_for(moment)?;
            setbacks.extend(archive.index.setbacks.iter().copied());
        }
        let steady = |at: &Point| {
            let passed = setbacks.iter().filter(|setback| setback.entry <= at.entry);
            passed.fold(at.time, |time, it| time.saturating_add(it.from.saturating_sub(it.to)))
        };
        let mut found: Vec<_> = picked.into_iter().map(|it| (it.search(moment), it)).collect();
        // An archive that ends before the moment may lack writes. One that is still being written
        // may soon have the moment.
        crate::sorting::by_key(&mut found, |(state, archive)| {
            Reverse(match state {
                Ok((at, is_end)) => (true, !is_end, steady(at), at.entry),
                Err(_) => (false, false, archive.last_time().unwrap_or(0), 0),
            })
        });
        if moment == Moment::Latest
            && let (Ok((end, _)), sound) = &found[0]
            && let Some(at) = found.iter().position(|(it, other)| it.is_err() && other.passes(*end))
        {
            // Its error names its last good moment, which is better than the end of the sound one.
            warn(sound.way_to_end(*end));
            return Ok(Archive { has_rivals: true, ..found.remove(at).1 });
        }
        let (state, mut best) = found.remove(0);
        for (other_state, other) in found {
            match other_state {
                Ok((point, _)) => best.spares.push((point, other)),
                Err(why) if state.is_ok() => warn(format!("{} is left out: {why}", other.place())),
                Err(_) => {}
            }
        }
        Ok(Archive { has_rivals: true, ..best })
    }
}

impl Archive {
    /// How messages name its target.
    pub(crate) fn place(&self) -> String {
        self.store.describe()
    }

    /// Says which of several targets this is from. Empty if there is only one.
    pub(crate) fn origin(&self) -> String {
        if self.has_rivals { format!(" at {}", self.place()) } else { String::new() }
    }

    /// Whether it has a sound state that is later than `point`.
    fn passes(&self, point: Point) -> bool {
        self.first().time > point.time
            || self.search(Moment::At(point.time)).is_ok_and(|(_, is_end)| !is_end)
    }

    fn way_to_end(&self, end: Point) -> String {
        let (place, timeline) = (self.place(), self.timeline());
        format!("{place} has the state after {end}: get it with --timeline={timeline}")
    }

    pub(crate) fn cluster(&self) -> Option<&str> {
        Some(self.timeline().rsplit_once('-')?.0)
    }

    /// Like [`Self::build`], but turns to another target that has the same state if this one
    /// fails.
    pub(crate) fn rebuild_anywhere(
        &self,
        point: Point,
        scratch: &Path,
        tell: &mut dyn FnMut(Step),
        warn: Tell<'_>,
    ) -> Result<PathBuf, ArchiveError> {
        let mut built = self.build(point.entry, scratch, tell);
        for (reached, spare) in &self.spares {
            let why = match &built {
                Ok(_) | Err(ArchiveError::Local(_)) => break,
                Err(why) => why,
            };
            if *reached != point || spare.cluster() != self.cluster() {
                warn(spare.way_to_end(*reached));
                continue;
            }
            warn(format!("{why}; {} is tried instead", spare.place()));
            empty(scratch)?;
            let spare = Self { reserve: self.reserve, reindexes: self.reindexes, ..spare.clone() };
            built = spare.build(point.entry, scratch, tell);
        }
        built
    }
}
