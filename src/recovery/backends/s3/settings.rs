//! Parses the configuration of an S3 target: rqlite's fields, plus `ca_cert` for self-hosted
//! services.
//!
//! URLs use path style (the bucket in the path instead of the host name) if `force_path_style` is
//! set, if the host is an IP address or `localhost`, or if the bucket's name is not a DNS label.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rusty_s3::{Bucket, UrlStyle};

use super::credentials::{self, S3Credentials};
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::recovery::backends::bucket::{BucketError, ObjectKeys, storage_class};

/// The characters to percent-encode in a key that is part of a URL path.
const KEY_ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

pub(crate) const S3_REGION_DEFAULT: &str = "us-east-1";

/// The location and credentials of a bucket.
#[derive(Clone, Debug)]
pub(super) struct S3Settings {
    pub(super) bucket: Bucket,
    /// No key has a leading slash.
    pub(super) keys: ObjectKeys,
    /// `None` uses the environment or AWS's files.
    credentials: Option<S3Credentials>,
    /// CA certificates to verify the service with; `None` uses the system's.
    pub(super) authorities: Option<String>,
    pub(super) storage_class: Option<String>,
    /// The headers that make the service encrypt a new object. Empty for the bucket's default.
    pub(super) encryption_headers: Vec<(&'static str, String)>,
}

impl S3Settings {
    pub(super) fn new(mut sub: Fields) -> Result<Self, ConfigError> {
        let id = sub.non_empty_text("access_key_id")?;
        let secret = sub.non_empty_text("secret_access_key")?;
        let endpoint = sub.text("endpoint")?.unwrap_or_default();
        let region = sub.non_empty_text("region")?;
        let name = sub.required_text("bucket")?;
        let path = sub.required_text("path")?;
        let wants_path_style = sub.flag("force_path_style")?.unwrap_or_default();
        let authorities = sub.non_empty_text("ca_cert")?;
        let storage_class = storage_class(&mut sub)?;
        let encryption_headers = encryption_headers(&mut sub)?;
        sub.finish()?;
        let rule = "access_key_id and secret_access_key must both be given, or neither";
        forbid(id.is_some() != secret.is_some(), rule)?;
        let credentials =
            id.zip(secret).map(|(id, secret)| S3Credentials { id, secret, token: None });
        let path = path.trim_start_matches('/').to_owned();
        let rule = "path must end with the name of the backup, not with a slash";
        forbid(path.is_empty() || path.ends_with('/'), rule)?;
        let region = region
            .or_else(s3_region_in_environment)
            .unwrap_or_else(|| S3_REGION_DEFAULT.to_owned());
        let bucket = bucket(&endpoint, region, name, wants_path_style)?;
        let keys =
            ObjectKeys::new(format!("s3://{}", bucket.name()), bucket.base_url().as_str(), path);
        Ok(Self { bucket, keys, credentials, authorities, storage_class, encryption_headers })
    }

    /// The configured credentials, or else the current ones from the environment.
    pub(super) fn credentials(&self) -> Result<S3Credentials, BucketError> {
        match &self.credentials {
            Some(credentials) => Ok(credentials.clone()),
            None => credentials::current(),
        }
    }

    /// The value of the `x-amz-copy-source` header for this key.
    pub(super) fn copy_source(&self, key: &str) -> String {
        format!("{}/{}", self.bucket.name(), utf8_percent_encode(key, KEY_ENCODED))
    }
}

fn encryption_headers(sub: &mut Fields) -> Result<Vec<(&'static str, String)>, ConfigError> {
    let method = sub.non_empty_text("server_side_encryption")?;
    let key = sub.non_empty_text("sse_kms_key_id")?;
    let uses_kms = matches!(method.as_deref(), Some("aws:kms" | "aws:kms:dsse"));
    let rule = "server_side_encryption must be AES256, aws:kms or aws:kms:dsse";
    forbid(!uses_kms && method.as_ref().is_some_and(|method| method != "AES256"), rule)?;
    let rule = "sse_kms_key_id needs a server_side_encryption of aws:kms or aws:kms:dsse";
    forbid(!uses_kms && key.is_some(), rule)?;
    let is_plain = key.iter().flat_map(|key| key.bytes()).all(|byte| byte.is_ascii_graphic());
    forbid(!is_plain, "sse_kms_key_id must be the id, alias or ARN of a key, without spaces")?;
    let method = method.map(|method| ("x-amz-server-side-encryption", method));
    let key = key.map(|key| ("x-amz-server-side-encryption-aws-kms-key-id", key));
    Ok(method.into_iter().chain(key).collect())
}

pub(crate) fn s3_region_in_environment() -> Option<String> {
    let variable = |name| std::env::var(name).ok().filter(|text: &String| !text.is_empty());
    variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"))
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
    let is_in_path = wants_path_style || is_address || is_local || !is_label;
    let style = if is_in_path { UrlStyle::Path } else { UrlStyle::VirtualHost };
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
    fn encryption_needs_a_known_method_and_a_key_needs_kms() {
        for (method, key, count) in [
            ("", "", Some(0)),
            ("AES256", "", Some(1)),
            ("aws:kms", "", Some(1)),
            ("aws:kms:dsse", "alias/a", Some(2)),
            ("aes", "", None),
            ("AES256", "alias/a", None),
            ("", "alias/a", None),
            ("aws:kms", "a\r\nb", None),
        ] {
            let sub = serde_json::json!({"server_side_encryption": method, "sse_kms_key_id": key});
            let headers = encryption_headers(&mut Fields::new("in sub", sub).unwrap());
            assert_eq!(headers.ok().map(|headers| headers.len()), count, "{method} {key}");
        }
    }

    #[test]
    fn bucket_urls_use_path_or_virtual_host_style_as_needed() {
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
