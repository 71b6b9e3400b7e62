//! Produces the backup of `--in FILE` from a copy of that file, in the forms that a server sends.
//!
//! A file has no lineage. Its backups instead form a *series*, whose random name takes the place of a
//! cluster's, so that only a backup of the same series replaces or prunes an older one. A new series
//! begins when the file may no longer descend from the last backup, like the empty database that an
//! application creates after a loss. `source_file` decides that.

use std::io::{self, Read};
use std::path::Path;

use serde_json::json;

use super::download::{self, ChunkSink, DownloadError, Downloaded};
use super::headers::{BackupHeaders, now};
use super::source::{BackupFileFormat, BackupSpec, no_such_table};
use super::source_file::SourceState;
use crate::client::command_line::values::name_of;
use crate::client::failure::Failure;
use crate::client::input::file_copy::FileCopy;
use crate::client::input::inspect;
use crate::client::temporary::private_dir;
use crate::client::terminal::{Terminal, warn};
use crate::common::encrypt::Recipients;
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

/// A consistent copy of an application's file, from which a backup in the requested form is made.
pub(super) struct LocalBackup<'a> {
    name: String,
    copy: FileCopy,
    spec: &'a BackupSpec,
    recipients: Option<&'a Recipients>,
}

impl<'a> LocalBackup<'a> {
    /// Copies the file at `path`, and checks that it has the requested tables.
    pub(super) fn take(
        path: &Path,
        spec: &'a BackupSpec,
        recipients: Option<&'a Recipients>,
        terminal: Terminal,
    ) -> Result<Self, Failure> {
        if recipients.is_some() {
            private_dir::enter()?;
        }
        let (name, copy) = (path.display().to_string(), FileCopy::take(path, terminal)?);
        for table in &spec.tables {
            let schema = compare::open(copy.pages.path())?;
            schema
                .find("table", table)
                .filter(|own| own.name == *table)
                .ok_or_else(|| no_such_table(table))?;
        }
        Ok(Self { name, copy, spec, recipients })
    }

    /// Warns if the backup with these `headers` does not continue the series of the `last` one.
    pub(super) fn warn_of_new_series(&self, headers: &BackupHeaders, last: &Path) {
        let is_other = |old: Sidecar| old.data_version().cluster != headers.version.cluster;
        if Sidecar::read(last).is_some_and(is_other) {
            warn(format_args!(
                "{} seems to have been replaced, emptied or rolled back since {}, so the earlier \
                 backups stay until you remove them. If its application does that regularly, add \
                 --assume-same",
                self.name,
                last.display()
            ));
        }
    }

    /// Describes the backup as a server would. `last` is the newest backup so far. With
    /// `assumes_same`, its series continues whatever has happened to the file.
    pub(super) fn headers(
        &self,
        last: Option<&Path>,
        assumes_same: bool,
    ) -> Result<BackupHeaders, Failure> {
        let last = last.and_then(Sidecar::read);
        let (pages, spec) = (&self.copy.pages, self.spec);
        let content = pages.content_sum().map_err(|error| self.failure(&error))?;
        let form = json!([name_of(&spec.format), spec.vacuum, spec.compress, spec.tables]);
        let form = crc32c::crc32c(form.to_string().as_bytes());
        let file = SourceState::read(&self.copy, self.recipients);
        let continued = last.filter(|last| {
            assumes_same && last.facts.source_file.is_some() || file.continues(last)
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

    /// Whether the backup has the pages of the file, so that a check of it covers the file too.
    pub(super) fn keeps_pages(&self) -> bool {
        !self.spec.vacuum && self.spec.format != BackupFileFormat::Sql
    }

    /// Passes the backup to `write`. With `checks_file`, a damaged file is refused first.
    pub(super) fn write(
        &self,
        checks_file: bool,
        terminal: Terminal,
        write: ChunkSink<'_>,
    ) -> Result<Downloaded, Failure> {
        if checks_file {
            let checked = load::examine_structure(self.copy.pages.path());
            checked.map_err(|error| inspect::load_failure(&self.name, error))?;
        }
        let mut source = self.open().map_err(|error| self.failure(&error))?;
        download::copy_stream(&mut source, (None, &[]), self.spec, terminal, write).map_err(
            |error| match error {
                DownloadError::Failed(failure) => failure,
                DownloadError::Truncated(_, reason) | DownloadError::DeltaMismatch(reason) => {
                    self.failure(&io::Error::other(reason))
                }
            },
        )
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let FileCopy { pages, record, .. } = &self.copy;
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

    /// Whether `path` is the database or one of its journals.
    pub(super) fn has_file(&self, path: &Path) -> bool {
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
