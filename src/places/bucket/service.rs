//! Implements a storage backend on the requests that an object store offers.
//!
//! A *key* is the full name of an object. A *name* is relative to the folder of the backups.

use std::collections::BTreeSet;
use std::io::Read;

use super::failure::{Failure, Kind};
use super::transfer::{Rest, download};
use super::wire::{Answer, Wire};
use crate::places::place::{Content, Guarded, Metadata, Place, PlaceKind, Put, Reader};
use crate::places::{Listed, PlaceError, optional};

/// Ends a listing that a service never ends. Full pages hold ten million objects.
const PAGES_MAX: usize = 10_000;

/// Size limit for reading a catalogue, enough for 100,000 backups.
const WHOLE_BYTES_MAX: u64 = 64 << 20;

/// The protocol of an object store. `context` begins the messages of its failures.
pub(in crate::places) trait Service: Clone + Send + Sync + 'static {
    fn keys(&self) -> &Keys;

    fn wire(&self) -> &Wire;

    /// Makes the bucket ready for writes.
    fn prepare(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn look_at(&self, key: &str) -> Result<Metadata, Failure>;

    /// Requests an object or its rest, without retries.
    fn get_once(&self, key: &str, asked: &str, rest: Option<Rest<'_>>) -> Result<Answer, Failure>;

    /// Describes the object in such an answer.
    fn metadata(answer: &Answer) -> Metadata;

    /// Lists keys that begin with `start`. Each page but the first has a token.
    fn page(&self, start: &str, asked: &str, token: Option<&str>) -> Result<Page, Failure>;

    /// Stores a small JSON document.
    fn put_document(&self, key: &str, asked: &str, body: &[u8]) -> Result<(), Failure>;

    /// Uses a conditional write, because the upload completes some time after `from` has ended.
    fn upload(&self, key: &str, content: Content<'_>, from: &mut dyn Read) -> Result<(), Failure>;

    /// Removes what interrupted uploads have left.
    fn abort_uploads(&self, _key: &str) {}

    /// Copies an object inside the bucket.
    fn duplicate(&self, from: &str, to: &str) -> Result<(), Failure>;

    fn delete(&self, key: &str, asked: &str) -> Result<Answer, Failure>;
}

#[derive(Clone, Debug)]
pub(in crate::places) struct Keys {
    /// How messages name the bucket, such as `s3://bucket`.
    pub(in crate::places) bucket: String,
    /// The configured key of the backup.
    pub(in crate::places) path: String,
}

impl Keys {
    fn key(&self, name: &str) -> String {
        match self.path.rsplit_once('/') {
            Some((folder, _)) => format!("{folder}/{name}"),
            None => name.to_owned(),
        }
    }

    /// How messages name an object, such as `s3://bucket/key`.
    pub(in crate::places) fn locate(&self, key: &str) -> String {
        format!("{}/{key}", self.bucket)
    }

    /// The key of a name, and the prefix of error messages about it.
    fn request(&self, what: &str, name: &str) -> (String, String) {
        (self.key(name), self.asked(what, &self.key(name)))
    }

    /// The prefix of error messages, such as "cannot store s3://bucket/key".
    pub(in crate::places) fn asked(&self, what: &str, key: &str) -> String {
        format!("cannot {what} {}", self.locate(key))
    }
}

/// One response to a request for a listing.
pub(in crate::places) struct Page {
    /// The key of each object, and its time in RFC 3339.
    pub(in crate::places) objects: Vec<(String, Option<String>)>,
    /// The token that asks for the next page.
    pub(in crate::places) next: Option<String>,
}

impl<S: Service> Place for S {
    fn kind(&self) -> PlaceKind {
        PlaceKind::Bucket
    }

    fn name(&self) -> &str {
        self.keys().path.rsplit('/').next().unwrap_or_default()
    }

    fn locate(&self, name: &str) -> String {
        self.keys().locate(&self.keys().key(name))
    }

    fn check(&self) -> Result<(), PlaceError> {
        Ok(self.prepare()?)
    }

    fn stat(&self, name: &str) -> Result<Metadata, PlaceError> {
        Ok(self.look_at(&self.keys().key(name))?)
    }

    fn get(&self, name: &str) -> Result<Reader, PlaceError> {
        let (own, (key, asked)) = (self.clone(), self.keys().request("read", name));
        Ok(download(asked.clone(), S::metadata, move |rest| {
            own.wire().retry(|| own.get_once(&key, &asked, rest))
        })?)
    }

    /// A retry begins at the first byte.
    fn read(&self, name: &str) -> Result<Vec<u8>, PlaceError> {
        let (key, asked) = self.keys().request("read", name);
        let kind = if self.wire().rereads { Kind::Transient } else { Kind::Final };
        let cut = |why: &str| Failure::new(kind, format!("{asked}: it was cut short{why}"));
        Ok(self.wire().retry(|| {
            let answer = self.get_once(&key, &asked, None)?;
            let expected = answer.length();
            let bytes =
                answer.bytes(WHOLE_BYTES_MAX).map_err(|error| cut(&format!(": {error}")))?;
            let is_whole = expected.is_none_or(|expected| expected == bytes.len() as u64);
            if is_whole { Ok(bytes) } else { Err(cut("")) }
        })?)
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<Listed>>, PlaceError> {
        let (start, asked) = self.keys().request("list", prefix);
        let (mut files, mut tokens, mut token) = (Vec::new(), BTreeSet::new(), None);
        while tokens.len() < PAGES_MAX {
            let page = self.page(&start, &asked, token.as_deref())?;
            files.extend(page.objects.into_iter().filter_map(|(key, time)| {
                let name = format!("{prefix}{}", key.strip_prefix(&start)?);
                // Some tools store an empty object under the name of a folder.
                let is_file = !key.ends_with('/') && !name[prefix.len()..].contains('/');
                let stored_at =
                    time.and_then(|it| it.parse().ok().map(jiff::Timestamp::as_millisecond));
                is_file.then_some(Listed { name, stored_at })
            }));
            let Some(next) = page.next.filter(|it| !it.is_empty()) else { return Ok(Some(files)) };
            if !tokens.insert(next.clone()) {
                break;
            }
            token = Some(next);
        }
        Err(Failure::of(&asked, "the service does not end the list; check the endpoint").into())
    }

    fn put(&self, put: Put<'_>) -> Result<(), PlaceError> {
        let Put { name, content, source, may_replace } = put;
        let (key, asked) = self.keys().request("store", name);
        if !matches!(content, Content::Catalogue) {
            return Ok(self.upload(&key, content, &mut Guarded { source, may_replace })?);
        }
        let body = crate::streams::start(source, u64::MAX)?;
        may_replace()?;
        Ok(self.put_document(&key, &asked, &body)?)
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), PlaceError> {
        Ok(self.duplicate(&self.keys().key(name), &self.keys().key(kept_as))?)
    }

    fn discard(&self, name: &str) -> Result<(), PlaceError> {
        self.abort_uploads(&self.keys().key(name));
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), PlaceError> {
        let (key, asked) = self.keys().request("remove", name);
        optional(self.delete(&key, &asked).map_err(PlaceError::from)).map(drop)
    }
}
