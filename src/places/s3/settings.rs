//! Parses the S3 configuration: rqlite's fields, plus `ca_cert` for self-hosted services.

use std::path::PathBuf;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rusty_s3::{Bucket, UrlStyle};

use super::credentials::{Credentials, Surroundings};
use crate::fields::{ConfigError, Fields};
use crate::places::bucket::{Failure, Keys};

/// The percent-encoding of a key, as in a URL path.
const PLAIN: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// The default region.
const REGION: &str = "us-east-1";

/// The location and credentials of a bucket.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) bucket: Bucket,
    /// No key has a leading slash.
    pub(super) keys: Keys,
    /// `None` uses the environment or the credentials file.
    credentials: Option<Credentials>,
    /// CA certificates to verify the service with; `None` uses the system's.
    pub(super) authorities: Option<PathBuf>,
}

impl Settings {
    pub(super) fn new(mut sub: Fields) -> Result<Self, ConfigError> {
        let id = sub.text("access_key_id")?.unwrap_or_default();
        let secret = sub.text("secret_access_key")?.unwrap_or_default();
        let endpoint = sub.text("endpoint")?.unwrap_or_default();
        let region = sub.text("region")?.filter(|text| !text.is_empty());
        let name = sub.needed_text("bucket")?;
        let path = sub.needed_text("path")?;
        let wants_path_style = sub.flag("force_path_style")?.unwrap_or_default();
        let authorities = sub.text("ca_cert")?.filter(|path| !path.is_empty()).map(PathBuf::from);
        sub.finish()?;
        let credentials = match (id.is_empty(), secret.is_empty()) {
            (true, true) => None,
            (false, false) => Some(Credentials { id, secret, token: None }),
            _ => {
                let text = "access_key_id and secret_access_key must both be given, or neither";
                return Err(ConfigError::rule(text));
            }
        };
        let path = path.trim_start_matches('/').to_owned();
        if path.is_empty() || path.ends_with('/') {
            return Err(ConfigError::rule(
                "path must end with the name of the copy, not with a slash",
            ));
        }
        let variable = |name| std::env::var(name).ok().filter(|text: &String| !text.is_empty());
        let region = region
            .or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| REGION.to_owned());
        let bucket = bucket(&endpoint, region, name, wants_path_style)?;
        let keys = Keys { bucket: format!("s3://{}", bucket.name()), path };
        Ok(Self { bucket, keys, credentials, authorities })
    }

    /// The configured credentials, or else the current ones from the environment.
    pub(super) fn credentials(&self) -> Result<Credentials, Failure> {
        match &self.credentials {
            Some(credentials) => Ok(credentials.clone()),
            None => Surroundings { variable: &|name| std::env::var(name).ok() }.credentials(),
        }
    }

    /// The value of the `x-amz-copy-source` header for this key.
    pub(super) fn copy_source(&self, key: &str) -> String {
        format!("{}/{}", self.bucket.name(), utf8_percent_encode(key, PLAIN))
    }
}

fn bucket(
    endpoint: &str,
    region: String,
    name: String,
    wants_path_style: bool,
) -> Result<Bucket, ConfigError> {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    let url = match endpoint {
        "" => format!("https://s3.{region}.{domain}"),
        text if text.contains("://") => text.to_owned(),
        text => format!("https://{text}"),
    };
    let uri: ureq::http::Uri =
        url.parse().map_err(|_| ConfigError::rule("endpoint is not a valid URL"))?;
    let host = uri.host().unwrap_or_default();
    let is_address = host.starts_with('[') || host.parse::<std::net::IpAddr>().is_ok();
    let is_local = host == "localhost";
    // Virtual-host style needs a single DNS label; otherwise no certificate would match.
    let is_label = name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-');
    let style = if wants_path_style || is_address || is_local || !is_label {
        UrlStyle::Path
    } else {
        UrlStyle::VirtualHost
    };
    let parsed = url
        .parse()
        .map_err(|error| ConfigError::Rule(format!("endpoint is not a valid URL: {error}")))?;
    Bucket::new(parsed, style, name, region).map_err(|error| {
        ConfigError::Rule(format!(
            "endpoint must be like https://HOST[:PORT] or http://HOST[:PORT]: {error}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(endpoint: &str, region: &str, name: &str, forced: bool) -> String {
        let bucket = bucket(endpoint, region.to_owned(), name.to_owned(), forced).unwrap();
        bucket.object_url("a/b c").to_string()
    }

    #[test]
    fn buckets_are_addressed_as_their_services_want_it() {
        for (endpoint, name, forced, expected) in [
            ("", "b", false, "https://b.s3.eu-west-1.amazonaws.com/a/b%20c"),
            ("", "b", true, "https://s3.eu-west-1.amazonaws.com/b/a/b%20c"),
            ("", "b.c", false, "https://s3.eu-west-1.amazonaws.com/b.c/a/b%20c"),
            ("minio.lan:9000", "b", false, "https://b.minio.lan:9000/a/b%20c"),
            ("http://minio.lan:9000", "b", true, "http://minio.lan:9000/b/a/b%20c"),
            ("http://10.0.0.1:9000/", "b", false, "http://10.0.0.1:9000/b/a/b%20c"),
            ("https://[::1]:9000", "b", false, "https://[::1]:9000/b/a/b%20c"),
            ("http://localhost:9000/x", "b", false, "http://localhost:9000/x/b/a/b%20c"),
        ] {
            assert_eq!(url(endpoint, "eu-west-1", name, forced), expected, "{endpoint}");
        }
        let china = url("", "cn-north-1", "b", true);
        assert!(china.starts_with("https://s3.cn-north-1.amazonaws.com.cn/"), "{china}");
        for endpoint in ["ftp://a", "http://", "http://a b"] {
            assert!(bucket(endpoint, String::new(), "b".to_owned(), true).is_err(), "{endpoint}");
        }
    }
}
