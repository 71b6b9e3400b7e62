//! Converts an `-auto-backup` file or URL into targets that can be stored in the cluster state, for
//! example for `quorlite backups add`.
//!
//! The servers expand no `$NAME` in such a target, and read no file that it refers to. The
//! conversion therefore runs on the machine that has the credentials, and inlines them:
//!
//! | in the file | in a target of the cluster |
//! |---|---|
//! | the type `exec` | refused: it needs `-auto-backup` on each host |
//! | S3 without its two keys | refused, unless it is a URL |
//! | S3 without `region` | the client's `AWS_REGION`, or `us-east-1` |
//! | `credentials_path` | the key itself, as `credentials` |
//! | `ca_cert`, files of recipients | their contents |
//! | `identity_file` | left out together with `prove`, with a notice |

use std::path::Path;

use serde_json::{Value, json};

use super::record::TargetError;
use crate::common::encrypt::Recipients;
use crate::common::fields::ConfigError;
use crate::common::util::target_url::url_in;
use crate::common::{text, tls};
use crate::recovery::backends::{long_term_s3_keys, s3_region_in_environment};
use crate::recovery::backup::TargetSpec;
use crate::recovery::backup::settings::config;

/// The size limit of an inlined file, enough for a key or a few certificates. Eight targets must
/// leave most of the cluster state's capacity free.
const NAMED_FILE_BYTES_MAX: usize = 16 << 10;

const NO_IDENTITY: &str = "the secret key in identity_file is not shared. A node can verify the \
    archive and read earlier states from it only if its own -auto-backup file specifies that key";

/// The targets of a file, with this machine's variables and files inlined.
#[derive(Default)]
pub(crate) struct FileTargets {
    /// All targets as they are written.
    pub(crate) specs: Vec<TargetSpec>,
    /// The targets that can be stored in the cluster.
    pub(crate) shared: Vec<TargetSpec>,
    /// A message for each target that cannot be stored in the cluster.
    pub(crate) unshared: Vec<String>,
    /// A message for each setting that was left out of a shared target.
    pub(crate) notices: Vec<String>,
}

impl FileTargets {
    pub(crate) fn read(file: &Path) -> Result<Self, TargetError> {
        let specs = config::read_file("auto-backup", file, |text, lookup| {
            TargetSpec::parse_each(text, lookup, Ok)
        })?;
        let mut targets = Self::default();
        for (number, spec) in (1..).zip(&specs) {
            let name = match spec.label() {
                "" => format!("target {number}"),
                label => format!("target {label}"),
            };
            let mut given = json!(spec);
            let had_identity = drop_identity(&mut given);
            match inline(given, url_in(file).is_some()) {
                Ok(target) => {
                    targets.notices.extend(had_identity.then(|| format!("{name}: {NO_IDENTITY}")));
                    targets.shared.push(target);
                }
                Err(error) => {
                    targets.unshared.push(format!("{name} cannot be the cluster's: {error}"));
                }
            }
        }
        Ok(Self { specs, ..targets })
    }
}

/// Removes `identity_file` (the secret key) and `prove`, which needs it. Returns whether the target
/// had a secret key.
fn drop_identity(target: &mut Value) -> bool {
    let had_identity = take(target.get_mut("encrypt"), "identity_file").is_some();
    if had_identity {
        take(Some(target), "prove");
    }
    had_identity
}

/// Replaces file paths with the contents of the files. A URL contains no S3 credentials, so it gets
/// those of this machine.
fn inline(mut target: Value, is_from_url: bool) -> Result<TargetSpec, TargetError> {
    if is_from_url && target["type"] == "s3" {
        let [id, secret] = long_term_s3_keys()?;
        target["sub"]["access_key_id"] = id.into();
        target["sub"]["secret_access_key"] = secret.into();
    }
    if let Some(Value::String(path)) = take(target.get_mut("sub"), "credentials_path") {
        let not_json = |_| ConfigError::Rule(format!("credentials_path {path} is not JSON"));
        target["sub"]["credentials"] = serde_json::from_str(&contents(&path)?).map_err(not_json)?;
    }
    if let Some(Value::String(given)) = target.pointer_mut("/sub/ca_cert")
        && !given.is_empty()
        && !tls::is_pem(given)
    {
        *given = contents(given)?;
        if given.contains("PRIVATE KEY") {
            let reason = "the file of ca_cert holds a private key too. Remove the key from it";
            return Err(TargetError::HostOnly(reason));
        }
    }
    if let Some(given) = target.pointer_mut("/encrypt/recipients")
        && let Ok(names) = serde_json::from_value::<Vec<String>>(list(given.clone()).into())
    {
        *given = json!(Recipients::read(&names).map_err(ConfigError::rule)?.public_keys());
    }
    let mut target = TargetSpec::try_from(target)?;
    s3_region_in_environment().iter().for_each(|region| target.fill_region(region));
    target.check_rules().map(|()| target)
}

fn list(value: Value) -> Vec<Value> {
    if let Value::Array(values) = value { values } else { vec![value] }
}

fn take(object: Option<&mut Value>, name: &str) -> Option<Value> {
    object?.as_object_mut()?.remove(name)
}

fn contents(path: &str) -> Result<String, ConfigError> {
    match text::read(Path::new(path)) {
        Ok(text) if text.len() <= NAMED_FILE_BYTES_MAX => Ok(text),
        Ok(_) => Err(ConfigError::Rule(format!(
            "{path} has more than {NAMED_FILE_BYTES_MAX} bytes. Keep only what this target needs"
        ))),
        Err(error) => Err(ConfigError::Rule(format!("cannot read {path}: {error}"))),
    }
}
