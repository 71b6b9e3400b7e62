//! Simulates a power cut by reverting, tearing or garbling a killed server's unsynced writes.
//!
//! The server preloads `synced.c`, which journals every sync and every write with its old bytes,
//! and documents the journal's format. After SIGKILL, each unsynced sector randomly gets old, new
//! or intermediate bytes, zeros or garbage. The file size ends up between the synced and the latest
//! size. The module `names` may undo unsynced directory changes. Synced bytes are never touched.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use super::Random;
use super::names::{self, Change, Loss, NameChangeKind};

/// Sector size in bytes.
const SECTOR: u64 = 512;

/// Size in bytes of a journal record's header, which has seven 64-bit numbers.
const HEADER_BYTES: usize = 56;

const SOURCE: &str = include_str!("synced.c");

/// The environment variable from which the library reads the path of its journal.
const VARIABLE: &str = "SYNCED_JOURNAL";

/// The preloaded library, and the journal of the server that runs with it.
pub(crate) struct PowerCut {
    dir: tempfile::TempDir,
}

/// A file's inode and creation time. The inode number alone is not enough, because a new file may
/// reuse it.
type Identity = (u64, u64);

/// One write or truncation that is not known to be synced.
struct Pending {
    sequence: u64,
    is_truncation: bool,
    offset: u64,
    length: u64,
    old_size: u64,
    old: Vec<u8>,
}

impl Unsynced {
    /// Applies one journal record: adds a write, truncation or directory change, or drops those
    /// that a sync has made durable.
    fn apply(&mut self, sequence: u64, head: &[u8], old: &[u8]) {
        let identity = (number(head, 1), number(head, 2));
        let (kind, offset, length) = (number(head, 0), number(head, 3), number(head, 4));
        let writes = self.writes.entry(identity).or_default();
        let names = self.names.entry(identity).or_default();
        if let Some(change_kind) = NameChangeKind::from_code(kind) {
            let middle = usize::try_from(length).expect("a path is short");
            let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
            let (path, before) = (path(&old[..middle]), path(&old[middle..]));
            names.push(Change { sequence, change_kind, path, before, kept: offset });
        } else if kind == 3 {
            writes.retain(|write| write.sequence >= offset);
            names.retain(|change| change.sequence >= offset);
        } else {
            let (is_truncation, old_size, old) = (kind == 2, number(head, 5), old.to_vec());
            writes.push(Pending { sequence, is_truncation, offset, length, old_size, old });
        }
    }
}

impl Pending {
    /// Returns the sectors that this operation changed.
    fn sectors(&self) -> std::ops::Range<u64> {
        let end = if self.is_truncation { self.old_size } else { self.offset + self.length };
        self.offset / SECTOR..end.div_ceil(SECTOR)
    }
}

/// Statistics of one power cut.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// Files with unsynced writes.
    pub(crate) files: u64,
    /// Sectors that lost some or all of their new data.
    pub(crate) sectors: u64,
    /// Directory changes that were undone.
    pub(crate) names: u64,
}

/// The unsynced operations in a journal, in order.
#[derive(Default)]
struct Unsynced {
    writes: BTreeMap<Identity, Vec<Pending>>,
    names: BTreeMap<Identity, Vec<Change>>,
}

/// Which unsynced sectors are lost: none, all, those after a random point in each file, or a random
/// selection.
#[derive(Clone, Copy)]
enum Mode {
    Nothing,
    Everything,
    End,
    Sectors,
}

impl PowerCut {
    /// Compiles the library.
    pub(crate) fn prepare() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let source = dir.path().join("synced.c");
        fs::write(&source, SOURCE).expect("the source can be written");
        fs::create_dir(dir.path().join("journal.kept")).expect("a folder can be made");
        let status = Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "-o"])
            .arg(dir.path().join("synced.so"))
            .arg(&source)
            .args(["-ldl", "-lpthread"])
            .status();
        assert!(status.is_ok_and(|status| status.success()), "cc compiles tests/support/synced.c");
        Self { dir }
    }

    /// Returns the environment variables that enable journaling in a process.
    pub(crate) fn environment(&self) -> [(String, String); 2] {
        let text = |path: PathBuf| path.into_os_string().into_string();
        let library = text(self.dir.path().join("synced.so")).expect("paths are text");
        let journal = text(self.journal()).expect("paths are text");
        [("LD_PRELOAD".to_owned(), library), (VARIABLE.to_owned(), journal)]
    }

    fn journal(&self) -> PathBuf {
        self.dir.path().join("journal")
    }

    /// Returns the directory in which the library preserves unlinked files.
    fn kept(&self) -> PathBuf {
        self.dir.path().join("journal.kept")
    }

    /// Whether all writes to `file` so far are synced.
    pub(crate) fn is_synced(&self, file: &Path) -> bool {
        let inode = fs::metadata(file).expect("it is there").ino();
        let writes = read_journal(&fs::read(self.journal()).unwrap_or_default()).writes;
        // An earlier file may have had the same inode number, so use the newest.
        writes
            .range((inode, 0)..=(inode, u64::MAX))
            .next_back()
            .is_none_or(|(_, pending)| pending.is_empty())
    }

    /// Damages the files in `directory`, whose server has been killed, and starts a new journal.
    pub(crate) fn strike(&self, directory: &Path, random: &mut Random) -> Damage {
        let journal = fs::read(self.journal()).unwrap_or_default();
        fs::remove_file(self.journal()).ok();
        let mode = match random.below(6) {
            0 => Mode::Nothing,
            1 => Mode::Everything,
            2 | 3 => Mode::End,
            _ => Mode::Sectors,
        };
        let Unsynced { writes: mut pending, names } = read_journal(&journal);
        let loss = match mode {
            Mode::Nothing => Loss::Nothing,
            Mode::Everything => Loss::Everything,
            Mode::End | Mode::Sectors => Loss::Some,
        };
        let names = names::undo_unsynced(names, &self.kept(), loss, random);
        let mut damage = Damage { names, ..Damage::default() };
        for path in files(directory) {
            let identity = identify(&path);
            if let Some(writes) = pending.remove(&identity).filter(|writes| !writes.is_empty()) {
                damage.files += 1;
                damage.sectors += revert(&path, &writes, mode, random);
            }
        }
        for path in files(&self.kept()) {
            fs::remove_file(path).expect("one's own file can be removed");
        }
        damage
    }
}

fn number(bytes: &[u8], index: usize) -> u64 {
    let bytes: [u8; 8] = bytes[8 * index..8 * index + 8].try_into().expect("eight bytes");
    u64::from_ne_bytes(bytes)
}

fn read_journal(journal: &[u8]) -> Unsynced {
    let mut unsynced = Unsynced::default();
    let (mut at, mut sequence) = (0, 0);
    while at + HEADER_BYTES <= journal.len() {
        let head = &journal[at..at + HEADER_BYTES];
        let old_length = usize::try_from(number(head, 6)).expect("it is in memory");
        // If the last record is truncated, its write never started.
        let Some(old) = journal.get(at + HEADER_BYTES..at + HEADER_BYTES + old_length) else {
            break;
        };
        at += HEADER_BYTES + old_length;
        unsynced.apply(sequence, head, old);
        sequence += 1;
    }
    unsynced
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let Ok(entries) = fs::read_dir(directory) else { return paths };
    for entry in entries {
        let path = entry.expect("the directory can be read").path();
        if path.is_dir() {
            paths.extend(files(&path));
        } else if path.is_file() {
            paths.push(path);
        }
    }
    paths
}

fn identify(path: &Path) -> Identity {
    let metadata = fs::metadata(path).expect("the file is there");
    let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let birth = birth.map_or(0, |birth| u64::try_from(birth.as_nanos()).unwrap_or(0));
    (metadata.ino(), birth)
}

fn read(file: &File, offset: u64, size: u64) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(size).expect("a test's file fits in memory")];
    let mut got = 0;
    while got < bytes.len() {
        let at = offset + got as u64;
        let count = file.read_at(&mut bytes[got..], at).expect("the file can be read");
        if count == 0 {
            break;
        }
        got += count;
    }
    bytes
}

/// Damages a file's unsynced sectors. Returns how many lost data.
fn revert(path: &Path, writes: &[Pending], mode: Mode, random: &mut Random) -> u64 {
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the file opens");
    let last_size = file.metadata().expect("the file has a size").len();
    let synced_size = writes[0].old_size;
    // Collect the current and intermediate versions of each unsynced sector.
    let mut new: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    for write in writes.iter().rev() {
        for sector in write.sectors() {
            new.entry(sector).or_default().push(read(&file, sector * SECTOR, SECTOR));
        }
        file.write_all_at(&write.old, write.offset).expect("the file can be written");
        file.set_len(write.old_size).expect("the file can be cut");
    }
    let cut_at = random.below(new.len() as u64 + 1);
    let mut lost = 0;
    let mut top = synced_size;
    for (step, (sector, versions)) in (0..).zip(&new) {
        let at = sector * SECTOR;
        let now = &versions[0];
        let before = read(&file, at, SECTOR);
        let is_kept = match mode {
            Mode::Nothing => true,
            Mode::Everything => false,
            Mode::End => step < cut_at,
            Mode::Sectors => random.below(2) == 0,
        };
        let bytes = if is_kept {
            now.clone()
        } else if versions.len() > 1 && matches!(mode, Mode::Sectors) && random.below(2) == 0 {
            let between = 1 + random.below(versions.len() as u64 - 1);
            versions[usize::try_from(between).expect("it is in memory")].clone()
        } else {
            damaged(&before, now, mode, random)
        };
        lost += u64::from(bytes != *now);
        if bytes != before {
            file.write_all_at(&bytes, at).expect("the file can be written");
            top = top.max(at + SECTOR);
        }
    }
    let size = match mode {
        Mode::Everything => synced_size,
        Mode::Nothing => last_size,
        Mode::End | Mode::Sectors => top.min(last_size.max(synced_size)),
    };
    file.set_len(size).expect("the file can be cut");
    lost
}

/// Returns a sector whose changed bytes are reverted, torn, zeroed or garbled.
fn damaged(before: &[u8], now: &[u8], mode: Mode, random: &mut Random) -> Vec<u8> {
    let kind = if matches!(mode, Mode::Everything) { 0 } else { random.below(4) };
    let tear = usize::try_from(random.below(SECTOR)).expect("small");
    let mix = |(index, (&old, &new)): (usize, (&u8, &u8))| match kind {
        _ if old == new => old,
        1 if index < tear => new,
        2 => 0,
        3 => u8::try_from((tear * 7 + index * 31) % 256).expect("below 256"),
        _ => old,
    };
    before.iter().zip(now).enumerate().map(mix).collect()
}
