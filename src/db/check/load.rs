//! Checks of an uploaded file, before anything is proposed: a bad file changes nothing anywhere.
//!
//! What streams by is looked at in `upload`; here SQLite looks at the staged file, as a stranger:
//! read-only, with nothing of the file's own schema trusted or run.

use std::fmt::{self, Write as _};
use std::io;
use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::archive::Archive;
use super::soundness::{self, Depth};
use crate::db::copies::dump::Module;
use crate::db::run::authorizer;

/// Instructions between two questions whether to go on: some milliseconds.
const CHECK_INSTRUCTIONS: i32 = 100_000;

/// Why an uploaded file is not taken. All but the first two are the file's fault.
#[derive(Debug)]
pub enum LoadError {
    /// The upload broke off, or this node's disk failed: nothing is said about the file.
    Read(io::Error),
    /// The disk has no room for the file: free some and try again.
    NoSpace {
        /// Bytes that are free.
        free: u64,
        /// Bytes that must be.
        needed: u64,
    },
    /// The check was stopped by its caller.
    Stopped,
    /// A packed stream that ends too early.
    PackShort(Pack),
    /// A packed stream that is damaged; the reason in words.
    PackDamaged(Pack, String),
    /// What has the database in it, or has packed it in a way that is not read here.
    Archive(Archive),
    /// Text that is not in its own encoding.
    Text(String),
    /// Neither a database nor gzip nor SQL text.
    Unknown {
        /// Where the first byte is that no text has.
        at: u64,
    },
    /// A database's header that cannot be; the field in words.
    Header(String),
    /// A database that ends within its header.
    HeaderShort {
        /// The file's length.
        found: u64,
    },
    /// A database with fewer bytes than its header promises.
    Short {
        /// Pages promised.
        pages: u32,
        /// Bytes of each.
        page_bytes: u32,
        /// The file's length.
        found: u64,
    },
    /// A database of an old program that is not a number of whole pages.
    Ragged {
        /// Bytes of a page.
        page_bytes: u32,
        /// The file's length.
        found: u64,
    },
    /// It has a virtual table, of this name, that would show other rows on each node.
    OfPages(String),
    /// SQLite found the database damaged; its words.
    Damaged(String),
}

/// How an upload is packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pack {
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
}

impl fmt::Display for Pack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        })
    }
}

/// Looks at every page of a staged database, about a gigabyte a second from memory. `goes_on` is asked
/// every few milliseconds. What is no damage, and may surprise whoever uses the database, comes back as
/// sentences.
///
/// # Errors
/// [`LoadError::Damaged`], or [`LoadError::Stopped`] as soon as `goes_on` says no.
pub fn check(
    path: &Path,
    goes_on: impl FnMut() -> bool + Send + 'static,
) -> Result<Vec<String>, LoadError> {
    look(path, Depth::Pages, goes_on)
}

/// The same for a file that is to become a database here, and looks up each row in each index
/// besides, which takes some ten times as long. A row that an index lacks cannot be deleted: SQLite
/// calls the database damaged then.
///
/// # Errors
/// As for [`check`].
pub fn check_stranger(
    path: &Path,
    goes_on: impl FnMut() -> bool + Send + 'static,
) -> Result<Vec<String>, LoadError> {
    look(path, Depth::Indexes, goes_on)
}

fn look(
    path: &Path,
    depth: Depth,
    mut goes_on: impl FnMut() -> bool + Send + 'static,
) -> Result<Vec<String>, LoadError> {
    let mut connection = open_untrusted(path)?;
    connection.progress_handler(CHECK_INSTRUCTIONS, Some(move || !goes_on()))?;
    let warnings = soundness::check(&connection, depth)?;
    let foreign = find_table_of_pages(&connection)?;
    foreign.map_or(Ok(warnings), |table| Err(LoadError::OfPages(table)))
}

/// Checks that SQLite opens a database and understands its schema.
///
/// # Errors
/// [`LoadError::Damaged`].
pub fn check_opens(path: &Path) -> Result<(), LoadError> {
    let connection = open_untrusted(path)?;
    Ok(connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?)
}

/// Opens a file that nobody else uses and that may be hostile. `immutable` keeps SQLite from
/// making files beside it, and from asking for locks.
pub fn open_untrusted(path: &Path) -> Result<Connection, LoadError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(immutable_uri(path), flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, false)?;
    connection.execute_batch(
        "PRAGMA query_only=ON; PRAGMA mmap_size=0; PRAGMA cell_size_check=ON;
         PRAGMA ignore_check_constraints=ON;",
    )?;
    Ok(connection)
}

/// A virtual table that shows how pages lie in the file.
fn find_table_of_pages(connection: &Connection) -> rusqlite::Result<Option<String>> {
    let sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND rootpage = 0";
    let mut statement = connection.prepare(sql)?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let text: Option<String> = row.get(1)?;
        let module = text.as_deref().and_then(Module::parse);
        if module.is_some_and(|module| authorizer::shows_pages(&module.name)) {
            return row.get(0).map(Some);
        }
    }
    Ok(None)
}

fn immutable_uri(path: &Path) -> String {
    use std::os::unix::ffi::OsStrExt as _;
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'.' | b'-' | b'_' => {
                uri.push(char::from(*byte));
            }
            _ => write!(uri, "%{byte:02x}").expect("a String takes everything"),
        }
    }
    uri + "?immutable=1"
}

impl From<rusqlite::Error> for LoadError {
    /// Tells the file's fault from this machine's.
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(rusqlite::ErrorCode::OperationInterrupted) => Self::Stopped,
            Some(
                rusqlite::ErrorCode::SystemIoFailure
                | rusqlite::ErrorCode::CannotOpen
                | rusqlite::ErrorCode::OutOfMemory
                | rusqlite::ErrorCode::PermissionDenied,
            ) => Self::Read(io::Error::other(error.to_string())),
            _ => Self::Damaged(error.to_string()),
        }
    }
}

impl From<io::Error> for LoadError {
    /// Takes the error of reading an upload apart.
    fn from(error: io::Error) -> Self {
        match error.downcast::<Self>() {
            Ok(inner) => inner,
            Err(outer) => Self::Read(outer),
        }
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(error) => write!(f, "cannot read the file: {error}"),
            Self::NoSpace { free, needed } => {
                write!(f, "no room for the file: {needed} bytes must be free, {free} are")
            }
            Self::Stopped => f.write_str("the check of the file was stopped"),
            Self::PackShort(pack) => {
                write!(f, "the file is cut short: its {pack} stream has no end")
            }
            Self::PackDamaged(pack, how) => write!(f, "the file is damaged {pack}: {how}"),
            Self::Archive(archive) => write!(f, "the file is {archive}"),
            Self::Text(how) => write!(f, "the file is no SQL text: {how}"),
            Self::Unknown { at } => write!(
                f,
                "the file is neither a SQLite database nor gzip nor SQL text: byte {at} is not \
                 UTF-8 text (save a text as UTF-8; or is the file encrypted?)"
            ),
            Self::Header(how) => write!(f, "the file's header is damaged: {how}"),
            Self::HeaderShort { found } => write!(
                f,
                "the file is cut short: a database's header has 100 bytes, it has {found}"
            ),
            Self::Short { pages, page_bytes, found } => write!(
                f,
                "the file is cut short: its header promises {pages} pages of {page_bytes} bytes, \
                 it has {found} bytes"
            ),
            Self::Ragged { page_bytes, found } => write!(
                f,
                "the file is cut short: it has {found} bytes, not a number of whole pages of \
                 {page_bytes} bytes"
            ),
            Self::OfPages(table) => write!(
                f,
                "table {table} shows how pages lie in the file, which differs from node to node: \
                 drop it first"
            ),
            Self::Damaged(how) => write!(f, "the database is damaged: {how}"),
        }
    }
}

impl std::error::Error for LoadError {}
