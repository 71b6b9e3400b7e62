//! Parses the `-auto-restore` file, which has rqlite's format plus the types `file` and `exec`.
//!
//! The flag also accepts the `-auto-backup` file, or a URL. If such a target has an archive (the
//! Raft log stored between backups), the restore goes to the end of that log. The file may list
//! several targets, and a point in time given for one of them applies to all.
//!
//! A command that would store a backup instead of printing one is refused.

use std::path::Path;
use std::time::Duration;

use super::{Restore, USED};
use crate::common::fields::expand::EnvLookup;
use crate::common::fields::{ConfigError, forbid};
use crate::common::os::fs;
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendPurpose, command};
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::{Moment, OpenTarget, TargetLocation, TimeError};

/// Default idle timeout of a source.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Text that identifies a command which stores backups: it uses these variables, or saves its
/// input.
const SIGNS_OF_STORING: [&str; 3] = ["QUORLITE_BACKUP_", "cat >", "cat>"];

/// The fields of `-auto-backup` that only control how backups are made. A restore ignores them.
const BACKUP_ONLY_FIELDS: [&str; 15] = [
    "interval",
    "schedule",
    "log",
    "keep",
    "timestamp",
    "compress",
    "no_compress",
    "vacuum",
    "verify",
    "prove",
    "min_free",
    "max_rate",
    "append_only",
    "heartbeat",
    "alive",
];

const SEVERAL_MOMENTS: &str = "the targets specify different points in time: keep one";

/// The restore settings.
pub(in crate::recovery::cluster) struct AutoRestoreConfig {
    pub(super) goal: RestoreGoal,
    /// The timeline (one cluster's history at the target), if the user has specified one.
    pub(super) timeline: Option<String>,
    /// The targets at which the settings are looked for.
    pub(super) settings_at: Vec<TargetLocation>,
    /// Whether users and settings are restored too.
    pub(super) restores_settings: bool,
    /// Whether data that required a login may be served without one.
    pub(super) allows_anonymous: bool,
    /// Whether the node starts empty if no backup can be fetched.
    pub(super) continues_on_failure: bool,
    /// The targets, if they specify neither a point in time nor a timeline. Otherwise empty.
    pub(super) backup_targets: Vec<TargetLocation>,
}

/// The database to restore.
pub(super) enum RestoreGoal {
    /// The newest good backup.
    NewestBackup(Vec<OpenTarget>),
    /// A point in time in an archive. A time that appears to be in the future must not keep a node
    /// with data from starting, so its error is deferred until the time is needed.
    Moment(Vec<TargetLocation>, Result<Moment, TimeError>),
}

pub(in crate::recovery::cluster) fn parse(
    text: &str,
    lookup: EnvLookup<'_>,
    stop: &Stop,
) -> Result<AutoRestoreConfig, ConfigError> {
    let (mut restores_settings, mut continues_on_failure) = (true, true);
    let (mut allows_anonymous, mut has_log) = (false, false);
    let (mut timeline, mut moments) = (None, Vec::new());
    let targets = TargetSpec::parse_each(text, lookup, |spec| {
        let TargetSpec { location, is_backup_config, mut fields, .. } = spec;
        has_log |= fields.peek("log").is_some();
        let has_encrypt = fields.take("encrypt").is_some();
        fields.take("identity_file");
        if is_backup_config {
            for name in BACKUP_ONLY_FIELDS {
                fields.take(name);
            }
        }
        // An idle timeout. In rqlite it limits the total time, which large databases exceed.
        let timeout = fields.duration("timeout")?;
        continues_on_failure &= fields.flag("continue_on_failure")?.unwrap_or(false);
        let (at, before) = (fields.text("at")?, fields.count("before")?);
        forbid(at.is_some() && before.is_some(), "at and before exclude each other")?;
        let has_moment = at.is_some() || before.is_some();
        moments.extend(has_moment.then_some((at, before)));
        timeline = timeline.take().or(fields.text("timeline")?);
        restores_settings &= fields.flag("settings")?.unwrap_or(true);
        allows_anonymous |= fields.flag("allow_anonymous")?.unwrap_or(false);
        forbid(
            has_encrypt && !is_backup_config,
            "a restore has no \"encrypt\": name the secret key with \"identity_file\" in its place",
        )?;
        fields.finish()?;
        // Opening for this purpose requires `fetch`, so the `command` that stores backups is never
        // run.
        if has_moment || is_backup_config {
            location.address.open(BackendPurpose::Archive, stop)?;
        }
        Ok((location, timeout))
    })?;
    // Wait indefinitely for a single unreachable target. In all other cases, the configuration
    // specifies what to do instead.
    if let [(only, None)] = &targets[..]
        && !continues_on_failure
    {
        only.address.link.wait_always();
    }
    moments.dedup();
    let locations: Vec<_> = targets.iter().map(|(location, _)| location.clone()).collect();
    let to_moment = |moment| RestoreGoal::Moment(locations.clone(), moment);
    let goal = match &moments[..] {
        [] if has_log => to_moment(Ok(Moment::Latest)),
        [] => {
            let sources = targets.into_iter().map(|(location, timeout)| {
                OpenTarget::new(location, timeout.unwrap_or(TIMEOUT), stop)
            });
            RestoreGoal::NewestBackup(sources.collect::<Result<_, _>>()?)
        }
        [(Some(time), _)] => to_moment(Moment::read(time)),
        [(_, Some(entry))] => to_moment(Ok(Moment::Before(*entry))),
        _ => return Err(ConfigError::rule(SEVERAL_MOMENTS)),
    };
    let is_plain = moments.is_empty() && timeline.is_none();
    Ok(AutoRestoreConfig {
        goal,
        timeline,
        backup_targets: if is_plain { locations.clone() } else { Vec::new() },
        settings_at: locations,
        restores_settings,
        allows_anonymous,
        continues_on_failure,
    })
}

/// The error for a restore `command` that stores backups, and would overwrite the backup with an
/// empty file.
#[derive(Debug, thiserror::Error)]
#[error(
    "\"command\" in sub stores a backup, so it is not run: it would overwrite the backup. Give sub a \
     \"fetch\" command that prints the backup"
)]
pub(crate) struct StoringCommand;

impl Restore {
    /// Fails if a restore from `file` would run a command that stores backups. `backup` is the
    /// `-auto-backup` file. A node with data restores nothing, so it only logs a warning.
    pub(crate) fn check_command(
        file: &Path,
        backup: Option<&Path>,
        directory: &Path,
    ) -> Result<(), StoringCommand> {
        let read = |file: &Path| TargetSpec::read(file).unwrap_or_default();
        let storing: Vec<_> = backup.into_iter().flat_map(read).filter_map(command_of).collect();
        let has_sign = |word: &String| SIGNS_OF_STORING.iter().any(|sign| word.contains(sign));
        let stores = |words: Vec<String>| storing.contains(&words) || words.iter().any(has_sign);
        // With `fetch`, a restore never runs the command.
        let lacks_fetch = |spec: &TargetSpec| spec.location.address.sub.peek("fetch").is_none();
        if !read(file).into_iter().filter(lacks_fetch).filter_map(command_of).any(stores) {
            return Ok(());
        }
        if USED.iter().any(|name| fs::is_present(&directory.join(name))) {
            log::warn!("auto-restore will fail on an empty data directory: {StoringCommand}");
            return Ok(());
        }
        Err(StoringCommand)
    }
}

/// Returns the words of a target's `command`. Errors are left for the backend to report.
fn command_of(mut spec: TargetSpec) -> Option<Vec<String>> {
    command::parse("command", spec.location.address.sub.take("command")).ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_restore_sources_are_refused() {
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
            (r#"{"type": "file", "log": "1s", "att": 1, "sub": {"path": "/a"}}"#, "\"att\""),
            (r#"{"type": "exec", "interval": "1h", "sub": {"command": "store"}}"#, "fetch"),
            (r#"{"type": "exec", "sub": {"command": []}}"#, "command"),
        ] {
            let error = refused(text).unwrap_or_else(|| panic!("{text} is taken"));
            assert!(error.contains(word), "{error}");
        }
    }
}
