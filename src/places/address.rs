//! Where a place is, and how it may be used.

use super::place::{Place, Purpose};
use super::versions::Versioned;
use crate::fields::{ConfigError, Fields};
use crate::stop::Stop;

/// Each thread opens a place for itself, so that it has connections of its own.
#[derive(Clone)]
pub(crate) struct Address {
    /// The fields `type` and `sub` of a configuration.
    pub(crate) kind: String,
    pub(crate) sub: Fields,
    /// Whether no file may be replaced or removed.
    pub(crate) is_append_only: bool,
    /// Hides the versions of lists that arrived after this time, in milliseconds since 1970.
    pub(crate) as_of: Option<i64>,
}

impl Address {
    pub(crate) fn new(kind: &str, sub: Fields) -> Self {
        Self { kind: kind.to_owned(), sub, is_append_only: false, as_of: None }
    }

    /// Takes the fields `type` and `sub`.
    pub(crate) fn take(fields: &mut Fields) -> Result<Self, ConfigError> {
        Ok(Self::new(&fields.word("type")?, fields.object("sub", "in sub")?))
    }

    pub(crate) fn open(
        &self,
        purpose: Purpose,
        stop: &Stop,
    ) -> Result<Box<dyn Place>, ConfigError> {
        let place = super::open(&self.kind, self.sub.clone(), purpose, stop)?;
        Ok(Box::new(Versioned::new(place, self.is_append_only, self.as_of)))
    }

    /// Whether the place has a way to list its files.
    pub(crate) fn can_list(&self) -> bool {
        self.kind != "exec" || self.sub.clone().take("list").is_some()
    }
}
