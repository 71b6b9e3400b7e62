//! The operations on objects, as requests of the JSON API. An object's version is its generation.

use std::io::Read;
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::client::{Client, JSON};
use super::settings::encode;
use super::upload::{ABSENT, Upload};
use crate::fields::whole;
use crate::places::bucket::{
    Answer, Failure, JOIN_MAX, Keys, Kind, Page, Request, Rest, Service, Wire,
};
use crate::places::place::{Content, Metadata, Seen};

/// rqlite's metadata field for the Raft index of a backup.
const INDEX_FIELD: &str = "rqlite-auto-backup-id";

/// Maximum requests for one copy inside the bucket. Within a storage class, one is enough.
const REWRITES_MAX: u32 = 10_000;

impl Service for Client {
    fn keys(&self) -> &Keys {
        &self.settings.keys
    }

    fn wire(&self) -> &Wire {
        &self.wire
    }

    /// Creates the bucket if it is missing.
    fn prepare(&self) -> Result<(), Failure> {
        let (asked, url) = (self.keys().asked("look at", ""), self.settings.bucket_url());
        if !self.is_prepared.load(Ordering::Relaxed)
            && let Err(failure) = self.ask(&Request::new(&asked, "GET", &url))
        {
            match (failure.kind, &self.settings.project) {
                // The roles for objects do not include reading their bucket's metadata.
                (Kind::Denied, _) => {}
                (Kind::Missing | Kind::NoBucket, Some(project)) => self.create_bucket(project)?,
                _ => return Err(failure),
            }
        }
        self.is_prepared.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn look_at(&self, key: &str) -> Result<Metadata, Failure> {
        let object = self.resource(&self.keys().asked("look at", key), key)?;
        let version = whole(&object["generation"]).map(|generation| generation.to_string());
        Ok(Metadata { bytes: whole(&object["size"]), version, crc32c: None })
    }

    fn duplicate(&self, from: &str, to: &str) -> Result<(), Failure> {
        let asked = self.keys().asked("keep a copy of", from);
        let first = self.settings.rewrite_url(from, to);
        let mut url = first.clone();
        for _ in 0..REWRITES_MAX {
            let request = Request::new(&asked, "POST", &url);
            let state = self.ask(&Request { patience: JOIN_MAX, ..request })?;
            if state["done"] == true {
                return Ok(());
            }
            let Some(token) = state["rewriteToken"].as_str() else { break };
            url = format!("{first}?rewriteToken={}", encode(token));
        }
        Err(Failure::of(&asked, "the service does not finish the copy"))
    }

    fn delete(&self, key: &str, asked: &str) -> Result<Answer, Failure> {
        let url = self.settings.object_url(key);
        self.wire.retry(|| self.send_once(&Request::new(asked, "DELETE", &url)))
    }

    fn get_once(&self, key: &str, asked: &str, rest: Option<Rest<'_>>) -> Result<Answer, Failure> {
        let url = format!("{}?alt=media", self.settings.object_url(key));
        let request = Request::new(asked, "GET", &url);
        let Some(Rest { version, range }) = rest else { return self.send_once(&request) };
        let url = format!("{url}&ifGenerationMatch={}", encode(version));
        self.send_once(&Request { url: &url, headers: &[("range", range)], ..request })
    }

    fn metadata(answer: &Answer) -> Metadata {
        // Google unpacks an object with `Content-Encoding: gzip` on its way. Then ranges are
        // ignored, and the checksum is that of other bytes.
        let is_packed = |header| answer.header(header) == Some("gzip");
        if is_packed("x-goog-stored-content-encoding") && !is_packed("content-encoding") {
            return Metadata { bytes: answer.length(), version: None, crc32c: None };
        }
        let stored = || answer.header("x-goog-stored-content-length")?.parse().ok();
        let version = answer.header("x-goog-generation").map(str::to_owned);
        Metadata { bytes: answer.length().or_else(stored), version, crc32c: checksum(answer) }
    }

    fn page(&self, start: &str, asked: &str, token: Option<&str>) -> Result<Page, Failure> {
        let url = self.settings.list_url(start, token);
        let page = self.ask(&Request::new(asked, "GET", &url))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let items = page["items"].as_array().into_iter().flatten();
        let objects = items.filter_map(|it| Some((text(&it["name"])?, text(&it["timeCreated"]))));
        Ok(Page { objects: objects.collect(), next: text(&page["nextPageToken"]) })
    }

    fn put_document(&self, key: &str, asked: &str, mut body: &[u8]) -> Result<(), Failure> {
        Upload::new(self, key, asked, "application/json").run(&mut body)
    }

    fn upload(&self, key: &str, content: Content<'_>, from: &mut dyn Read) -> Result<(), Failure> {
        let asked = self.keys().asked("store", key);
        let mut upload = Upload::new(self, key, &asked, "application/octet-stream");
        if let Content::Copy(copy, _) = content {
            upload.resource["metadata"][INDEX_FIELD] = json!(copy.index.to_string());
            upload.resource["metadata"]["quorlite-tag"] = json!(copy.tag);
            upload.bytes = copy.bytes;
        }
        upload.generation = match content.seen() {
            Seen::Unknown => None,
            Seen::Absent => Some(ABSENT),
            Seen::Marked(generation) => Some(generation),
        };
        upload.run(from)
    }
}

impl Client {
    fn create_bucket(&self, project: &str) -> Result<(), Failure> {
        let bucket = &self.settings.bucket;
        let asked = format!("cannot create the missing bucket {bucket} in project {project}");
        let url = format!("{}?project={}", self.settings.buckets_url(), encode(project));
        let body = json!({"name": bucket}).to_string();
        let request = Request::new(&asked, "POST", &url);
        match self.ask(&Request { headers: JSON, body: body.as_bytes(), ..request }) {
            Ok(_) => log::info!("created the bucket {bucket} in project {project}"),
            // An earlier attempt may have succeeded although its response was lost.
            Err(failure) if failure.code == "conflict" => log::debug!("{}", failure.text),
            Err(failure) => return Err(failure),
        }
        Ok(())
    }
}

/// The CRC32C of a download. The hashes come in one header or in several.
fn checksum(answer: &Answer) -> Option<u32> {
    let headers = answer.headers.get_all("x-goog-hash").iter();
    let mut hashes = headers.filter_map(|it| it.to_str().ok()).flat_map(|it| it.split(','));
    let text = hashes.find_map(|hash| hash.trim().strip_prefix("crc32c="))?;
    Some(u32::from_be_bytes(STANDARD.decode(text).ok()?.try_into().ok()?))
}
