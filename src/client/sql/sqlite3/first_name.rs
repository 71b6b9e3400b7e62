//! Records the first file name that a script uses. Without a placeholder, it means the cluster.
//!
//! The record is a symbolic link to that name, because only one of two calls can create a link.
//! It is called `SPACE.RUN.CLUSTER`, and counts while the script runs. A later script removes it.
//!
//! Each run of a script has its own first name, which also binds the scripts that it starts. The
//! commands typed in one terminal count as one script. In a pipeline, the call that writes comes
//! first. So a script's first call waits for its piped input.

use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::geteuid;
use sha2::{Digest as _, Sha256};

use crate::client::connection::ConnectionSettings;
use crate::os::script::{self, CallingScript};
use crate::os::{ancestors, fs};
use crate::util::hex;

/// Memory spares the card. TMPDIR comes after these, because a script may change it.
const PLACES: [&str; 2] = ["/dev/shm", "/tmp"];

/// The wait for input of a call with other work to do first. Its writer may wait for that work.
const FIRST_BYTE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The further wait for a pipe's end, in which `(echo ...; sqlite3 FILE .dump)` gets to its second
/// command. A logger's pipe has no end.
const END_WAIT_MAX: Duration = Duration::from_secs(1);

/// When a call reads its standard input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InputUse {
    First,
    Later,
    Never,
}

/// Returns the script's first name for this cluster. That is `path` if it has used none.
pub(super) fn claim(
    path: &Path,
    script: &CallingScript,
    input: InputUse,
    settings: &ConnectionSettings,
) -> io::Result<PathBuf> {
    let folder = private_folder()?;
    let space = short_hash(&ancestors::id_space().unwrap_or_default());
    // A program that gives each job its own HOME keeps them apart on purpose.
    let cluster = (&settings.nodes[0], &settings.socket, &settings.prefix, env::var_os("HOME"));
    let cluster = short_hash(&format!("{cluster:?}"));
    let record = |run: String| folder.join(format!("{space}.{run}.{cluster}"));
    let recorded = || script.enclosing_runs().find_map(|run| fs::read_link(record(run)).ok());
    // All commands of a pipeline start at once. The one that writes to it counts as the earlier.
    let is_piped = fs::metadata("/proc/self/fd/0")
        .is_ok_and(|it| it.file_type().is_fifo() || it.file_type().is_socket());
    let first_byte = (PollFlags::IN, (input == InputUse::Later).then_some(FIRST_BYTE_WAIT_MAX));
    for (event, limit) in [first_byte, (PollFlags::RDHUP, Some(END_WAIT_MAX))] {
        if is_piped && input != InputUse::Never && recorded().is_none() {
            await_input(event, limit)?;
        }
    }
    if let Some(first) = recorded() {
        return Ok(first);
    }
    remove_ended(&folder, &space);
    let own = record(script.run());
    match symlink(path, &own) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => fs::read_link(own),
        made => made.map(|()| path.to_owned()),
    }
}

fn private_folder() -> io::Result<PathBuf> {
    let user = geteuid().as_raw();
    let places = PLACES.into_iter().map(PathBuf::from).chain([env::temp_dir()]);
    let found = places.map(|it| it.join(format!(".quorlite-names-{user}"))).find(|folder| {
        // It usually exists.
        fs::DirBuilder::new().mode(0o700).create(folder).ok();
        fs::symlink_metadata(folder).is_ok_and(|it| it.is_dir() && it.uid() == user)
    });
    found.ok_or_else(|| io::Error::other("/dev/shm, /tmp and TMPDIR cannot be written"))
}

fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Also returns when all writers have closed the pipe.
fn await_input(event: PollFlags, limit: Option<Duration>) -> io::Result<()> {
    let (input, limit) = (io::stdin(), limit.and_then(|it| Timespec::try_from(it).ok()));
    retry_on_intr(|| poll(&mut [PollFd::new(&input, event)], limit.as_ref()))?;
    Ok(())
}

fn remove_ended(folder: &Path, space: &str) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let run = name.strip_prefix(space).and_then(|rest| rest.split('.').nth(1));
        if run.is_some_and(|run| !script::is_running(run)) {
            // Another call may have removed it.
            fs::remove_file(entry.path()).ok();
        }
    }
}
