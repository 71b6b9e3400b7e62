//! The reasons for rejecting an uploaded or checked file, with their messages for the user.

use std::io;

use rusqlite::ErrorCode;

use super::archive::Archive;

/// Why an upload was rejected. All but the first three variants are defects of the file.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The upload was interrupted or the local disk failed. The file may be valid.
    #[error("cannot read the file: {0}")]
    Read(io::Error),
    /// There is not enough disk space for the file.
    #[error("not enough free space for the file: {needed} bytes must be free, but only {free} are")]
    NoSpace {
        /// Bytes that are free.
        free: u64,
        /// Bytes required.
        needed: u64,
    },
    /// The check was stopped by its caller.
    #[error("the check of the file was stopped")]
    Stopped,
    /// The compressed stream is truncated.
    #[error("the file is cut short: its {0} stream has no end")]
    PackShort(Pack),
    /// The compressed stream is corrupt, for the given reason.
    #[error("the file is damaged {0} data: {1}")]
    PackDamaged(Pack, String),
    /// The zstd stream declares a window that is too large for the memory budget.
    #[error(
        "the file needs more than 8 MiB of memory to decompress, as after zstd --long or --ultra: \
         decompress it with zstd -d, and use the result"
    )]
    ZstdWindow,
    /// The file has an unsupported archive or compression format.
    #[error("the file is {0}")]
    Archive(Archive),
    /// The text is invalid in its detected encoding.
    #[error("the file is not SQL text: {0}")]
    Text(String),
    /// Neither a database nor gzip nor SQL text.
    #[error(
        "the file is neither a SQLite database nor gzip nor SQL text: byte {at} is not UTF-8 text \
         (save a text as UTF-8; or is the file encrypted?)"
    )]
    Unknown {
        /// Offset of the first byte that is not valid text.
        at: u64,
    },
    /// The database header has an invalid field, which the message names.
    #[error("the file's header is damaged: {0}")]
    Header(String),
    /// A database that ends within its header.
    #[error("the file is cut short: a database's header has 100 bytes, it has {found}")]
    HeaderShort {
        /// The file's length.
        found: u64,
    },
    /// The file is shorter than its header specifies.
    #[error(
        "the file is cut short: its header promises {pages} pages of {page_bytes} bytes, it has \
         {found} bytes"
    )]
    Short {
        /// Page count according to the header.
        pages: u32,
        /// Page size in bytes.
        page_bytes: u32,
        /// The file's length.
        found: u64,
    },
    /// The header has no page count, and the file is not a whole number of pages.
    #[error(
        "the file is cut short: it has {found} bytes, not a number of whole pages of {page_bytes} \
         bytes"
    )]
    Ragged {
        /// Page size in bytes.
        page_bytes: u32,
        /// The file's length.
        found: u64,
    },
    /// The named virtual table gives access to the raw pages.
    #[error("table {0} uses sqlite_dbpage, with which SQL could corrupt the file: drop it first")]
    OfPages(String),
    /// The database is corrupt, as the message describes.
    #[error("the database is damaged: {0}")]
    Damaged(String),
}

/// The compression format of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Pack {
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
}

impl From<rusqlite::Error> for LoadError {
    /// Separates defects of the file from local failures.
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::OperationInterrupted) => Self::Stopped,
            Some(
                ErrorCode::SystemIoFailure
                | ErrorCode::CannotOpen
                | ErrorCode::DiskFull
                | ErrorCode::OutOfMemory
                | ErrorCode::PermissionDenied,
            ) => Self::Read(io::Error::other(error.to_string())),
            _ => Self::Damaged(error.to_string()),
        }
    }
}

impl From<io::Error> for LoadError {
    /// Extracts the `LoadError` wrapped in an upload's read error, if any.
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(Self::Read)
    }
}
