//! Validates the configuration of a backup target, and turns it into the `BackupPlan` that the
//! target's tasks run.
//!
//! The format extends that of rqlite's `-auto-backup` file. rqlite's fields are `version`, `type`,
//! `interval`, `no_compress`, `timestamp`, `vacuum` and `sub`. Quorlite adds `schedule`, `keep`,
//! `verify`, `min_free`, `max_rate`, `compress`, `log`, `prove`, `encrypt`, `append_only`,
//! `heartbeat`, `alive`, `label`, `default_keep`, and the type `exec`. `log` enables the archive
//! (the Raft log stored between backups), and `prove` its verification after each backup. The file
//! may also hold a list of such objects.
//!
//! Unknown fields are rejected, so that a typo cannot silently disable a backup.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::spec::TargetSpec;
use crate::common::encrypt::{EncryptionKeys, Identities, Recipients};
use crate::common::fields::expand::EnvLookup;
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::common::util::target_url::is_url;
use crate::recovery::archive;
use crate::recovery::backends::{BackendConfig, BackendKind, BackendPurpose, source};
use crate::recovery::backup::heartbeat::MonitorHeartbeat;
use crate::recovery::backup::target::{BackupTarget, Context};
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::safeguards::Safeguards;
pub(in crate::recovery::backup) use crate::recovery::core::timetable::BackupFrequency;
use crate::recovery::restore::TargetLocation;

/// Default number of bytes to leave free on each disk that a backup writes to.
const MIN_FREE_DEFAULT: u64 = 64 << 20;

/// A shorter `log` interval is most likely a number without a unit, which is read as nanoseconds.
const LOG_EVERY_MIN: Duration = Duration::from_millis(10);

/// With this interval between signs of life, `verify --max-age 1h` tolerates a few that are lost.
const ALIVE_EVERY_DEFAULT: Duration = Duration::from_mins(15);

/// The compression format of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::recovery::backup) enum BackupCompression {
    Gzip,
    Zstd,
    None,
}

/// The validated settings of one target.
#[derive(Clone)]
pub(in crate::recovery) struct BackupPlan {
    pub(in crate::recovery::backup) frequency: BackupFrequency,
    pub(in crate::recovery::backup) compression: BackupCompression,
    /// Whether names of backups get a timestamp prefix.
    pub(in crate::recovery::backup) timestamp: bool,
    /// Whether the copy of the database is vacuumed.
    pub(in crate::recovery::backup) vacuum: bool,
    pub(in crate::recovery::backup) verify: bool,
    /// The retention policy; `None` keeps everything. See `keep_under` for the one in force.
    pub(in crate::recovery::backup) keep: Option<RetentionPolicy>,
    /// Bytes of disk space to leave free.
    pub(in crate::recovery::backup) min_free: os::FreeMargin,
    /// The settings of the archive, if the target has one.
    pub(in crate::recovery) log: Option<archive::ArchiveSettings>,
    pub(in crate::recovery) keys: EncryptionKeys,
    /// Whether this node never replaces or removes a file at the target.
    pub(in crate::recovery::backup) is_append_only: bool,
    pub(in crate::recovery::backup) heartbeat: Option<MonitorHeartbeat>,
    /// The interval between signs of life at the target, unless they are turned off.
    pub(in crate::recovery::backup) alive_every: Option<Duration>,
    /// The target's name in `/status`, `/metrics` and `/readyz`.
    pub(in crate::recovery::backup) label: String,
    /// The settings of the target's backend.
    pub(in crate::recovery) address: BackendConfig,
    /// Whether the target was added through the API, as opposed to this host's `-auto-backup` file.
    pub(in crate::recovery) is_from_cluster: bool,
    /// Whether the source is a protected file.
    pub(in crate::recovery::backup) is_for_file: bool,
    /// The safeguards (retention, `append_only`, encryption) as the configuration states them.
    pub(in crate::recovery) stated: Safeguards,
    /// Set if an earlier safeguard stays in effect in place of the stated one, with a message that
    /// explains why. See `file_guard`.
    pub(in crate::recovery::backup) held: Option<String>,
    /// The retention that was last in force on this host.
    pub(in crate::recovery::backup) remembered: Option<Safeguards>,
}

/// The reason why the configuration file or URL of a flag cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigFileError {
    #[error("failed to read {flag} file: {}: {error}", path.display())]
    Unreadable { flag: &'static str, path: PathBuf, error: io::Error },
    #[error("failed to parse {flag} file: {error}")]
    Invalid { flag: &'static str, error: ConfigError },
    #[error("cannot use the URL: {0}")]
    Url(ConfigError),
}

impl BackupPlan {
    /// Builds the target, without connecting to it.
    pub(in crate::recovery::backup) fn open(
        &self,
        context: &Context,
    ) -> Result<BackupTarget, ConfigError> {
        BackupTarget::new(&self.writing_address(), context)
    }

    /// The backend's settings, with this plan's `is_append_only` applied.
    pub(in crate::recovery) fn writing_address(&self) -> BackendConfig {
        BackendConfig { is_append_only: self.is_append_only, ..self.address.clone() }
    }

    /// The target's location, in the form that the `restore` module reads from.
    pub(in crate::recovery) fn location(&self) -> TargetLocation {
        let mut location = TargetLocation::new(self.address.clone());
        (location.label, location.has_no_log) = (self.label.clone(), self.log.is_none());
        location.given_identities = self.keys.identities.clone();
        location
    }

    /// The interval or schedule, formatted for `/status`.
    pub(in crate::recovery::backup) fn describe_frequency(&self) -> String {
        self.frequency.describe()
    }
}

impl BackupCompression {
    pub(in crate::recovery::backup) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::None => "none",
        }
    }
}

/// Reads and parses the file or URL given for `flag`, expanding the environment variables of the
/// process.
pub(in crate::recovery) fn read_file<T>(
    flag: &'static str,
    path: &Path,
    parse: impl FnOnce(&str, EnvLookup<'_>) -> Result<T, ConfigError>,
) -> Result<T, ConfigFileError> {
    let unreadable = |error| ConfigFileError::Unreadable { flag, path: path.to_owned(), error };
    let text = source::read(path).map_err(unreadable)?;
    parse(&text, &|name| std::env::var(name).ok()).map_err(|error| {
        if is_url(&text) {
            ConfigFileError::Url(error)
        } else {
            ConfigFileError::Invalid { flag, error }
        }
    })
}

pub(in crate::recovery) fn read(
    path: &Path,
    data_dir: &Path,
) -> Result<Vec<(BackupPlan, BackupTarget)>, ConfigFileError> {
    read_file("auto-backup", path, |text, lookup| parse(text, lookup, data_dir))
}

/// Parses the text of `-auto-backup`. On success there is at least one target.
pub(in crate::recovery::backup) fn parse(
    text: &str,
    lookup: EnvLookup<'_>,
    data_dir: &Path,
) -> Result<Vec<(BackupPlan, BackupTarget)>, ConfigError> {
    let targets = TargetSpec::parse_each(text, lookup, |spec| plan(spec, data_dir))?;
    let (mut labels, mut locations) = (BTreeSet::new(), BTreeSet::new());
    for (number, (plan, target)) in (1..).zip(&targets) {
        if !labels.insert(plan.label.clone()) || !locations.insert(target.key.clone()) {
            return Err(ConfigError::Rule(format!(
                "target {number} has the label or the location of an earlier one: give it its own"
            )));
        }
    }
    Ok(distinguish_targets(targets))
}

/// Builds the targets that one node runs together.
pub(in crate::recovery) fn open_all(
    plans: Vec<BackupPlan>,
    data_dir: &Path,
) -> Result<Vec<(BackupPlan, BackupTarget)>, ConfigError> {
    let open = |plan: BackupPlan| plan.open(&context(data_dir)).map(|target| (plan, target));
    plans.into_iter().map(open).collect::<Result<_, _>>().map(distinguish_targets)
}

fn context(data_dir: &Path) -> Context {
    Context { folder: data_dir.to_owned(), stop: Stop::default() }
}

/// Numbers the archives. If several targets are commands, gives each its own catalogue (list of
/// backups).
fn distinguish_targets(
    mut targets: Vec<(BackupPlan, BackupTarget)>,
) -> Vec<(BackupPlan, BackupTarget)> {
    let commands =
        targets.iter().filter(|(_, target)| target.backend.kind() == BackendKind::Command).count();
    let mut archives = 0;
    for (plan, target) in &mut targets {
        if let Some(log) = &mut plan.log {
            log.number = archives;
            archives += 1;
        }
        if commands > 1 {
            target.use_per_command_catalogue();
        }
    }
    targets
}

/// Validates a target for the node with the data directory `data_dir`.
pub(in crate::recovery::backup) fn plan(
    spec: TargetSpec,
    data_dir: &Path,
) -> Result<(BackupPlan, BackupTarget), ConfigError> {
    let (stated, has_log, context) = (spec.safeguards()?, spec.has_log(), &context(data_dir));
    let TargetSpec { location: TargetLocation { address, label, .. }, mut fields, .. } = spec;
    for name in ["keep", "append_only"] {
        fields.take(name);
    }
    if label.contains(char::is_control) {
        return Err(ConfigError::wrong(
            "label",
            "for the target",
            "text without control characters",
        ));
    }
    let dir = address.sub.peek("dir").unwrap_or_default();
    let min_free =
        os::FreeMargin::new(os::margin(data_dir, MIN_FREE_DEFAULT), dir.as_str().map(Path::new));
    let (frequency, keep) = (BackupFrequency::take(&mut fields)?, stated.keep);
    forbid(
        frequency.is_none() && !(has_log && keep.is_some_and(|keep| keep.within.is_some())),
        "invalid interval: set either interval or schedule, or both \"log\": \"10s\" and \
         \"keep\": \"30d\"",
    )?;
    let mut plan = BackupPlan {
        frequency: frequency.unwrap_or(BackupFrequency::ByLog),
        compression: compression(&mut fields)?,
        timestamp: fields.flag("timestamp")?.unwrap_or(false),
        vacuum: fields.flag("vacuum")?.unwrap_or(false),
        verify: fields.flag("verify")?.unwrap_or(true),
        keep,
        min_free: fields.bytes("min_free")?.map_or(min_free, |set| os::FreeMargin::new(set, None)),
        log: None,
        keys: keys(&mut fields)?,
        is_append_only: stated.append_only == Some(true),
        heartbeat: fields.text("heartbeat")?.map(|url| MonitorHeartbeat::new(&url)).transpose()?,
        alive_every: alive_every(&mut fields, address.kind == "exec" && !has_log)?,
        label,
        address,
        stated,
        held: None,
        remembered: None,
        is_from_cluster: false,
        is_for_file: false,
    };
    plan.address.link.max_rate = fields.bytes("max_rate")?.filter(|rate| *rate > 0);
    let rule = "encrypt belongs next to sub, and identity_file inside encrypt";
    forbid(plan.address.sub.peek("encrypt").or(fields.take("identity_file")).is_some(), rule)?;
    let (address, target) = (plan.writing_address(), plan.open(context)?);
    if plan.is_append_only {
        check_append_only(&plan, &address, context)?;
    }
    plan.log = log(&mut fields, &plan, address, context)?;
    fields.finish()?;
    let rule = "keep needs \"timestamp\": true, or each backup replaces the one before";
    forbid(plan.keep.is_some() && !plan.timestamp, rule)?;
    let rule = "keep needs a way to remove backups: give sub a \"remove\" command";
    forbid(plan.keep.is_some() && !plan.is_append_only && !target.backend.can_remove(), rule)?;
    Ok((plan, target))
}

/// A command without an archive may ignore the file name, so it must be given only backups.
fn alive_every(fields: &mut Fields, only_backups: bool) -> Result<Option<Duration>, ConfigError> {
    if fields.peek("alive").is_some_and(|value| value == "off") {
        fields.take("alive");
        return Ok(None);
    }
    let every = fields.duration("alive")?;
    let rule = "alive is too short: give a duration with its unit, such as \"15m\", or \"off\"";
    forbid(every.is_some_and(|every| every < LOG_EVERY_MIN), rule)?;
    let rule = "alive needs an archived log if the target is a command: add \"log\": \"10s\"";
    forbid(only_backups && every.is_some(), rule)?;
    Ok((!only_backups).then(|| every.unwrap_or(ALIVE_EVERY_DEFAULT)))
}

fn keys(fields: &mut Fields) -> Result<EncryptionKeys, ConfigError> {
    let mut fields = match fields.take("encrypt") {
        None => return Ok(EncryptionKeys::default()),
        Some(Value::Bool(false)) => {
            return Ok(EncryptionKeys { is_turned_off: true, ..EncryptionKeys::default() });
        }
        Some(value) => Fields::new("in encrypt", value).map_err(|_| {
            ConfigError::wrong("encrypt", "for the target", "like {\"recipients\": [\"age1...\"]}")
        })?,
    };
    let listed = fields.take("recipients").unwrap_or_default();
    let listed = if listed.is_string() { Value::Array(vec![listed]) } else { listed };
    let identity_file = fields.text("identity_file")?;
    fields.finish()?;
    let listed: Vec<String> = serde_json::from_value(listed)
        .map_err(|_| ConfigError::wrong("recipients", "in encrypt", "a list of public keys"))?;
    let recipients = Recipients::read(&listed).map_err(ConfigError::rule)?;
    let identities = Identities::read(identity_file.as_slice()).map_err(ConfigError::rule)?;
    forbid(
        !identities.is_empty() && !identities.belong_to(&recipients),
        "no key in identity_file belongs to one of the recipients, so it could not open the \
         new files. Add the new secret key to it, or leave identity_file out",
    )?;
    Ok(EncryptionKeys { recipients: Some(recipients), identities, is_turned_off: false })
}

fn check_append_only(
    plan: &BackupPlan,
    address: &BackendConfig,
    context: &Context,
) -> Result<(), ConfigError> {
    let rule = "append_only needs \"timestamp\": true, or each backup replaces the one before";
    forbid(!plan.timestamp, rule)?;
    forbid(
        !address.can_list() || address.open(BackendPurpose::Archive, &context.stop).is_err(),
        "append_only needs ways to read and list files: give sub a \"fetch\" command, and a \
         \"list\" command that prints their names",
    )?;
    Ok(())
}

fn log(
    fields: &mut Fields,
    plan: &BackupPlan,
    address: BackendConfig,
    context: &Context,
) -> Result<Option<archive::ArchiveSettings>, ConfigError> {
    let (every, verifies) = (fields.duration("log")?, fields.flag("prove")?);
    let Some(every) = every else {
        forbid(verifies.is_some(), "prove needs an archived log to verify: add \"log\": \"10s\"")?;
        return Ok(None);
    };
    let is_short = every < LOG_EVERY_MIN;
    forbid(is_short, "log is too short: give a duration with its unit, such as \"10s\"")?;
    forbid(
        verifies == Some(true) && plan.keys.is_missing_identity(),
        "prove needs identity_file in encrypt. Add it, or leave prove out and run quorlite verify \
         on a machine that has the key",
    )?;
    forbid(
        !plan.timestamp,
        "log needs \"timestamp\": true, or each backup would erase the earlier states",
    )?;
    forbid(plan.vacuum, "log cannot be applied to vacuumed backups: leave out vacuum")?;
    address.open(BackendPurpose::Archive, &context.stop)?;
    Ok(Some(archive::ArchiveSettings {
        every,
        alive_every: plan.alive_every,
        verifies: verifies.unwrap_or(true),
        expires: plan.keep.is_some() || plan.is_append_only,
        min_free: plan.min_free.clone(),
        address,
        keys: plan.keys.clone(),
        number: 0,
    }))
}

fn compression(fields: &mut Fields) -> Result<BackupCompression, ConfigError> {
    let no_compress = fields.flag("no_compress")?;
    let default =
        if no_compress == Some(true) { BackupCompression::None } else { BackupCompression::Gzip };
    let Some(name) = fields.text("compress")? else { return Ok(default) };
    let name = name.trim().to_ascii_lowercase();
    let compression = [BackupCompression::Gzip, BackupCompression::Zstd, BackupCompression::None]
        .into_iter()
        .find(|compression| compression.name() == name);
    let rule = format!("compress must be gzip, zstd or none, not \"{name}\"");
    let compression = compression.ok_or(ConfigError::Rule(rule))?;
    let rule = "no_compress and compress contradict each other";
    forbid(
        no_compress.is_some_and(|plain| plain != (compression == BackupCompression::None)),
        rule,
    )?;
    Ok(compression)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_encodings_and_loose_spelling_are_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.json");
        let json = r#"{"Version": "1", "TYPE": " File ", "interval": "1h ", "timestamp": "True",
            "keep": "3", "sub": {"dir": "/backups", "name": "b"}}"#;
        let wide = std::iter::once(0xfeff).chain(json.encode_utf16()).flat_map(u16::to_le_bytes);
        let with_bom = [b"\xef\xbb\xbf", json.replace('\n', "\r\n").as_bytes()].concat();
        for saved in [json.as_bytes().to_vec(), with_bom, wide.collect()] {
            std::fs::write(&path, saved).unwrap();
            let (plan, target) = read(&path, Path::new("/data")).unwrap().remove(0);
            assert_eq!((plan.keep.unwrap().count, plan.timestamp), (3, true));
            assert_eq!(target.describe(), "dir:/backups, file:b");
        }
    }

    /// Parses a file with these fields plus a valid `type`, `sub` and `interval`.
    fn with(more: &str) -> Result<(BackupPlan, BackupTarget), ConfigError> {
        let sub = r#""type": "file", "sub": {"dir": "/backups", "name": "b"}"#;
        let interval = if more.contains("interval") || more.contains("schedule") {
            ""
        } else {
            r#""interval": "1h","#
        };
        parse(&format!("{{{interval} {more} {sub}}}"))
    }

    fn parse(text: &str) -> Result<(BackupPlan, BackupTarget), ConfigError> {
        let lookup = |name: &str| (name == "BUCKET").then(|| "a \"b".to_owned());
        Ok(super::parse(text, &lookup, Path::new("/data"))?.remove(0))
    }

    #[test]
    fn rqlite_files_are_accepted() {
        let text = r#"{"version": 1, "type": "file", "interval": "5m", "no_compress": true,
            "timestamp": true, "vacuum": true, "sub": {"dir": "/x/$BUCKET", "name": "$1"}}"#;
        let (plan, target) = parse(text).unwrap();
        assert_eq!(target.describe(), "dir:/x/a \"b, file:$1");
        assert_eq!(plan.describe_frequency(), "5m0s");
        assert!(
            plan.compression == BackupCompression::None
                && plan.timestamp
                && plan.vacuum
                && plan.verify
        );
        let (plan, _) = with(r#""interval": 1000000000,"#).unwrap();
        assert_eq!(plan.describe_frequency(), "1s");
        assert_eq!(
            (plan.compression, plan.keep, plan.address.link.max_rate),
            (BackupCompression::Gzip, None, None)
        );
        assert_eq!(with(r#""NO_COMPRESS": true,"#).unwrap().0.compression, BackupCompression::None);
    }

    #[test]
    fn additional_fields_are_accepted() {
        let more = r#""schedule": "0 3 * * *", "compress": "zstd", "verify": false, "timestamp": true,
            "keep": {"count": 3, "weekly": 4}, "min_free": "1G", "max_rate": "2M","#;
        let (plan, _) = with(more).unwrap();
        assert_eq!(
            (plan.describe_frequency().as_str(), plan.compression),
            ("0 3 * * *", BackupCompression::Zstd)
        );
        assert_eq!(
            (plan.min_free.bytes(), plan.address.link.max_rate, plan.verify),
            (1 << 30, Some(2 << 20), false)
        );
        assert_eq!(
            plan.keep,
            Some(RetentionPolicy { count: 3, weekly: 4, ..RetentionPolicy::default() })
        );
    }

    #[test]
    fn errors_name_the_problem() {
        for (more, expected) in [
            (r#""version": 2,"#, "invalid version"),
            (r#""interval": "0s","#, "invalid interval"),
            (r#""interval": "-1s","#, "invalid interval"),
            (r#""interval": "soon","#, "interval for the target must be a duration"),
            (r#""interval": "1s", "schedule": "0 3 * * *","#, "exclude each other"),
            (r#""schedule": "0 3 * *","#, "five fields"),
            (r#""no_compress": true, "compress": "gzip","#, "contradict"),
            (r#""compress": "brotli","#, "gzip, zstd or none"),
            (r#""keep": 3,"#, "keep needs \"timestamp\": true"),
            (r#""kepe": 3,"#, "unknown field \"kepe\" for the target"),
            (r#""vacuum": "yes","#, "vacuum for the target must be true or false"),
        ] {
            let error = with(more).err().expect(more).to_string();
            assert!(error.contains(expected), "{more}: {error}");
        }
        for (text, expected) in [
            ("", "it is empty"),
            ("1", "an object is needed for the target"),
            ("[]", "the list must have 1 to 8 targets"),
            ("[{}]", "target 1: type is missing"),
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
