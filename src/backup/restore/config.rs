//! Parses the `-auto-restore` file: rqlite's format, plus the types `file` and `exec`.
//!
//! The file may be a list of targets. A moment in one of them holds for all.

use std::path::Path;
use std::time::Duration;

use crate::backup::config::{self, FileError};
use crate::encrypt::Keys;
use crate::fields::expand::Lookup;
use crate::fields::{ConfigError, Fields};
use crate::past::{Location, Moment, Shelf, Store, TimeError};
use crate::stop::Stop;

/// Default idle timeout of a source.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The restore settings.
pub(in crate::backup) struct Plan {
    pub(super) wanted: Wanted,
    /// The history, if the user has named one.
    pub(super) timeline: Option<String>,
    /// Whether the node starts empty if no copy can be fetched.
    pub(super) continues_on_failure: bool,
}

/// The database to restore.
pub(super) enum Wanted {
    /// The newest good copy.
    Copy(Vec<Shelf>),
    /// A moment of an archive. A time that seems to be in the future must
    /// not keep a node with data from starting, so its error waits until the moment is needed.
    Moment(Vec<Location>, Result<Moment, TimeError>),
}

/// Reads the file and expands variables from the process environment.
pub(super) fn read(path: &Path, stop: &Stop) -> Result<Plan, FileError> {
    config::read_file("auto-restore", path, |text, lookup| parse(text, lookup, stop))
}

pub(in crate::backup) fn parse(
    text: &str,
    lookup: Lookup<'_>,
    stop: &Stop,
) -> Result<Plan, ConfigError> {
    let targets = config::each(text, lookup, |number, fields| Target::parse(number, fields, stop))?;
    let continues_on_failure = targets.iter().all(|target| target.continues_on_failure);
    let timeline = targets.iter().find_map(|target| target.timeline.clone());
    let mut moments: Vec<_> = targets.iter().filter_map(|target| target.moment.clone()).collect();
    moments.dedup();
    let wanted = match &moments[..] {
        [] => {
            let open = |target: Target| Shelf::new(target.location, target.timeout, stop);
            Wanted::Copy(targets.into_iter().map(open).collect::<Result<_, _>>()?)
        }
        [moment] => {
            let moment = match moment {
                Asked::At(time) => Moment::read(time),
                Asked::Before(entry) => Ok(Moment::Before(*entry)),
            };
            Wanted::Moment(targets.into_iter().map(|it| it.location).collect(), moment)
        }
        _ => return Err(ConfigError::rule("the targets name different moments: keep one")),
    };
    Ok(Plan { wanted, timeline, continues_on_failure })
}

/// One object of the file.
struct Target {
    location: Location,
    timeout: Duration,
    continues_on_failure: bool,
    moment: Option<Asked>,
    timeline: Option<String>,
}

#[derive(Clone, PartialEq)]
enum Asked {
    At(String),
    Before(u64),
}

impl Target {
    fn parse(number: usize, mut fields: Fields, stop: &Stop) -> Result<Self, ConfigError> {
        let location = Location::take(number, &mut fields)?;
        // An idle timeout. In rqlite it limits the total time, which large databases exceed.
        let timeout = fields.duration("timeout")?.unwrap_or(TIMEOUT);
        let continues_on_failure = fields.flag("continue_on_failure")?.unwrap_or(false);
        let moment = match (fields.text("at")?, fields.count("before")?) {
            (Some(_), Some(_)) => {
                return Err(ConfigError::rule("at and before exclude each other"));
            }
            (at, before) => at.map(Asked::At).or(before.map(Asked::Before)),
        };
        let timeline = fields.text("timeline")?;
        if fields.take("encrypt").is_some() {
            return Err(ConfigError::rule(
                "a restore has no \"encrypt\": name the secret key with \"identity_file\" in its place",
            ));
        }
        fields.finish()?;
        if moment.is_some() {
            Store::new(&location.address, Keys::default(), stop)?;
        }
        Ok(Self { location, timeout, continues_on_failure, moment, timeline })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_restored_from_is_refused() {
        let refused = |text: &str| {
            let lookup = |name: &str| (name == "TYPE").then(|| "exec".to_owned());
            parse(text, &lookup, &Stop::default()).err().map(|error| error.to_string())
        };
        let good = r#"{"version": 1, "type": "$TYPE", "timeout": "5m", "continue_on_failure": true,
                      "sub": {"command": ["cat", "/x"]}}"#;
        assert_eq!(refused(good), None);
        assert_eq!(refused(r#"{"type": "file", "sub": {"dir": "/a", "name": "b"}}"#), None);
        assert_eq!(refused(r#"{"type": "file", "sub": {"path": "/a/b"}}"#), None);
        for (text, word) in [
            ("{", "EOF"),
            (r#"{"version": 2, "type": "file"}"#, "invalid version"),
            (r#"{"type": "ftp", "sub": {}}"#, "unsupported storage type \"ftp\""),
            (r#"{"type": "gcs", "sub": {}}"#, "bucket is missing"),
            (r#"{"type": "file"}"#, "sub is missing"),
            (r#"{"type": "file", "sub": {}}"#, "path is missing"),
            (r#"{"type": "file", "sub": {"path": "a"}}"#, "absolute"),
            (r#"{"type": "file", "timeout": "x", "sub": {}}"#, "timeout"),
            (r#"{"type": "file", "interval": "1h", "sub": {"path": "/a"}}"#, "\"interval\""),
            (r#"{"type": "exec", "sub": {"command": []}}"#, "command"),
        ] {
            let error = refused(text).unwrap_or_else(|| panic!("{text} is taken"));
            assert!(error.contains(word), "{error}");
        }
    }
}
