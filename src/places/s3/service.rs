//! The operations on objects, as S3 requests.

use std::io::Read;

use rusty_s3::Method;

use super::client::{Call, Client};
use super::copy::COPY_BYTES_MAX;
use super::upload::{Object, Upload};
use crate::places::bucket::{
    Answer, Failure, Kind, Page, Rest, download, list, read_whole, whole_document,
};
use crate::places::place::{Content, Copy, Guarded, Metadata, Place, PlaceKind, Put, Reader, Seen};
use crate::places::{Listed, PlaceError, optional};

/// rqlite's metadata header for the Raft index of a copy.
const INDEX_HEADER: &str = "x-amz-meta-x-rqlite-auto-backup-id";

impl Place for Client {
    fn kind(&self) -> PlaceKind {
        PlaceKind::Bucket
    }

    fn part_bytes(&self) -> u64 {
        super::parts::PART_BYTES_MIN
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

    fn stat(&self, name: &str) -> Result<Metadata, PlaceError> {
        Ok(metadata(&self.head(&self.settings.keys.key(name))?))
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<Listed>>, PlaceError> {
        Ok(Some(list(&self.settings.keys, prefix, |token| self.page(prefix, token))?))
    }

    fn put(&self, put: Put<'_>) -> Result<(), PlaceError> {
        let Put { name, content, source, may_replace } = put;
        let (key, asked) = &self.settings.keys.request("store", name);
        match content {
            Content::Copy(copy, seen) => {
                self.put_copy(key, copy, seen, &mut Guarded { source, may_replace })?;
            }
            Content::Catalogue => {
                let body = &whole_document(source, may_replace)?;
                let headers = &[("content-type", "application/json")];
                self.send(&Call { headers, body, ..Call::new(asked, Method::Put, Some(key)) })?;
            }
            Content::Log | Content::Appended => {
                let is_new = matches!(content, Content::Appended);
                let seen = if is_new { &Seen::Absent } else { &Seen::Unknown };
                let upload = Upload::new(self, Object { key, headers: &[], seen }, asked);
                upload.run(&mut Guarded { source, may_replace })?;
            }
        }
        Ok(())
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), PlaceError> {
        let keys = &self.settings.keys;
        Ok(self.copy(&keys.key(name), &keys.key(kept_as), COPY_BYTES_MAX)?)
    }

    fn discard(&self, name: &str) -> Result<(), PlaceError> {
        let key = &self.settings.keys.key(name);
        let object = Object { key, headers: &[], seen: &Seen::Unknown };
        Upload::new(self, object, "").remove_leftovers();
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), PlaceError> {
        let (key, asked) = self.settings.keys.request("remove", name);
        let sent = self.send(&Call::new(&asked, Method::Delete, Some(&key)));
        optional(sent.map_err(PlaceError::from)).map(drop)
    }
}

impl Client {
    fn get_once(&self, key: &str, rest: Option<Rest<'_>>) -> Result<Answer, Failure> {
        let asked = self.settings.keys.asked("read", key);
        let call = Call::new(&asked, Method::Get, Some(key));
        let Some(Rest { version, range }) = rest else { return self.send_once(&call) };
        self.send_once(&Call { headers: &[("if-match", version), ("range", range)], ..call })
    }

    /// Asks for no `encoding-type`, because some services confirm it and then do not encode.
    fn page(&self, prefix: &str, token: Option<&str>) -> Result<Page, Failure> {
        let (start, asked) = self.settings.keys.request("list", prefix);
        let mut query = Vec::from_iter(token.map(|token| ("continuation-token", token)));
        query.extend([("delimiter", "/"), ("list-type", "2"), ("prefix", &start)]);
        let call = Call { query: &query, ..Call::new(&asked, Method::Get, None) };
        let root = self.wire.retry(|| self.ask_once(&call))?;
        let is_last = root.value("IsTruncated") != Some("true");
        let next = root.exact("NextContinuationToken").filter(|next| !is_last && !next.is_empty());
        if root.name() != "ListBucketResult" || !is_last && next.is_none() {
            let why = "the answer is not one of ListObjectsV2; check the endpoint";
            return Err(Failure::of_ours(format!("{asked}: {why}")));
        }
        let objects = root.all("Contents").filter_map(|object| {
            Some((object.exact("Key")?.to_owned(), object.value("LastModified").map(str::to_owned)))
        });
        Ok(Page { objects: objects.collect(), next: next.map(str::to_owned) })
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
        let index = copy.index.to_string();
        let headers = [
            ("content-type", "application/octet-stream"),
            ("x-amz-meta-quorlite-tag", copy.tag.as_str()),
            (INDEX_HEADER, index.as_str()),
        ];
        let object = Object { key, headers: &headers, seen };
        let upload = Upload { bytes: copy.bytes, ..Upload::new(self, object, &asked) };
        let bytes = upload.run(source)?;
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

fn metadata(answer: &Answer) -> Metadata {
    let version = answer.header("etag").map(str::to_owned);
    Metadata { bytes: answer.length(), version, crc32c: None }
}
