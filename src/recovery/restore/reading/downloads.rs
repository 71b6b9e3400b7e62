//! Caches the files that one command downloads from backup targets, so that no file is fetched
//! twice. A restore reads the same log files first to find an entry and then to replay them.
//!
//! The bytes are stored exactly as the target has them, encrypted or not, in one unlinked temporary
//! file. Concurrent downloads interleave in that file, so each is recorded as a list of ranges.
//! Running out of space ends the caching, but never fails the command.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::recent_entries::RecentEntries;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::streams;
use crate::recovery::backends::{BackendError, BackendKind, BoxedReader, StorageBackend, versions};
use crate::recovery::restore::format::log_file;
use crate::replication::storage::Entry;

/// The cache uses at most the free space divided by this number. The rest is left for the
/// databases.
const SHARE_OF_DISK: u64 = 8;

/// Number of concurrent requests while reading ahead. A month of log has thousands of small files,
/// so sequential round trips would take far longer than the transfer.
const REQUESTS_AT_ONCE: usize = 8;

/// The cached downloads from one target. Clones share the cache. The default caches nothing.
#[derive(Clone, Default)]
pub(crate) struct Downloads {
    cache: Option<Arc<DownloadCache>>,
    recent: Option<Arc<RecentEntries>>,
    /// A prefix for the keys, which separates targets whose files have the same names.
    target: String,
    /// Whether a long catalogue is folded when it is read; see `catalogue::folding`.
    pub(super) folds: bool,
}

struct DownloadCache {
    file: File,
    /// The offset in `file` at which the next bytes are appended.
    bytes: AtomicU64,
    bytes_max: u64,
    is_full: AtomicBool,
    /// For each complete download, the ranges of `file` that hold its bytes.
    parts: Mutex<BTreeMap<String, Vec<Range<u64>>>>,
}

impl Downloads {
    /// Creates a cache on the disk of `dir`. If that directory is not writable, nothing is cached.
    pub(crate) fn new(dir: &Path) -> Self {
        Self { cache: DownloadCache::create(dir).ok().map(Arc::new), ..Self::default() }
    }

    /// Also keeps the last log files in memory. That is for a client, because a node's budget has
    /// no share for them.
    #[must_use]
    pub(crate) fn keeping_entries(self) -> Self {
        Self { recent: Some(Arc::default()), ..self }
    }

    /// Decodes the log file with this `content`. `packed` is the same content after decryption.
    pub(super) fn entries(&self, content: &[u8], packed: impl Read) -> Option<Vec<Entry>> {
        match &self.recent {
            Some(recent) => recent.get(content, || log_file::entries(packed)),
            None => log_file::entries(packed),
        }
    }

    /// Returns a view of the same cache with a separate namespace.
    pub(crate) fn scoped(&self, name: &str) -> Self {
        Self { target: format!("{}\n{name}", self.target), ..self.clone() }
    }

    /// Like [`StorageBackend::get`]. A file is cached once it has been read to its end.
    pub(super) fn get(
        &self,
        backend: &dyn StorageBackend,
        name: &str,
    ) -> Result<BoxedReader, BackendError> {
        self.open(backend, name, &|| backend.get(name))
    }

    /// Like [`StorageBackend::read`].
    pub(super) fn read(
        &self,
        backend: &dyn StorageBackend,
        name: &str,
    ) -> Result<Vec<u8>, BackendError> {
        Ok(self.read_compact(backend, name)?.to_vec())
    }

    /// Like [`StorageBackend::read_compact`].
    pub(super) fn read_compact(
        &self,
        backend: &dyn StorageBackend,
        name: &str,
    ) -> Result<CompactBytes, BackendError> {
        if self.cache.is_none() {
            return backend.read_compact(name);
        }
        let file =
            self.open(backend, name, &|| Ok(Box::new(backend.read_compact(name)?.reader(0))));
        Ok(CompactBytes::read(file?, u64::MAX)?)
    }

    fn open(
        &self,
        backend: &dyn StorageBackend,
        name: &str,
        fetch: &dyn Fn() -> Result<BoxedReader, BackendError>,
    ) -> Result<BoxedReader, BackendError> {
        let Some(cache) = self.cache.clone() else { return fetch() };
        // A list, such as the catalogue or an index, can change while a command runs, and only a
        // bucket can report its version. A version of `None` bypasses the cache.
        let version = match (backend.kind(), versions::list_name(backend, name)) {
            (BackendKind::Folder, _) | (BackendKind::Command, Some(_)) => None,
            (BackendKind::Bucket | BackendKind::Command, None) => Some(String::new()),
            (BackendKind::Bucket, Some(_)) if !backend.reports_versions() => None,
            (BackendKind::Bucket, Some(_)) => match backend.stat(name) {
                Err(error @ BackendError::Temporary(_)) => return Err(error),
                stat => stat.ok().and_then(|file| file.version),
            },
        };
        let Some(version) = version else { return fetch() };
        let key = self.key(name, &version);
        let parts = os::lock(&cache.parts).get(&key).cloned();
        Ok(match parts {
            Some(parts) => cache.reader(parts),
            None => cache.recorder(key, fetch()?),
        })
    }

    fn key(&self, name: &str, version: &str) -> String {
        format!("{}\n{name}\n{version}", self.target)
    }

    /// Fetches files from a bucket into the cache concurrently. Errors are ignored here, because
    /// the later read of that file reports them.
    pub(super) fn read_ahead(&self, backend: &Arc<dyn StorageBackend>, mut names: Vec<String>) {
        let (Some(cache), BackendKind::Bucket) = (&self.cache, backend.kind()) else { return };
        names.retain(|name| !os::lock(&cache.parts).contains_key(&self.key(name, "")));
        let count = names.len().min(REQUESTS_AT_ONCE);
        let names = Arc::new(Mutex::new(names.into_iter()));
        let (downloads, backend, cache) = (self.clone(), Arc::clone(backend), Arc::clone(cache));
        let work = move || -> Option<()> {
            while !cache.is_full.load(Ordering::Relaxed) {
                let name = os::lock(&names).next()?;
                io::copy(&mut downloads.get(&*backend, &name).ok()?, &mut io::sink()).ok()?;
            }
            None
        };
        let threads: Vec<_> =
            (0..count).flat_map(|_| os::spawn("download", work.clone())).collect();
        threads.into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl DownloadCache {
    fn create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(format!(".quorlite-{}.tmp", os::random_name()));
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(&path)?;
        let (bytes, is_full, parts) = Default::default();
        Ok(Self { file, bytes, bytes_max: os::free_bytes(dir)? / SHARE_OF_DISK, is_full, parts })
    }

    fn reader(self: Arc<Self>, mut parts: Vec<Range<u64>>) -> BoxedReader {
        parts.reverse();
        Box::new(streams::FnReader(move |buffer: &mut [u8]| {
            let Some(part) = parts.last_mut() else { return Ok(0) };
            let left = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
            let count = left.min(buffer.len());
            self.file.read_exact_at(&mut buffer[..count], part.start)?;
            part.start += count as u64;
            parts.pop_if(|part| part.start == part.end);
            Ok(count)
        }))
    }

    /// Returns a reader of `source` that also appends its bytes to the cache. The download is
    /// registered under `key` once it has been read to its end.
    fn recorder(self: Arc<Self>, key: String, mut source: BoxedReader) -> BoxedReader {
        let mut recorded = Some(Vec::new());
        Box::new(streams::FnReader(move |buffer: &mut [u8]| {
            // Take `recorded` first, so that an error discards it: after an error, the end of the
            // stream is not the end of the file.
            let parts = recorded.take();
            let count = source.read(buffer)?;
            match parts {
                Some(parts) if count > 0 => recorded = self.append(parts, &buffer[..count]),
                Some(parts) if !buffer.is_empty() => {
                    os::lock(&self.parts).insert(key.clone(), parts);
                }
                parts => recorded = parts,
            }
            Ok(count)
        }))
    }

    /// Appends bytes to a download and returns its new `parts`, or `None` if the cache is full.
    fn append(&self, mut parts: Vec<Range<u64>>, bytes: &[u8]) -> Option<Vec<Range<u64>>> {
        let start = self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let end = start + bytes.len() as u64;
        if end > self.bytes_max || self.file.write_all_at(bytes, start).is_err() {
            self.is_full.store(true, Ordering::Relaxed);
            // Release the space of a backup that does not fit. Nothing has been written after it.
            if let [only] = &parts[..]
                && only.end == start
                && end > self.bytes_max
            {
                self.file.set_len(only.start).ok();
            }
            return None;
        }
        let joined = parts.pop_if(|last| last.end == start).map_or(start, |last| last.start);
        parts.push(joined..end);
        Some(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_downloads_that_fit_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let cache =
            Arc::new(DownloadCache { bytes_max: 12, ..DownloadCache::create(dir.path()).unwrap() });
        let record =
            |key: &str, source: BoxedReader| Arc::clone(&cache).recorder(key.to_owned(), source);
        let text = |reader| io::read_to_string::<BoxedReader>(reader).unwrap();
        let mut first = record("first", Box::new(&b"abcd"[..]));
        first.read_exact(&mut [0; 2]).unwrap();
        let mut error = Some(io::Error::other("cut"));
        let cut = streams::FnReader(move |_| error.take().map_or(Ok(0), Err));
        let mut broken = record("broken", Box::new(b"xy".chain(cut)));
        assert!(io::read_to_string(&mut broken).is_err());
        assert_eq!([text(broken), text(first)], ["", "cd"]);
        assert_eq!(text(record("large", Box::new(b"1234".chain(&b"5678"[..])))), "12345678");

        let parts = os::lock(&cache.parts).clone();
        assert_eq!(parts.keys().collect::<Vec<_>>(), ["first"]);
        assert_eq!(cache.file.metadata().unwrap().len(), 6);
        assert_eq!(text(cache.reader(parts["first"].clone())), "abcd");
    }
}
