//! Computes the id that the client attaches to its writes, so that `revert last` can find all the
//! entries of a command. `command::sender` describes the format.
//!
//! The cluster never hears of a command that fails early, for example because its input file is
//! missing. `revert last` would then revert the previous command with the same `QUORLITE_CALLER`.
//! To prevent that, a command with a name first stores its id in the user's cache directory, and
//! removes it only after it has sent a write and succeeded.

use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};

use sha2::{Digest as _, Sha256};

use crate::client::temporary::temp_files::cache_dir;
use crate::common::os::{self, fs};
use crate::replication::command::sender::{
    CallerCommand, ID_BITS, NAMED_CALLER, UNFINISHED_HEADER,
};

/// The hash of `QUORLITE_CALLER`. All commands with the same value count as one caller, on any
/// machine.
static NAME: LazyLock<Option<u64>> = LazyLock::new(|| {
    let name = std::env::var_os("QUORLITE_CALLER").filter(|name| !name.is_empty())?;
    let bytes = Sha256::digest(name.as_bytes()).into_iter().take(ID_BITS as usize / 8);
    Some(bytes.fold(0, |hash, byte| (hash << 8) | u64::from(byte)) | NAMED_CALLER)
});

/// The current command, and whether this process has sent a request that may write.
static COMMAND: LazyLock<Mutex<(CallerCommand, bool)>> = LazyLock::new(|| {
    let random = os::random_u64() >> (u64::BITS - ID_BITS);
    let (caller, id) = NAME.map_or((random, 0), |name| (name, random));
    Mutex::new((CallerCommand { caller, id, continues: false }, false))
});

/// Returns the value of the sender header for the next request. After a request that `may_write`,
/// all further requests are flagged as continuing the same command.
pub(super) fn next_header(may_write: bool) -> String {
    let (command, has_written) = &mut *os::lock(&COMMAND);
    let header = command.to_string();
    command.continues |= may_write;
    *has_written |= may_write;
    header
}

/// Begins a new command in the same process, as each input of the interactive shell does.
pub(in crate::client) fn begin_command() {
    let (command, _) = &mut *os::lock(&COMMAND);
    (command.id, command.continues) = (command.id + 1, false);
}

/// Sends the requests of this process without the caller's name, so that they do not count as the
/// caller's last command.
pub(in crate::client) fn omit_caller_name() {
    os::lock(&COMMAND).0.caller &= !NAMED_CALLER;
}

/// Records that a command that is meant to write has begun.
pub(in crate::client) fn record_unfinished() {
    // A full or read-only home directory must not prevent the write.
    if let Some(file) = unfinished_file() {
        fs::write(file, next_header(false)).ok();
    }
}

/// Removes that record after the command has succeeded, unless the cluster has not heard of it.
pub(in crate::client) fn record_success() {
    if let Some(file) = unfinished_file()
        && os::lock(&COMMAND).1
    {
        fs::remove_file(file).ok();
    }
}

/// Returns the header that identifies the caller's unfinished command, if there is one.
pub(in crate::client) fn unfinished_header() -> Option<(&'static str, String)> {
    Some((UNFINISHED_HEADER, fs::read_to_string(unfinished_file()?).ok()?))
}

fn unfinished_file() -> Option<PathBuf> {
    let name = (*NAME)?;
    Some(cache_dir("unfinished")?.join(format!("{name:x}")))
}
