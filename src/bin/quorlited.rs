//! The server's entry point; see `quorlite::server`.
//!
//! If this program is invoked under one of the client's names, for example through a symbolic link,
//! it runs the client instead. An installation then needs only one copy of the code that both
//! share.

use std::ffi::OsStr;
use std::iter;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorlite::{client, server};

fn main() -> ExitCode {
    if is_client() { client::run(std::env::args_os()) } else { server::run_program() }
}

/// Whether to run the client. The first recognised name decides: `argv[0]`, then the executed path,
/// then the targets of any symbolic links on the way to the file.
fn is_client() -> bool {
    let file = || PathBuf::from(OsStr::from_bytes(rustix::param::linux_execfn().to_bytes()));
    let follow = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let links = iter::once_with(file).flat_map(|file| iter::successors(Some(file), follow));
    let is_client_name = |path: &Path| match path.file_stem()?.to_str()? {
        "quorlited" => Some(false),
        "quorlite" | "rqlite" | "sqlite3" | "lock-guard" => Some(true),
        _ => None,
    };
    let called = std::env::args_os().take(1).map(PathBuf::from);
    called.chain(links).find_map(|path| is_client_name(&path)).unwrap_or(false)
}
