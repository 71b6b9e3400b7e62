//! Parses the configuration of a Google Cloud Storage target (rqlite's fields, plus `ca_cert`), and
//! builds the URLs of the JSON API.

use std::path::PathBuf;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

use crate::common::fields::{ConfigError, Fields, forbid};
use crate::recovery::backends::bucket::{ListingQuery, ObjectKeys, storage_class};

/// The default endpoint.
const ENDPOINT: &str = "https://storage.googleapis.com";

/// The characters to percent-encode. A key is one segment of a URL, so its slashes are encoded too.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The location and credentials of a bucket.
#[derive(Clone)]
pub(super) struct GcsSettings {
    /// The service's base URL, without a trailing slash.
    endpoint: String,
    /// The project in which a missing bucket is created.
    pub(super) project: Option<String>,
    pub(super) bucket: String,
    /// A leading slash is part of a key, as in rqlite.
    pub(super) keys: ObjectKeys,
    pub(super) credentials: AccountKey,
    /// CA certificates to verify the service with; `None` uses the system's.
    pub(super) authorities: Option<String>,
    pub(super) storage_class: Option<String>,
    /// The Cloud KMS key that encrypts new objects; `None` uses the bucket's default.
    kms_key: Option<String>,
}

/// The JSON key of the service account.
#[derive(Clone)]
pub(super) enum AccountKey {
    File(PathBuf),
    Inline(String),
}

impl GcsSettings {
    pub(super) fn new(mut sub: Fields) -> Result<Self, ConfigError> {
        let endpoint = sub.non_empty_text("endpoint")?;
        let project = sub.non_empty_text("project_id")?;
        let authorities = sub.non_empty_text("ca_cert")?;
        let bucket = sub.required_text("bucket")?;
        let path = sub.required_text("name")?;
        let credentials = match sub.take("credentials") {
            Some(key) => AccountKey::Inline(key.to_string()),
            None => AccountKey::File(sub.required_text("credentials_path")?.into()),
        };
        forbid(sub.take("credentials_path").is_some(), "give credentials or its path, not both")?;
        let storage_class = storage_class(&mut sub)?;
        let kms_key = sub.non_empty_text("kms_key_name")?;
        sub.finish()?;
        let rule = "kms_key_name must be like projects/P/locations/L/keyRings/R/cryptoKeys/K, \
                    without a version";
        forbid(!kms_key.as_deref().is_none_or(is_kms_key), rule)?;
        let endpoint = endpoint.as_deref().unwrap_or(ENDPOINT).trim_end_matches('/').to_owned();
        let rule = "endpoint must be like https://HOST[:PORT] or http://HOST[:PORT]";
        forbid(!is_url(&endpoint), rule)?;
        let rule = "bucket must be a plain name: omit gs://, and put directories in name";
        forbid(bucket.contains('/'), rule)?;
        forbid(path.ends_with('/'), "name must end with the name of the backup, not with a slash")?;
        let keys = ObjectKeys::new(format!("gs://{bucket}"), &endpoint, path);
        Ok(Self {
            endpoint,
            project,
            bucket,
            keys,
            credentials,
            authorities,
            storage_class,
            kms_key,
        })
    }

    pub(super) fn buckets_url(&self) -> String {
        format!("{}/storage/v1/b", self.endpoint)
    }

    pub(super) fn bucket_url(&self) -> String {
        format!("{}/{}", self.buckets_url(), encode(&self.bucket))
    }

    pub(super) fn object_url(&self, key: &str) -> String {
        format!("{}/o/{}", self.bucket_url(), encode(key))
    }

    /// The URL of one page of a listing. It requests few fields, so that a page of long keys fits
    /// within the size limit of a response.
    pub(super) fn list_url(&self, query: &ListingQuery<'_>) -> String {
        let fields = encode("items(name,timeCreated,size,crc32c),prefixes,nextPageToken");
        let (prefix, mut page) = (encode(query.prefix), String::new());
        page.extend(query.after.map(|key| format!("&startOffset={}", encode(key))));
        // Request one more, because the listing includes the key `startOffset` itself.
        page.extend(query.count.map(|count| format!("&maxResults={}", count + 1)));
        page.extend(query.token.map(|token| format!("&pageToken={}", encode(token))));
        format!("{}/o?delimiter=%2F&prefix={prefix}&fields={fields}{page}", self.bucket_url())
    }

    /// The URL of one step of a copy. `token` is from the previous step. A copy does not inherit
    /// the encryption of its source.
    pub(super) fn rewrite_url(&self, from: &str, to: &str, token: Option<&str>) -> String {
        let (from, bucket) = (self.object_url(from), encode(&self.bucket));
        let key = self.kms_key.as_deref();
        let query = query(&[("destinationKmsKeyName", key), ("rewriteToken", token)]);
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{from}/rewriteTo/b/{bucket}/o/{}{separator}{query}", encode(to))
    }

    /// The URL that starts an upload of this `kind`, which may replace only `generation`.
    pub(super) fn new_upload_url(&self, kind: &str, generation: Option<&str>) -> String {
        self.upload_url(&query(&[
            ("uploadType", Some(kind)),
            ("kmsKeyName", self.kms_key.as_deref()),
            ("ifGenerationMatch", generation),
        ]))
    }

    pub(super) fn upload_url(&self, query: &str) -> String {
        format!("{}/upload/storage/v1/b/{}/o?{query}", self.endpoint, encode(&self.bucket))
    }
}

/// Joins the parameters that have a value.
fn query(parameters: &[(&str, Option<&str>)]) -> String {
    let pair = |&(name, value): &(&str, Option<&str>)| Some(format!("{name}={}", encode(value?)));
    parameters.iter().filter_map(pair).collect::<Vec<_>>().join("&")
}

fn is_kms_key(name: &str) -> bool {
    let parts: Vec<_> = name.split('/').collect();
    !parts.contains(&"")
        && matches!(parts[..], ["projects", _, "locations", _, "keyRings", _, "cryptoKeys", _])
}

/// Encodes one segment of a path, or one value of a query.
pub(super) fn encode(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, ENCODED)
}

/// Whether `text` is an HTTP or HTTPS URL without a query, a fragment or credentials. A password in
/// the URL would appear in messages.
pub(super) fn is_url(text: &str) -> bool {
    crate::common::outbound::web_url(text).is_some() && !text.contains(['@', '?', '#'])
}
