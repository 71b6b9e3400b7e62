//! Finds S3 credentials in the configuration, the environment or a file, in this order.
//!
//! They are re-read for each request, so keys can be rotated while the node runs.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::places::bucket::Failure;
use crate::text;

/// S3 access keys.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Credentials {
    /// The access key ID.
    pub(super) id: String,
    pub(super) secret: String,
    /// The session token of temporary credentials.
    pub(super) token: Option<String>,
}

/// Hides all fields to keep them out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// The environment to search when the configuration has no keys.
pub(super) struct Surroundings<'a> {
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
}

impl Surroundings<'_> {
    /// Reads the standard AWS variables, then the credentials file. The error lists both.
    pub(super) fn credentials(&self) -> Result<Credentials, Failure> {
        let set = |name: &str| (self.variable)(name).filter(|text| !text.is_empty());
        if let (Some(id), Some(secret)) = (set("AWS_ACCESS_KEY_ID"), set("AWS_SECRET_ACCESS_KEY")) {
            return Ok(Credentials { id, secret, token: set("AWS_SESSION_TOKEN") });
        }
        let profile = set("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        let file = set("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
        let file = file.or_else(|| Some(Path::new(&set("HOME")?).join(".aws/credentials")));
        let looked = "there are no keys: access_key_id and secret_access_key are empty in the \
                      configuration, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not both set";
        let asked = "instance and container roles are not supported";
        let Some(file) = file else {
            return Err(Failure::of_ours(format!(
                "{looked}, and HOME is not set to locate a credentials file; {asked}"
            )));
        };
        let shown = file.display();
        let text = text::read(&file).map_err(|error| {
            Failure::of_ours(format!("{looked}, and {shown} cannot be read ({error}); {asked}"))
        })?;
        of_profile(&text, &profile).ok_or_else(|| {
            Failure::of_ours(format!(
                "{looked}, and {shown} has none for profile {profile}; {asked}"
            ))
        })
    }
}

/// Parses the keys in the section `[profile]`.
fn of_profile(text: &str, profile: &str) -> Option<Credentials> {
    let (mut is_inside, mut id, mut secret, mut token) = (false, None, None, None);
    for line in text.split(['\n', '\r']).map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            is_inside = name.trim() == profile;
        } else if is_inside
            && !line.starts_with(['#', ';'])
            && let Some((name, value)) = line.split_once('=')
        {
            let value = Some(value.trim().to_owned()).filter(|value| !value.is_empty());
            match name.trim() {
                "aws_access_key_id" => id = value,
                "aws_secret_access_key" => secret = value,
                "aws_session_token" => token = value,
                _ => {}
            }
        }
    }
    Some(Credentials { id: id?, secret: secret?, token })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_environment_comes_before_the_file_and_the_sentence_names_both() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("keys");
        let path = file.to_str().unwrap().to_owned();
        let found = |more: &[(&str, &str)]| {
            let variable = |name: &str| {
                let known = more.iter().find(|(known, _)| *known == name);
                let file = (name == "AWS_SHARED_CREDENTIALS_FILE").then(|| path.clone());
                known.map(|(_, value)| (*value).to_owned()).or(file)
            };
            Surroundings { variable: &variable }.credentials()
        };
        let error = found(&[("AWS_ACCESS_KEY_ID", "only")]).unwrap_err().text;
        assert!(error.contains("AWS_SECRET_ACCESS_KEY") && error.contains(&path), "{error}");
        let text = "[default]\naws_access_key_id = one\n# aws_secret_access_key = no\n\
                    aws_secret_access_key=a=b\n[ other ]\naws_access_key_id=two\n\
                    aws_secret_access_key=c\naws_session_token=t\n[half]\naws_access_key_id=x\n";
        fs::write(&file, text).unwrap();
        let keys = |id: &str, secret: &str, token: Option<&str>| Credentials {
            id: id.to_owned(),
            secret: secret.to_owned(),
            token: token.map(str::to_owned),
        };
        assert_eq!(found(&[]), Ok(keys("one", "a=b", None)));
        assert_eq!(found(&[("AWS_PROFILE", "other")]), Ok(keys("two", "c", Some("t"))));
        assert!(found(&[("AWS_PROFILE", "half")]).unwrap_err().text.contains("profile half"));
        let set = [("AWS_ACCESS_KEY_ID", "e"), ("AWS_SECRET_ACCESS_KEY", "f")];
        assert_eq!(found(&set), Ok(keys("e", "f", None)));
    }
}
