//! Remembers which database names a running shell script has used, across its separate calls of
//! `quorlite sqlite3`. The parent module needs this to distinguish the script's first name, which
//! means the cluster, from later names.
//!
//! Each record is a symbolic link in a private directory, because only one of two concurrent calls
//! can succeed in creating a link. The link `SPACE.RUN.CLUSTER` points to the script's first name,
//! and `SPACE.RUN.CLUSTER.NAME.MEANING` records the decision about another name. `SPACE` identifies
//! the boot and the container, `RUN` the run of the script, and `CLUSTER` the connection settings.
//! A record is valid while its script runs, and a later script removes it.
//!
//! Each run of a script has its own first name, which also applies to the scripts that it starts.
//! The commands typed in one terminal count as one script. In a pipeline, the call that writes to
//! the pipe counts as the earlier one, so a script's first call waits for its piped input.

use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::geteuid;
use sha2::{Digest as _, Sha256};

use crate::client::connection::ConnectionSettings;
use crate::common::os::script::{self, CallingScript};
use crate::common::os::{ancestors, fs};
use crate::common::util::hex;

/// Where to create the directory of records, in order of preference. A directory in memory avoids
/// wear on an SD card. TMPDIR is tried after these, because a script may change it.
const PARENT_DIRS: [&str; 2] = ["/dev/shm", "/tmp"];

/// How long a call waits for its first byte of input if it has other commands to run first. The
/// wait is limited because the pipe's writer may be waiting for those commands.
const FIRST_BYTE_WAIT_MAX: Duration = Duration::from_secs(5);

/// How much longer a call waits for the pipe to close, so that `(echo ...; sqlite3 FILE .dump)` can
/// reach its second command. The wait is limited because a logger's pipe never closes.
const END_WAIT_MAX: Duration = Duration::from_secs(1);

/// When a call reads its standard input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client::sql::sqlite3) enum InputUse {
    /// Before it does anything else.
    First,
    /// After it has run other commands.
    Later,
    Never,
}

/// What earlier calls have decided about a name.
#[derive(Clone, Copy)]
pub(super) enum NameMeaning {
    Cluster,
    Throwaway,
}

/// The records of one script for one cluster.
pub(super) struct NameRecords {
    dir: PathBuf,
    /// A hash that identifies the boot and the container.
    space: String,
    /// A hash of the connection settings and `HOME`.
    cluster: String,
    own_run: String,
    /// The script runs whose records apply to this call, innermost first.
    enclosing_runs: Vec<String>,
}

impl NameRecords {
    pub(super) fn open(script: &CallingScript, settings: &ConnectionSettings) -> io::Result<Self> {
        // HOME is included, because a program that gives each job its own HOME intends to keep the
        // jobs apart.
        let cluster = (&settings.nodes[0], &settings.socket, &settings.prefix, env::var_os("HOME"));
        Ok(Self {
            dir: private_dir()?,
            space: short_hash(&ancestors::id_space().unwrap_or_default()),
            cluster: short_hash(&format!("{cluster:?}")),
            own_run: script.run_id(),
            enclosing_runs: script.enclosing_runs().collect(),
        })
    }

    /// Returns the script's first name. If the script has none yet, records and returns `path`.
    pub(super) fn claim_first(&self, path: &Path, input: InputUse) -> io::Result<PathBuf> {
        // All commands of a pipeline start at the same time. Wait for input, so that the command
        // that writes to the pipe claims its name first.
        let is_piped = fs::metadata("/proc/self/fd/0")
            .is_ok_and(|input| input.file_type().is_fifo() || input.file_type().is_socket());
        let first_byte = (PollFlags::IN, (input == InputUse::Later).then_some(FIRST_BYTE_WAIT_MAX));
        for (event, limit) in [first_byte, (PollFlags::RDHUP, Some(END_WAIT_MAX))] {
            if is_piped && input != InputUse::Never && self.read("").is_none() {
                await_input(event, limit)?;
            }
        }
        self.read("").map_or_else(|| self.create("", path), Ok)
    }

    /// Returns the recorded decision about `path`, if any. A name that was refused once remains a
    /// throwaway database.
    pub(super) fn meaning(&self, path: &Path) -> Option<NameMeaning> {
        let has_marker = |marker| self.read(&suffix_for(path, marker)).is_some();
        if has_marker("scratch") {
            return Some(NameMeaning::Throwaway);
        }
        has_marker("cluster").then_some(NameMeaning::Cluster)
    }

    /// Records that `path` means the cluster. Errors are ignored, because the next call then simply
    /// decides again.
    pub(super) fn mark_as_cluster(&self, path: &Path) {
        self.create(&suffix_for(path, "cluster"), path).ok();
    }

    pub(super) fn mark_as_throwaway(&self, path: &Path) {
        self.create(&suffix_for(path, "scratch"), path).ok();
    }

    /// Returns the value of a record, from the innermost run that has it. The empty suffix selects
    /// the script's first name.
    fn read(&self, suffix: &str) -> Option<PathBuf> {
        self.enclosing_runs.iter().find_map(|run| fs::read_link(self.link(run, suffix)).ok())
    }

    /// Creates a record and returns its value. If another call created the record first, returns
    /// that call's value.
    fn create(&self, suffix: &str, value: &Path) -> io::Result<PathBuf> {
        remove_ended(&self.dir, &self.space);
        let link = self.link(&self.own_run, suffix);
        match symlink(value, &link) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => fs::read_link(link),
            made => made.map(|()| value.to_owned()),
        }
    }

    fn link(&self, run: &str, suffix: &str) -> PathBuf {
        self.dir.join(format!("{}.{run}.{}{suffix}", self.space, self.cluster))
    }
}

fn suffix_for(path: &Path, marker: &str) -> String {
    format!(".{}.{marker}", short_hash(&path.to_string_lossy()))
}

fn private_dir() -> io::Result<PathBuf> {
    let user = geteuid().as_raw();
    let parents = PARENT_DIRS.into_iter().map(PathBuf::from).chain([env::temp_dir()]);
    let usable = parents.map(|parent| parent.join(format!(".quorlite-names-{user}"))).find(|dir| {
        // Ignore errors, because the directory usually exists already.
        fs::DirBuilder::new().mode(0o700).create(dir).ok();
        fs::symlink_metadata(dir).is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user)
    });
    usable.ok_or_else(|| io::Error::other("/dev/shm, /tmp and TMPDIR cannot be written"))
}

fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Waits for `event` on standard input, for at most `limit`. Also returns when all writers have
/// closed the pipe.
fn await_input(event: PollFlags, limit: Option<Duration>) -> io::Result<()> {
    let (input, limit) =
        (io::stdin(), limit.and_then(|duration| Timespec::try_from(duration).ok()));
    retry_on_intr(|| poll(&mut [PollFd::new(&input, event)], limit.as_ref()))?;
    Ok(())
}

/// Removes the records of scripts that are no longer running.
fn remove_ended(dir: &Path, space: &str) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let run = name.strip_prefix(space).and_then(|rest| rest.split('.').nth(1));
        if run.is_some_and(|run| !script::is_running(run)) {
            // Another call may have removed it.
            fs::remove_file(entry.path()).ok();
        }
    }
}
