//! What the name of an output file says about its compression and its encryption.

use std::ffi::OsStr;
use std::path::Path;

/// The extensions of compressed formats that Quorlite cannot write.
const OTHER_FORMATS: [&str; 7] = ["7z", "br", "bz2", "lz4", "tgz", "xz", "zip"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NamedCompression {
    Gzip,
    Zstd,
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileEnding {
    pub(super) compression: Option<NamedCompression>,
    pub(super) is_encrypted: bool,
}

impl FileEnding {
    /// Reads the last extension, and the one before `.age`, as in `app.db.gz.age`.
    pub(super) fn from_path(path: &Path) -> Self {
        let extension =
            |path: &Path| path.extension().and_then(OsStr::to_str).map(str::to_lowercase);
        let is_encrypted = extension(path).as_deref() == Some("age");
        let inner =
            if is_encrypted { extension(&path.with_extension("")) } else { extension(path) };
        let compression = match inner.as_deref() {
            Some("gz" | "gzip") => Some(NamedCompression::Gzip),
            Some("zst" | "zstd") => Some(NamedCompression::Zstd),
            other => OTHER_FORMATS
                .contains(&other.unwrap_or_default())
                .then_some(NamedCompression::Other),
        };
        Self { compression, is_encrypted }
    }
}
