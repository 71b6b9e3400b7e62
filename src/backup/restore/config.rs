//! Parses the `-auto-restore` file: rqlite's format, plus the types `file` and `exec`.

use std::path::Path;
use std::time::Duration;

use super::source::Candidates;
use crate::archive::{Moment, Store, TimeError};
use crate::backup::config::{self, FileError};
use crate::fields::ConfigError;
use crate::fields::expand::Lookup;
use crate::stop::Stop;

/// Default idle timeout of a source.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The restore settings.
pub(in crate::backup) struct Plan {
    pub(super) wanted: Wanted,
    /// Whether the node starts empty if no copy can be fetched.
    pub(super) continues_on_failure: bool,
}

/// The database to restore.
pub(super) enum Wanted {
    /// The newest good copy.
    Copy(Candidates),
    /// A moment of an archive, on the named timeline. A time that seems to be in the future must
    /// not keep a node with data from starting, so its error waits until the moment is needed.
    Moment(Store, Option<String>, Result<Moment, TimeError>),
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
    let (kind, mut fields) = config::begin(text, lookup)?;
    // An idle timeout. In rqlite it limits the total time, which large databases exceed.
    let timeout = fields.duration("timeout")?.unwrap_or(TIMEOUT);
    let continues_on_failure = fields.flag("continue_on_failure")?.unwrap_or(false);
    let sub = fields.object("sub", "in sub")?;
    let moment = match (fields.text("at")?, fields.count("before")?) {
        (Some(_), Some(_)) => return Err(ConfigError::rule("at and before exclude each other")),
        (Some(at), None) => Some(Moment::read(&at)),
        (None, before) => before.map(|entry| Ok(Moment::Before(entry))),
    };
    let timeline = if moment.is_some() { fields.text("timeline")? } else { None };
    fields.finish()?;
    let wanted = match moment {
        Some(moment) => Wanted::Moment(Store::new(&kind, sub, stop)?, timeline, moment),
        None => Wanted::Copy(Candidates::new(&kind, sub, timeout, stop)?),
    };
    Ok(Plan { wanted, continues_on_failure })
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
