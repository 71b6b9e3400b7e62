//! Implements `ObjectStore` for S3, mapping each operation to S3 requests. An object's ETag serves
//! as its version, for conditional writes and resumed downloads.

use std::io::Read;

use quick_xml::escape::escape;
use rusty_s3::Method;

use super::client::{S3Client, S3Request};
use super::upload::{COPY_BYTES_MAX, S3Upload};
use crate::recovery::backends::backend::{BucketLifecycle, FileMetadata, FileRole, ListedFile};
use crate::recovery::backends::bucket::{
    BucketError, BucketErrorKind, BucketHttpClient, BucketResponse, ListingPage, ListingQuery,
    ObjectKeys, ObjectStore, ResumeRange, SampleObjects, listed_time,
};

/// rqlite's metadata header for the Raft index of a backup.
const INDEX_HEADER: &str = "x-amz-meta-x-rqlite-auto-backup-id";

/// Whether objects of this class must be retrieved before they can be read, which takes minutes to
/// hours. `GLACIER_IR` can be read immediately.
pub(crate) fn is_cold_class(class: &str) -> bool {
    matches!(class, "GLACIER" | "DEEP_ARCHIVE")
}

impl S3Client {
    /// Tests whether the object is in cold storage by requesting one byte. The class alone is not
    /// enough, because the user may have retrieved the object, and other services use Amazon's
    /// names for classes that are immediately readable.
    fn is_in_cold_storage(&self, key: &str) -> Result<bool, BucketError> {
        let context = self.keys().context("read", key);
        let call = S3Request::new(&context, Method::Get, Some(key));
        match self.send(&S3Request { headers: &[("range", "bytes=0-0")], ..call }) {
            Err(failure) if failure.is_transient() => Err(failure),
            result => Ok(result.is_err_and(|failure| failure.code == "InvalidObjectState")),
        }
    }
}

impl ObjectStore for S3Client {
    fn keys(&self) -> &ObjectKeys {
        &self.settings.keys
    }

    fn http(&self) -> &BucketHttpClient {
        &self.http
    }

    fn stat_object(&self, key: &str) -> Result<FileMetadata, BucketError> {
        let response = self.head(key)?;
        // The second header marks the archive tiers of the class INTELLIGENT_TIERING.
        let may_be_cold = response.header("x-amz-storage-class").is_some_and(is_cold_class)
            || response.header("x-amz-archive-status").is_some();
        let is_cold = may_be_cold && self.is_in_cold_storage(key)?;
        Ok(FileMetadata { is_cold, ..Self::metadata(&response) })
    }

    fn metadata(response: &BucketResponse) -> FileMetadata {
        let version = response.header("etag").map(str::to_owned);
        FileMetadata { bytes: response.length(), version, ..FileMetadata::default() }
    }

    fn duplicate(&self, from: &str, to: &str) -> Result<(), BucketError> {
        self.copy(from, to, COPY_BYTES_MAX)
    }

    fn abort_uploads(&self, key: &str) {
        S3Upload::new(self, key, "").remove_leftovers();
    }

    fn delete(&self, key: &str, context: &str) -> Result<BucketResponse, BucketError> {
        self.send(&S3Request::new(context, Method::Delete, Some(key)))
    }

    /// Uses DeleteObjects in quiet mode, whose response lists only the keys that were not deleted.
    fn delete_batch(&self, keys: &[String]) -> bool {
        // The service's XML parser may normalise white space, and so delete a different object.
        if keys.iter().any(|key| key.contains(char::is_control) || key.trim() != key) {
            return false;
        }
        let mut body = "<Delete><Quiet>true</Quiet>".to_owned();
        for key in keys {
            body.extend(["<Object><Key>", &*escape(key.as_str()), "</Key></Object>"]);
        }
        body.push_str("</Delete>");
        let call = S3Request::new("cannot remove a batch of files", Method::Post, None);
        self.request_xml_once(&S3Request {
            query: &[("delete", "")],
            body: body.as_bytes(),
            ..call
        })
        .inspect_err(|failure| log::debug!("{}", failure.text))
        .is_ok_and(|root| root.name() == "DeleteResult" && root.raw_value("Error").is_none())
    }

    fn get_once(
        &self,
        key: &str,
        context: &str,
        rest: Option<ResumeRange<'_>>,
    ) -> Result<BucketResponse, BucketError> {
        let call = S3Request::new(context, Method::Get, Some(key));
        let Some(ResumeRange { version, range }) = rest else { return self.send_once(&call) };
        self.send_once(&S3Request { headers: &[("if-match", version), ("range", range)], ..call })
    }

    /// Does not request an `encoding-type`, because some services confirm it and then do not encode
    /// the keys.
    fn page(&self, query: &ListingQuery<'_>, context: &str) -> Result<ListingPage, BucketError> {
        let count = query.count.map(|count| count.to_string());
        let query = [
            ("continuation-token", query.token),
            ("delimiter", Some("/")),
            ("list-type", Some("2")),
            ("max-keys", count.as_deref()),
            ("prefix", Some(query.prefix)),
            ("start-after", query.after),
        ];
        let query: Vec<_> =
            query.iter().filter_map(|&(name, value)| Some((name, value?))).collect();
        let root = self.request_xml(&S3Request {
            query: &query,
            ..S3Request::new(context, Method::Get, None)
        })?;
        let is_last = root.value("IsTruncated") != Some("true");
        let next =
            root.raw_value("NextContinuationToken").filter(|next| !is_last && !next.is_empty());
        if root.name() != "ListBucketResult" || !is_last && next.is_none() {
            let reason = "the answer is not one of ListObjectsV2; check the endpoint";
            return Err(BucketError::permanent(context, reason));
        }
        let objects = root.all("Contents").filter_map(|object| {
            Some(ListedFile {
                name: object.raw_value("Key")?.to_owned(),
                stored_at: object.value("LastModified").and_then(listed_time),
                bytes: object.value("Size").and_then(|size| size.parse().ok()),
                checksum: object.value("ETag").map(|tag| tag.trim_matches('"').to_owned()),
                may_be_cold: object.value("StorageClass").is_some_and(is_cold_class),
            })
        });
        let dirs = root.all("CommonPrefixes").filter_map(|dir| dir.raw_value("Prefix"));
        let objects = objects.chain(dirs.map(ListedFile::named));
        Ok(ListingPage { objects: objects.collect(), next: next.map(str::to_owned) })
    }

    fn rules(
        &self,
        objects: &SampleObjects,
        context: &str,
    ) -> Result<BucketLifecycle, BucketError> {
        super::lifecycle::read(self, objects, context)
    }

    fn put_document(&self, key: &str, context: &str, body: &[u8]) -> Result<(), BucketError> {
        let headers = &[("content-type", "application/json")];
        self.send(&S3Request { headers, body, ..S3Request::new(context, Method::Put, Some(key)) })
            .map(drop)
    }

    fn upload(
        &self,
        key: &str,
        content: FileRole<'_>,
        from: &mut dyn Read,
    ) -> Result<(), BucketError> {
        let context = self.keys().context("store", key);
        let mut upload =
            S3Upload { seen: content.expected_state(), ..S3Upload::new(self, key, &context) };
        let FileRole::Backup(copy, _) = content else { return upload.run(from).map(drop) };
        let index = copy.index.to_string();
        let mut headers = vec![
            ("content-type", "application/octet-stream"),
            ("x-amz-meta-quorlite-tag", copy.tag.as_str()),
            (INDEX_HEADER, index.as_str()),
        ];
        headers.extend(
            self.settings.storage_class.as_deref().map(|class| ("x-amz-storage-class", class)),
        );
        (upload.headers, upload.bytes, upload.rechecks) = (&headers, copy.bytes, true);
        let bytes = upload.run(from)?;
        // If the object cannot be inspected, as with create-only credentials, trust the successful
        // upload, because the service has verified its checksums.
        match upload.matches_stored_object(bytes) {
            Ok(true) => Ok(()),
            Ok(false) => Err(BucketError::local(format!(
                "{} does not match the backup that was just uploaded",
                self.settings.keys.locate(key)
            ))),
            Err(failure) if failure.kind == BucketErrorKind::Denied || failure.is_transient() => {
                log::debug!("the backup is stored but could not be checked: {}", failure.text);
                Ok(())
            }
            Err(failure) => Err(failure),
        }
    }
}
