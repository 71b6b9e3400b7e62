//! Parses the `-auto-backup` file: rqlite's format with extensions.
//!
//! rqlite's fields: `version`, `type`, `interval`, `no_compress`, `timestamp`, `vacuum`, `sub`.
//! Extensions: `schedule`, `keep`, `verify`, `min_free`, `max_rate`, `compress`, `log`, `prove`,
//! and type `exec`.
//! Unknown fields are rejected, so that a typo cannot silently disable a backup.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::keep::Keep;
use super::schedule::Schedule;
use super::target::{Context, Target};
use crate::archive::{self, Store};
use crate::fields::expand::{self, Lookup};
use crate::fields::{ConfigError, Fields};
use crate::{duration, text};

/// The newest supported version of the format.
const VERSION_MAX: u64 = 1;

/// Default number of bytes to leave free on each disk that a backup writes to.
const MIN_FREE_DEFAULT: u64 = 64 << 20;

/// A shorter `log` is a number without its unit, which counts as nanoseconds.
const LOG_EVERY_MIN: Duration = Duration::from_millis(10);

/// The compression format of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pack {
    Gzip,
    Zstd,
    None,
}

/// When backups are due.
#[derive(Clone, Debug)]
pub(super) enum Due {
    Every(Duration),
    At(Schedule),
}

/// All backup settings except the target.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) due: Due,
    pub(super) pack: Pack,
    /// Whether names of copies get a timestamp prefix.
    pub(super) timestamp: bool,
    pub(super) vacuum: bool,
    pub(super) verify: bool,
    /// The retention policy; `None` keeps everything.
    pub(super) keep: Option<Keep>,
    /// Bytes of disk space to leave free.
    pub(super) min_free: u64,
    /// Upload limit in bytes per second.
    pub(super) max_rate: Option<u64>,
    pub(super) log: Option<archive::Settings>,
}

/// Why the file of a flag cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("failed to read {flag} file: {}: {error}", path.display())]
    Unreadable { flag: &'static str, path: PathBuf, error: io::Error },
    #[error("failed to parse {flag} file: {error}")]
    Invalid { flag: &'static str, error: ConfigError },
}

impl Plan {
    /// The interval or schedule, formatted for `/status`.
    pub(super) fn rhythm(&self) -> String {
        match &self.due {
            Due::Every(interval) => duration::print(*interval),
            Due::At(schedule) => schedule.text().to_owned(),
        }
    }
}

impl Pack {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::None => "none",
        }
    }
}

/// Reads the file of `flag`, with the variables of the process environment.
pub(super) fn read_file<T>(
    flag: &'static str,
    path: &Path,
    parse: impl FnOnce(&str, Lookup<'_>) -> Result<T, ConfigError>,
) -> Result<T, FileError> {
    let text = text::read(path).map_err(|error| FileError::Unreadable {
        flag,
        path: path.to_owned(),
        error,
    })?;
    parse(&text, &|name| std::env::var(name).ok())
        .map_err(|error| FileError::Invalid { flag, error })
}

/// Reads what the files of backups and of restores share. Returns the type and the other fields.
pub(super) fn begin(text: &str, lookup: Lookup<'_>) -> Result<(String, Fields), ConfigError> {
    let mut fields = Fields::new("in the file", expand::parse(text, lookup)?)?;
    if fields.count("version")?.unwrap_or(0) > VERSION_MAX {
        return Err(ConfigError::rule("invalid version"));
    }
    Ok((fields.word("type")?, fields))
}

pub(super) fn read(path: &Path, context: &Context) -> Result<(Plan, Target), FileError> {
    read_file("auto-backup", path, |text, lookup| parse(text, lookup, context))
}

pub(super) fn parse(
    text: &str,
    lookup: Lookup<'_>,
    context: &Context,
) -> Result<(Plan, Target), ConfigError> {
    let (kind, mut fields) = begin(text, lookup)?;
    let mut plan = Plan {
        due: due(&mut fields)?,
        pack: pack(&mut fields)?,
        timestamp: fields.flag("timestamp")?.unwrap_or(false),
        vacuum: fields.flag("vacuum")?.unwrap_or(false),
        verify: fields.flag("verify")?.unwrap_or(true),
        keep: fields.take("keep").map(Keep::parse).transpose()?,
        min_free: fields.bytes("min_free")?.unwrap_or(MIN_FREE_DEFAULT),
        max_rate: fields.bytes("max_rate")?.filter(|rate| *rate > 0),
        log: None,
    };
    let sub = fields.object("sub", "in sub")?;
    let target = Target::new(&kind, sub.clone(), context)?;
    match (fields.duration("log")?, fields.flag("prove")?) {
        (None, None) => {}
        (None, Some(_)) => {
            return Err(ConfigError::rule("prove needs a log to prove: add \"log\": \"10s\""));
        }
        (Some(every), _) if every < LOG_EVERY_MIN => {
            return Err(ConfigError::rule(
                "log is too short: give a duration with its unit, such as \"10s\"",
            ));
        }
        (Some(every), proves) => {
            fit_to_log(&mut plan)?;
            Store::new(&kind, sub.clone(), &context.stop)?;
            let (proves, expires, min_free) =
                (proves.unwrap_or(true), plan.keep.is_some(), plan.min_free);
            plan.log = Some(archive::Settings { every, proves, expires, min_free, kind, sub });
        }
    }
    fields.finish()?;
    if plan.keep.is_some() && !plan.timestamp {
        return Err(ConfigError::rule(
            "keep needs \"timestamp\": true, or each copy replaces the one before",
        ));
    }
    if plan.keep.is_some() && !target.place.can_remove() {
        return Err(ConfigError::rule(
            "keep needs a way to remove copies: give sub a \"remove\" command",
        ));
    }
    Ok((plan, target))
}

/// Makes sure that the copies suit an archive.
fn fit_to_log(plan: &mut Plan) -> Result<(), ConfigError> {
    if !plan.timestamp {
        return Err(ConfigError::rule(
            "log needs \"timestamp\": true, or each copy would erase the past",
        ));
    }
    if plan.vacuum {
        return Err(ConfigError::rule(
            "log cannot be applied to vacuumed copies: leave out vacuum",
        ));
    }
    if let Some(keep) = &mut plan.keep {
        // With one copy, the moment before a mistake would be gone as soon as the next is taken.
        keep.count = keep.count.max(2);
    }
    Ok(())
}

fn due(fields: &mut Fields) -> Result<Due, ConfigError> {
    match (fields.duration("interval")?, fields.text("schedule")?) {
        (Some(_), Some(_)) => Err(ConfigError::rule("interval and schedule exclude each other")),
        (Some(interval), None) => Ok(Due::Every(interval)),
        (None, Some(text)) => Schedule::parse(&text).map(Due::At),
        (None, None) => Err(ConfigError::rule("invalid interval: set either interval or schedule")),
    }
}

fn pack(fields: &mut Fields) -> Result<Pack, ConfigError> {
    let plain = fields.flag("no_compress")?;
    let pack = fields.text("compress")?.map(|pack| pack.trim().to_ascii_lowercase());
    let pack = match pack.as_deref() {
        None if plain == Some(true) => return Ok(Pack::None),
        None => return Ok(Pack::Gzip),
        Some("gzip") => Pack::Gzip,
        Some("zstd") => Pack::Zstd,
        Some("none") => Pack::None,
        Some(other) => {
            return Err(ConfigError::Rule(format!(
                "compress must be gzip, zstd or none, not \"{other}\""
            )));
        }
    };
    if plain.is_some_and(|plain| plain != (pack == Pack::None)) {
        return Err(ConfigError::rule("no_compress and compress contradict each other"));
    }
    Ok(pack)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stop::Stop;

    #[test]
    fn files_are_read_as_people_save_them() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("backup.json");
        let json = r#"{"Version": "1", "TYPE": " File ", "interval": "1h ", "timestamp": "True",
            "keep": "3", "sub": {"dir": "/backups", "name": "b"}}"#;
        let wide = std::iter::once(0xfeff).chain(json.encode_utf16()).flat_map(u16::to_le_bytes);
        let marked = [b"\xef\xbb\xbf", json.replace('\n', "\r\n").as_bytes()].concat();
        let context = Context { folder: "/data".into(), stop: Stop::default() };
        for saved in [json.as_bytes().to_vec(), marked, wide.collect()] {
            std::fs::write(&path, saved).unwrap();
            let (plan, target) = read(&path, &context).unwrap();
            assert_eq!((plan.keep.unwrap().count, plan.timestamp), (3, true));
            assert_eq!(target.describe(), "dir:/backups, file:b");
        }
    }

    /// Parses a file with these fields plus a valid `type`, `sub` and `interval`.
    fn with(more: &str) -> Result<(Plan, Target), ConfigError> {
        let sub = r#""type": "file", "sub": {"dir": "/backups", "name": "b"}"#;
        let interval = if more.contains("interval") || more.contains("schedule") {
            ""
        } else {
            r#""interval": "1h","#
        };
        parse(&format!("{{{interval} {more} {sub}}}"))
    }

    fn parse(text: &str) -> Result<(Plan, Target), ConfigError> {
        let context = Context { folder: "/data".into(), stop: Stop::default() };
        super::parse(text, &|name| (name == "BUCKET").then(|| "a \"b".to_owned()), &context)
    }

    #[test]
    fn files_of_rqlite_are_taken() {
        let text = r#"{"version": 1, "type": "file", "interval": "5m", "no_compress": true,
            "timestamp": true, "vacuum": true, "sub": {"dir": "/x/$BUCKET", "name": "$NOT"}}"#;
        let (plan, target) = parse(text).unwrap();
        assert_eq!(target.describe(), "dir:/x/a \"b, file:$NOT");
        assert_eq!(plan.rhythm(), "5m0s");
        assert!(plan.pack == Pack::None && plan.timestamp && plan.vacuum && plan.verify);
        let (plan, _) = with(r#""interval": 1000000000,"#).unwrap();
        assert_eq!(plan.rhythm(), "1s");
        assert_eq!((plan.pack, plan.keep, plan.max_rate), (Pack::Gzip, None, None));
        assert_eq!(with(r#""NO_COMPRESS": true,"#).unwrap().0.pack, Pack::None);
    }

    #[test]
    fn what_is_added_is_taken() {
        let more = r#""schedule": "0 3 * * *", "compress": "zstd", "verify": false, "timestamp": true,
            "keep": {"count": 3, "weekly": 4}, "min_free": "1G", "max_rate": "2M","#;
        let (plan, _) = with(more).unwrap();
        assert_eq!((plan.rhythm().as_str(), plan.pack), ("0 3 * * *", Pack::Zstd));
        assert_eq!((plan.min_free, plan.max_rate, plan.verify), (1 << 30, Some(2 << 20), false));
        assert_eq!(plan.keep, Some(Keep { count: 3, weekly: 4, ..Keep::default() }));
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (more, expected) in [
            (r#""version": 2,"#, "invalid version"),
            (r#""interval": "0s","#, "invalid interval"),
            (r#""interval": "-1s","#, "invalid interval"),
            (r#""interval": "soon","#, "interval in the file must be a duration"),
            (r#""interval": "1s", "schedule": "0 3 * * *","#, "exclude each other"),
            (r#""schedule": "0 3 * *","#, "five fields"),
            (r#""no_compress": true, "compress": "gzip","#, "contradict"),
            (r#""compress": "brotli","#, "gzip, zstd or none"),
            (r#""keep": 3,"#, "keep needs \"timestamp\": true"),
            (r#""kepe": 3,"#, "unknown field \"kepe\" in the file"),
            (r#""vacuum": "yes","#, "vacuum in the file must be true or false"),
        ] {
            let error = with(more).err().expect(more).to_string();
            assert!(error.contains(expected), "{more}: {error}");
        }
        for (text, expected) in [
            ("", "it is empty"),
            ("[]", "an object is needed in the file"),
            ("{}", "type is missing"),
            (r#"{"type": "file", "interval": "1s"}"#, "sub is missing"),
            (r#"{"type": "gcs", "interval": "1s", "sub": {}}"#, "bucket is missing"),
            (r#"{"type": "ftp", "interval": "1s", "sub": {}}"#, "unsupported storage type"),
            (
                r#"{"type": "file", "interval": "1s", "sub": {"dir": "/x", "name": "a/b"}}"#,
                "plain file name",
            ),
            (
                r#"{"type": "exec", "interval": "1s", "timestamp": true, "keep": 2,
                    "sub": {"command": "cat"}}"#,
                "give sub a \"remove\" command",
            ),
        ] {
            let error = parse(text).err().expect(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
