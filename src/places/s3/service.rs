//! The operations on objects, as S3 requests.

use std::io::Read;

use rusty_s3::Method;

use super::client::{Call, Client};
use super::upload::{COPY_BYTES_MAX, Upload};
use crate::places::bucket::{Answer, Failure, Keys, Kind, Page, Rest, Service, Wire};
use crate::places::place::{Content, Metadata};

/// rqlite's metadata header for the Raft index of a backup.
const INDEX_HEADER: &str = "x-amz-meta-x-rqlite-auto-backup-id";

impl Service for Client {
    fn keys(&self) -> &Keys {
        &self.settings.keys
    }

    fn wire(&self) -> &Wire {
        &self.wire
    }

    fn look_at(&self, key: &str) -> Result<Metadata, Failure> {
        Ok(Self::metadata(&self.head(key)?))
    }

    fn metadata(answer: &Answer) -> Metadata {
        let version = answer.header("etag").map(str::to_owned);
        Metadata { bytes: answer.length(), version, crc32c: None }
    }

    fn duplicate(&self, from: &str, to: &str) -> Result<(), Failure> {
        self.copy(from, to, COPY_BYTES_MAX)
    }

    fn abort_uploads(&self, key: &str) {
        Upload::new(self, key, "").remove_leftovers();
    }

    fn delete(&self, key: &str, asked: &str) -> Result<Answer, Failure> {
        self.send(&Call::new(asked, Method::Delete, Some(key)))
    }

    fn get_once(&self, key: &str, asked: &str, rest: Option<Rest<'_>>) -> Result<Answer, Failure> {
        let call = Call::new(asked, Method::Get, Some(key));
        let Some(Rest { version, range }) = rest else { return self.send_once(&call) };
        self.send_once(&Call { headers: &[("if-match", version), ("range", range)], ..call })
    }

    /// Asks for no `encoding-type`, because some services confirm it and then do not encode.
    fn page(&self, start: &str, asked: &str, token: Option<&str>) -> Result<Page, Failure> {
        let mut query = Vec::from_iter(token.map(|token| ("continuation-token", token)));
        query.extend([("delimiter", "/"), ("list-type", "2"), ("prefix", start)]);
        let root = self.ask(&Call { query: &query, ..Call::new(asked, Method::Get, None) })?;
        let is_last = root.value("IsTruncated") != Some("true");
        let next = root.exact("NextContinuationToken").filter(|next| !is_last && !next.is_empty());
        if root.name() != "ListBucketResult" || !is_last && next.is_none() {
            let why = "the answer is not one of ListObjectsV2; check the endpoint";
            return Err(Failure::of(asked, why));
        }
        let objects = root.all("Contents").filter_map(|object| {
            Some((object.exact("Key")?.to_owned(), object.value("LastModified").map(str::to_owned)))
        });
        Ok(Page { objects: objects.collect(), next: next.map(str::to_owned) })
    }

    fn put_document(&self, key: &str, asked: &str, body: &[u8]) -> Result<(), Failure> {
        let headers = &[("content-type", "application/json")];
        self.send(&Call { headers, body, ..Call::new(asked, Method::Put, Some(key)) }).map(drop)
    }

    fn upload(&self, key: &str, content: Content<'_>, from: &mut dyn Read) -> Result<(), Failure> {
        let asked = self.keys().asked("store", key);
        let mut upload = Upload { seen: content.seen(), ..Upload::new(self, key, &asked) };
        let Content::Copy(copy, _) = content else { return upload.run(from).map(drop) };
        let index = copy.index.to_string();
        let headers = [
            ("content-type", "application/octet-stream"),
            ("x-amz-meta-quorlite-tag", copy.tag.as_str()),
            (INDEX_HEADER, index.as_str()),
        ];
        (upload.headers, upload.bytes) = (&headers, copy.bytes);
        let bytes = upload.run(from)?;
        // If the object cannot be inspected, as with create-only keys, trust the successful upload.
        // The service has verified its checksums.
        match upload.is_there(bytes) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Failure::of_ours(format!(
                "{} does not match the copy that was just uploaded",
                self.settings.keys.locate(key)
            ))),
            Err(failure) if failure.kind == Kind::Denied || failure.is_transient() => {
                log::debug!("the copy is stored but could not be checked: {}", failure.text);
                Ok(())
            }
            Err(failure) => Err(failure),
        }
    }
}
