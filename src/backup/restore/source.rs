//! Opens the copies at a place one after the other, the best first.

use std::time::Duration;

use super::choice::{Choice, warn_of_rest};
use super::error::RestoreError;
use crate::archive::Location;
use crate::backup::catalogue::Candidate;
use crate::backup::run::now;
use crate::fields::ConfigError;
use crate::places::{
    self, CATALOGUE, Listed, Place, PlaceError, PlaceKind, Purpose, Reader, versions,
};
use crate::stop::Stop;

/// How every timestamp of this millennium begins. It keeps the listing of a bucket short.
const TIME_START: &str = "2";

pub(in crate::backup) struct Candidates {
    pub(super) location: Location,
    place: Box<dyn Place>,
    /// The copies that are left, once the catalogue has been read.
    choice: Option<Choice>,
    /// A command whose catalogue was with the nodes, and that lists no copies with a timestamp.
    is_single: bool,
    /// The copy is only searched for pages, so advice about a restore would mislead.
    pub(in crate::backup) is_for_pages: bool,
}

impl Candidates {
    pub(in crate::backup) fn new(
        location: Location,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let place = location.address.open(Purpose::Restore(timeout), stop)?;
        Ok(Self { location, place, choice: None, is_single: false, is_for_pages: false })
    }

    /// How the log names the current copy.
    pub(in crate::backup) fn describe(&self) -> String {
        let chosen = self.choice.as_ref().and_then(Choice::first);
        self.place.locate(chosen.map_or(self.place.name(), |candidate| &candidate.name))
    }

    /// The best copy that is left. It may turn out to be missing.
    pub(super) fn best(&mut self) -> Result<Option<Candidate>, RestoreError> {
        if self.choice.is_none() {
            let is_command = self.place.kind() == PlaceKind::Command;
            self.is_single = is_command && !versions::has_versions(&*self.place);
            self.choice = Some(self.choose()?);
        }
        Ok(self.choice.as_ref().and_then(Choice::first).cloned())
    }

    /// Whether the target answers, and has neither a catalogue nor a file of the configured name.
    pub(super) fn has_nothing(&mut self) -> bool {
        let is_unlisted = self.best().is_ok_and(|best| best.is_none_or(|it| it.taken_at.is_none()));
        let is_missing =
            || matches!(self.place.stat(self.place.name()), Err(PlaceError::Missing(_)));
        is_unlisted && is_missing()
    }

    /// Opens the [best](Self::best) copy as it is stored, or passes it over if it is missing.
    pub(super) fn open_best(&mut self, best: &Candidate) -> Result<Option<Reader>, RestoreError> {
        match places::optional(self.place.get(&best.name))? {
            None if self.is_single => Err(RestoreError::NothingFetched(best.name.clone())),
            None => {
                self.choice.iter_mut().for_each(Choice::pass_missing);
                Ok(None)
            }
            opened => Ok(opened),
        }
    }

    /// Opens the best copy that exists, as it is stored.
    pub(in crate::backup) fn open(&mut self) -> Result<Option<Reader>, RestoreError> {
        while let Some(best) = self.best()? {
            if let Some(opened) = self.open_best(&best)? {
                return Ok(Some(opened));
            }
        }
        Ok(None)
    }

    /// The expected SHA-256 of the stream that was opened last, if known.
    pub(in crate::backup) fn sha256(&self) -> Option<String> {
        self.choice.as_ref()?.first()?.sha256.clone()
    }

    /// Rejects the current copy, and returns whether another is left. After a read error
    /// (`is_unreadable`) a bucket gives no other, because the newest copy may well be intact.
    pub(in crate::backup) fn pass_over(&mut self, is_unreadable: bool) -> bool {
        let may_be_intact = is_unreadable && self.place.kind() == PlaceKind::Bucket;
        !may_be_intact && !self.is_single && self.choice.as_mut().is_some_and(Choice::pass_over)
    }

    /// The files whose names begin with `prefix`, as far as the place tells.
    fn list(&self, prefix: &str) -> Vec<Listed> {
        match self.place.list(prefix) {
            Ok(files) => return files.unwrap_or_default(),
            // The keys need not allow it.
            Err(PlaceError::Denied(why)) => log::debug!("{why}"),
            Err(why) => log::warn!("cannot look for copies that no catalogue lists: {why}"),
        }
        Vec::new()
    }

    fn choose(&mut self) -> Result<Choice, RestoreError> {
        let name = self.place.name();
        let file = format!("{name}{CATALOGUE}");
        let read = if self.is_single { Ok(None) } else { self.place.read(&file).map(Some) };
        let catalogue = match read {
            Ok(bytes) => bytes,
            // The keys may allow reading only the copy.
            Err(PlaceError::Missing(why) | PlaceError::Denied(why)) => {
                log::debug!("{why}");
                None
            }
            Err(error) => return Err(error.into()),
        };
        let mut choice = Choice::new(name, catalogue.as_deref()).map_err(|why| {
            RestoreError::Catalogue { place: self.place.locate(&file), why, name: name.to_owned() }
        })?;
        catalogue.iter().filter(|_| !self.is_for_pages).for_each(|bytes| warn_of_rest(bytes));
        if choice.add_listed(&self.list(TIME_START), now()) {
            let is_plain = |best: &Candidate| best.name == name;
            let has_plain = || self.list(name).iter().any(|file| file.name == name);
            if choice.first().is_some_and(is_plain) && !has_plain() {
                choice.pass_missing();
            }
            if let Some(Candidate { name, .. }) = choice.first().filter(|best| !is_plain(best)) {
                let why = if catalogue.is_some() {
                    "the catalogue is stale"
                } else {
                    "there is no catalogue"
                };
                log::warn!("{why}, so {name} counts as the newest copy by its name");
            }
            self.is_single = false;
        }
        Ok(choice)
    }
}
