//! Reads the fields of a JSON configuration object one by one, and rejects any that are left over.
//! The configurations of backups, restores and change data capture are parsed this way.
//!
//! Unknown fields are errors, so that a misspelling cannot silently disable a feature. Unambiguous
//! values of another type are accepted, because environment variables turn numbers into strings,
//! and some programs write `3.0` for 3.
//!
//! serde's derives would refuse files that rqlite accepts, because Go ignores the case of field
//! names.

pub(crate) mod expand;

use std::fmt::Display;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Deserializer};
use serde_json::{Map, Value};

use crate::common::duration::{self, Span};
use crate::common::size;

/// A duration without a unit is in nanoseconds. Up to this value (2.7 ms, or a month in seconds),
/// the user probably meant seconds.
const LIKE_SECONDS_MAX: i64 = 31 * 24 * 3600;

/// An error in a configuration that the operator must correct. `place` is a location such as "in
/// sub".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the message describes each variant")]
pub enum ConfigError {
    /// The text is not JSON.
    #[error("{0}")]
    Syntax(String),
    #[error("an object is needed {0}")]
    NotAnObject(&'static str),
    #[error("{name} is missing {place}")]
    Missing { name: String, place: &'static str },
    #[error("unknown field \"{name}\" {place}")]
    Unknown { name: String, place: &'static str },
    #[error("{name} {place} must be {wanted}")]
    Wrong { name: String, place: &'static str, wanted: &'static str },
    #[error("invalid {0}")]
    NotPositive(String),
    /// The fields have the right types, but their values break a rule of the feature.
    #[error("{0}")]
    Rule(String),
}

impl ConfigError {
    pub(crate) fn wrong(name: &str, place: &'static str, wanted: &'static str) -> Self {
        Self::Wrong { name: name.to_owned(), place, wanted }
    }

    pub(crate) fn rule(sentence: impl Display) -> Self {
        Self::Rule(sentence.to_string())
    }
}

/// Fails with the message `rule` if `is_broken` is true.
pub(crate) fn forbid(is_broken: bool, rule: &str) -> Result<(), ConfigError> {
    if is_broken { Err(ConfigError::rule(rule)) } else { Ok(()) }
}

/// The unread fields of an object. Names are case-insensitive, as in Go.
#[derive(Clone)]
pub struct Fields {
    /// The object's location for error messages, such as "in sub".
    place: &'static str,
    /// Sorted by name. A map would need 600 bytes, and each protected file has several copies.
    unread: Vec<(String, Value)>,
}

impl From<Fields> for Value {
    fn from(fields: Fields) -> Self {
        Self::from_iter(fields.unread)
    }
}

impl Fields {
    /// Fails unless `value` is an object. `place` locates it in messages, for example "in sub".
    pub fn new(place: &'static str, value: Value) -> Result<Self, ConfigError> {
        match value {
            Value::Object(left) => Ok(Self { place, unread: Vec::from_iter(left) }),
            _ => Err(ConfigError::NotAnObject(place)),
        }
    }

    /// Removes a field and returns its raw value. `null` counts as absent.
    pub(crate) fn take(&mut self, name: &str) -> Option<Value> {
        let at = self.unread.iter().position(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(self.unread.remove(at).1).filter(|value| !value.is_null())
    }

    pub(crate) fn set(&mut self, name: &str, value: Value) {
        self.take(name);
        self.unread.retain(|(key, _)| key != name);
        let at = self.unread.partition_point(|(key, _)| **key < *name);
        self.unread.insert(at, (name.to_owned(), value));
    }

    /// Returns a field without removing it.
    pub(crate) fn peek(&self, name: &str) -> Option<Value> {
        self.clone().take(name)
    }

    /// Takes a field and converts it with `read`. If that returns `None`, the error says that the
    /// field must be `wanted`.
    fn typed<T>(
        &mut self,
        name: &str,
        wanted: &'static str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, ConfigError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        read(&value).map(Some).ok_or_else(|| ConfigError::wrong(name, self.place, wanted))
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, ConfigError> {
        self.typed(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    /// Takes a string. An empty one means the default, as in rqlite.
    pub(crate) fn non_empty_text(&mut self, name: &str) -> Result<Option<String>, ConfigError> {
        Ok(self.text(name)?.filter(|text| !text.is_empty()))
    }

    /// Takes a required, non-empty string.
    pub(crate) fn required_text(&mut self, name: &str) -> Result<String, ConfigError> {
        self.non_empty_text(name)?.ok_or_else(|| self.missing(name))
    }

    /// Takes a required keyword, trimmed and in lower case.
    pub(crate) fn word(&mut self, name: &str) -> Result<String, ConfigError> {
        self.required_text(name).map(|word| word.trim().to_ascii_lowercase())
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<Option<bool>, ConfigError> {
        self.typed(name, "true or false", |value| match value {
            Value::String(text) => text.trim().to_ascii_lowercase().parse().ok(),
            _ => value.as_bool(),
        })
    }

    /// Takes a non-negative integer.
    pub(crate) fn count(&mut self, name: &str) -> Result<Option<u64>, ConfigError> {
        self.typed(name, "a whole number", whole)
    }

    /// Takes a size: a number of bytes, or a string such as `100M`.
    pub(crate) fn bytes(&mut self, name: &str) -> Result<Option<u64>, ConfigError> {
        self.typed(name, "a number of bytes, such as \"100M\"", |value| match value {
            Value::String(text) => size::parse(text.trim()),
            _ => whole(value),
        })
    }

    /// Takes a positive duration: a string such as `7d`, or a number of nanoseconds.
    pub(crate) fn duration(&mut self, name: &str) -> Result<Option<Duration>, ConfigError> {
        let span = self.typed(name, "a duration, such as \"5m\" or \"24h\"", |value| {
            let Some(count) = value.as_i64() else { return value.as_str()?.trim().parse().ok() };
            if (1..=LIKE_SECONDS_MAX).contains(&count) {
                log::warn!(
                    "{name} is {count} nanoseconds: for seconds, write \"{count}s\" instead"
                );
            }
            Some(Span { nanoseconds: count })
        })?;
        let Some(span) = span else { return Ok(None) };
        span.if_positive().map(Some).ok_or_else(|| ConfigError::NotPositive(name.to_owned()))
    }

    /// Takes a required nested object.
    pub(crate) fn object(&mut self, name: &str, place: &'static str) -> Result<Self, ConfigError> {
        Self::new(place, self.take(name).ok_or_else(|| self.missing(name))?)
    }

    /// Takes a nested object that may be missing.
    pub(crate) fn section(&mut self, name: &str, place: &'static str) -> Result<Self, ConfigError> {
        Self::new(place, self.take(name).unwrap_or_else(|| Map::new().into()))
    }

    /// Fails if an unknown field is left.
    pub(crate) fn finish(self) -> Result<(), ConfigError> {
        match self.unread.into_iter().find(|(_, value)| !value.is_null()) {
            None => Ok(()),
            Some((name, _)) => Err(ConfigError::Unknown { name, place: self.place }),
        }
    }

    fn missing(&self, name: &str) -> ConfigError {
        ConfigError::Missing { name: name.to_owned(), place: self.place }
    }
}

/// Rewrites units such as `7d` and `10MB` in the given fields of an object, as release 0.7.0 did
/// before it stored the object. A file must still compare as equal to what was stored from it.
pub(crate) fn use_older_units(object: &mut Value, times: &[&str], sizes: &[&str]) {
    for (name, value) in object.as_object_mut().into_iter().flatten() {
        let is_among = |names: &[&str]| names.iter().any(|field| field.eq_ignore_ascii_case(name));
        let older = match value.as_str().map(str::trim) {
            Some(text) if is_among(times) => duration::without_days(text).map(Value::from),
            Some(text) if is_among(sizes) && text.ends_with(['B', 'b']) => {
                size::parse(text).map(|bytes| bytes.to_string().into())
            }
            Some(_) | None => None,
        };
        if let Some(older) = older {
            *value = older;
        }
    }
}

/// Converts a number or string to a non-negative integer.
pub(crate) fn whole(value: &Value) -> Option<u64> {
    let text = match value {
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.trim().to_owned(),
        _ => return None,
    };
    text.trim_suffix(".0").parse().ok()
}

/// For `deserialize_with`: a stored field of the wrong type gets its default value, as if it were
/// absent.
pub(crate) fn lenient<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(field)?).unwrap_or_default())
}
