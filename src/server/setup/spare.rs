//! Keeps a spare copy of the setup files (keys, certificates, users and flags) in the file `spare`,
//! and restores files that the disk has damaged.
//!
//! No peer can supply these files, because a node needs them to call a peer. A file counts as
//! damaged if it cannot be read, has an erased sector, or has different contents with an unchanged
//! ctime. Any other change, and any removal, is taken to be the operator's, and the copy is updated
//! to match.
//!
//! The copy is a line of JSON and a line with its CRC32C. It is stored twice, at each of
//! [`OFFSETS`].

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use serde::{Deserialize, Serialize};

use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{self, File, Metadata};

const NAME: &str = "spare";

/// These files hold the secrets of an unfinished `rekey`, which must not outlive them in the copy.
const NOT_COPIED: [&str; 2] = ["keys.next", "rekeying"];

/// The largest file that is copied, enough for a thousand users. A larger file is not a setup file,
/// or is the spare itself.
const FILE_BYTES_MAX: u64 = 128 << 10;

/// The largest copy. A longer one would come too close to the second copy.
const COPY_BYTES_MAX: u64 = 512 << 10;

/// The two copies are separated by more than a flash erase block of 4 MiB.
const OFFSETS: [u64; 2] = [0, COPY_BYTES_MAX + (4 << 20)];

const SECTOR_BYTES: usize = 512;

/// Two writes within this time may get the same timestamp on the coarsest file system.
const TIMESTAMP_SECONDS: u64 = 2;

type SpareFiles = BTreeMap<String, SpareFile>;

#[derive(PartialEq, Serialize, Deserialize)]
struct SpareFile {
    text: String,
    /// The file's ctime, which no program can set. It is `None` while the file is so recent that
    /// another write could leave the ctime unchanged.
    changed: Option<(i64, i64)>,
}

/// The spare copy of one setup directory.
pub(in crate::server) struct Spare<'d> {
    dir: &'d Path,
}

impl<'d> Spare<'d> {
    pub(super) fn new(dir: &'d Path) -> Self {
        Self { dir }
    }

    /// Restores damaged files from the spare. Returns a warning for each.
    pub(in crate::server) fn restore_damaged(&self) -> io::Result<Vec<String>> {
        let _lock = self.lock()?;
        self.restore(&self.read()).map(|(_, warnings)| warnings)
    }

    /// Like [`Self::restore_damaged`], but logs the warnings, and then brings the spare up to date.
    pub(super) fn update(&self) -> io::Result<()> {
        let (_lock, copies) = (self.lock()?, self.read());
        let (files, warnings) = self.restore(&copies)?;
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        if copies.iter().all(|copy| copy.as_ref() == Some(&files)) {
            return Ok(());
        }
        self.write(&files)
    }

    /// Removes the spare and then runs `change`, so that a kill cannot leave a replaced secret in
    /// the spare.
    pub(super) fn remove_before(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _lock = self.lock()?;
        durable::remove(&self.dir.join(NAME)).and_then(|()| change())
    }

    /// Locks the setup directory, because a command may change the files while the node copies
    /// them.
    fn lock(&self) -> io::Result<File> {
        let dir = File::open(self.dir).map_err(|error| durable::at(self.dir, &error))?;
        // NFS cannot lock a directory. The next poll then corrects the copy.
        flock(&dir, FlockOperation::LockExclusive).ok();
        Ok(dir)
    }

    /// Restores damaged files. Returns all files that are now intact, and a warning for each
    /// restored file.
    fn restore(&self, copies: &[Option<SpareFiles>]) -> io::Result<(SpareFiles, Vec<String>)> {
        let (mut files, mut warnings) = (SpareFiles::new(), Vec::new());
        for entry in fs::read_dir(self.dir)? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            let path = self.dir.join(&name);
            let Some((bytes, metadata)) = read_if_copied(&name, &path) else { continue };
            let changed = Some((metadata.ctime(), metadata.ctime_nsec()));
            let copy = copies.iter().flatten().find_map(|files| files.get(&name));
            if let Some(copy) = copy.filter(|copy| copy.shows_damage(bytes.as_deref(), changed)) {
                replace_file(&path, &copy.text, &metadata)?;
                let caveat = if copy.changed == changed { "" } else { ": repeat any later edit" };
                let path = path.display();
                warnings.push(format!(
                    "{path} was damaged, and is restored as this node last saw it{caveat}"
                ));
                files.insert(name, SpareFile { text: copy.text.clone(), changed: None });
            } else if let Some(text) = bytes.and_then(text_of) {
                let age = os::wall_clock().as_secs().abs_diff(metadata.ctime().unsigned_abs());
                let changed = if age > TIMESTAMP_SECONDS { changed } else { None };
                files.insert(name, SpareFile { text, changed });
            }
        }
        Ok((files, warnings))
    }

    fn read(&self) -> [Option<SpareFiles>; 2] {
        OFFSETS.map(|offset| {
            let mut file = File::open(self.dir.join(NAME)).ok()?;
            file.seek(SeekFrom::Start(offset)).ok()?;
            let mut lines = BufReader::new(file.take(COPY_BYTES_MAX)).lines();
            let (json, sum) = (lines.next()?.ok()?, lines.next()?.ok()?);
            if sum == sum_of(&json) { serde_json::from_str(&json).ok() } else { None }
        })
    }

    fn write(&self, files: &SpareFiles) -> io::Result<()> {
        let (path, json) = (self.dir.join(NAME), serde_json::to_string(files)?);
        let copy = format!("{json}\n{}\n", sum_of(&json));
        // An outdated copy must not stay, even if the new one fails.
        durable::remove(&path)?;
        if copy.len() as u64 > COPY_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let file = create_private(&path)?;
        // Allocate the gap, because a hole in a sparse file would not separate the copies on the
        // device. On a full disk, fall back to a hole.
        let length = OFFSETS[1] + copy.len() as u64;
        if file.call(|file| fallocate(file, FallocateFlags::empty(), 0, length)).is_err() {
            file.set_len(0)?;
        }
        OFFSETS.iter().try_for_each(|offset| file.write_all_at(copy.as_bytes(), *offset))?;
        durable::sync(&file, &path).and_then(|()| durable::sync_folder(self.dir))
    }
}

impl SpareFile {
    /// Whether a file with these contents (`None` if unreadable) and this ctime is damaged rather
    /// than edited.
    fn shows_damage(&self, bytes: Option<&[u8]>, changed: Option<(i64, i64)>) -> bool {
        let is_erased =
            |sector: &[u8]| [0, 0xff].iter().any(|fill| sector.iter().all(|byte| byte == fill));
        bytes.is_none_or(|bytes| {
            bytes != self.text.as_bytes()
                && (changed == self.changed || bytes.chunks(SECTOR_BYTES).any(is_erased))
        })
    }
}

/// Decodes a file's contents. Returns `None` for invalid UTF-8 or NUL bytes, which is what an SD
/// card returns for a lost file.
pub(super) fn text_of(bytes: Vec<u8>) -> Option<String> {
    String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// Reads a file and its metadata. The bytes are `None` for a bad block. Returns `None` for a file
/// that is excluded from the spare, or is being written.
fn read_if_copied(name: &str, path: &Path) -> Option<(Option<Vec<u8>>, Metadata)> {
    let before = fs::symlink_metadata(path).ok()?;
    let is_internal =
        name == NAME || path.extension().is_some_and(|extension| extension == durable::TEMPORARY);
    if is_internal
        || NOT_COPIED.contains(&name)
        || !before.is_file()
        || before.len() > FILE_BYTES_MAX
    {
        return None;
    }
    let bytes = match fs::read(path) {
        Err(error) if durable::is_bad_block(&error) => None,
        read => Some(read.ok()?),
    };
    let after = fs::symlink_metadata(path).ok()?;
    let stamp = |file: &Metadata| (file.ctime(), file.ctime_nsec(), file.len());
    (stamp(&before) == stamp(&after)).then_some((bytes, after))
}

/// Atomically replaces a file, keeping its mode if the group stays the same.
fn replace_file(path: &Path, text: &str, old: &Metadata) -> io::Result<()> {
    let new = durable::TemporaryPath::new(durable::temporary_path(path));
    durable::unlink(&new)?;
    let file = create_private(&new)?;
    file.write_all_at(text.as_bytes(), 0)?;
    // With a different group, the old mode could expose the file to other users.
    if file.metadata()?.gid() == old.gid() {
        file.set_permissions(old.permissions())?;
    }
    durable::sync(&file, path).and_then(|()| durable::rename(&new, path))
}

fn create_private(path: &Path) -> io::Result<File> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(path);
    created.map_err(|error| durable::at(path, &error))
}

fn sum_of(json: &str) -> String {
    format!("crc32c {:08x}", crc32c::crc32c(json.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::setup::SetupDir;

    #[test]
    fn changed_text_is_damage_only_if_the_ctime_is_unchanged() {
        let copy = SpareFile { text: "a".to_owned(), changed: Some((1, 1)) };
        let (same, later) = (copy.changed, Some((1, 2)));
        assert!(copy.shows_damage(Some(b"b"), same) && copy.shows_damage(None, later));
        assert!(!copy.shows_damage(Some(b"b"), later) && !copy.shows_damage(Some(b"a"), same));
    }

    #[test]
    fn edits_and_removals_are_kept_and_purged_from_the_spare() {
        let dir = tempfile::tempdir().unwrap();
        let (setup, path) = (SetupDir(dir.path().into()), |name| dir.path().join(name));
        let holds = |word| fs::read_to_string(path(NAME)).is_ok_and(|all| all.contains(word));
        for name in ["edited", "emptied", "removed", "keys.next"] {
            setup.write(name, "first").unwrap();
        }
        setup.spare().update().unwrap();
        fs::write(path("edited"), "other").unwrap();
        fs::write(path("emptied"), "").unwrap();
        fs::remove_file(path("removed")).unwrap();
        assert!(holds("first") && setup.spare().restore_damaged().unwrap().is_empty());
        setup.spare().update().unwrap();
        assert!(holds("other") && !holds("first") && !path("removed").exists());
        setup.write("edited", "third").unwrap();
        assert!(!holds("other"));
    }
}
