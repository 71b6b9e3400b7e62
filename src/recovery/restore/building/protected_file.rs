//! Collects what a target records about one state of a protected file, apart from its pages.
//!
//! The full backup has a complete record, and each replayed entry updates it (see
//! `engine::export::stored_record`). Release 0.8.0 stored no records, but its backups and entries
//! still show that they are a protected file's, and its backups show the journal mode.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::common::disk::durable;
use crate::common::encrypt::Identities;
use crate::common::os::fs::File;
use crate::engine::export::start::Start;
use crate::engine::export::stored_record::{FilePlace, HeaderFields, StoredRecord};
use crate::engine::files::header::{
    HEADER_BYTES, JOURNAL_BYTES_AT, ROLLBACK_BYTES, SQLITE_VERSION_AT, WAL_BYTES,
};
use crate::recovery::restore::format::source_settings::SourceSettings;
use crate::replication::command::Command;
use crate::replication::command::sender::find_file_record;
use crate::replication::storage::checked_file::CheckedFile;

/// The start of the only request in an entry of `protect`.
pub(crate) const CHANGE_COMMENT: &str = "-- changed: ";

/// A state of a protected file.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestoredFile {
    /// `None` if it was not recorded, or no longer fits the pages.
    header: Option<HeaderFields>,
    is_wal: bool,
    pub(crate) place: Option<FilePlace>,
}

impl RestoredFile {
    /// The state in a full backup, given that it is a protected file's.
    pub(in crate::recovery::restore) fn in_backup(start: &Start, keys: &Identities) -> Self {
        let mut file = Self { is_wal: start.is_wal, ..Self::default() };
        file.update(start.file.as_ref(), keys);
        file
    }

    /// A database of which only the journal mode is known.
    pub(crate) fn in_mode(is_wal: bool) -> Self {
        Self { is_wal, ..Self::default() }
    }

    /// Updates `file` for the encoded log entry `body`.
    pub(super) fn follow(file: &mut Option<Self>, body: &[u8]) {
        let Some(request) = Command::first_request(body) else { return };
        let record = find_file_record(request).and_then(StoredRecord::parse);
        if file.is_some() || record.is_some() || is_only_comment(request) {
            file.get_or_insert_default().update(record.as_ref(), &Identities::default());
        }
    }

    fn update(&mut self, record: Option<&StoredRecord>, keys: &Identities) {
        self.header = record.map(|record| record.header);
        self.is_wal = self.header.map_or(self.is_wal, HeaderFields::is_wal);
        self.place = record.and_then(|record| record.place(keys)).or(self.place.take());
    }

    /// Records that SQLite has written to the restored pages, so that only the journal mode holds.
    pub(super) fn forget_header(&mut self) {
        self.header = None;
    }

    pub(crate) fn has_header(&self) -> bool {
        self.header.is_some()
    }

    /// Writes the version of the application's SQLite into the restored pages, for their check.
    pub(super) fn write_sqlite_version(&self, file: &CheckedFile) -> io::Result<()> {
        let (Some(fields), mut header) = (self.header, [0; HEADER_BYTES]) else { return Ok(()) };
        fields.write_to(&mut header);
        file.write_at(&header[SQLITE_VERSION_AT..], SQLITE_VERSION_AT as u64)
    }

    /// Gives the restored database at `path` its original header. Its application may keep a
    /// checksum of page 1, and may have chosen WAL mode only once, because the header records it.
    pub(crate) fn write_header(&self, path: &Path) -> io::Result<()> {
        let (file, mut header) =
            (File::options().read(true).write(true).open(path)?, [0; HEADER_BYTES]);
        file.read_exact_at(&mut header, 0)?;
        self.restore_header(&mut header);
        file.write_all_at(&header, 0)?;
        durable::sync(&file, path)
    }

    /// Changes `header` as [`Self::write_header`] changes that of the file.
    pub(super) fn restore_header(&self, header: &mut [u8; HEADER_BYTES]) {
        let mode = if self.is_wal { WAL_BYTES } else { ROLLBACK_BYTES };
        header[JOURNAL_BYTES_AT..][..mode.len()].copy_from_slice(&mode);
        if let Some(fields) = self.header {
            fields.write_to(header);
        }
    }
}

/// Whether the request is the comment of `protect`. In a cluster, a comment changes no page.
fn is_only_comment(request: &[u8]) -> bool {
    request.get(2..).is_some_and(|text| text.starts_with(CHANGE_COMMENT.as_bytes()))
        && serde_json::from_slice(request).is_ok_and(|[text]: [String; 1]| !text.contains('\n'))
}

impl SourceSettings {
    /// Adds that the data is that of a protected file, if it is.
    pub(crate) fn with_source(self, file: Option<&RestoredFile>) -> Self {
        file.map_or(self, |_| self.for_protected_file())
    }
}
