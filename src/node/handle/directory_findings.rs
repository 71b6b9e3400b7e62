//! Checks the data directory for problems that a running node would otherwise notice too late: a
//! read-only disk, too few free inodes, and deleted files.
//!
//! Normal operation does not reveal these, because an idle node writes nothing and a busy node
//! writes to files that are already open. Each problem becomes a `Finding`, a message for the
//! operator with a suggested fix. The checks themselves write nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access, statvfs};

use crate::common::findings::{Finding, FindingKind};
use crate::common::os::fs::{self, File};
use crate::common::util::advice::{absolute, advice};
use crate::engine::files::mark::Mark;
use crate::engine::files::wal;
use crate::engine::query::readers::Readers;
use crate::replication::storage::Reader;

/// A checkpoint, a backup and a load each create a few files, so this threshold leaves the operator
/// time to act.
const FREE_INODES_MIN: u64 = 100;

/// Inspects the data directory without changing it.
pub(crate) struct DirectoryChecks {
    /// The data directory.
    dir: PathBuf,
    readers: Arc<Readers>,
    /// Reads the Raft log.
    log: Reader,
}

impl DirectoryChecks {
    pub(super) fn new(dir: &Path, readers: &Arc<Readers>, log: &Reader) -> Self {
        Self { dir: dir.to_owned(), readers: Arc::clone(readers), log: log.clone() }
    }

    /// Whether the `init` or `join` command has set this node up.
    pub(crate) fn is_set_up(&self) -> bool {
        fs::is_dir(&self.dir.join("setup"))
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        // Check first that the directory was not replaced, because its files would then look
        // deleted.
        fs::confirm_directory(&self.dir);
        let all = [read_only(&self.dir), few_inodes(&self.dir), self.deleted_file()];
        all.into_iter().flatten().collect()
    }

    /// Reports a database file, WAL or log segment that was deleted while the node is using it.
    fn deleted_file(&self) -> Option<Finding> {
        let (database, handles) = (self.readers.path(), deleted_open_files());
        let mut deleted = vec![database.clone(), wal::path_of(&database)];
        deleted.retain(|path| handle_of(path, &handles).is_some());
        // A load removes the old files after it has written the checkpoint record (`Mark`), but
        // before the readers switch to the new file. That is not a fault.
        let dir = database.parent()?;
        if !deleted.is_empty() && Mark::read(dir).is_ok_and(|mark| mark.path(dir) != database) {
            deleted.clear();
        }
        deleted.extend(self.log.deleted_segment());
        let fix = match &deleted[..] {
            [] => return None,
            // No checkpoint completes without the database file, so the log still has everything
            // that is missing from the saved copy.
            [only] if *only == database => &format!(
                "save the file BEFORE the node stops. Then stop the node, move the copy to that \
                 path, and start it. To save it in another place, on that machine: {}",
                advice!("cp -p {} FILE", handle_of(only, &handles)?.display())
            ),
            [_] => {
                "restart the node cleanly, without killing it, for example with: systemctl restart \
                 quorlite"
            }
            _ => {
                "stopping this node will lose its data. Unless another member has it, stop the \
                 clients, and save the rows first, with queries or with an archive: quorlite \
                 backups sync"
            }
        };
        let names: Vec<_> = deleted.iter().map(|path| absolute(path)).collect();
        let text =
            format!("somebody has deleted {} while the node is running", names.join(" and "));
        Some(Finding::new(FindingKind::FileDeleted, &text, fix))
    }
}

/// Lists the deleted files that this process has open, as pairs of the former path and a path under
/// `/proc` that can still read the file.
///
/// This uses `/proc` because SQLite does not expose its file handles, and a new connection would
/// create a new file in place of a deleted WAL.
fn deleted_open_files() -> Vec<(PathBuf, PathBuf)> {
    let handles = fs::canonicalize("/proc/self/fd").and_then(fs::read_dir);
    let deleted = handles.into_iter().flatten().flatten().filter_map(|handle| {
        let target = fs::read_link(handle.path()).ok()?;
        Some((target.to_str()?.strip_suffix(" (deleted)")?.into(), handle.path()))
    });
    deleted.collect()
}

/// Returns the `/proc` path of the deleted file `path`, if it is among `handles`.
fn handle_of<'a>(path: &Path, handles: &'a [(PathBuf, PathBuf)]) -> Option<&'a PathBuf> {
    let real = path
        .ancestors()
        .skip(1)
        .find_map(|dir| Some(fs::canonicalize(dir).ok()?.join(path.strip_prefix(dir).ok()?)))?;
    handles.iter().find(|(former, _)| *former == real).map(|(_, handle)| handle)
}

fn read_only(dir: &Path) -> Option<Finding> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
    let denied = fs::on_path(dir, || access(dir, Access::WRITE_OK)).err().map(io::Error::from);
    // After an error, ext4 may refuse writes although the mount still appears writable.
    let error = denied.or_else(|| {
        let opened = File::options().write(true).open(dir.join("identity"));
        opened.err().filter(|error| error.kind() != PermissionDenied)
    })?;
    let shown = absolute(dir);
    let fix = match error.kind() {
        ReadOnlyFilesystem => {
            "stop the node, check or replace the disk, mount it for writing, and start the node; \
             for the cause, on that machine: dmesg"
        }
        PermissionDenied => &format!("on that machine: {}", advice!("chmod u+rwx {}", shown)),
        _ => return None,
    };
    let text = format!("it cannot write to {shown}: {error}");
    Some(Finding::new(FindingKind::ReadOnlyDisk, &text, fix))
}

fn few_inodes(dir: &Path) -> Option<Finding> {
    let disk = fs::on_path(dir, || statvfs(dir)).ok()?;
    // A file system without a limit reports no inodes at all.
    if disk.f_files == 0 || disk.f_favail >= FREE_INODES_MIN {
        return None;
    }
    let text = format!(
        "its disk is running out of inodes: only {} more files can be created",
        disk.f_favail
    );
    let count = advice!("df -i {}", absolute(dir));
    let fix = format!("remove other files from that disk; to count them, on that machine: {count}");
    // The finding's id changes only when the number of free inodes crosses a power of two.
    Some(
        Finding::new(FindingKind::FewInodes, &text, &fix)
            .identified_by(disk.f_favail.leading_zeros()),
    )
}
