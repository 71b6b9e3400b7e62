//! The operations on objects, as S3 requests.

use std::io::Read;

use rusty_s3::Method;

use super::client::{Call, Client};
use super::upload::{Object, Upload};
use crate::places::bucket::{Answer, Failure, Kind, Rest, download, read_whole, whole_document};
use crate::places::place::{Content, Copy, Guarded, Metadata, Place, PlaceKind, Put, Reader, Seen};
use crate::places::{PlaceError, optional};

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
        let (key, asked) = self.settings.keys.request("look at", name);
        Ok(metadata(&self.send(&Call::new(&asked, Method::Head, Some(&key)))?))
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
                let object = Object { key, headers: &[], condition: None, bytes: None };
                Upload { client: self, object, asked }.run(&mut Guarded { source, may_replace })?;
            }
        }
        Ok(())
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), PlaceError> {
        let (from, asked) = self.settings.keys.request("keep a copy of", name);
        let (source, to) = (self.settings.copy_source(&from), self.settings.keys.key(kept_as));
        let headers = &[("x-amz-copy-source", source.as_str())];
        let answer = self.send(&Call { headers, ..Call::new(&asked, Method::Put, Some(&to)) })?;
        // The status is sent before the copy is made, so the body may still hold an error.
        let text = answer.whole_text(&asked)?;
        if text.contains("<Error>") {
            return Err(PlaceError::Final(format!("{asked}: {text}")));
        }
        Ok(())
    }

    fn discard(&self, name: &str) -> Result<(), PlaceError> {
        let key = &self.settings.keys.key(name);
        let object = Object { key, headers: &[], condition: None, bytes: None };
        Upload { client: self, object, asked: "" }.remove_leftovers();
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

    /// Uses a conditional write, because the upload completes some time after `source` has ended.
    fn put_copy(
        &self,
        key: &str,
        copy: &Copy,
        seen: &Seen,
        source: &mut dyn Read,
    ) -> Result<(), Failure> {
        let asked = self.settings.keys.asked("store", key);
        let condition = match seen {
            Seen::Unknown => None,
            Seen::Absent => Some(("if-none-match", "*")),
            Seen::Marked(tag) => Some(("if-match", tag.as_str())),
        };
        let index = copy.index.to_string();
        let headers = [
            ("content-type", "application/octet-stream"),
            ("x-amz-meta-quorlite-tag", copy.tag.as_str()),
            (INDEX_HEADER, index.as_str()),
        ];
        let object = Object { key, headers: &headers, condition, bytes: copy.bytes };
        let upload = Upload { client: self, object, asked: &asked };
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
