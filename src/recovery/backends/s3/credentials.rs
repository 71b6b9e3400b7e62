//! Finds the keys for an S3 target whose configuration has none.
//!
//! As for AWS's own client, the first of these applies: the variables, the profile's keys in
//! `~/.aws/credentials`, its `credential_process`, and its keys in `~/.aws/config`. They are looked
//! up for each request, so that keys can be rotated while the program runs. No metadata service is
//! ever contacted, and no role is assumed.

use super::aws_file::{AwsFile, AwsSection};
use super::credential_process;
use super::profile::profile_name;
use crate::common::fields::expand::EnvLookup;
use crate::common::fields::{ConfigError, forbid};
use crate::recovery::backends::bucket::BucketError;

/// S3 access keys.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// The keys must stay out of logs.
#[debug("Credentials")]
pub(super) struct S3Credentials {
    /// The access key ID.
    pub(super) id: String,
    pub(super) secret: String,
    /// The session token of temporary credentials.
    pub(super) token: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum KeySource {
    Keys(S3Credentials),
    /// A command that prints the keys.
    Process(String),
}

pub(super) fn current() -> Result<S3Credentials, BucketError> {
    match find(&|name| std::env::var(name).ok()).map_err(BucketError::local)? {
        Ok(KeySource::Keys(keys)) => Ok(keys),
        Ok(KeySource::Process(command)) => {
            credential_process::keys(&command).map(|issued| issued.keys)
        }
        Err(missing) => Err(BucketError::local(missing)),
    }
}

/// Returns this process's access key ID and secret, to be stored in the cluster's settings. Fails
/// for temporary credentials, because they would expire.
pub(crate) fn long_term_s3_keys() -> Result<[String; 2], ConfigError> {
    let missing = "there are no keys here: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name \
                   a profile of ~/.aws/credentials in AWS_PROFILE";
    let source = find(&|name| std::env::var(name).ok())?.map_err(|_| ConfigError::rule(missing))?;
    let (S3Credentials { id, secret, token }, expires_at) = match source {
        KeySource::Keys(keys) => (keys, None),
        KeySource::Process(command) => credential_process::keys(&command)
            .map(|issued| (issued.keys, issued.expires_at))
            .map_err(|error| ConfigError::Rule(error.text))?,
    };
    let rule = "its keys have a session token or an expiry, so the backups would stop when they \
                expire. Use long-term keys, or give each node the URL in -auto-backup and a \
                credential_process in its ~/.aws/config";
    forbid(token.is_some() || expires_at.is_some(), rule)?;
    Ok([id, secret])
}

/// The inner error says where no keys were found. The outer one is that of an unusable profile.
fn find(variable: EnvLookup<'_>) -> Result<Result<KeySource, String>, ConfigError> {
    let set = &|name: &str| variable(name).filter(|text| !text.is_empty());
    if let (Some(id), Some(secret)) = (set("AWS_ACCESS_KEY_ID"), set("AWS_SECRET_ACCESS_KEY")) {
        return Ok(Ok(KeySource::Keys(S3Credentials {
            id,
            secret,
            token: set("AWS_SESSION_TOKEN"),
        })));
    }
    let (profile, file) = (profile_name(set), AwsFile::credentials(set)?);
    let (own, config) = (file.section(&profile), AwsFile::config(set)?);
    let role_in = |section: &AwsSection<'_>| section.value("role_arn");
    let own_role = own.as_ref().map(role_in).transpose()?.flatten();
    // The profile's keys only serve to assume the role, and may belong to another account.
    if own_role.or(config.in_profile(&profile, role_in)?).is_some() {
        return Err(ConfigError::Rule(format!(
            "the AWS profile {profile} has a role_arn, but Quorlite does not assume roles: {}",
            export_advice(&profile)
        )));
    }
    if let Some(section) = own
        && let Some(source) = keys_in(&section)?.or(process_in(&section)?)
    {
        return Ok(Ok(source));
    }
    let source =
        config.in_profile(&profile, |section| Ok(process_in(section)?.or(keys_in(section)?)))?;
    let needs_process = config.in_profile(&profile, |section| {
        Ok(["sso_session", "sso_start_url"].into_iter().find(|name| section.has(name)))
    })?;
    Ok(source.ok_or_else(|| {
        let in_file = match &file.unread {
            Some(error) => format!("cannot be read ({error})"),
            None => format!("has none for profile {profile}"),
        };
        let hint = match needs_process {
            Some(setting) => format!("for its {setting}, {}", export_advice(&profile)),
            None => "instance and container roles need a credential_process in the profile".to_owned(),
        };
        format!(
            "there are no keys: access_key_id and secret_access_key are empty in the configuration, \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not both set, and {} {in_file}; {hint}",
            file.path.display()
        )
    }))
}

fn export_advice(profile: &str) -> String {
    format!(
        "use another profile with this line for AWS CLI 2: credential_process = aws configure \
         export-credentials --profile {profile}"
    )
}

fn keys_in(section: &AwsSection<'_>) -> Result<Option<KeySource>, ConfigError> {
    let (id, secret) =
        (section.value("aws_access_key_id")?, section.value("aws_secret_access_key")?);
    // Other keys may belong to another account.
    let rule =
        "the AWS profile has only one of aws_access_key_id and aws_secret_access_key: correct it";
    forbid(id.is_some() != secret.is_some(), rule)?;
    let token = section.value("aws_session_token")?;
    Ok(id.zip(secret).map(|(id, secret)| KeySource::Keys(S3Credentials { id, secret, token })))
}

fn process_in(section: &AwsSection<'_>) -> Result<Option<KeySource>, ConfigError> {
    Ok(section.value("credential_process")?.map(KeySource::Process))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_environment_precedes_the_file_and_the_error_mentions_both() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys");
        let path = file.to_str().unwrap().to_owned();
        let find_with = |more: &[(&str, &str)]| {
            let variable = |name: &str| {
                let known = more.iter().find(|(known, _)| *known == name);
                let file = (name == "AWS_SHARED_CREDENTIALS_FILE").then(|| path.clone());
                known.map(|(_, value)| (*value).to_owned()).or(file)
            };
            find(&variable).unwrap_or_else(|error| Err(error.to_string()))
        };
        let error = find_with(&[("AWS_ACCESS_KEY_ID", "only")]).unwrap_err();
        assert!(error.contains("AWS_SECRET_ACCESS_KEY") && error.contains(&path), "{error}");
        let text = "[default]\naws_access_key_id = one\n# aws_secret_access_key = no\n\
                    aws_secret_access_key=a=b\n[ other ]\naws_access_key_id=two\n\
                    aws_secret_access_key=c\naws_session_token=t\n[half]\naws_access_key_id=x\n";
        fs::write(&file, text).unwrap();
        let keys = |id: &str, secret: &str, token: Option<&str>| {
            KeySource::Keys(S3Credentials {
                id: id.to_owned(),
                secret: secret.to_owned(),
                token: token.map(str::to_owned),
            })
        };
        assert_eq!(find_with(&[]), Ok(keys("one", "a=b", None)));
        assert_eq!(find_with(&[("AWS_PROFILE", "other")]), Ok(keys("two", "c", Some("t"))));
        assert!(find_with(&[("AWS_PROFILE", "half")]).unwrap_err().contains("only one of"));
        assert!(find_with(&[("AWS_PROFILE", "none")]).unwrap_err().contains("profile none"));
        let set = [("AWS_ACCESS_KEY_ID", "e"), ("AWS_SECRET_ACCESS_KEY", "f")];
        assert_eq!(find_with(&set), Ok(keys("e", "f", None)));

        let config = dir.path().join("config");
        let both = "aws_access_key_id = g\naws_secret_access_key = h";
        let text = format!(
            "[default]\ncredential_process = no\n[profile run]\ncredential_process = a 'b;c'\n{both}\n\
             [profile plain]\n{both}\n[profile role]\nrole_arn = arn\n\
             [profile other]\nrole_arn = arn\nsource_profile = other"
        );
        fs::write(&config, text).unwrap();
        let of = |name| {
            find_with(&[("AWS_CONFIG_FILE", config.to_str().unwrap()), ("AWS_PROFILE", name)])
        };
        assert_eq!(of("default"), Ok(keys("one", "a=b", None)));
        assert_eq!(of("run"), Ok(KeySource::Process("a 'b;c'".to_owned())));
        assert_eq!(of("plain"), Ok(keys("g", "h", None)));
        assert!(of("role").unwrap_err().ends_with("export-credentials --profile role"));
        assert!(of("other").unwrap_err().contains("other has a role_arn"));
        fs::write(&config, "[default\nrole_arn = arn").unwrap();
        assert!(of("default").unwrap_err().contains("is malformed"));
    }
}
