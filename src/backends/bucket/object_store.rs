//! Implements a storage backend on the requests that an object store offers.
//!
//! A *key* is the full name of an object. A *name* is relative to the folder of the backups.

use std::collections::BTreeSet;
use std::io::Read;

use super::failure::{BucketError, BucketErrorKind};
use super::http_client::{BucketHttpClient, BucketResponse};
use super::transfer::{ResumeRange, download};
use crate::backends::backend::{
    BackendKind, BoxedReader, FileMetadata, FileRole, GuardedReader, PutRequest, StorageBackend,
};
use crate::backends::{BackendError, ListedFile, optional};

/// Ends a listing that a service never ends. Full pages hold ten million objects.
const PAGES_MAX: usize = 10_000;

/// Size limit for reading a catalogue, enough for 100,000 backups.
const WHOLE_BYTES_MAX: u64 = 64 << 20;

/// The protocol of an object store. `context` begins the messages of its failures.
pub(in crate::backends) trait ObjectStore:
    Clone + Send + Sync + 'static
{
    fn keys(&self) -> &ObjectKeys;

    fn http(&self) -> &BucketHttpClient;

    /// Makes the bucket ready for writes.
    fn prepare(&self) -> Result<(), BucketError> {
        Ok(())
    }

    fn stat_object(&self, key: &str) -> Result<FileMetadata, BucketError>;

    /// Requests an object or its rest, without retries.
    fn get_once(
        &self,
        key: &str,
        context: &str,
        rest: Option<ResumeRange<'_>>,
    ) -> Result<BucketResponse, BucketError>;

    /// Describes the object in such an answer.
    fn metadata(answer: &BucketResponse) -> FileMetadata;

    /// Lists keys that begin with `start`. Each page but the first has a token.
    fn page(
        &self,
        start: &str,
        context: &str,
        token: Option<&str>,
    ) -> Result<ListingPage, BucketError>;

    /// Stores a small JSON document.
    fn put_document(&self, key: &str, context: &str, body: &[u8]) -> Result<(), BucketError>;

    /// Uses a conditional write, because the upload completes some time after `from` has ended.
    fn upload(
        &self,
        key: &str,
        content: FileRole<'_>,
        from: &mut dyn Read,
    ) -> Result<(), BucketError>;

    /// Removes what interrupted uploads have left.
    fn abort_uploads(&self, _key: &str) {}

    /// Copies an object inside the bucket.
    fn duplicate(&self, from: &str, to: &str) -> Result<(), BucketError>;

    fn delete(&self, key: &str, context: &str) -> Result<BucketResponse, BucketError>;
}

#[derive(Clone, Debug)]
pub(in crate::backends) struct ObjectKeys {
    /// How messages name the bucket, such as `s3://bucket`.
    pub(in crate::backends) bucket: String,
    /// The configured key of the backup.
    pub(in crate::backends) path: String,
}

impl ObjectKeys {
    fn key(&self, name: &str) -> String {
        match self.path.rsplit_once('/') {
            Some((folder, _)) => format!("{folder}/{name}"),
            None => name.to_owned(),
        }
    }

    /// How messages name an object, such as `s3://bucket/key`.
    pub(in crate::backends) fn locate(&self, key: &str) -> String {
        format!("{}/{key}", self.bucket)
    }

    /// The key of a name, and the prefix of error messages about it.
    fn request(&self, what: &str, name: &str) -> (String, String) {
        (self.key(name), self.context(what, &self.key(name)))
    }

    /// The prefix of error messages, such as "cannot store s3://bucket/key".
    pub(in crate::backends) fn context(&self, what: &str, key: &str) -> String {
        format!("cannot {what} {}", self.locate(key))
    }
}

/// One response to a request for a listing.
pub(in crate::backends) struct ListingPage {
    /// The key of each object, and its time in RFC 3339.
    pub(in crate::backends) objects: Vec<(String, Option<String>)>,
    /// The token that asks for the next page.
    pub(in crate::backends) next: Option<String>,
}

impl<S: ObjectStore> StorageBackend for S {
    fn kind(&self) -> BackendKind {
        BackendKind::Bucket
    }

    fn name(&self) -> &str {
        self.keys().path.rsplit('/').next().unwrap_or_default()
    }

    fn locate(&self, name: &str) -> String {
        self.keys().locate(&self.keys().key(name))
    }

    fn check(&self) -> Result<(), BackendError> {
        Ok(self.prepare()?)
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError> {
        Ok(self.stat_object(&self.keys().key(name))?)
    }

    fn get(&self, name: &str) -> Result<BoxedReader, BackendError> {
        let (own, (key, context)) = (self.clone(), self.keys().request("read", name));
        Ok(download(context.clone(), S::metadata, move |rest| {
            own.http().retry(|| own.get_once(&key, &context, rest))
        })?)
    }

    /// A retry begins at the first byte.
    fn read(&self, name: &str) -> Result<Vec<u8>, BackendError> {
        let (key, context) = self.keys().request("read", name);
        let kind = if self.http().rereads {
            BucketErrorKind::Transient
        } else {
            BucketErrorKind::Permanent
        };
        let cut = |why: &str| BucketError::new(kind, format!("{context}: it was cut short{why}"));
        Ok(self.http().retry(|| {
            let answer = self.get_once(&key, &context, None)?;
            let expected = answer.length();
            let bytes =
                answer.bytes(WHOLE_BYTES_MAX).map_err(|error| cut(&format!(": {error}")))?;
            let is_whole = expected.is_none_or(|expected| expected == bytes.len() as u64);
            if is_whole { Ok(bytes) } else { Err(cut("")) }
        })?)
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let (start, context) = self.keys().request("list", prefix);
        let (mut files, mut tokens, mut token) = (Vec::new(), BTreeSet::new(), None);
        while tokens.len() < PAGES_MAX {
            let page = self.page(&start, &context, token.as_deref())?;
            files.extend(page.objects.into_iter().filter_map(|(key, time)| {
                let name = format!("{prefix}{}", key.strip_prefix(&start)?);
                // Some tools store an empty object under the name of a folder.
                let is_file = !key.ends_with('/') && !name[prefix.len()..].contains('/');
                let stored_at =
                    time.and_then(|it| it.parse().ok().map(jiff::Timestamp::as_millisecond));
                is_file.then_some(ListedFile { name, stored_at })
            }));
            let Some(next) = page.next.filter(|it| !it.is_empty()) else { return Ok(Some(files)) };
            if !tokens.insert(next.clone()) {
                break;
            }
            token = Some(next);
        }
        Err(BucketError::of(&context, "the service does not end the list; check the endpoint")
            .into())
    }

    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        let PutRequest { name, content, source, may_replace } = put;
        let (key, context) = self.keys().request("store", name);
        if !matches!(content, FileRole::Catalogue) {
            return Ok(self.upload(&key, content, &mut GuardedReader { source, may_replace })?);
        }
        let body = crate::util::streams::start(source, u64::MAX)?;
        may_replace()?;
        Ok(self.put_document(&key, &context, &body)?)
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), BackendError> {
        Ok(self.duplicate(&self.keys().key(name), &self.keys().key(kept_as))?)
    }

    fn discard(&self, name: &str) -> Result<(), BackendError> {
        self.abort_uploads(&self.keys().key(name));
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), BackendError> {
        let (key, context) = self.keys().request("remove", name);
        optional(self.delete(&key, &context).map_err(BackendError::from)).map(drop)
    }
}
