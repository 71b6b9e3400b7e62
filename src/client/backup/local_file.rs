//! Produces the backup of `--in FILE` from a copy of that file, in the forms that a server sends.
//!
//! A file has no lineage. Its backups instead form a *series*, whose random name takes the place of a
//! cluster's, so that only a backup of the same series replaces or prunes an older one. A new series
//! begins when the file may no longer descend from the last backup, like the empty database that an
//! application creates after a loss. `source_file` decides that.

use std::io::{self, Read};
use std::path::Path;

use serde_json::json;

use super::destination::{FileDestination, PartFile};
use super::download::{self, ChunkSink, DownloadError, Downloaded};
use super::fetch::{BackupHeaders, BackupRequest, no_such_table, now};
use super::retention::BackupDir;
use super::source::BackupFileFormat;
use super::source_file::SourceState;
use crate::client::command_line::values::name_of;
use crate::client::failure::Failure;
use crate::client::input::file_copy::FileCopy;
use crate::client::input::inspect;
use crate::client::temporary::private_dir;
use crate::client::terminal::{Terminal, warn};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::check::load;
use crate::engine::compare;
use crate::engine::export::dump::{self, Selection};
use crate::engine::export::snapshot::Snapshot;
use crate::engine::export::{compress, copy};
use crate::engine::files::header::{JOURNAL_BYTES_AT, ROLLBACK_BYTES};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::restore::format::sidecar::Sidecar;
use crate::recovery::restore::{RestoredFile, SourceSettings};

pub(super) struct LocalBackup {
    name: String,
    copy: FileCopy,
}

impl BackupRequest<'_> {
    pub(super) fn copy_input(&self, path: &Path) -> Result<LocalBackup, Failure> {
        if self.recipients.is_some() {
            private_dir::enter()?;
        }
        let (name, copy) = (path.display().to_string(), FileCopy::take(path, self.terminal)?);
        for table in &self.spec.tables {
            let schema = compare::open(copy.pages.path())?;
            schema
                .find("table", table)
                .filter(|own| own.name == *table)
                .ok_or_else(|| no_such_table(table))?;
        }
        Ok(LocalBackup { name, copy })
    }

    /// Writes the backup into `part`, unless the one with `known_etag` is still current.
    pub(super) fn store_local(
        &self,
        local: &LocalBackup,
        part: &mut PartFile,
        destination: &FileDestination,
        known_etag: Option<&str>,
    ) -> Result<Option<(BackupHeaders, Downloaded)>, Failure> {
        let last = BackupDir::read(destination)?.newest_path();
        let headers = self.local_headers(local, last.as_deref().and_then(Sidecar::read))?;
        if known_etag == headers.etag.as_deref() {
            return Ok(None);
        }
        let target = destination.target(headers.taken_at);
        if local.has_file(&target) {
            let text = "the backup would replace a file of its database: give -o another name";
            return Err(Failure::usage(text));
        }
        part.check_target(&target, self.spec)?;
        let copy = |write: ChunkSink<'_>| self.write_local(local, (self.terminal, true), write);
        let written = self.fill(part, 0, destination, copy)?;
        let is_other = |old: Sidecar| old.data_version().cluster != headers.version.cluster;
        if let Some(last) = last.filter(|last| Sidecar::read(last).is_some_and(is_other)) {
            warn(format_args!(
                "{} seems to have been replaced, emptied or rolled back since {}, so the earlier \
                 backups stay until you remove them. If its application does that regularly, add \
                 --assume-same",
                local.name,
                last.display()
            ));
        }
        Ok(Some((headers, written)))
    }

    /// `last` describes the newest backup so far.
    fn local_headers(
        &self,
        local: &LocalBackup,
        last: Option<Sidecar>,
    ) -> Result<BackupHeaders, Failure> {
        let (pages, spec) = (&local.copy.pages, self.spec);
        let content = pages.content_sum().map_err(|error| local.failure(&error))?;
        let form = json!([name_of(&spec.format), spec.vacuum, spec.compress, spec.tables]);
        let form = crc32c::crc32c(form.to_string().as_bytes());
        let file = SourceState::read(&local.copy, self.recipients);
        let continued = last.filter(|last| {
            self.options.assume_same && last.facts.source_file.is_some() || file.continues(last)
        });
        let series = continued.map_or_else(
            || format!("{:016x}", os::random_u64()),
            |last| last.data_version().cluster,
        );
        let etag =
            format!("\"{}-sum{content:016x}{form:08x}\"", DataVersion::tag_for_series(&series));
        Ok(BackupHeaders {
            index: None,
            term: None,
            version: DataVersion::from_etag(&etag, &Lineage::default()),
            etag: Some(etag),
            node: None,
            taken_at: now(),
            settings: SourceSettings::default().with_source(Some(&RestoredFile::default())),
            source_file: Some(file.to_record()),
        })
    }

    /// Passes the backup to `write`. `is_verified_later` means that the caller checks the result.
    pub(super) fn write_local(
        &self,
        local: &LocalBackup,
        (terminal, is_verified_later): (Terminal, bool),
        write: ChunkSink<'_>,
    ) -> Result<Downloaded, Failure> {
        let has_same_pages = !self.spec.vacuum && self.spec.format != BackupFileFormat::Sql;
        if !(self.options.no_verify || is_verified_later && has_same_pages) {
            let checked = load::examine_structure(local.copy.pages.path());
            checked.map_err(|error| inspect::load_failure(&local.name, error))?;
        }
        let mut source = self.open_local(&local.copy).map_err(|error| local.failure(&error))?;
        download::copy_stream(&mut source, (None, &[]), self.spec, terminal, write).map_err(
            |error| match error {
                DownloadError::Failed(failure) => failure,
                DownloadError::Truncated(_, reason) | DownloadError::DeltaMismatch(reason) => {
                    local.failure(&io::Error::other(reason))
                }
            },
        )
    }

    fn open_local(
        &self,
        FileCopy { pages, record, .. }: &FileCopy,
    ) -> io::Result<Box<dyn Read + Send>> {
        let plain: Box<dyn Read + Send> = if self.spec.format == BackupFileFormat::Sql {
            let tables = self.spec.tables.clone();
            let selection =
                if tables.is_empty() { Selection::All } else { Selection::Tables(tables) };
            Box::new(dump::dump(Snapshot::open_immutable(pages.path(), 0)?, selection)?)
        } else if self.spec.vacuum {
            let vacuumed = pages.path().with_file_name("vacuumed");
            copy::vacuum_into(pages.path(), &vacuumed, || true)?;
            Box::new(File::open(vacuumed)?)
        } else {
            let mut header = record.header_bytes().expect("a capture records a whole header");
            if self.spec.format == BackupFileFormat::Delete {
                header[JOURNAL_BYTES_AT..][..ROLLBACK_BYTES.len()].copy_from_slice(&ROLLBACK_BYTES);
            }
            Box::new(pages.with_header(header)?)
        };
        Ok(if self.spec.compress { Box::new(compress::compress(plain)?) } else { plain })
    }
}

impl LocalBackup {
    /// Whether `path` is the database or one of its journals.
    fn has_file(&self, path: &Path) -> bool {
        let in_real_dir = os::parent_dir(path)
            .canonicalize()
            .map(|dir| dir.join(path.file_name().unwrap_or_default()));
        let real = path.canonicalize().or(in_real_dir).unwrap_or_default();
        let ending = real.to_string_lossy().strip_prefix(&self.copy.record.path).map(str::to_owned);
        ending.is_some_and(|ending| ["", "-wal", "-shm", "-journal"].contains(&&*ending))
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::local(format!("cannot back up {}", self.name), error)
    }
}
