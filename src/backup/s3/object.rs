//! Stores copies as objects in a bucket, with the catalogue next to them.

use std::io::Read;

use rusty_s3::Method;

use super::client::{Call, Client, SILENCE_MAX};
use super::failure::{Failure, Kind};
use super::settings::Settings;
use super::upload::{Object, Upload};
use crate::backup::catalogue::CATALOGUE;
use crate::backup::memory::{Fact, Memory};
use crate::backup::target::{Context, Copy, Found, Guarded, Seen, Target};

/// Size limit for reading a catalogue, enough for 100,000 copies.
pub(super) const CATALOGUE_BYTES_MAX: u64 = 64 << 20;

/// rqlite's metadata header for the Raft index of a copy.
const INDEX_HEADER: &str = "x-amz-meta-x-rqlite-auto-backup-id";

/// The target for one path in a bucket.
pub(in crate::backup) struct Bucket {
    client: Client,
    path: String,
    memory: Memory,
    /// Whether the service denied reading the catalogue.
    hides_catalogue: bool,
}

impl Bucket {
    /// Fails if the CA certificates are unusable.
    pub(super) fn new(settings: Settings, context: &Context) -> Result<Self, String> {
        let path = settings.path.clone();
        let memory = Memory::new(&context.folder, settings.place(&path));
        let client = Client::new(settings, SILENCE_MAX, context.stop.clone())?;
        Ok(Self { client, path, memory, hides_catalogue: false })
    }

    fn key(&self, name: &str) -> String {
        match self.path.rsplit_once('/') {
            Some((folder, _)) => format!("{folder}/{name}"),
            None => name.to_owned(),
        }
    }

    fn asked(&self, what: &str, key: &str) -> String {
        format!("cannot {what} {}", self.client.settings().place(key))
    }

    fn store(
        &self,
        copy: &Copy,
        source: &mut dyn Read,
        condition: Option<(&str, &str)>,
    ) -> Result<(), String> {
        let key = self.key(&copy.name);
        let asked = self.asked("store", &key);
        let index = copy.index.to_string();
        let headers = [
            ("content-type", "application/octet-stream"),
            ("x-amz-meta-quorlite-tag", copy.tag.as_str()),
            (INDEX_HEADER, index.as_str()),
        ];
        let object = Object { key: &key, headers: &headers, condition, bytes: copy.bytes };
        let upload = Upload { client: &self.client, object, asked: &asked };
        let bytes = upload.run(source).map_err(|failure| failure.text)?;
        // If the object cannot be inspected, as with create-only keys, trust the successful upload.
        // The service has verified its checksums.
        match upload.is_there(bytes) {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!(
                "{} does not match the copy that was just uploaded",
                self.client.settings().place(&key)
            )),
            Err(failure) if failure.kind == Kind::Denied || failure.is_transient() => {
                log::debug!("the copy is stored but could not be checked: {}", failure.text);
                Ok(())
            }
            Err(failure) => Err(failure.text),
        }
    }
}

impl Target for Bucket {
    fn name(&self) -> &str {
        self.path.rsplit_once('/').map_or(&self.path, |(_, name)| name)
    }

    fn describe(&self) -> String {
        self.client.settings().place(&self.path)
    }

    fn find(&mut self, name: &str) -> Result<Found, String> {
        let key = self.key(name);
        let asked = self.asked("look at", &key);
        match self.client.send(&Call::new(&asked, Method::Head, Some(&key))) {
            Ok(answer) => Ok(answer.length().map_or(Found::Unknown, Found::Bytes)),
            Err(failure) if failure.kind == Kind::Denied => Ok(Found::Unknown),
            Err(failure) if failure.kind == Kind::Missing => Ok(Found::Absent),
            Err(failure) => Err(failure.text),
        }
    }

    fn discard(&mut self, name: &str) -> Result<(), String> {
        let key = self.key(name);
        let object = Object { key: &key, headers: &[], condition: None, bytes: None };
        Upload { client: &self.client, object, asked: "" }.remove_leftovers();
        Ok(())
    }

    fn mark(&mut self, name: &str) -> Result<Option<String>, String> {
        let key = self.key(name);
        let asked = self.asked("look at", &key);
        match self.client.send(&Call::new(&asked, Method::Head, Some(&key))) {
            Ok(answer) => Ok(answer.header("etag").map(str::to_owned)),
            Err(failure) if failure.kind == Kind::Denied => Ok(None),
            Err(failure) => Err(failure.text),
        }
    }

    /// Uses a server-side copy, since S3 cannot rename. The caller then overwrites the original.
    fn set_aside(&mut self, name: &str, kept_as: &str) -> Result<(), String> {
        let (from, to) = (self.key(name), self.key(kept_as));
        let asked = self.asked("keep a copy of", &from);
        let source = self.client.settings().copy_source(&from);
        let headers = [("x-amz-copy-source", source.as_str())];
        let call = Call::new(&asked, Method::Put, Some(&to));
        let answer = self.client.send(&Call { headers: &headers, ..call });
        let answer = answer.map_err(|failure| failure.text)?;
        // The status is sent before the copy is made, so the body may still hold an error.
        let text = answer.text().map_err(|error| format!("{asked}: {error}"))?;
        if text.contains("<Error>") { Err(format!("{asked}: {text}")) } else { Ok(()) }
    }

    fn catalogue(&mut self) -> Result<Option<Vec<u8>>, String> {
        let key = format!("{}{CATALOGUE}", self.path);
        let asked = self.asked("read", &key);
        let read = || {
            let answer = self.client.send_once(&Call::new(&asked, Method::Get, Some(&key)))?;
            let expected = answer.length();
            let cut = |why: String| Failure {
                kind: Kind::Transient,
                code: String::new(),
                text: format!("{asked}: it was cut short{why}"),
            };
            let bytes =
                answer.bytes(CATALOGUE_BYTES_MAX).map_err(|error| cut(format!(": {error}")))?;
            if expected.is_some_and(|expected| expected != bytes.len() as u64) {
                return Err(cut(String::new()));
            }
            Ok(bytes)
        };
        match self.client.retry(read) {
            Ok(bytes) => {
                self.memory.note(Fact::ReadableCatalogue, "yes");
                self.hides_catalogue = false;
                Ok(Some(bytes))
            }
            Err(failure) if failure.kind == Kind::Missing && failure.code != "NoSuchBucket" => {
                Ok(None)
            }
            // It was readable before. Starting a new one would lose the list of copies.
            Err(failure) if self.memory.get(Fact::ReadableCatalogue).is_some() => Err(failure.text),
            // Without list permission, a missing object is also reported as denied.
            Err(failure) if failure.kind == Kind::Denied => {
                if !std::mem::replace(&mut self.hides_catalogue, true) {
                    log::warn!("{}: older copies are not known, and none is removed", failure.text);
                }
                Ok(None)
            }
            Err(failure) => Err(failure.text),
        }
    }

    fn hides_catalogue(&self) -> bool {
        self.hides_catalogue
    }

    fn save_catalogue(&mut self, catalogue: &[u8]) -> Result<(), String> {
        let key = format!("{}{CATALOGUE}", self.path);
        let asked = self.asked("store", &key);
        let headers = [("content-type", "application/json")];
        let call = Call::new(&asked, Method::Put, Some(&key));
        let sent = self.client.send(&Call { headers: &headers, body: catalogue, ..call });
        sent.map(drop).map_err(|failure| failure.text)
    }

    fn put(&mut self, copy: &Copy, source: &mut dyn Read) -> Result<(), String> {
        self.store(copy, source, None)
    }

    fn put_if(
        &mut self,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        let key = self.key(&copy.name);
        let asked = self.asked("look at", &key);
        let seen = match self.client.send(&Call::new(&asked, Method::Head, Some(&key))) {
            Ok(answer) => {
                answer.header("etag").map_or(Seen::Unknown, |tag| Seen::Marked(tag.to_owned()))
            }
            Err(failure) if failure.kind == Kind::Denied => Seen::Unknown,
            Err(failure) if failure.kind == Kind::Missing => Seen::Absent,
            Err(failure) => return Err(failure.text),
        };
        self.put_over(&seen, copy, source, may_replace)
    }

    /// Uses a conditional write, because the upload completes some time after `may_replace` runs.
    fn put_over(
        &mut self,
        seen: &Seen,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        let condition = match seen {
            Seen::Unknown => None,
            Seen::Absent => Some(("if-none-match", "*")),
            Seen::Marked(tag) => Some(("if-match", tag.as_str())),
        };
        self.store(copy, &mut Guarded { source, may_replace }, condition)
    }

    fn remove(&mut self, name: &str) -> Result<(), String> {
        remove(&self.client, &self.key(name))
    }
}

/// Removes an object. Succeeds if it is missing.
pub(super) fn remove(client: &Client, key: &str) -> Result<(), String> {
    let asked = format!("cannot remove {}", client.settings().place(key));
    match client.send(&Call::new(&asked, Method::Delete, Some(key))) {
        Err(failure) if failure.kind != Kind::Missing || failure.code == "NoSuchBucket" => {
            Err(failure.text)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}
