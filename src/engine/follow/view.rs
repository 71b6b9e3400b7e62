//! The committed state, at one instant, of a database that another program writes.
//!
//! A view holds no lock, so the pages in the database file may be overwritten while they are read.
//! The file's *stamp* (its identity, length and timestamps) reveals that afterwards. Timestamps are
//! coarse, so an equal stamp proves that nothing was written only if the stamp had *settled*: if
//! the clock had already moved on, so that any later write would change it.
//!
//! The locks of other programs are only tested. They show whether the file has uncommitted pages
//! (SQLite: lockingv3.html). A missing lock proves nothing, because a program loses its locks
//! whenever it closes any descriptor of the file.

use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use super::error::FollowError;
use super::page_set::PageSet;
use super::wal_view::{NewFrames, WalView};
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{self, File, Metadata};
use crate::engine::files::checksum::read_up_to;
use crate::engine::files::header::{
    DatabaseHeader, HEADER_BYTES, JOURNAL_BYTES_AT, SQLITE_VERSION_AT, WAL_BYTES, word,
};
use crate::engine::files::wal;
use crate::engine::files::wal_index::{IndexState, SharedHeader};
use crate::engine::run::random::mix;
use crate::engine::state_pages::StatePages;
use crate::engine::write::changes::{PAGE_COUNT, without_counters};

/// The bytes of the database file on which SQLite takes its locks (os.h, `PENDING_BYTE`).
pub(super) const PENDING_LOCK: i32 = 1 << 30;
const RESERVED_LOCK: i32 = PENDING_LOCK + 1;
pub(super) const SHARED_LOCK: Range<i32> = PENDING_LOCK + 2..PENDING_LOCK + 512;

/// Header offsets (SQLite: fileformat2.html, section 1.3).
pub(super) const CHANGE_COUNTER_AT: usize = 24;
pub(super) const FREE_PAGES_AT: usize = 36;
const LAST_ROOT_AT: usize = 52;

/// A timestamp that is a multiple of this is assumed to be from a file system such as FAT, whose
/// timestamps can be as coarse as `COARSE_NANOSECONDS`.
const ROUND_NANOSECONDS: i128 = 10_000_000;
const COARSE_NANOSECONDS: i128 = 2_000_000_000;

/// Identifies a file across restarts. The number of a deleted inode is soon used again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileIdentity {
    inode: u64,
    /// In microseconds since 1970, or 0 if the file system does not record it.
    created: u64,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct FileStamp {
    device: u64,
    identity: FileIdentity,
    bytes: u64,
    /// The times of the last change of the content and of the inode, in nanoseconds.
    times: [i128; 2],
}

#[derive(Clone)]
pub(crate) struct FileView {
    /// The path without symbolic links, next to which SQLite keeps the journal and the WAL.
    pub(super) path: PathBuf,
    /// `None` after [`Self::close`].
    file: Option<Arc<File>>,
    pub(super) stamp: FileStamp,
    pub(super) is_settled: bool,
    /// Whether a program in WAL mode has locked the file exclusively, and so may use no index.
    is_exclusive: bool,
    /// The header in the database file. The WAL may have a later one.
    header: [u8; HEADER_BYTES],
    /// The header of the WAL index, if a program has it open.
    pub(super) index: Option<SharedHeader>,
    pub(super) wal: Option<WalView>,
    pub(crate) page_bytes: u32,
    pub(crate) pages: u32,
    /// A time at which this was the current state, in milliseconds since 1970.
    pub(crate) time: i64,
}

impl FileIdentity {
    /// Returns `None` if a later file could have the same identity.
    pub(crate) fn fingerprint(self) -> Option<u64> {
        (self.created != 0).then(|| self.checksum())
    }

    pub(super) fn checksum(self) -> u64 {
        mix(mix(self.inode) ^ self.created)
    }
}

impl FileStamp {
    fn new(metadata: &Metadata) -> Self {
        let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let created = created.and_then(|time| time.as_micros().try_into().ok()).unwrap_or(0);
        let time = |seconds, part| i128::from(seconds) * 1_000_000_000 + i128::from(part);
        Self {
            device: metadata.dev(),
            identity: FileIdentity { inode: metadata.ino(), created },
            bytes: metadata.len(),
            times: [
                time(metadata.mtime(), metadata.mtime_nsec()),
                time(metadata.ctime(), metadata.ctime_nsec()),
            ],
        }
    }

    /// A time far in the future has settled too, because the clock was set back since.
    fn is_settled(&self) -> bool {
        let now = os::file_clock_nanoseconds();
        self.times.iter().all(|time| {
            let resolution = if time % ROUND_NANOSECONDS == 0 { COARSE_NANOSECONDS } else { 0 };
            now > time + resolution || now < time - COARSE_NANOSECONDS
        })
    }
}

impl FileView {
    /// Takes a view of the database at `path`. Also returns the frames that its WAL has gained
    /// since `earlier`, or all frames if the WAL was restarted.
    pub(super) fn take(
        path: &Path,
        earlier: Option<&Self>,
    ) -> Result<(Self, NewFrames), FollowError> {
        let path = durable::optional(path, fs::canonicalize(path))?.ok_or(FollowError::Missing)?;
        // Opening a FIFO would otherwise block.
        let opened = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path);
        let file = durable::optional(&path, opened)?.ok_or(FollowError::Missing)?;
        // The order matters. A write that began before the stamp had settled is either complete, or
        // its transaction still holds the lock or has left a hot journal.
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.nlink() > 1 {
            return Err(FollowError::HardLinks);
        }
        if is_mount_point(&path) {
            return Err(FollowError::MountPoint);
        }
        let stamp = FileStamp::new(&metadata);
        let is_settled = stamp.is_settled();
        let mut header = [0; HEADER_BYTES];
        let count = read_up_to(&file, 0, &mut header)?;
        let is_exclusive = check_committed(&file, &path, &header)?;
        if count == 0 {
            return Err(FollowError::Empty);
        }
        let parsed = DatabaseHeader::parse(&header).map_err(FollowError::NotDatabase)?;
        let index = shared_header(&path)?;
        let earlier = earlier.and_then(|earlier| earlier.wal.as_ref());
        let (wal, added) = WalView::read(&wal::path_of(&path), index, earlier)?.unzip();
        let page_bytes = parsed.page_bytes;
        let in_file = parsed.pages.or((stamp.bytes / u64::from(page_bytes)).try_into().ok());
        let pages = wal.as_ref().map_or(in_file.unwrap_or(u32::MAX), |wal| wal.pages);
        let (file, time) = (Some(Arc::new(file)), os::unix_milliseconds());
        let view = Self {
            path,
            file,
            stamp,
            is_settled,
            is_exclusive,
            header,
            index,
            wal,
            page_bytes,
            pages,
            time,
        };
        view.check_consistent(&parsed).map(|()| (view, added.unwrap_or_default()))
    }

    pub(super) fn close(&mut self) {
        self.file = None;
        self.wal.iter_mut().for_each(|wal| wal.file = None);
    }

    /// Lets a closed view read through a `later` one of the same file. That one's WAL may be another
    /// file, whose frames then count as overwritten.
    pub(super) fn reopen(&mut self, later: &Self) -> &Self {
        if self.file.is_none() {
            self.file.clone_from(&later.file);
            if let Some((wal, later)) = self.wal.as_mut().zip(later.wal.as_ref()) {
                wal.file.clone_from(&later.file);
            }
        }
        self
    }

    fn file(&self) -> io::Result<&File> {
        self.file.as_deref().ok_or_else(|| io::Error::other("the view is closed"))
    }

    /// Whether a program has the file open in WAL mode, or is reading it.
    fn is_in_use(&self) -> bool {
        self.file.as_ref().is_some_and(|file| os::is_locked(file, SHARED_LOCK.start))
    }

    /// Fails if the parts of the view do not belong to the same instant, or to the same database.
    fn check_consistent(&self, header: &DatabaseHeader) -> Result<(), FollowError> {
        match &self.wal {
            Some(wal) if wal.header.page_bytes != self.page_bytes => Err(FollowError::ForeignWal),
            Some(_) => Ok(()),
            // The size of the database comes from the header, which must still be the current one.
            None if !self.has_same_stamp()? => Err(FollowError::Changing),
            None => header.check_length(self.stamp.bytes).map_err(FollowError::NotDatabase),
        }
    }

    /// Whether the database file still has the stamp and the header of this view.
    pub(super) fn has_same_stamp(&self) -> io::Result<bool> {
        let mut header = [0; HEADER_BYTES];
        read_up_to(self.file()?, 0, &mut header)?;
        Ok(header == self.header && FileStamp::new(&self.file()?.metadata()?) == self.stamp)
    }

    pub(super) fn is_same_file(&self, other: &Self) -> bool {
        (self.stamp.device, self.stamp.identity, self.page_bytes)
            == (other.stamp.device, other.stamp.identity, other.page_bytes)
    }

    pub(super) fn continues_wal_of(&self, earlier: &Self) -> bool {
        let both = earlier.wal.as_ref().zip(self.wal.as_ref());
        both.is_some_and(|(old, new)| old.header == new.header && old.frames <= new.frames)
    }

    /// Whether a program still uses the WAL of the `replaced` file, next to this other one.
    pub(super) fn has_wal_of_replaced(&self, replaced: &Self) -> bool {
        let is_shared = |wal: &WalView| match &wal.file {
            Some(file) => !file.is_gone_from(&wal::path_of(&self.path)) && replaced.is_in_use(),
            // The locks of a closed file that has lost its name cannot be tested.
            None => self.continues_wal_of(replaced),
        };
        self.identity() != replaced.identity()
            && self.index.is_some()
            && replaced.wal.as_ref().is_some_and(is_shared)
    }

    pub(crate) fn identity(&self) -> FileIdentity {
        self.stamp.identity
    }

    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes)
    }

    /// Whether a program has the database open in WAL mode, but not the index that is next to it.
    /// That is also true for a moment while a connection opens or closes.
    pub(super) fn has_hidden_wal(&self) -> bool {
        is_wal(&self.header) && self.index.is_none() && !self.is_exclusive && self.is_in_use()
    }

    /// The number that each commit increases, if the database has a rollback journal.
    pub(crate) fn change_counter(&self) -> Option<u32> {
        (!is_wal(&self.header) && self.wal.is_none() && self.index.is_none())
            .then(|| word(&self.header, CHANGE_COUNTER_AT))
    }

    /// The version of the SQLite that has last written the header. A failed read gives 0.
    pub(super) fn sqlite_version(&self) -> u32 {
        let mut page = vec![0; self.page_bytes as usize];
        let read = self.read_pages(1, &mut page, &mut PageSet::default());
        read.map_or(0, |()| word(&page, SQLITE_VERSION_AT))
    }

    pub(crate) fn has_pointer_maps(&self) -> bool {
        word(&self.header, LAST_ROOT_AT) != 0
    }

    /// Reads a big-endian number in the header, without validation.
    pub(super) fn header_word(&self, at: usize) -> io::Result<u32> {
        let mut page = vec![0; self.page_bytes as usize];
        self.read(1, &mut page).map(|()| word(&page, at))
    }

    pub(super) fn free_pages(&self) -> io::Result<u32> {
        self.header_word(FREE_PAGES_AT)
    }

    /// Fills `into` with the pages from `first` on, as they are stored. Those from the database file
    /// are added to `from_file`, because the caller must validate them.
    pub(super) fn read_pages(
        &self,
        first: u32,
        into: &mut [u8],
        from_file: &mut PageSet,
    ) -> io::Result<()> {
        let page_bytes = self.page_bytes as usize;
        // Try the WAL first: once a frame has been overwritten, the database file has its page.
        let mut pages = Vec::new();
        for (page, bytes) in (first..).zip(into.chunks_mut(page_bytes)) {
            let is_read = self.wal.as_ref().map_or(Ok(false), |wal| wal.read_page(page, bytes))?;
            pages.extend((!is_read).then_some(page));
        }
        for run in pages.chunk_by(|page, next| page + 1 == *next) {
            let bytes =
                &mut into[(run[0] - first) as usize * page_bytes..][..run.len() * page_bytes];
            let count = read_up_to(self.file()?, u64::from(run[0] - 1) * page_bytes as u64, bytes)?;
            bytes[count..].fill(0);
        }
        from_file.extend(pages);
        Ok(())
    }

    /// Reads a page with a single call, for a hint. It may be torn, or a later version. `frame` must
    /// have the size of a frame of the WAL.
    pub(super) fn glimpse<'f>(&self, page: u32, frame: &'f mut [u8]) -> io::Result<&'f [u8]> {
        let is_read = self.wal.as_ref().map_or(Ok(false), |wal| wal.glimpse_page(page, frame))?;
        let bytes = &mut frame[wal::FRAME_HEADER_BYTES..];
        if !(1..=self.pages).contains(&page) {
            bytes.fill(0);
        } else if !is_read {
            let count =
                read_up_to(self.file()?, u64::from(page - 1) * u64::from(self.page_bytes), bytes)?;
            bytes[count..].fill(0);
        }
        if page == 1 && self.pages > 0 {
            normalise(bytes, self.pages);
        }
        Ok(bytes)
    }
}

/// These reads are not validated, so they may return later versions of the pages.
impl StatePages for FileView {
    fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    fn pages(&self) -> u32 {
        self.pages
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        if !(1..=self.pages).contains(&number) {
            into.fill(0);
            return Ok(());
        }
        self.read_pages(number, into, &mut PageSet::default())?;
        if number == 1 {
            normalise(into, self.pages);
        }
        Ok(())
    }
}

/// Gives page 1 the form that it has in log entries.
pub(super) fn normalise(first_page: &mut [u8], pages: u32) {
    without_counters(1, first_page);
    first_page[JOURNAL_BYTES_AT..][..WAL_BYTES.len()].copy_from_slice(&WAL_BYTES);
    first_page[PAGE_COUNT].copy_from_slice(&pages.to_be_bytes());
}

/// Whether the file alone is mounted here, as into a container. Linux reports that since 5.8.
fn is_mount_point(path: &Path) -> bool {
    statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|file| file.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn is_wal(header: &[u8; HEADER_BYTES]) -> bool {
    header[JOURNAL_BYTES_AT..].starts_with(&WAL_BYTES)
}

/// Fails if the database file may have pages of a transaction that is not committed. Returns whether
/// it is locked exclusively, which is harmless in WAL mode, where only checkpoints write to it.
fn check_committed(
    file: &File,
    path: &Path,
    header: &[u8; HEADER_BYTES],
) -> Result<bool, FollowError> {
    let is_exclusive = os::is_write_locked(file, SHARED_LOCK.start)?;
    if is_exclusive && !(is_wal(header) && fs::is_present(&wal::path_of(path))) {
        return Err(FollowError::Locked);
    }
    let path = wal::with_suffix(path, "-journal");
    let mut first = [0];
    if let Some(journal) = durable::optional(&path, File::open(&path))? {
        read_up_to(&journal, 0, &mut first)?;
    }
    // A transaction that has only reserved the database has not written to it yet.
    if first != [0] && (is_exclusive || !os::is_write_locked(file, RESERVED_LOCK)?) {
        return Err(FollowError::HotJournal);
    }
    Ok(is_exclusive)
}

/// Returns the header of the WAL index, if a program has the index open.
fn shared_header(path: &Path) -> Result<Option<SharedHeader>, FollowError> {
    match IndexState::read(path)? {
        IndexState::Unused => Ok(None),
        IndexState::Changing => Err(FollowError::Changing),
        IndexState::Shared(header) => Ok(Some(header)),
    }
}
