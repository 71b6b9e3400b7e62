//! Stores and removes the files of an archive. Code that only reads an archive never comes here.

use std::io::Read;
use std::sync::atomic::Ordering;

use super::format::file_fingerprint::{FileFingerprint, FingerprintingReader};
use super::format::index::ArchiveIndex;
use super::format::last_sign::LastSign;
use super::format::log_file::{self, EnvelopeContent, LogFileSummary};
use super::reading::store::{ALIVE, ArchiveError, ArchiveStore, TIMELINES, index_name, seal_index};
use crate::common::os;
use crate::common::util::streams;
use crate::recovery::backends::{FileRole, PutRequest, versions};

pub(crate) struct ArchiveEditor<'s>(&'s ArchiveStore);

impl ArchiveStore {
    pub(crate) fn edit(&self) -> ArchiveEditor<'_> {
        ArchiveEditor(self)
    }
}

impl ArchiveEditor<'_> {
    /// Records that the source runs, and that the target has all of its writes.
    pub(crate) fn put_sign_of_life(&self) -> Result<(), ArchiveError> {
        self.put_sign(LastSign { time: os::unix_milliseconds(), is_deletion: false })
    }

    /// Records that a protected file was found to be deleted at this time.
    pub(crate) fn put_deletion(&self, time: i64) -> Result<(), ArchiveError> {
        self.put_sign(LastSign { time, is_deletion: true })
    }

    fn put_sign(&self, sign: LastSign) -> Result<(), ArchiveError> {
        self.upload(&self.0.path(ALIVE), &mut sign.text().as_bytes())
    }

    /// Like [`Self::put_sign_of_life`], but returns whether it has succeeded. A failure raises no
    /// alarm, because no write is waiting for the target.
    pub(crate) fn offer_sign_of_life(&self) -> bool {
        let stored = self.put_sign_of_life();
        stored.inspect_err(|error| log::debug!("cannot store a sign of life: {error}")).is_ok()
    }

    /// Stores a log file, encrypted if there are recipients.
    pub(crate) fn put_entries(
        &self,
        name: &str,
        packed: &[u8],
        summary: &LogFileSummary,
    ) -> Result<FileFingerprint, ArchiveError> {
        let Some(recipients) = &self.0.keys.recipients else {
            return self.put(name, &EnvelopeContent::Unencrypted(packed));
        };
        let bytes = streams::read_prefix(recipients.encrypt(packed)?, u64::MAX)?;
        self.put(name, &EnvelopeContent::Encrypted(summary.clone(), &bytes))
    }

    /// Stores a detached body (the content of a large entry), encrypted if there are recipients.
    pub(crate) fn put_body(
        &self,
        path: &str,
        mut packed: impl Read,
    ) -> Result<FileFingerprint, ArchiveError> {
        let mut fingerprint = FileFingerprint::default();
        let mut upload = |body: &mut dyn Read| {
            self.upload(path, &mut FingerprintingReader(body, &mut fingerprint))
        };
        match &self.0.keys.recipients {
            Some(recipients) => upload(&mut recipients.encrypt(packed)?)?,
            None => upload(&mut packed)?,
        }
        // Ask for the ETag, because that of a multipart upload is not the MD5 of the file.
        Ok(FileFingerprint { tag: self.0.tag(path).unwrap_or_default(), ..fingerprint })
    }

    fn put(
        &self,
        name: &str,
        content: &EnvelopeContent<'_>,
    ) -> Result<FileFingerprint, ArchiveError> {
        let bytes = log_file::seal(name, content);
        self.upload(&self.0.path(name), &mut bytes.as_slice())?;
        Ok(FileFingerprint::from_bytes(&bytes))
    }

    /// Stores an index, and adds its timeline to the list if necessary. With `has_new_backup`, the
    /// list is also stored again at an append-only target, because otherwise a lifecycle rule that
    /// deletes old files would delete it.
    pub(crate) fn put_index(
        &self,
        index: &ArchiveIndex,
        has_new_backup: bool,
    ) -> Result<(), ArchiveError> {
        self.upload(&self.0.path(&index_name(&index.timeline)), &mut seal_index(index).reader(0))?;
        // Checked every time, because another cluster may have replaced the list.
        let mut timelines = self.0.timelines()?;
        if !timelines.contains(&index.timeline) {
            timelines.push(index.timeline.clone());
        } else if !(has_new_backup && self.0.is_append_only) {
            return Ok(());
        }
        self.upload(&self.0.path(TIMELINES), &mut (timelines.join("\n") + "\n").as_bytes())
    }

    /// Removes a timeline from the file `timelines`. Readers that can list the target's files still
    /// find its index.
    pub(crate) fn unlist(&self, timeline: &str) -> Result<(), ArchiveError> {
        let mut timelines = self.0.timelines()?;
        timelines.retain(|other| other != timeline);
        self.upload(&self.0.path(TIMELINES), &mut (timelines.join("\n") + "\n").as_bytes())?;
        Ok(())
    }

    /// Removes a file that is rewritten in place, such as an index, together with all of its
    /// versions.
    pub(crate) fn remove_list(&self, name: &str) -> Result<(), ArchiveError> {
        let mut paths = vec![self.0.path(name)];
        paths.extend(versions::paths_of(self.0.backend(), name)?);
        self.remove_all(&paths)
    }

    pub(super) fn upload(&self, path: &str, source: &mut dyn Read) -> Result<(), ArchiveError> {
        let put =
            PutRequest { name: path, content: FileRole::Log, source, may_replace: &mut || Ok(()) };
        Ok(self.0.storage.put(put)?)
    }

    /// Removes a file. If `removes` is false, because another program does the deleting, the
    /// removal is only counted.
    pub(crate) fn remove(&self, path: &str) -> Result<(), ArchiveError> {
        self.remove_all(&[path.to_owned()])
    }

    /// Like [`Self::remove`], in batches if the target supports them.
    pub(crate) fn remove_all(&self, paths: &[String]) -> Result<(), ArchiveError> {
        if self.0.removes {
            self.0.storage.remove_all(paths)?;
        }
        self.0.removals.fetch_add(paths.len(), Ordering::Relaxed);
        Ok(())
    }
}
