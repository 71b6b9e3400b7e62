//! Writes the sidecars (the metadata files `FILE.json`) for `restore -o`: that of the restored file,
//! and that of a file which `--replace` keeps under another name.

use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::client::backup::aside::write_like;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File, Metadata};
use crate::common::util::stop::Stop;
use crate::recovery::backends::hashing::digest;
use crate::recovery::restore::format::sidecar::{self, BackupFacts, Sidecar};

/// Writes the sidecar of a restored file. `facts` says where its data came from, and may have its
/// SHA-256. `is_in_place` means that the file is meant for an application, not as a backup.
pub(super) fn write(file: &Path, facts: BackupFacts, is_in_place: bool) -> io::Result<()> {
    let (usual, hidden) = (sidecar::path_for(file), sidecar::hidden_path_for(file));
    // The sidecar of an earlier file of this name must not stay, even if the next steps fail.
    fs::remove_file(&hidden).ok();
    let path = if sidecar::is_replaceable(&usual) {
        fs::remove_file(&usual).ok();
        usual
    } else if is_in_place {
        hidden
    } else {
        return Err(io::Error::other("a file that is not quorlite's has that name"));
    };
    let metadata = fs::metadata(file)?;
    let hash = || digest(&mut File::open(file)?, &Stop::default());
    let facts = BackupFacts {
        sequence: Some(0),
        bytes: Some(metadata.len()),
        sha256: Some(facts.sha256.clone().map_or_else(hash, Ok)?),
        inode: Some(metadata.ino()),
        placed_at: is_in_place.then(|| sidecar::modified_at(&metadata)),
        ..facts
    };
    store(file, &path, facts)
}

/// Frees `path` for a database, if it is the sidecar of another one.
pub(super) fn move_away_from(path: &Path) -> io::Result<()> {
    if !sidecar::is_at(path) {
        return Ok(());
    }
    durable::rename(path, &sidecar::hidden_path_for(&path.with_extension("")))
}

/// Gives `kept`, a link to `file` or a copy of it, the sidecar of `file`, if there is one.
pub(super) fn pass_on(file: &Path, metadata: &Metadata, kept: &Path) -> io::Result<()> {
    let Some(Sidecar { mut facts, .. }) = Sidecar::read(file) else { return Ok(()) };
    if facts.inode == Some(metadata.ino()) {
        facts.inode = Some(fs::metadata(kept)?.ino());
    }
    store(kept, &sidecar::path_for(kept), facts)
}

/// Removes what [`pass_on`] has written for `kept`.
pub(super) fn remove(kept: &Path) -> io::Result<()> {
    let path = sidecar::path_for(kept);
    if Sidecar::read_at(&path).is_some() { fs::remove_file(path) } else { Ok(()) }
}

/// Whoever may read the file must be able to read its sidecar.
fn store(file: &Path, path: &Path, facts: BackupFacts) -> io::Result<()> {
    let text = Sidecar::new(facts).text();
    write_like(file, path, |new| new.write_all(text.as_bytes()))
}
