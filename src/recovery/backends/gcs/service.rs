//! Implements `ObjectStore` for Google Cloud Storage, mapping each operation to requests of the
//! JSON API. An object's generation serves as its version, for conditional writes and resumed
//! downloads.

use std::io::Read;
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::client::{GcsClient, JSON, json as read_json};
use super::lifecycle;
use super::settings::encode;
use super::upload::{ABSENT, GcsUpload};
use crate::common::fields::whole;
use crate::recovery::backends::backend::{
    BucketLifecycle, FileMetadata, FileRole, FileVersion, ListedFile,
};
use crate::recovery::backends::bucket::{
    BucketError, BucketErrorKind, BucketHttpClient, BucketRequest, BucketResponse,
    COMPLETE_TIMEOUT, ListingPage, ListingQuery, ObjectKeys, ObjectStore, ResumeRange,
    SampleObjects, if_available, listed_time,
};

/// rqlite's metadata field for the Raft index of a backup.
const INDEX_FIELD: &str = "rqlite-auto-backup-id";

/// Maximum requests for one copy inside the bucket. Within a storage class, one is enough.
const REWRITES_MAX: u32 = 10_000;

impl ObjectStore for GcsClient {
    fn keys(&self) -> &ObjectKeys {
        &self.settings.keys
    }

    fn http(&self) -> &BucketHttpClient {
        &self.http
    }

    /// Creates the bucket if it is missing.
    fn prepare(&self) -> Result<(), BucketError> {
        let (context, url) = (self.keys().context("look at", ""), self.settings.bucket_url());
        if !self.is_prepared.load(Ordering::Relaxed)
            && let Err(failure) = self.request_json(&BucketRequest::new(&context, "GET", &url))
        {
            match (failure.kind, &self.settings.project) {
                // The IAM roles for objects do not permit reading the bucket's metadata, so this is
                // no error.
                (BucketErrorKind::Denied, _) => {}
                (BucketErrorKind::Missing | BucketErrorKind::NoBucket, Some(project)) => {
                    self.create_bucket(project)?;
                }
                _ => return Err(failure),
            }
        }
        self.is_prepared.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn stat_object(&self, key: &str) -> Result<FileMetadata, BucketError> {
        let object = self.resource(&self.keys().context("look at", key), key)?;
        let version = whole(&object["generation"]).map(|generation| generation.to_string());
        let crc32c = object["crc32c"].as_str().and_then(decode_checksum);
        Ok(FileMetadata { bytes: whole(&object["size"]), version, crc32c, is_cold: false })
    }

    fn duplicate(&self, from: &str, to: &str) -> Result<(), BucketError> {
        let context = self.keys().context("keep a copy of", from);
        let mut url = self.settings.rewrite_url(from, to, None);
        for _ in 0..REWRITES_MAX {
            let request = BucketRequest::new(&context, "POST", &url);
            let state =
                self.request_json(&BucketRequest { idle_timeout: COMPLETE_TIMEOUT, ..request })?;
            if state["done"] == true {
                return Ok(());
            }
            let Some(token) = state["rewriteToken"].as_str() else { break };
            url = self.settings.rewrite_url(from, to, Some(token));
        }
        Err(BucketError::permanent(&context, "the service does not finish the copy"))
    }

    fn delete(&self, key: &str, context: &str) -> Result<BucketResponse, BucketError> {
        let url = self.settings.object_url(key);
        self.http.retry(|| self.send_once(&BucketRequest::new(context, "DELETE", &url)))
    }

    fn get_once(
        &self,
        key: &str,
        context: &str,
        rest: Option<ResumeRange<'_>>,
    ) -> Result<BucketResponse, BucketError> {
        let url = format!("{}?alt=media", self.settings.object_url(key));
        let request = BucketRequest::new(context, "GET", &url);
        let Some(ResumeRange { version, range }) = rest else { return self.send_once(&request) };
        let url = format!("{url}&ifGenerationMatch={}", encode(version));
        self.send_once(&BucketRequest { url: &url, headers: &[("range", range)], ..request })
    }

    fn metadata(response: &BucketResponse) -> FileMetadata {
        // Google may decompress an object stored with `Content-Encoding: gzip` while serving it. It
        // then ignores ranges, and the checksum does not match the bytes received.
        let is_gzip = |header| response.header(header) == Some("gzip");
        if is_gzip("x-goog-stored-content-encoding") && !is_gzip("content-encoding") {
            return FileMetadata { bytes: response.length(), ..FileMetadata::default() };
        }
        let stored = || response.header("x-goog-stored-content-length")?.parse().ok();
        let version = response.header("x-goog-generation").map(str::to_owned);
        FileMetadata {
            bytes: response.length().or_else(stored),
            version,
            crc32c: checksum(response),
            is_cold: false,
        }
    }

    fn page(&self, query: &ListingQuery<'_>, context: &str) -> Result<ListingPage, BucketError> {
        let url = self.settings.list_url(query);
        let page = self.request_json(&BucketRequest::new(context, "GET", &url))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let items = page["items"].as_array().into_iter().flatten();
        let objects = items.filter_map(|item| {
            Some(ListedFile {
                name: text(&item["name"])?,
                stored_at: item["timeCreated"].as_str().and_then(listed_time),
                bytes: whole(&item["size"]),
                checksum: text(&item["crc32c"]),
                // All of Google's classes can be read immediately, including ARCHIVE.
                may_be_cold: false,
            })
        });
        let dirs = page["prefixes"].as_array().into_iter().flatten().filter_map(text);
        let objects = objects.chain(dirs.map(ListedFile::named));
        Ok(ListingPage { objects: objects.collect(), next: text(&page["nextPageToken"]) })
    }

    fn rules(
        &self,
        objects: &SampleObjects,
        context: &str,
    ) -> Result<BucketLifecycle, BucketError> {
        let result =
            self.send_once(&BucketRequest::new(context, "GET", &self.settings.bucket_url()));
        let bucket = if_available(result.and_then(|response| read_json(context, response)))?
            .unwrap_or_default();
        Ok(lifecycle::effect(&bucket, objects, self.settings.storage_class.as_deref()))
    }

    fn put_document(&self, key: &str, context: &str, mut body: &[u8]) -> Result<(), BucketError> {
        GcsUpload::new(self, key, context, "application/json").run(&mut body)
    }

    fn upload(
        &self,
        key: &str,
        content: FileRole<'_>,
        from: &mut dyn Read,
    ) -> Result<(), BucketError> {
        let context = self.keys().context("store", key);
        let mut upload = GcsUpload::new(self, key, &context, "application/octet-stream");
        if let FileRole::Backup(copy, _) = content {
            upload.resource["metadata"][INDEX_FIELD] = json!(copy.index.to_string());
            upload.resource["metadata"]["quorlite-tag"] = json!(copy.tag);
            upload.bytes = copy.bytes;
            if let Some(class) = &self.settings.storage_class {
                upload.resource["storageClass"] = json!(class);
            }
        }
        upload.generation = match content.expected_state() {
            FileVersion::Unknown => None,
            FileVersion::Absent => Some(ABSENT),
            FileVersion::Marked(generation) => Some(generation),
        };
        upload.run(from)
    }
}

impl GcsClient {
    fn create_bucket(&self, project: &str) -> Result<(), BucketError> {
        let bucket = &self.settings.bucket;
        let context = format!("cannot create the missing bucket {bucket} in project {project}");
        let url = format!("{}?project={}", self.settings.buckets_url(), encode(project));
        let body = json!({"name": bucket}).to_string();
        let request = BucketRequest::new(&context, "POST", &url);
        match self.request_json(&BucketRequest { headers: JSON, body: body.as_bytes(), ..request })
        {
            Ok(_) => log::info!("created the bucket {bucket} in project {project}"),
            // An earlier attempt may have succeeded although its response was lost.
            Err(failure) if failure.code == "conflict" => log::debug!("{}", failure.text),
            Err(failure) => return Err(failure),
        }
        Ok(())
    }
}

/// The CRC32C of a download. The hashes come in one header or in several.
fn checksum(response: &BucketResponse) -> Option<u32> {
    let headers = response.headers.get_all("x-goog-hash").iter();
    let mut hashes =
        headers.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    decode_checksum(hashes.find_map(|hash| hash.trim().strip_prefix("crc32c="))?)
}

fn decode_checksum(text: &str) -> Option<u32> {
    Some(u32::from_be_bytes(STANDARD.decode(text).ok()?.try_into().ok()?))
}
