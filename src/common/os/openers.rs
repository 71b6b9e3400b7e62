//! Finds out whether other processes have a file open.
//!
//! Locks cannot show that, because an idle SQLite connection with a rollback journal holds none.

use std::fs;
use std::path::Path;

use rustix::fs::fstatfs;

use super::files::is_open_elsewhere;
use super::fs::File;

/// The types that `statfs` reports for NFS, CIFS and SMB2. They may refuse a lease on a file that
/// nobody has open.
const NETWORK_TYPES: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// Describes another process that has `file` open, if there is one. `path` is the file's canonical
/// path. This process must have no other descriptor of the file.
pub(crate) fn other_opener(file: &File, path: &Path) -> Option<String> {
    let is_on_network = fstatfs(file).is_ok_and(|stat| {
        NETWORK_TYPES.map(i128::from).contains(&(i128::from(stat.f_type) & i128::from(u32::MAX)))
    });
    // Only a lease reveals the processes of other users and containers.
    let is_hidden = || !is_on_network && is_open_elsewhere(file);
    visible_opener(path).or_else(|| is_hidden().then(|| "another program".to_owned()))
}

fn visible_opener(path: &Path) -> Option<String> {
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let id = ids.filter(|id| *id != std::process::id()).find(|id| {
        let mut descriptors =
            fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
        descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == path))
    })?;
    let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
    Some(format!("process {id} ({})", name.trim()))
}
