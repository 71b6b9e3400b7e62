//! Opens the copies at a place one after the other, the best first.

use std::time::Duration;

use super::choice::Choice;
use super::error::RestoreError;
use crate::fields::{ConfigError, Fields};
use crate::places::{self, CATALOGUE, Place, PlaceError, PlaceKind, Purpose, Reader};
use crate::stop::Stop;

pub(in crate::backup) struct Candidates {
    place: Box<dyn Place>,
    /// The copies that are left, once the catalogue has been read.
    choice: Option<Choice>,
}

impl Candidates {
    pub(in crate::backup) fn new(
        kind: &str,
        sub: Fields,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        Ok(Self { place: places::open(kind, sub, Purpose::Restore(timeout), stop)?, choice: None })
    }

    /// How the log names the current copy.
    pub(in crate::backup) fn describe(&self) -> String {
        let chosen = self.choice.as_ref().and_then(Choice::first);
        self.place.locate(chosen.map_or(self.place.name(), |candidate| &candidate.name))
    }

    /// Opens the best copy that exists, as it is stored.
    pub(in crate::backup) fn open(&mut self) -> Result<Option<Reader>, RestoreError> {
        if self.place.kind() == PlaceKind::Command {
            // The catalogue was with the nodes, so only the configured name is known.
            let name = self.place.name();
            let copy = places::optional(self.place.get(name))?;
            return copy.map(Some).ok_or_else(|| RestoreError::NothingFetched(name.to_owned()));
        }
        let mut choice = self.choice.take().map_or_else(|| self.choose(), Ok)?;
        let mut opened = None;
        while let Some(candidate) = choice.first() {
            opened = places::optional(self.place.get(&candidate.name))?;
            if opened.is_some() {
                break;
            }
            choice.pass_missing();
        }
        self.choice = Some(choice);
        Ok(opened)
    }

    /// The expected SHA-256 of the stream that was opened last, if known.
    pub(in crate::backup) fn sha256(&self) -> Option<String> {
        self.choice.as_ref()?.first()?.sha256.clone()
    }

    /// Rejects the current copy, and returns whether another is left. After a read error
    /// (`is_unreadable`) a bucket gives no other, because the newest copy may well be intact.
    pub(in crate::backup) fn pass_over(&mut self, is_unreadable: bool) -> bool {
        let may_be_intact = is_unreadable && self.place.kind() == PlaceKind::Bucket;
        !may_be_intact && self.choice.as_mut().is_some_and(Choice::pass_over)
    }

    fn choose(&self) -> Result<Choice, RestoreError> {
        let name = self.place.name();
        let file = format!("{name}{CATALOGUE}");
        let catalogue = match self.place.read(&file) {
            Ok(bytes) => Some(bytes),
            // The keys may allow reading only the copy.
            Err(PlaceError::Missing(why) | PlaceError::Denied(why)) => {
                log::debug!("{why}");
                None
            }
            Err(error) => return Err(error.into()),
        };
        Choice::new(name, catalogue.as_deref()).map_err(|why| RestoreError::Catalogue {
            place: self.place.locate(&file),
            why,
            name: name.to_owned(),
        })
    }
}
