//! Opens the copies at a place one after the other, the best first.

use std::time::Duration;

use super::choice::Choice;
use super::error::RestoreError;
use crate::archive::Location;
use crate::backup::catalogue::Candidate;
use crate::fields::ConfigError;
use crate::places::{self, CATALOGUE, Place, PlaceError, PlaceKind, Purpose, Reader, versions};
use crate::stop::Stop;

/// How every timestamp of this millennium begins. It keeps the listing of a bucket short.
const TIME_START: &str = "2";

pub(in crate::backup) struct Candidates {
    pub(super) location: Location,
    place: Box<dyn Place>,
    /// The copies that are left, once the catalogue has been read.
    choice: Option<Choice>,
    /// A command whose catalogue was with the nodes, so that only the configured name is known.
    is_single: bool,
    /// There is no catalogue, as with rqlite's backups, and the place has not been listed yet.
    may_list: bool,
}

impl Candidates {
    pub(in crate::backup) fn new(
        location: Location,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let place = location.address.open(Purpose::Restore(timeout), stop)?;
        Ok(Self { location, place, choice: None, is_single: false, may_list: false })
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
                if std::mem::take(&mut self.may_list) {
                    self.list();
                }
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

    /// Looks for timestamped copies, once the configured name has turned out to be missing.
    fn list(&mut self) {
        match (self.place.list(TIME_START), &mut self.choice) {
            (Ok(Some(files)), Some(choice)) => {
                choice.add_timestamped(files.into_iter().map(|file| file.name));
            }
            (Ok(_), _) => {}
            (Err(why), _) => log::warn!("cannot look for copies with a timestamp: {why}"),
        }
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
        self.may_list = catalogue.is_none();
        Choice::new(name, catalogue.as_deref()).map_err(|why| RestoreError::Catalogue {
            place: self.place.locate(&file),
            why,
            name: name.to_owned(),
        })
    }
}
