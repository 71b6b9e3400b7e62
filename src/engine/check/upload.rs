//! Detects an upload's format, decompresses it, and rejects a bad header or length early.
//!
//! Memory use is bounded, because no allocation is sized by a number in the file. This module
//! writes and opens no files. The caller stages the bytes that it reads from `Upload` in a file,
//! and [`super::load::check`] then checks that file.

use std::io::{self, BufReader, Cursor, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use flate2::bufread::MultiGzDecoder;
use zstd::zstd_safe::get_error_name;
use zstd::zstd_safe::zstd_sys::ZSTD_ErrorCode;

use super::archive::{self, Archive};
use super::load::{LoadError, Pack};
use crate::common::os::{self, SpaceSource};
use crate::common::text::{self, Malformed, Utf8};
use crate::common::util::streams;
use crate::engine::export::decompress::decompress;
use crate::engine::files::header::{DatabaseHeader, HEADER_BYTES, MAGIC_PREFIX};
use crate::engine::files::replace::{JOURNAL_BYTES_AT, WAL_BYTES};
use crate::engine::sql::decoder::{Decoder, ENCODING_ADVICE, TAIL_BYTES};
use crate::engine::sql::splitter::Splitter;

/// The gzip magic bytes (RFC 1952, section 2.3.1).
pub const GZIP: [u8; 2] = [0x1f, 0x8b];

/// The zstd magic bytes (RFC 8878, section 3.1.1).
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Base-2 logarithm of the largest zstd window accepted. Enough for level 19.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// Buffer size for compressed input.
const READ_BYTES: usize = 128 << 10;

/// Bytes of output between checks of free disk space.
const SPACE_CHECK_BYTES: u64 = 16 << 20;

/// How much of a text is split into statements to check its encoding. Splitting all of it would
/// take longer than receiving it. `sql::decoder` finds a later invalid byte when the text runs, and
/// the script is then rolled back.
const CHECKED_BYTES_MAX: u64 = 1 << 20;

/// The kind of an uploaded file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A SQLite database.
    Database,
    /// SQL text.
    Script,
    /// An empty file.
    Empty,
}

/// The free disk space that an upload must leave.
#[derive(Clone, Debug)]
pub struct Room {
    /// Any directory on the file system where the upload is staged.
    pub folder: PathBuf,
    /// Bytes that must stay free.
    pub reserve: u64,
    /// Where more space can be requested.
    pub source: SpaceSource,
}

impl Room {
    /// The space of a disk on which nothing can be freed.
    pub fn new(folder: PathBuf, reserve: u64) -> Self {
        Self { folder, reserve, source: SpaceSource::default() }
    }
}

/// A reader that yields an upload's decompressed bytes.
///
/// It sets a database's header to WAL mode, so the staged file can be installed unchanged. Read
/// errors wrap a [`LoadError`]: see [`LoadError::from`].
#[derive(derive_more::Debug)]
#[debug("Upload({kind:?}, {bytes_read} bytes)")]
pub struct Upload<'a> {
    source: Box<dyn Read + 'a>,
    /// The source's error, kept separately to distinguish it from a decoder error.
    source_error: Arc<Mutex<Option<io::Error>>>,
    pack: Option<Pack>,
    kind: Kind,
    header: Option<DatabaseHeader>,
    is_wal: bool,
    /// The bytes that were read to detect the format. They are returned before the rest of
    /// `source`.
    head: Cursor<Vec<u8>>,
    bytes_read: u64,
    space: Room,
    /// The value of `bytes_read` at which the free disk space is checked next.
    space_check_at: u64,
    text: TextValidator,
}

impl<'a> Upload<'a> {
    /// Reads the start of `source`, detects its format, and validates a database's header.
    pub fn new(source: impl Read + 'a, space: Room) -> Result<Self, LoadError> {
        Self::open(source, space, |packed| {
            Box::new(MultiGzDecoder::new(BufReader::with_capacity(READ_BYTES, packed)))
        })
    }

    /// Like [`Self::new`], but decompresses our own gzip on several threads. That reads far ahead,
    /// so it is not for a sender who waits to learn whether the header is accepted.
    pub(crate) fn from_stored(source: impl Read + 'a, space: Room) -> Result<Self, LoadError> {
        Self::open(source, space, |packed| Box::new(decompress(packed)))
    }

    fn open(
        mut source: impl Read + 'a,
        space: Room,
        gunzip: fn(Box<dyn Read + 'a>) -> Box<dyn Read + 'a>,
    ) -> Result<Self, LoadError> {
        let source_error = Arc::new(Mutex::new(None));
        let saved_error = Arc::clone(&source_error);
        let mut source = streams::from_fn(move |buffer| {
            source
                .read(buffer)
                .map_err(|error| streams::save_error(error, &mut os::lock(&saved_error)))
        });
        let magic = streams::read_prefix(&mut source, ZSTD.len() as u64)
            .map_err(|error| LoadError::Read(os::lock(&source_error).take().unwrap_or(error)))?;
        let pack = detect_compression(&magic);
        let source = Cursor::new(magic).chain(source);
        let source: Box<dyn Read + 'a> = match pack {
            Some(Pack::Gzip) => gunzip(Box::new(source)),
            Some(Pack::Zstd) => {
                let source = BufReader::with_capacity(READ_BYTES, source);
                let mut decoder =
                    zstd::stream::read::Decoder::with_buffer(source).map_err(LoadError::Read)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(LoadError::Read)?;
                Box::new(decoder)
            }
            None => Box::new(source),
        };
        let mut upload = Self {
            source,
            source_error,
            pack,
            kind: Kind::Script,
            header: None,
            is_wal: false,
            head: Cursor::new(Vec::new()),
            bytes_read: 0,
            space,
            space_check_at: 0,
            text: TextValidator::default(),
        };
        let head = streams::read_prefix(&mut upload.source, archive::HEAD_BYTES as u64);
        let head = head.map_err(|error| upload.classify_error(error))?;
        upload.recognise(head)?;
        Ok(upload)
    }

    /// The kind of file detected.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether the upload was a database in WAL mode.
    pub fn is_wal(&self) -> bool {
        self.is_wal
    }

    /// Whether the upload was compressed.
    pub fn is_packed(&self) -> bool {
        self.pack.is_some()
    }

    /// Determines the kind of file from its first bytes. Also sets a database's header to WAL mode,
    /// and makes `source` convert UTF-16 text to UTF-8.
    fn recognise(&mut self, mut head: Vec<u8>) -> Result<(), LoadError> {
        if head.is_empty() {
            self.kind = Kind::Empty;
        } else if head.len() > MAGIC_PREFIX.len() && head.starts_with(MAGIC_PREFIX) {
            let Some(bytes) = head.first_chunk_mut::<HEADER_BYTES>() else {
                return Err(LoadError::HeaderShort { found: head.len() as u64 });
            };
            self.kind = Kind::Database;
            self.header = Some(DatabaseHeader::parse(bytes)?);
            let at = JOURNAL_BYTES_AT;
            self.is_wal = bytes[at..].starts_with(&WAL_BYTES);
            bytes[at..at + WAL_BYTES.len()].copy_from_slice(&WAL_BYTES);
        } else if let Some(archive) = Archive::detect(&head) {
            return Err(LoadError::Archive(archive));
        } else if text::is_utf16(&head) {
            let rest = std::mem::replace(&mut self.source, Box::new(io::empty()));
            let whole = Cursor::new(std::mem::take(&mut head)).chain(rest);
            self.source = Box::new(Utf8::new(whole));
        }
        self.head = Cursor::new(head);
        Ok(())
    }

    /// Fails unless the disk has space for the reserve and for the rest of a database. If space is
    /// short, this first shrinks the WAL and the Raft log.
    fn check_disk_space(&mut self) -> Result<(), LoadError> {
        let needed = self.header.and_then(|header| header.bytes()).unwrap_or(0);
        let needed = needed.saturating_sub(self.bytes_read).saturating_add(self.space.reserve);
        let free = self.space.source.reclaim(&self.space.folder, needed, os::SpaceNeed::Optional);
        let free = free.map_err(LoadError::Read)?;
        if free < needed {
            return Err(LoadError::NoSpace { free, needed });
        }
        self.space_check_at = self.bytes_read + SPACE_CHECK_BYTES;
        Ok(())
    }

    fn read_checked(&mut self, buffer: &mut [u8]) -> Result<usize, LoadError> {
        if self.bytes_read >= self.space_check_at {
            self.check_disk_space()?;
        }
        // Bytes after the last page are preallocated space. Read and discard them.
        let declared = self.header.and_then(|header| header.bytes()).unwrap_or(u64::MAX);
        let wanted = declared - self.bytes_read;
        if wanted == 0 {
            let rest = self.head.by_ref().chain(&mut self.source);
            io::copy(&mut { rest }, &mut io::sink()).map_err(|error| self.classify_error(error))?;
            return Ok(0);
        }
        let length = buffer.len().min(usize::try_from(wanted).unwrap_or(usize::MAX));
        let buffer = &mut buffer[..length];
        let mut count = self.head.read(buffer).map_err(LoadError::Read)?;
        if count == 0 {
            count = self.source.read(buffer).map_err(|error| self.classify_error(error))?;
        }
        self.bytes_read += count as u64;
        match (self.kind, self.header) {
            (Kind::Database, Some(header)) if count == 0 => header.check_length(self.bytes_read)?,
            (Kind::Database, _) => {}
            _ if count == 0 => self.text.finish()?,
            _ => self.text.feed(&buffer[..count])?,
        }
        Ok(count)
    }

    /// Distinguishes a failed transfer from a corrupt file.
    fn classify_error(&self, error: io::Error) -> LoadError {
        let saved_error = os::lock(&self.source_error).take();
        if let Some(malformed) = error.get_ref().and_then(|inner| inner.downcast_ref::<Malformed>())
        {
            return LoadError::Text(malformed.to_string());
        }
        match (saved_error, self.pack) {
            (Some(source), _) => LoadError::Read(source),
            (None, None) => LoadError::Read(error),
            (None, Some(pack)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                LoadError::PackShort(pack)
            }
            (None, Some(Pack::Zstd)) if is_window_too_large(&error) => LoadError::ZstdWindow,
            (None, Some(pack)) => LoadError::PackDamaged(pack, error.to_string()),
        }
    }
}

impl Read for Upload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        self.read_checked(buffer).map_err(|error| match error {
            LoadError::Read(error) => error,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        })
    }
}

/// Checks incrementally that a stream is SQL text, so that any other file is refused before it is
/// stored. It has no NUL, and its start is UTF-8 except where `sql::decoder` may accept other bytes:
/// in comments and in a dump.
#[derive(Default)]
struct TextValidator {
    splitter: Splitter,
    decoder: Decoder,
    /// The last bytes that the splitter has seen.
    tail: Vec<u8>,
    /// The bytes of an incomplete character, at most 3.
    partial: Vec<u8>,
    /// The number of bytes found valid so far.
    checked: u64,
}

impl TextValidator {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        let partial = std::mem::take(&mut self.partial);
        let joined = (!partial.is_empty()).then(|| [&partial, bytes].concat());
        let bytes = joined.as_deref().unwrap_or(bytes);
        let nul = memchr::memchr(0, bytes);
        let mut rest = &bytes[..nul.unwrap_or(bytes.len())];
        while !self.accepts_any_byte()
            && let Err(error) = str::from_utf8(rest)
        {
            let (valid, invalid) = rest.split_at(error.valid_up_to());
            self.accept(valid);
            let Some(length) = error.error_len() else {
                (self.partial, rest) = (invalid.to_vec(), &[]);
                break;
            };
            self.check_invalid()?;
            self.accept(&invalid[..length]);
            rest = &invalid[length..];
        }
        self.accept(rest);
        if nul.is_some() { Err(LoadError::Unknown { at: self.checked }) } else { Ok(()) }
    }

    fn accepts_any_byte(&self) -> bool {
        self.decoder.is_in_dump() || self.checked > CHECKED_BYTES_MAX
    }

    /// Follows the statements for as long as the position of a byte matters.
    fn accept(&mut self, mut bytes: &[u8]) {
        self.checked += bytes.len() as u64;
        while !bytes.is_empty() && !self.accepts_any_byte() {
            let end = self.splitter.find_end(bytes);
            let (read, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
            self.tail.extend_from_slice(&read[read.len().saturating_sub(TAIL_BYTES)..]);
            self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
            if end.is_some() {
                self.decoder.follow(&self.tail);
            }
            bytes = rest;
        }
    }

    /// Fails unless the next byte may be invalid.
    fn check_invalid(&self) -> Result<(), LoadError> {
        let at = self.checked;
        if self.accepts_any_byte() || self.splitter.is_in_comment() {
            Ok(())
        } else if self.splitter.is_in_quotes() {
            Err(LoadError::Text(format!("byte {at} of the text is not UTF-8: {ENCODING_ADVICE}")))
        } else {
            Err(LoadError::Unknown { at })
        }
    }

    fn finish(&self) -> Result<(), LoadError> {
        if self.partial.is_empty() { Ok(()) } else { self.check_invalid() }
    }
}

/// Whether `start` begins a SQLite or compressed file rather than plain SQL.
pub fn may_be_file(start: &[u8]) -> bool {
    start.starts_with(MAGIC_PREFIX) || detect_compression(start).is_some()
}

/// The `zstd` crate reports only the name of an error, so compare it with the library's own name.
fn is_window_too_large(error: &io::Error) -> bool {
    let code = ZSTD_ErrorCode::ZSTD_error_frameParameter_windowTooLarge as usize;
    error.to_string() == get_error_name(code.wrapping_neg())
}

/// Fails if `start`, the first bytes of a file, declares a zstd window that a node would refuse.
pub(crate) fn check_zstd_window(start: &[u8]) -> Result<(), LoadError> {
    match Upload::new(start, Room::new(PathBuf::new(), 0)) {
        Err(LoadError::ZstdWindow) => Err(LoadError::ZstdWindow),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn detect_compression(start: &[u8]) -> Option<Pack> {
    if start.starts_with(&GZIP) {
        Some(Pack::Gzip)
    } else if start.starts_with(&ZSTD) {
        Some(Pack::Zstd)
    } else {
        None
    }
}

pub(crate) fn is_compressed(start: &[u8]) -> bool {
    detect_compression(start).is_some()
}

/// Returns an error if a length of `bytes` contradicts the database header in `start`.
pub fn judge_length(start: &[u8], bytes: u64) -> Option<LoadError> {
    let header = DatabaseHeader::parse(start.first_chunk::<HEADER_BYTES>()?).ok()?;
    header.check_length(bytes).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_validation_does_not_depend_on_chunking() {
        let text = "a\u{e9}\u{20ac}\u{1f600}z".as_bytes();
        for at in 0..text.len() {
            let mut check = TextValidator::default();
            check.feed(&text[..at]).unwrap();
            check.feed(&text[at..]).unwrap();
            check.finish().unwrap();
        }
        let mut broken = TextValidator::default();
        broken.feed(b"ok \xe2").unwrap();
        assert!(matches!(broken.finish(), Err(LoadError::Unknown { at: 3 })));
        assert!(matches!(broken.feed(b"x"), Err(LoadError::Unknown { at: 3 })));
        let mut with_nul = TextValidator::default();
        assert!(matches!(with_nul.feed(b"ab\0"), Err(LoadError::Unknown { at: 2 })));
    }

    #[test]
    fn only_the_start_must_be_utf8_but_a_nul_is_refused_anywhere() {
        let last = usize::try_from(CHECKED_BYTES_MAX).unwrap();
        for (at, byte, is_accepted) in
            [(last, 0xe2, false), (last + 1, 0xe2, true), (last + 1, 0, false)]
        {
            let text = [&vec![b' '; at][..], &[byte, b';']].concat();
            for size in [4096, at + 1, text.len()] {
                let mut check = TextValidator::default();
                let fed = text.chunks(size).try_for_each(|chunk| check.feed(chunk));
                assert_eq!(fed.and_then(|()| check.finish()).is_ok(), is_accepted, "{at} {size}");
            }
        }
    }

    #[test]
    fn only_comments_and_dumps_may_have_other_bytes() {
        for (text, is_accepted) in [
            (&b"-- J\xf6rg\nSELECT /* \xe2 */ 1; -- \xe2"[..], true),
            (b"SELECT 1;\nPRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nSELECT '\xe2';", true),
            (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nSELECT '\0';", false),
            (b"PRAGMA foreign_keys=OFF;\nSELECT '\xe2';", false),
            (b"-- a\n\xf6", false),
        ] {
            for size in 1..=text.len() {
                let mut check = TextValidator::default();
                let fed = text.chunks(size).try_for_each(|chunk| check.feed(chunk));
                assert_eq!(fed.and_then(|()| check.finish()).is_ok(), is_accepted, "{text:?}");
            }
        }
    }
}
