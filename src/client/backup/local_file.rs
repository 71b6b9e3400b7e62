//! Produces the backup of `--in FILE` from a copy of that file, in the forms that a server sends.
//!
//! A file has no lineage. Its identity takes the place of the cluster's name, and its change counter
//! that of the log index. An older backup is therefore replaced or pruned only by one of the same
//! file, and never by one of the empty database that an application creates after a loss.

use std::io::{self, Read};
use std::path::Path;

use serde_json::json;

use super::download::{self, ChunkSink, DownloadError, Downloaded};
use super::fetch::{BackupHeaders, BackupRequest, no_such_table, now};
use super::source::BackupFileFormat;
use crate::client::command_line::values::name_of;
use crate::client::failure::Failure;
use crate::client::input::file_copy::FileCopy;
use crate::client::input::inspect;
use crate::client::temporary::private_dir;
use crate::client::terminal::Terminal;
use crate::common::os::fs::File;
use crate::engine::check::load;
use crate::engine::compare;
use crate::engine::export::dump::{self, Selection};
use crate::engine::export::snapshot::Snapshot;
use crate::engine::export::{compress, copy};
use crate::engine::files::header::{JOURNAL_BYTES_AT, ROLLBACK_BYTES};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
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

    pub(super) fn local_headers(&self, local: &LocalBackup) -> Result<BackupHeaders, Failure> {
        let (FileCopy { pages, record, .. }, spec) = (&local.copy, self.spec);
        let content = pages.content_sum().map_err(|error| local.failure(&error))?;
        let form = json!([name_of(&spec.format), spec.vacuum, spec.compress, spec.tables]);
        let form = crc32c::crc32c(form.to_string().as_bytes());
        let tag = DataVersion::tag_for_file(record.identity, record.counter().unwrap_or(0));
        let etag = format!("\"{tag}-sum{content:016x}{form:08x}\"");
        Ok(BackupHeaders {
            index: None,
            term: None,
            version: DataVersion::from_etag(&etag, &Lineage::default()),
            etag: Some(etag),
            node: None,
            taken_at: now(),
            settings: SourceSettings::default().with_source(Some(&RestoredFile::default())),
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
    /// The path of the database, without symbolic links.
    pub(super) fn path(&self) -> &str {
        &self.copy.record.path
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::local(format!("cannot back up {}", self.name), error)
    }
}
