//! Recognises a local file as a scheduled backup, when the user names it instead of its target.
//!
//! Such a file has no sidecar. Its label says which cluster it is from, and whether that cluster
//! then required a login. If the file is still in the directory of its target, that directory has
//! the cluster's newest settings, and the record of a backup without a label.

use std::io::{Seek as _, SeekFrom};
use std::path::Path;

use serde_json::json;

use super::location::TargetLocation;
use crate::common::fields::Fields;
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendConfig, BackendPurpose, CATALOGUE, LOG, VERSIONS};
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::format::pin_name::PinName;
use crate::recovery::restore::format::{label, zstd_label};

/// A scheduled backup or a pin.
#[derive(Clone)]
pub(crate) struct ScheduledFile {
    /// Empty for a pin whose record is lost.
    pub(in crate::recovery::restore) record: BackupRecord,
    /// The target in whose directory the file is.
    pub(in crate::recovery::restore) location: Option<TargetLocation>,
}

impl ScheduledFile {
    /// This many bytes at the start of a gzip file include its label.
    pub(crate) const START_BYTES: u64 = super::lost_index::HEAD_BYTES;

    /// `stored` is the file that the user has named, and `plain` is its decrypted content, which
    /// begins with `start`. A stream has no paths.
    pub(crate) fn recognise(
        stored: Option<&Path>,
        plain: Option<&Path>,
        start: &[u8],
    ) -> Option<Self> {
        let label = if start.starts_with(&zstd_label::ZSTD_START) {
            plain.and_then(label_at_end)
        } else {
            label::read_label(start)
        };
        let stored = stored.and_then(|path| fs::canonicalize(path).ok());
        let target = stored.as_deref().and_then(target_of);
        let record = label.or_else(|| {
            let (location, name) = target.as_ref()?;
            record_at(location, name)
        })?;
        Some(Self { record, location: target.map(|(location, _)| location) })
    }
}

fn label_at_end(path: &Path) -> Option<BackupRecord> {
    let mut file = File::open(path).ok()?;
    let start = file.metadata().ok()?.len().saturating_sub(zstd_label::END_BYTES as u64);
    file.seek(SeekFrom::Start(start)).ok()?;
    zstd_label::read(file).ok()?
}

/// Returns the target in the directory of `file` that it may belong to, and the name of the file.
fn target_of(file: &Path) -> Option<(TargetLocation, &str)> {
    let (dir, name) = (file.parent()?, file.file_name()?.to_str()?);
    // A timestamp, a number or the name of a pin may precede the configured name.
    let endings = name.match_indices(['_', '.']).map(|(at, _)| &name[at + 1..]);
    let configured = std::iter::once(name).chain(endings).find(|configured| {
        let path = |suffix: &str| dir.join(format!("{configured}{suffix}"));
        let has_lists = [LOG, VERSIONS].into_iter().any(|suffix| fs::is_dir(&path(suffix)));
        !configured.is_empty() && (has_lists || fs::is_file(&path(CATALOGUE)))
    })?;
    let sub = Fields::new("in sub", json!({ "dir": dir.to_str()?, "name": configured })).ok()?;
    Some((TargetLocation::new(BackendConfig::new("file", sub)), name))
}

fn record_at(location: &TargetLocation, name: &str) -> Option<BackupRecord> {
    let stop = Stop::default();
    let backend = location.address.open(BackendPurpose::Archive, &stop).ok()?;
    if let Some(pin) = PinName::of_backup(name, &*backend) {
        let record = pin.read_record(&*backend).ok().flatten();
        return Some(record.map_or_default(|record| record.backup));
    }
    location.catalogue(&stop)?.files().into_iter().find(|record| record.name == name)
}
