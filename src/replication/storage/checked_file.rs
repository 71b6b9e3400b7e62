//! A temporary file that keeps a checksum for each block, and verifies it on every read.
//!
//! Data such as a staged backup or SQLite's temporary tables passes through temporary files. If a
//! failing disk altered such a file unnoticed, the damage would end up in a backup or in the
//! database. With a `CheckedFile`, the read fails instead.
//!
//! The checksums are computed from the bytes being written and are stored outside the file, so a
//! lost or misplaced write is detected too. The first checksums are kept in memory. The rest go
//! into a second checked file, which bounds the memory use.

use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{
    Arc, LazyLock, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak,
};

use super::space_claim;
use crate::common::disk::durable;
use crate::common::disk::pacing::WriteBehind;
use crate::common::os;
use crate::common::os::fs::{self, File};

/// The usual size of a database page and of a file system block.
const BLOCK_BYTES: usize = 4096;
/// `BLOCK_BYTES` as a `u64`, for file offsets.
const BLOCK_LENGTH: u64 = BLOCK_BYTES as u64;

/// How many checksums are kept in memory. They occupy 128 KiB and cover 128 MiB. Unit tests use a
/// small number so that they exercise the second file.
const SUMS_IN_MEMORY: usize = if cfg!(test) { 8 } else { 32 << 10 };
const SUM_LENGTH: u64 = size_of::<u32>() as u64;

/// `verify` reads the file in chunks of this size, to reduce the number of system calls.
const CHUNK_BYTES: usize = 64 * BLOCK_BYTES;

/// Each time a file grows by this many bytes, it checks that it leaves enough free space for writes
/// to the database.
const CHECK_SPACE_EVERY: u64 = 256 << 10;

/// The unit of `st_blocks` (stat(2)).
const SECTOR_LENGTH: u64 = 512;

/// A device and an inode.
type FileId = (u64, u64);

/// The registry of named files, in which `CheckedFile::find` looks them up.
static NAMED: Mutex<Vec<(FileId, Weak<RwLock<CheckedBlocks>>)>> = Mutex::new(Vec::new());

#[derive(Debug, thiserror::Error)]
#[error(
    "the disk has damaged a temporary file in {0}: try again, and replace a disk that repeats it"
)]
pub(crate) struct TemporaryDamage(pub(crate) PathBuf);

/// A handle to a checksummed temporary file. Clones share the file, and can read whole blocks at
/// the same time.
#[derive(Clone, Debug)]
pub(crate) struct CheckedFile(Arc<RwLock<CheckedBlocks>>);

/// Reads a [`CheckedFile`] from its start.
#[derive(Debug)]
pub(crate) struct CheckedReader {
    file: CheckedFile,
    at: u64,
}

#[derive(Debug)]
struct CheckedBlocks {
    file: File,
    dir: PathBuf,
    length: u64,
    sums: Vec<u32>,
    /// The checksums of the blocks beyond the first `SUMS_IN_MEMORY`.
    further_sums: Option<Box<Mutex<Self>>>,
    /// A cache of the last block that was partly read or written: its number and its contents.
    partial: Option<(u64, Vec<u8>)>,
    /// Paces the writeback, so that little data is waiting for a slow device. `None` for an unnamed
    /// file, which is often closed before its data reaches the device.
    behind: Option<WriteBehind>,
}

impl CheckedFile {
    /// Creates a file that disappears when it is closed.
    pub(crate) fn unnamed(dir: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(RwLock::new(CheckedBlocks::unnamed(dir)?))))
    }

    /// Creates a named file, which [`Self::find`] can look up as long as a handle exists. The
    /// caller must remove the file.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        Self::named(CheckedBlocks::create(path, true)?)
    }

    /// Like [`Self::create`], but truncates an existing file instead of failing.
    pub(crate) fn rewrite(path: &Path) -> io::Result<Self> {
        Self::named(CheckedBlocks::create(path, false)?)
    }

    /// Opens a file that SQLite has just written, and computes the checksums from its current
    /// contents.
    pub(crate) fn adopt(path: &Path) -> io::Result<Self> {
        let mut blocks = CheckedBlocks::new(File::open(path)?, path);
        blocks.length = blocks.file.metadata()?.len();
        for number in 0..blocks.length.div_ceil(BLOCK_LENGTH) {
            let (mut block, at) = ([0; BLOCK_BYTES], number * BLOCK_LENGTH);
            blocks.file.read_exact_at(&mut block[..blocks.bytes_from(at).min(BLOCK_BYTES)], at)?;
            blocks.set_sums(number, &block)?;
        }
        Ok(Self(Arc::new(RwLock::new(blocks))))
    }

    fn named(mut blocks: CheckedBlocks) -> io::Result<Self> {
        blocks.behind = Some(WriteBehind::default());
        let meta = blocks.file.metadata()?;
        let (blocks, mut registry) = (Arc::new(RwLock::new(blocks)), os::lock(&NAMED));
        registry.retain(|(_, other)| other.strong_count() > 0);
        registry.push(((meta.dev(), meta.ino()), Arc::downgrade(&blocks)));
        Ok(Self(blocks))
    }

    /// Returns a handle to the named checked file at `path`, if there is one. `temporary_vfs` uses
    /// this so that SQLite reads and writes the file with checksums too.
    pub(crate) fn find(path: &Path) -> Option<Self> {
        let id = fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok()?;
        os::lock(&NAMED).iter().rfind(|(other, _)| *other == id)?.1.upgrade().map(Self)
    }

    /// Hides the file from [`Self::find`], so that SQLite opens it as an ordinary file.
    pub(crate) fn release(&self) {
        os::lock(&NAMED).retain(|(_, other)| other.as_ptr() != Arc::as_ptr(&self.0));
    }

    /// Checks every block.
    pub(crate) fn verify(&self) -> io::Result<()> {
        self.verify_with(|_, _| Ok(()))
    }

    /// Checks every block, and passes the whole content to `visit` in chunks, each with its offset.
    pub(crate) fn verify_with(
        &self,
        mut visit: impl FnMut(u64, &mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.blocks_mut().partial = None;
        let (mut at, mut chunk) = (0, vec![0; CHUNK_BYTES]);
        while let count @ 1.. = self.read_at(&mut chunk, at)? {
            visit(at, &mut chunk[..count])?;
            at += count as u64;
        }
        Ok(())
    }

    pub(crate) fn length(&self) -> u64 {
        self.blocks().length
    }

    /// The disk space that the file occupies, which excludes holes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let meta = self.blocks().file.metadata();
        meta.map_or(0, |meta| meta.blocks().saturating_mul(SECTOR_LENGTH))
    }

    /// Reads until `into` is full or the file ends. Returns the number of bytes read.
    pub(crate) fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        if at.is_multiple_of(BLOCK_LENGTH) && into.len().is_multiple_of(BLOCK_BYTES) {
            let blocks = self.blocks();
            if into.len() <= blocks.bytes_from(at) {
                return blocks.read_blocks(at / BLOCK_LENGTH, into).map(|()| into.len());
            }
        }
        self.blocks_mut().read_at(into, at)
    }

    /// Writes `bytes` at the offset `at`. Holes read as zeros. After an error, the bytes outside
    /// the written range are unchanged.
    pub(crate) fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.blocks_mut().write_at(bytes, at)
    }

    pub(crate) fn set_length(&self, length: u64) -> io::Result<()> {
        self.blocks_mut().set_length(length)
    }

    pub(crate) fn reader(&self) -> CheckedReader {
        CheckedReader { file: self.clone(), at: 0 }
    }

    fn blocks(&self) -> RwLockReadGuard<'_, CheckedBlocks> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn blocks_mut(&self) -> RwLockWriteGuard<'_, CheckedBlocks> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes append to the end of the file.
impl Write for CheckedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_at(bytes, self.length()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for CheckedReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(into, self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

/// The checksum of a block. It is 0 for a block of zeros, so that holes need no stored checksum.
fn sum(block: &[u8]) -> u32 {
    static ZEROS_CRC: LazyLock<u32> = LazyLock::new(|| crc32c::crc32c(&[0; BLOCK_BYTES]));
    crc32c::crc32c(block) ^ *ZEROS_CRC
}

fn clamped(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Returns the length of the first chunk of a byte range. A chunk is either a run of whole blocks,
/// or a part of a single block.
fn first_chunk_len(at: u64, bytes: usize) -> usize {
    match clamped(at % BLOCK_LENGTH) {
        0 if bytes >= BLOCK_BYTES => bytes - bytes % BLOCK_BYTES,
        within => bytes.min(BLOCK_BYTES - within),
    }
}

/// The offset of a block's checksum in the second file, or `None` if it is kept in memory.
fn further_offset(block: u64) -> Option<u64> {
    block.checked_sub(SUMS_IN_MEMORY as u64).map(|number| number * SUM_LENGTH)
}

impl CheckedBlocks {
    fn create(path: &Path, is_new: bool) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true).create_new(is_new).mode(0o600);
        Ok(Self::new(options.open(path).map_err(|error| durable::at(path, &error))?, path))
    }

    fn new(file: File, path: &Path) -> Self {
        let dir = path.parent().unwrap_or(path).to_owned();
        Self {
            file,
            dir,
            length: 0,
            sums: Vec::new(),
            further_sums: None,
            partial: None,
            behind: None,
        }
    }

    fn unnamed(dir: &Path) -> io::Result<Self> {
        let path = durable::temporary_path(&dir.join(format!("spill-{}", os::random_name())));
        let blocks = Self::create(&path, true)?;
        durable::unlink(&path).map(|_| blocks)
    }

    fn bytes_from(&self, at: u64) -> usize {
        clamped(self.length.saturating_sub(at))
    }

    fn read_at(&mut self, into: &mut [u8], mut at: u64) -> io::Result<usize> {
        let count = into.len().min(self.bytes_from(at));
        let mut rest = &mut into[..count];
        while !rest.is_empty() {
            let (chunk, number);
            ((chunk, rest), number) =
                (rest.split_at_mut(first_chunk_len(at, rest.len())), at / BLOCK_LENGTH);
            if chunk.len() >= BLOCK_BYTES {
                self.read_blocks(number, chunk)?;
            } else {
                let block = self.take_block(number)?;
                chunk.copy_from_slice(&block[clamped(at % BLOCK_LENGTH)..][..chunk.len()]);
                self.partial = Some((number, block));
            }
            at += chunk.len() as u64;
        }
        Ok(count)
    }

    /// Reads and verifies whole blocks. The part of `into` beyond the end of the file is left
    /// unchanged.
    fn read_blocks(&self, first: u64, into: &mut [u8]) -> io::Result<()> {
        let at = first * BLOCK_LENGTH;
        let count = into.len().min(self.bytes_from(at));
        let mut is_intact = match self.file.read_exact_at(&mut into[..count], at) {
            Err(error) if durable::is_bad_block(&error) => false,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => false,
            read => read.map(|()| true)?,
        };
        for (number, block) in (first..).zip(into.chunks(BLOCK_BYTES)) {
            is_intact &= sum(block) == self.sum_of(number)?;
        }
        if is_intact {
            return Ok(());
        }
        let damage = TemporaryDamage(self.dir.clone());
        log::error!("{damage}");
        Err(io::Error::other(damage))
    }

    /// Returns a block's contents, either by removing them from `partial` or by reading and
    /// verifying them.
    fn take_block(&mut self, number: u64) -> io::Result<Vec<u8>> {
        if let Some((_, block)) = self.partial.take_if(|(other, _)| *other == number) {
            return Ok(block);
        }
        let mut block = vec![0; BLOCK_BYTES];
        if self.bytes_from(number * BLOCK_LENGTH) > 0 {
            self.read_blocks(number, &mut block)?;
        }
        Ok(block)
    }

    fn write_at(&mut self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        if (at + bytes.len() as u64) / CHECK_SPACE_EVERY > self.length / CHECK_SPACE_EVERY {
            // Fails if the file would use disk space that writes to the database need.
            space_claim::check_unclaimed(&self.dir)?;
        }
        while !bytes.is_empty() {
            let chunk;
            (chunk, bytes) = bytes.split_at(first_chunk_len(at, bytes.len()));
            if let Err(error) = self.write_chunk(chunk, at) {
                // Part of the chunk may have been appended. Truncate it, or it would later appear
                // in a hole that must read as zeros.
                return self.set_length(self.length).and(Err(error));
            }
            at += chunk.len() as u64;
            self.length = self.length.max(at);
        }
        self.behind.as_mut().map_or(Ok(()), |behind| behind.catch_up(&self.file))
    }

    fn write_chunk(&mut self, chunk: &[u8], at: u64) -> io::Result<()> {
        let first = at / BLOCK_LENGTH;
        if chunk.len() >= BLOCK_BYTES {
            self.partial = None;
            self.file.write_all_at(chunk, at)?;
            return self.set_sums(first, chunk);
        }
        let mut block = self.take_block(first)?;
        self.file.write_all_at(chunk, at)?;
        block[clamped(at % BLOCK_LENGTH)..][..chunk.len()].copy_from_slice(chunk);
        self.set_sums(first, &block)?;
        self.partial = Some((first, block));
        Ok(())
    }

    fn set_length(&mut self, length: u64) -> io::Result<()> {
        let blocks = length.div_ceil(BLOCK_LENGTH);
        if length < self.length && !length.is_multiple_of(BLOCK_LENGTH) {
            let mut last = self.take_block(blocks - 1)?;
            last[clamped(length % BLOCK_LENGTH)..].fill(0);
            self.set_sums(blocks - 1, &last)?;
        }
        self.file.set_len(length)?;
        (self.length, self.partial) = (length, None);
        self.sums.truncate(clamped(blocks));
        let further = further_offset(blocks).unwrap_or(0);
        self.further_sums.iter().try_for_each(|sums| os::lock(sums).set_length(further))
    }

    fn sum_of(&self, block: u64) -> io::Result<u32> {
        let (Some(at), Some(further)) = (further_offset(block), &self.further_sums) else {
            return Ok(self.sums.get(clamped(block)).copied().unwrap_or(0));
        };
        let mut bytes = [0; size_of::<u32>()];
        os::lock(further).read_at(&mut bytes, at).map(|_| u32::from_ne_bytes(bytes))
    }

    /// Records the checksums of whole blocks, from the block `first` on.
    fn set_sums(&mut self, first: u64, blocks: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for (number, sum) in (clamped(first)..).zip(blocks.chunks(BLOCK_BYTES).map(sum)) {
            if number < SUMS_IN_MEMORY {
                self.sums.resize(self.sums.len().max(number + 1), 0);
                self.sums[number] = sum;
            } else {
                bytes.extend(sum.to_ne_bytes());
            }
        }
        if bytes.is_empty() {
            return Ok(());
        }
        let further = match &mut self.further_sums {
            Some(further) => further,
            none => none.insert(Box::new(Mutex::new(Self::unnamed(&self.dir)?))),
        };
        os::lock(further).write_at(&bytes, further_offset(first).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(file: &CheckedFile) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        file.reader().read_to_end(&mut bytes).map(|_| bytes)
    }

    #[test]
    fn a_checked_file_behaves_like_a_plain_file() {
        let dir = tempfile::tempdir().unwrap();
        let (file, path) = (CheckedFile::unnamed(dir.path()).unwrap(), dir.path().join("p"));
        let plain = File::create(&path).unwrap();
        let mut state = 1_u32;
        let mut below = |end: u32| {
            state = crc32c::crc32c_append(state, b"next");
            u64::from(state % end)
        };
        for round in (1..=u8::MAX).cycle().take(1000) {
            let unit = [1, 1024, BLOCK_LENGTH][clamped(below(3))];
            let at = below(99_999) / unit * unit;
            let mut bytes = vec![round; clamped(below(15_001) / unit * unit)];
            match below(7) {
                0 => file.set_length(at).and(plain.set_len(at)).unwrap(),
                1 => assert_eq!(read_all(&file).unwrap(), fs::read(&path).unwrap()),
                2 | 3 => {
                    let (count, all) = (file.read_at(&mut bytes, at).unwrap(), fs::read(&path));
                    let wanted = all.unwrap().into_iter().skip(clamped(at)).take(bytes.len());
                    assert_eq!(bytes[..count], wanted.collect::<Vec<u8>>());
                }
                _ => file.write_at(&bytes, at).and(plain.write_all_at(&bytes, at)).unwrap(),
            }
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "only the plain file is left");
    }

    #[test]
    fn whole_blocks_are_read_while_another_thread_is_reading() {
        let dir = tempfile::tempdir().unwrap();
        let file = CheckedFile::unnamed(dir.path()).unwrap();
        let content = Vec::from_iter((0..=250).cycle().take(2 * SUMS_IN_MEMORY * BLOCK_BYTES));
        file.write_at(&content, 0).unwrap();
        let (other, mut read) = (file.clone(), vec![0; content.len()]);
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let _reading = file.blocks();
        os::spawn("test", move || sender.send(other.read_at(&mut read, 0).map(|_| read)).is_ok())
            .unwrap();
        let read = receiver.recv_timeout(std::time::Duration::from_mins(3)).unwrap().unwrap();
        assert!(read == content, "the same bytes come out");
    }

    #[test]
    fn a_changed_block_is_not_read_and_gets_no_new_checksum() {
        let dir = tempfile::tempdir().unwrap();
        for block in [0, SUMS_IN_MEMORY as u64 + 1] {
            let (path, at) = (dir.path().join(block.to_string()), block * BLOCK_LENGTH);
            let file = CheckedFile::create(&path).unwrap();
            file.write_at(&[7; 2 * BLOCK_BYTES], at).unwrap();
            let disk = File::options().write(true).open(&path).unwrap();
            for damage in [&[6][..], &[0; BLOCK_BYTES]] {
                disk.write_all_at(damage, at).unwrap();
                let error = read_all(&CheckedFile::find(&path).unwrap()).unwrap_err();
                assert!(error.to_string().contains("damaged a temporary file"), "{error}");
                file.write_at(b"part", at + 9).unwrap_err();
                assert_eq!(file.read_at(&mut [0; 9], at + BLOCK_LENGTH).unwrap(), 9);
            }
            drop(file);
            assert!(CheckedFile::find(&path).is_none());
        }
    }
}
