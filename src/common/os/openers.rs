//! Finds out whether other processes have a file open, even one that has been deleted.
//!
//! Locks cannot show that, because an idle SQLite connection with a rollback journal holds none.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::fstatfs;

use super::files::is_open_elsewhere;
use super::fs::File;

/// The types that `statfs` reports for NFS, CIFS and SMB2. They may refuse a lease on a file that
/// nobody has open.
const NETWORK_TYPES: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// What `/proc` appends to the path of a file that no longer has that name.
const DELETED: &[u8] = b" (deleted)";

/// A process that has some of the wanted files open.
#[derive(derive_more::Display)]
#[display("process {id} ({name})")]
pub(crate) struct FileOpener {
    id: u32,
    name: String,
    pub(crate) handles: Vec<OpenHandle>,
}

pub(crate) struct OpenHandle {
    /// The position of the file among the wanted ones.
    pub(crate) position: usize,
    /// The descriptor's path in `/proc`, through which even a deleted file can be read.
    pub(crate) path: PathBuf,
    pub(crate) is_deleted: bool,
}

/// Whether a lease shows that `file` is open elsewhere. Unlike [`visible_openers`], that includes
/// the processes of other users and containers. This process must have no other descriptor of it.
pub(crate) fn has_other_opener(file: &File) -> bool {
    let is_on_network = fstatfs(file).is_ok_and(|stat| {
        NETWORK_TYPES.map(i128::from).contains(&(i128::from(stat.f_type) & i128::from(u32::MAX)))
    });
    !is_on_network && is_open_elsewhere(file)
}

/// The other processes that this user can inspect, and that have a file open which has or had one
/// of these canonical paths.
pub(crate) fn visible_openers(paths: &[PathBuf]) -> Vec<FileOpener> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let opener = |id| {
        let descriptors = fs::read_dir(format!("/proc/{id}/fd")).ok()?.flatten();
        let handles: Vec<_> =
            descriptors.filter_map(|entry| find_handle(id, entry.path(), paths)).collect();
        let name = || fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
        (!handles.is_empty()).then(|| FileOpener { id, name: name().trim().to_owned(), handles })
    };
    ids.filter(|id| *id != std::process::id()).filter_map(opener).collect()
}

fn find_handle(process: u32, path: PathBuf, wanted: &[PathBuf]) -> Option<OpenHandle> {
    let link = fs::read_link(&path).ok()?;
    let former = link.as_os_str().as_bytes().strip_suffix(DELETED);
    let opened = former.map_or(&*link, |bytes| Path::new(OsStr::from_bytes(bytes)));
    let identity = |dir: &Path| fs::metadata(dir).ok().map(|dir| (dir.dev(), dir.ino()));
    // A container sees the directory under another path.
    let shares_dir = |wanted: &Path| {
        let dir = opened.parent()?.strip_prefix("/").ok()?;
        let seen = identity(&Path::new(&format!("/proc/{process}/root")).join(dir))?;
        Some(seen == identity(wanted.parent()?)?)
    };
    let position = wanted.iter().position(|wanted| {
        opened == wanted
            || opened.file_name() == wanted.file_name() && shares_dir(wanted) == Some(true)
    })?;
    Some(OpenHandle { position, path, is_deleted: former.is_some() })
}
