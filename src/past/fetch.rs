//! Downloads, decompresses and checks the newest intact backup of some targets.

use std::path::Path;

use super::download::{Fault, Unfit, download};
use super::error::FetchError;
use super::location::Location;
use super::origin;
use super::plan::{History, Stored};
use super::shelf::Shelf;
use super::store::ArchiveError;
use super::survey::{Survey, Wish};
use crate::db::lineage::Lineage;
use crate::db::load;
use crate::places::{PlaceKind, Reader};
use crate::stop::Stop;
use crate::storage::durable;

/// The backups that are left to try.
pub(crate) struct Copies {
    shelves: Vec<Shelf>,
    wish: Wish,
    stop: Stop,
    /// `None` until the targets are read.
    survey: Option<Survey>,
    /// The backup that was chosen last.
    chosen: Option<Stored>,
    /// What the chosen backup descends from.
    origin: Lineage,
}

/// A backup that has passed its checks.
pub(crate) struct Fetched {
    pub(crate) bytes: u64,
    pub(crate) place: String,
    pub(crate) origin: Lineage,
}

impl Copies {
    pub(crate) fn new(shelves: Vec<Shelf>, wish: Wish, stop: &Stop) -> Self {
        let (stop, origin) = (stop.clone(), Lineage::default());
        Self { shelves, wish, stop, survey: None, chosen: None, origin }
    }

    /// The backups at the targets of a file of `-auto-backup`.
    pub(crate) fn of(
        locations: &[Location],
        wish: Wish,
        stop: &Stop,
    ) -> Result<Self, ArchiveError> {
        let mut shelves = Vec::new();
        for (place, location) in (1..).zip(locations) {
            match Shelf::of(location, stop) {
                Ok(shelf) => shelves.push(shelf),
                Err(why) if shelves.is_empty() && place == locations.len() => return Err(why),
                Err(why) => log::warn!(
                    "target {} is left out, and may have a newer copy: {why}",
                    location.label
                ),
            }
        }
        Ok(Self::new(shelves, wish, stop))
    }

    /// How messages name the chosen backup, or else the targets.
    pub(crate) fn describe(&self) -> String {
        let plain = self.shelves.iter().map(|shelf| shelf.place.locate(shelf.place.name()));
        let chosen =
            self.chosen.as_ref().map(|it| self.shelves[it.target].place.locate(&it.copy.name));
        chosen.unwrap_or_else(|| plain.collect::<Vec<_>>().join(" or "))
    }

    fn survey(&mut self) -> &mut Survey {
        self.survey.get_or_insert_with(|| Survey::read(&mut self.shelves, Vec::new(), &self.stop))
    }

    /// Chooses the best backup that is left. It may turn out to be missing. A target that cannot be
    /// read gives its error once.
    fn choose(&mut self) -> Result<Option<Stored>, FetchError> {
        self.chosen = None;
        if !self.survey().failures.is_empty() {
            return Err(self.survey().failures.remove(0).1);
        }
        let survey = self.survey.as_mut().expect("it was just read");
        while let Some(history) = survey.choose(&self.wish)? {
            if let Some(best) = history.copies().find(|copy| !copy.is_spent) {
                let is_named = self.wish.timeline.is_some();
                self.origin = origin::of_state(&survey.states, &history.name(), best, is_named);
                self.chosen = Some(best.clone());
                break;
            }
            let used: Vec<Stored> = history.0.into_iter().cloned().collect();
            survey.states.retain(|state| !used.contains(state));
        }
        Ok(self.chosen.clone())
    }

    /// Opens the best backup that exists, as it is stored.
    pub(crate) fn open(&mut self) -> Result<Option<Reader>, FetchError> {
        while let Some(best) = self.choose()? {
            let shelf = &self.shelves[best.target];
            if let Some(opened) = shelf.open(&best.copy.name)? {
                return Ok(Some(opened));
            }
            if best.copy.name != shelf.place.name() {
                log::warn!("{} is listed in the catalogue but missing", best.copy.name);
            }
            self.give_up(false);
        }
        Ok(None)
    }

    /// The expected SHA-256 of the stream that was opened last, if known.
    pub(crate) fn sha256(&self) -> Option<String> {
        self.chosen.as_ref()?.copy.stored_sha256.clone()
    }

    /// Rejects the chosen backup, and returns whether another is left. After a read error
    /// (`is_unreadable`) a bucket gives no other, because the newest backup may well be intact.
    pub(crate) fn pass_over(&mut self, is_unreadable: bool) -> bool {
        let shelf = self.chosen.as_ref().map(|chosen| &self.shelves[chosen.target]);
        self.give_up(is_unreadable && shelf.is_some_and(|it| it.place.kind() == PlaceKind::Bucket))
    }

    /// Forgets the chosen backup, or its whole target. Returns whether a backup is left.
    fn give_up(&mut self, is_target: bool) -> bool {
        let Some(survey) = &mut self.survey else { return false };
        if let Some(chosen) = &self.chosen {
            for state in survey.states.iter_mut().filter(|it| it.target == chosen.target) {
                state.is_spent |= is_target || state.copy == chosen.copy;
            }
        }
        !survey.failures.is_empty() || survey.states.iter().any(|it| !it.is_log && !it.is_spent)
    }

    /// Fetches the newest intact backup into `path`, in bounded memory. On failure `path` is not
    /// created.
    pub(crate) fn fetch(mut self, path: &Path) -> Result<Fetched, FetchError> {
        let (places, staged, mut first) = (self.describe(), durable::temporary_path(path), None);
        self.warn_of_empty_targets();
        loop {
            let why =
                match self.open().and_then(|it| it.map(|it| self.check(it, &staged)).transpose()) {
                    Ok(None) => break,
                    Ok(Some(bytes)) => {
                        let place = self.describe();
                        log::info!("the copy at {place} passed its checks");
                        self.warn_of_rest();
                        durable::rename(&staged, path)?;
                        return Ok(Fetched { bytes, place, origin: self.origin });
                    }
                    Err(why) => why,
                };
            // An older backup must not hide that the newest one only lacks its key.
            if why.needs_user() {
                return Err(why);
            }
            let fault =
                if let FetchError::Unfit { unfit, .. } = &why { Some(unfit.fault) } else { None };
            let has_more = match fault {
                Some(fault) => self.pass_over(fault == Fault::Reading),
                None => self.give_up(true),
            };
            if fault == Some(Fault::Node) || self.stop.is_set() || !has_more {
                return Err(first.unwrap_or(why));
            }
            match fault {
                Some(_) => log::error!("{why}; an older one is tried"),
                None => log::error!("{why}; that target is left out, and may have a newer copy"),
            }
            first.get_or_insert(why);
        }
        Err(first.unwrap_or(match self.wish.timeline {
            Some(name) => FetchError::NoHistory(name),
            None => FetchError::NoCopy(places),
        }))
    }

    /// Fetches the best backup into `path`, and no other.
    pub(super) fn newest(&mut self, path: &Path) -> Result<Stored, FetchError> {
        let best = self.choose()?.ok_or_else(|| FetchError::NoCopy(self.describe()))?;
        let opened = self.shelves[best.target].open(&best.copy.name)?;
        self.check(opened.ok_or_else(|| FetchError::NoCopy(self.describe()))?, path)?;
        Ok(best)
    }

    /// Unpacks the chosen backup into `path` and checks it. Returns the bytes of the database.
    fn check(&self, stream: Reader, path: &Path) -> Result<u64, FetchError> {
        let target = self.chosen.as_ref().map_or(0, |chosen| chosen.target);
        let identities = self.shelves[target].location.identities()?;
        let check = || -> Result<u64, Unfit> {
            let bytes = download(stream, path, self.sha256(), &identities, &self.stop)?;
            for warning in load::check(path, self.stop.goes_on())? {
                log::warn!("the database to restore is intact, but: {warning}");
            }
            Ok(bytes)
        };
        check().map_err(|unfit| FetchError::Unfit { place: self.describe(), unfit })
    }

    /// A disk that is not mounted looks empty.
    fn warn_of_empty_targets(&mut self) {
        self.survey();
        if self.shelves.len() <= 1 {
            return;
        }
        let Some(survey) = &self.survey else { return };
        for (target, Shelf { place, .. }) in self.shelves.iter().enumerate() {
            let mut own = survey.states.iter().filter(|state| state.target == target).peekable();
            let is_missing = || place.stat(place.name()).is_err();
            if own.peek().is_some() && own.all(|state| state.copy.taken_at == 0) && is_missing() {
                let place = place.locate(place.name());
                log::warn!(
                    "there is no copy at {place}; if that target is away, it may have a newer one"
                );
            }
        }
    }

    /// Says what the restored backup leaves out, and what is not known of it.
    fn warn_of_rest(&self) {
        let Some((survey, Stored { copy, .. })) = self.survey.as_ref().zip(self.chosen.as_ref())
        else {
            return;
        };
        if self.wish.takes_any {
            return;
        }
        if copy.tag.is_empty() && copy.sequence == 0 && copy.index != u64::MAX && copy.taken_at > 0
        {
            log::warn!(
                "no catalogue lists {}, so it counts as the newest copy by its name",
                copy.name
            );
        }
        let all = History::all(&survey.states);
        let own = all.iter().find(|history| history.0.iter().any(|it| it.copy == *copy));
        if own.is_some_and(|own| all.iter().any(|old| own.may_be_restored_from(old))) {
            log::warn!(
                "the copies are of several clusters, and an older release has not recorded whether \
                 the last one was restored. quorlite backups lists the others"
            );
        }
        let is_unknown = |it: &Stored| it.position.cluster.is_empty() && it.copy.taken_at > 0;
        if copy.lineage.is_kept_from_start
            && copy.lineage.ancestors.is_empty()
            && survey.states.iter().any(is_unknown)
        {
            log::warn!(
                "this cluster began empty, and older files at the target do not say whose copies \
                 they are. quorlite backups lists them"
            );
        }
        if let Some(timeline) = copy.log.as_ref().map(|log| &log.timeline) {
            // A cluster with data takes the state of another only by its name.
            log::warn!(
                "the archive may have later writes than the copy that is restored. To get them, \
                 give the client --at latest --timeline={timeline} before anything is written. \
                 For -auto-restore, add \"at\": \"latest\", \"timeline\": \"{timeline}\" to the \
                 file and begin with a new data directory"
            );
        }
    }
}
