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
    Answer, Failure, JOIN_MAX, Kind, Page, Request, Rest, download, list, read_whole,
    whole_document,
};
use crate::places::place::{Content, Copy, Guarded, Metadata, Place, PlaceKind, Put, Reader, Seen};
use crate::places::{Listed, PlaceError, optional};

/// rqlite's metadata field for the Raft index of a copy.
const INDEX_FIELD: &str = "rqlite-auto-backup-id";

const BINARY: &str = "application/octet-stream";

/// Maximum requests for one copy inside the bucket. Within a storage class, one is enough.
const REWRITES_MAX: u32 = 10_000;

impl Place for Client {
    fn kind(&self) -> PlaceKind {
        PlaceKind::Bucket
    }

    fn part_bytes(&self) -> u64 {
        super::upload::CHUNK_BYTES
    }

    fn name(&self) -> &str {
        self.settings.keys.name()
    }

    fn locate(&self, name: &str) -> String {
        self.settings.keys.locate(&self.settings.keys.key(name))
    }

    fn get(&self, name: &str) -> Result<Reader, PlaceError> {
        let (client, (key, asked)) = (self.clone(), self.settings.keys.request("read", name));
        Ok(download(asked, metadata, move |rest| {
            client.wire.retry(|| client.get_once(&key, rest))
        })?)
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, PlaceError> {
        let (key, asked) = self.settings.keys.request("read", name);
        Ok(read_whole(&self.wire, &asked, || self.get_once(&key, None))?)
    }

    fn check(&self) -> Result<(), PlaceError> {
        if !self.is_prepared.load(Ordering::Relaxed) {
            self.prepare()?;
            self.is_prepared.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn stat(&self, name: &str) -> Result<Metadata, PlaceError> {
        let (key, asked) = self.settings.keys.request("look at", name);
        let object = self.resource(&asked, &key)?;
        let version = whole(&object["generation"]).map(|generation| generation.to_string());
        Ok(Metadata { bytes: whole(&object["size"]), version, crc32c: None })
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<Listed>>, PlaceError> {
        Ok(Some(list(&self.settings.keys, prefix, |token| self.page(prefix, token))?))
    }

    fn put(&self, put: Put<'_>) -> Result<(), PlaceError> {
        let Put { name, content, source, may_replace } = put;
        let (key, asked) = &self.settings.keys.request("store", name);
        Ok(match content {
            Content::Copy(copy, seen) => {
                self.put_copy(key, copy, seen, &mut Guarded { source, may_replace })
            }
            Content::Catalogue => {
                let body = whole_document(source, may_replace)?;
                Upload::new(self, key, asked, "application/json").run(&mut body.as_slice())
            }
            Content::Log | Content::Appended => {
                let mut upload = Upload::new(self, key, asked, BINARY);
                upload.generation = matches!(content, Content::Appended).then_some(ABSENT);
                upload.run(&mut Guarded { source, may_replace })
            }
        }?)
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), PlaceError> {
        let (from, asked) = self.settings.keys.request("keep a copy of", name);
        let first = self.settings.rewrite_url(&from, &self.settings.keys.key(kept_as));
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
        Err(PlaceError::Final(format!("{asked}: the service does not finish the copy")))
    }

    fn remove(&self, name: &str) -> Result<(), PlaceError> {
        let (key, asked) = self.settings.keys.request("remove", name);
        let url = self.settings.object_url(&key);
        let sent = self.wire.retry(|| self.send_once(&Request::new(&asked, "DELETE", &url)));
        optional(sent.map_err(PlaceError::from)).map(drop)
    }
}

impl Client {
    fn get_once(&self, key: &str, rest: Option<Rest<'_>>) -> Result<Answer, Failure> {
        let asked = self.settings.keys.asked("read", key);
        let url = format!("{}?alt=media", self.settings.object_url(key));
        let request = Request::new(&asked, "GET", &url);
        let Some(Rest { version, range }) = rest else { return self.send_once(&request) };
        let url = format!("{url}&ifGenerationMatch={}", encode(version));
        self.send_once(&Request { url: &url, headers: &[("range", range)], ..request })
    }

    fn page(&self, prefix: &str, token: Option<&str>) -> Result<Page, Failure> {
        let (start, asked) = self.settings.keys.request("list", prefix);
        let url = self.settings.list_url(&start, token);
        let page = self.ask(&Request::new(&asked, "GET", &url))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let items = page["items"].as_array().into_iter().flatten();
        let objects = items.filter_map(|it| Some((text(&it["name"])?, text(&it["timeCreated"]))));
        Ok(Page { objects: objects.collect(), next: text(&page["nextPageToken"]) })
    }

    /// Uses a conditional write, because the upload completes some time after `source` has ended.
    fn put_copy(
        &self,
        key: &str,
        copy: &Copy,
        seen: &Seen,
        source: &mut dyn Read,
    ) -> Result<(), Failure> {
        let asked = self.settings.keys.asked("store", key);
        let mut upload = Upload::new(self, key, &asked, BINARY);
        upload.resource["metadata"][INDEX_FIELD] = json!(copy.index.to_string());
        upload.resource["metadata"]["quorlite-tag"] = json!(copy.tag);
        upload.bytes = copy.bytes;
        upload.generation = match seen {
            Seen::Unknown => None,
            Seen::Absent => Some(ABSENT),
            Seen::Marked(generation) => Some(generation),
        };
        upload.run(source)
    }

    /// Creates the bucket if it is missing.
    fn prepare(&self) -> Result<(), Failure> {
        let asked = self.settings.keys.asked("look at", "");
        let Err(failure) = self.ask(&Request::new(&asked, "GET", &self.settings.bucket_url()))
        else {
            return Ok(());
        };
        match (failure.kind, &self.settings.project) {
            // The roles for objects do not include a look at their bucket.
            (Kind::Denied, _) => Ok(()),
            (Kind::Missing | Kind::NoBucket, Some(project)) => self.create_bucket(project),
            _ => Err(failure),
        }
    }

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

/// The CRC32C of a download. The hashes come in one header or in several.
fn checksum(answer: &Answer) -> Option<u32> {
    let headers = answer.headers.get_all("x-goog-hash").iter();
    let mut hashes = headers.filter_map(|it| it.to_str().ok()).flat_map(|it| it.split(','));
    let text = hashes.find_map(|hash| hash.trim().strip_prefix("crc32c="))?;
    Some(u32::from_be_bytes(STANDARD.decode(text).ok()?.try_into().ok()?))
}
