//! The one type that describes a backup target, whether it comes from a URL, an `-auto-backup` or
//! `-auto-restore` file, a request, or the cluster state.
//!
//! Its serialised form is the object of an `-auto-backup` file, and a URL is a shorter way to write
//! that object. The cluster stores the object, because a URL cannot hold credentials.
//!
//! Parsing checks only what every use needs. A node that writes backups validates the remaining
//! fields in `config`, and `-auto-restore` does so in `cluster::auto_restore`. A reader is
//! therefore not stopped by a field that refers to a variable which is set only on the writer's
//! host.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::common::fields::expand::EnvLookup;
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::util::advice::{Advice, advice};
use crate::common::util::target_url::url_in;
use crate::recovery::backends::source;
use crate::recovery::backup::shared::destination::TargetDestination;
use crate::recovery::core::safeguards::Safeguards;
use crate::recovery::restore::{ArchiveError, TARGETS_MAX, TargetLocation};

/// The newest supported version of the format.
const VERSION_MAX: u64 = 1;

/// One target, with the defaults of the form in which it was given. It may hold secrets.
/// Deserialising it expands no variable.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub(crate) struct TargetSpec {
    pub(crate) location: TargetLocation,
    /// Whether the fields specify how backups are made. An `-auto-restore` file may specify only
    /// where they are.
    pub(in crate::recovery) is_backup_config: bool,
    /// Whether `keep` gives way to the retention that the target records, as the default of a URL
    /// does. It is the field `default_keep`.
    pub(crate) has_default_keep: bool,
    /// Whether the label in `location` was given, and is not just the position in a list.
    pub(in crate::recovery::backup) has_label: bool,
    /// All fields except `version`, `type`, `sub`, `same_disk`, `default_keep` and `label`.
    pub(crate) fields: Fields,
}

impl TryFrom<Value> for TargetSpec {
    type Error = ConfigError;

    fn try_from(value: Value) -> Result<Self, ConfigError> {
        Self::parse(1, with_plain_names(value))
    }
}

impl From<TargetSpec> for Value {
    fn from(spec: TargetSpec) -> Self {
        let TargetSpec { location: TargetLocation { address, label, .. }, mut fields, .. } = spec;
        fields.set("type", address.kind.into());
        fields.set("sub", address.sub.into());
        fields.set("same_disk", json!(address.same_disk));
        fields.set("default_keep", json!(spec.has_default_keep.then_some(true)));
        fields.set("label", json!(spec.has_label.then_some(label)));
        with_plain_names(fields.into())
    }
}

impl PartialEq for TargetSpec {
    fn eq(&self, other: &Self) -> bool {
        json!(self) == json!(other)
    }
}

/// Lowercases field names and drops `null` fields. The parser ignores case and such fields, so
/// comparisons and the rules of the cluster must see the target in the same way.
fn with_plain_names(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let given = fields.into_iter().filter(|(_, value)| !value.is_null());
    given.map(|(name, value)| (name.to_ascii_lowercase(), with_plain_names(value))).collect()
}

impl TargetSpec {
    /// Reads a URL or a file, expanding the environment variables of this process.
    pub(crate) fn read(given: &Path) -> Result<Vec<Self>, ArchiveError> {
        let text = source::read(given).map_err(ConfigError::rule);
        let specs =
            text.and_then(|text| Self::parse_each(&text, &|name| std::env::var(name).ok(), Ok));
        specs.map_err(|error| {
            ArchiveError::Usage(match url_in(given) {
                Some(_) => format!("cannot use the URL: {error}"),
                None => {
                    format!("cannot use {} as a file of targets: {error}", given.display())
                }
            })
        })
    }

    /// Parses a URL or the text of a file, and calls `validate` for each target. Errors include the
    /// target's position in the list.
    pub(in crate::recovery) fn parse_each<T>(
        text: &str,
        lookup: EnvLookup<'_>,
        mut validate: impl FnMut(Self) -> Result<T, ConfigError>,
    ) -> Result<Vec<T>, ConfigError> {
        let mut parse = |number, value| validate(Self::parse(number, value)?);
        let list = match source::parse(text, lookup)? {
            Value::Array(list) => list,
            only => return Ok(vec![parse(1, only)?]),
        };
        let rule = format!("the list must have 1 to {TARGETS_MAX} targets");
        forbid(!(1..=TARGETS_MAX).contains(&list.len()), &rule)?;
        let numbered = |(number, value)| {
            parse(number, value)
                .map_err(|error| ConfigError::Rule(format!("target {number}: {error}")))
        };
        (1..).zip(list).map(numbered).collect()
    }

    fn parse(number: usize, value: Value) -> Result<Self, ConfigError> {
        let mut fields = Fields::new("for the target", value)?;
        forbid(fields.count("version")?.unwrap_or(0) > VERSION_MAX, "invalid version")?;
        let has_label = fields.peek("label").is_some_and(|label| label != "");
        let mut location = TargetLocation::take(number, &mut fields)?;
        let has_default_keep = fields.flag("default_keep")?.unwrap_or(false);
        let has = |name| fields.peek(name).is_some();
        let is_backup_config = ["interval", "schedule", "log", "keep"].into_iter().any(has);
        location.has_no_log = is_backup_config && !has("log");
        if let Some(Ok(mut keys)) =
            fields.peek("encrypt").map(|value| Fields::new("in encrypt", value))
        {
            location.identity_files.extend(keys.text("identity_file")?.map(Into::into));
        }
        Ok(Self { location, is_backup_config, has_default_keep, has_label, fields })
    }

    /// The label, or an empty string if none was given.
    pub(crate) fn label(&self) -> &str {
        if self.has_label { &self.location.label } else { "" }
    }

    pub(in crate::recovery::backup) fn set_label(&mut self, label: &str) {
        (self.location.label, self.has_label) = (label.to_owned(), true);
    }

    /// The public keys and key files that the field `encrypt` lists.
    pub(in crate::recovery) fn key_names(&self) -> Vec<String> {
        let encrypt = self.fields.peek("encrypt").unwrap_or_default();
        let listed = encrypt["recipients"].as_array().into_iter().flatten();
        let all = listed.chain([&encrypt["recipients"], &encrypt["identity_file"]]);
        all.filter_map(Value::as_str).map(|name| name.trim().to_owned()).collect()
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.location.address.kind == "file"
    }

    /// Identifies the destination.
    pub(crate) fn id(&self) -> String {
        TargetDestination::from_address(&self.location.address).id()
    }

    /// Describes the destination for messages.
    pub(crate) fn place(&self) -> String {
        TargetDestination::from_address(&self.location.address).describe()
    }

    /// Whether the target has an archived log, or the fields specify a point in time in one.
    pub(crate) fn has_log(&self) -> bool {
        ["log", "at", "before"].iter().any(|name| self.fields.peek(name).is_some())
    }

    pub(crate) fn safeguards(&self) -> Result<Safeguards, ConfigError> {
        Safeguards::parse(&self.fields, self.has_default_keep)
    }

    /// Replaces a default retention by the `earlier` one, unless that keeps everything. Returns
    /// whether it did.
    pub(in crate::recovery) fn inherit_keep(&mut self, earlier: &Safeguards) -> bool {
        let own = self.safeguards().ok().filter(|own| own.is_default);
        let keep = own.and_then(|own| own.following(earlier));
        keep.inspect(|keep| self.fields.set("keep", json!(keep))).is_some()
    }

    /// The options that `restore --from` needs for the newest state of these targets.
    pub(crate) fn restore_options(specs: &[Self]) -> Advice {
        let lacks_key = |spec: &Self| {
            spec.fields.peek("encrypt").is_some_and(|keys| keys.is_object())
                && !spec.location.has_keys()
        };
        Advice::default()
            .and((!specs.iter().any(Self::has_log)).then(|| advice!("--newest-copy")))
            .and(specs.iter().any(lacks_key).then(|| advice!("--identity KEY_FILE")))
    }
}
