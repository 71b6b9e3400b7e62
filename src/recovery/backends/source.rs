//! Reads the configuration of backup targets. The user specifies either the path of a JSON file or
//! a URL, such as `s3://bucket/path`, which is converted to the same JSON.
//!
//! Only a URL gets its missing endpoint or key file from the standard AWS and Google environment
//! variables. A JSON file does not, because it must keep referring to the same location when such a
//! variable is set for another program.

use std::io;
use std::path::Path;

use serde_json::Value;

use super::s3::AwsProfile;
use crate::common::fields::expand::{self, EnvLookup};
use crate::common::fields::{ConfigError, forbid};
use crate::common::util::target_url::{TargetUrl, is_url, url_in};
use crate::common::{duration, text};

/// Returns the contents of the file `source`, or `source` itself if it is a URL.
pub(crate) fn read(source: &Path) -> io::Result<String> {
    if source.is_dir() {
        let dir = std::path::absolute(source)?;
        return Err(io::Error::other(format!("it is a directory: write file://{}", dir.display())));
    }
    url_in(source).map_or_else(|| text::read(source), |url| Ok(url.to_owned()))
}

/// Parses the result of `read` into the JSON of one target or a list of targets, with environment
/// variables applied.
pub(crate) fn parse(text: &str, lookup: EnvLookup<'_>) -> Result<Value, ConfigError> {
    if !is_url(text) {
        return expand::parse(text, lookup);
    }
    let url = TargetUrl::parse(text).map_err(ConfigError::rule)?;
    let is_valid_keep = url.value("keep").is_none_or(|keep| duration::positive(keep).is_some());
    forbid(!is_valid_keep, "keep must be days or hours above 0, such as 365d or 12h")?;
    let mut target = url.to_json();
    let set = |name: &str| lookup(name).filter(|value| !value.is_empty());
    let (kind, sub) = (target["type"].clone(), &mut target["sub"]);
    // Sets a field unless the URL has set it, and returns whether the field now has a value.
    let mut fill = |name: &str, value: Option<String>| {
        if sub[name].is_null() {
            sub[name] = value.into();
        }
        !sub[name].is_null()
    };
    if kind == "s3" {
        let profile = AwsProfile::new(&set);
        // Check the URL's own values first, so that they work even if the profile is broken.
        if !fill("region", None) {
            fill("region", profile.region()?);
        }
        if fill("endpoint", None) || fill("endpoint", profile.endpoint()?) {
            // A self-hosted service seldom has a DNS name for each bucket.
            fill("force_path_style", Some("true".to_owned()));
        }
    } else if kind == "gcs" {
        let rule = "gs:// needs the key file of a service account: name it in \
                    GOOGLE_APPLICATION_CREDENTIALS, or add ?credentials_path=FILE";
        forbid(!fill("credentials_path", set("GOOGLE_APPLICATION_CREDENTIALS")), rule)?;
    }
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_overrides_variables_which_override_the_profile() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let profiles = "[default]\nregion=no\n[profile p]\nregion = r\nendpoint_url = profile\n";
        std::fs::write(&file, profiles).unwrap();
        let all = [
            ("AWS_ENDPOINT_URL_S3", "s3"),
            ("AWS_ENDPOINT_URL", "any"),
            ("AWS_PROFILE", "p"),
            ("AWS_CONFIG_FILE", file.path().to_str().unwrap()),
            ("GOOGLE_APPLICATION_CREDENTIALS", "/key"),
        ];
        let sub = |text, first: usize| {
            let lookup =
                |name: &str| Some(all[first..].iter().find(|pair| pair.0 == name)?.1.into());
            parse(text, &lookup).unwrap()["sub"].take()
        };
        assert_eq!(sub("s3://b?endpoint=url", 0)["endpoint"], "url");
        assert_eq!(
            [0, 1, 2].map(|first| sub("s3://b", first)["endpoint"].take()),
            ["s3", "any", "profile"]
        );
        assert_eq!(sub("s3://b", 0)["region"], "r");
        assert_eq!(sub("gs://b", 0)["credentials_path"], "/key");
        assert_eq!(sub(r#"{"type": "s3", "sub": {}}"#, 0), serde_json::json!({}));

        std::fs::write(&file, "[profile p\nregion = r").unwrap();
        let lookup = |name: &str| Some(all.iter().find(|pair| pair.0 == name)?.1.into());
        let error = parse("s3://b?endpoint=url", &lookup).unwrap_err();
        assert!(error.to_string().contains("is malformed"), "{error}");
        assert_eq!(sub("s3://b?endpoint=url&region=own", 0)["region"], "own");
    }
}
