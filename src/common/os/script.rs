//! Finds the script that started this process, and the scripts that enclose that one. The `sqlite3`
//! command uses this to recognise calls that belong to the same run of a script.
//!
//! The script is the nearest ancestor process that does more than pass the command on, as a wrapper
//! such as `timeout` does. Subshells belong to their script. A terminal's shell counts as the
//! script of the commands typed into it, but not as enclosing other scripts. All of this is
//! inferred from `/proc`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use super::ancestors::{self, STOP_SIGNAL, SessionProcess};
use super::process_tree::uptime;

/// A program that starts unrelated jobs but, unlike cron, gives them no session or process group of
/// their own.
const JOB_STARTER: &str = "run-parts";

/// Programs that start one shell after another for a single job.
const SHELL_STARTERS: [&str; 3] = ["find", "make", "xargs"];

/// A shell keeps its script open at this descriptor or higher, above those that the script may use.
const SCRIPT_DESCRIPTOR_MIN: u32 = 10;

/// A larger file at such a descriptor is unlikely to be a script.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct CallingScript {
    /// This process and its ancestors in the same session, nearest first.
    processes: Vec<SessionProcess>,
    /// The index of the script in `processes`.
    index: usize,
}

impl CallingScript {
    /// Finds the calling script. `passes_on` returns whether a command line only wraps ours.
    /// Returns `None` if `/proc` is not available.
    pub(crate) fn find(passes_on: &dyn Fn(&[String]) -> bool) -> Option<Self> {
        let mut processes = ancestors::in_session();
        processes.reverse();
        let lines: Vec<_> = processes.iter().map(command_line).collect();
        let belongs_to_parent = |at: usize| {
            let (child, Some(parent)) = (&processes[at], processes.get(at + 1)) else {
                return false;
            };
            let is_command = at == 0 || passes_on(&lines[at]);
            // `timeout` creates a process group of its own.
            let is_own_job = at == 0 && child.group != parent.group && !parent.ignores(STOP_SIGNAL);
            let is_shell_line = lines[at].get(1).is_some_and(|word| word == "-c");
            is_command && !is_own_job && parent.name != JOB_STARTER
                || passes_on(&lines[at + 1])
                || lines[at] == lines[at + 1]
                || is_shell_line && SHELL_STARTERS.contains(&parent.name.as_str())
        };
        let index = (0..processes.len()).find(|at| !belongs_to_parent(*at))?;
        Some(Self { processes, index })
    }

    /// Returns an id for this run of the script, which is unique within an [`ancestors::id_space`].
    pub(crate) fn run_id(&self) -> String {
        format_run_id(&self.processes[self.index])
    }

    /// Returns the ids of all runs that this process is part of, nearest first. This process is
    /// included, because a shell can `exec` its last command, so that it may itself have been a
    /// script.
    pub(crate) fn enclosing_runs(&self) -> impl Iterator<Item = String> {
        let (inner, outer) = self.processes.split_at(self.index + 1);
        inner
            .iter()
            .chain(outer.iter().take_while(|process| !process.ignores(STOP_SIGNAL)))
            .map(format_run_id)
    }

    /// The working directory in which the script was started, if its caller passed `PWD`.
    pub(crate) fn initial_dir(&self) -> Option<PathBuf> {
        let variables = entries(&self.processes[self.index], "environ");
        let dir = variables.iter().find_map(|variable| variable.strip_prefix(b"PWD="))?;
        Some(OsStr::from_bytes(dir).into())
    }

    /// Returns the candidates for the script's text: the small files that its shell has open for
    /// reading, and the argument of `-c`.
    pub(crate) fn texts(&self) -> impl Iterator<Item = String> {
        let open = fs::read_dir(format!("/proc/{}/fd", self.processes[self.index].id));
        let command = match command_line(&self.processes[self.index]).as_slice() {
            [_, option, text, ..] if option.starts_with('-') && option.ends_with('c') => {
                Some(text.clone())
            }
            _ => None,
        };
        let files = open.into_iter().flatten().flatten().filter_map(|entry| {
            let number: u32 = entry.file_name().to_str()?.parse().ok()?;
            let path = (number >= SCRIPT_DESCRIPTOR_MIN).then(|| entry.path())?;
            // The link's permissions reflect the descriptor's access mode. Skip writable files,
            // because a shell also keeps a script's log file at a high descriptor.
            fs::symlink_metadata(&path)
                .ok()
                .filter(|metadata| metadata.permissions().readonly())?;
            // Read by path, because the descriptor may refer to a pipe by the time of the read.
            let path = fs::read_link(path).ok()?;
            fs::metadata(&path)
                .ok()
                .filter(|metadata| metadata.is_file() && metadata.len() <= SCRIPT_BYTES_MAX)?;
            Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
        });
        files.chain(command)
    }

    /// How long the session (the terminal, cron job or service) has been running.
    pub(crate) fn session_age(&self) -> Duration {
        let ticks = self.processes.last().map_or(0, |process| process.started);
        let started = ticks / rustix::param::clock_ticks_per_second();
        uptime().saturating_sub(Duration::from_secs(started))
    }
}

/// Whether the process identified by a [`CallingScript::run_id`] still exists.
pub(crate) fn is_running(run: &str) -> bool {
    let process = run.split_once('-').and_then(|(id, _)| SessionProcess::read(id));
    process.is_some_and(|process| format_run_id(&process) == run)
}

fn format_run_id(process: &SessionProcess) -> String {
    format!("{}-{}", process.id, process.started)
}

fn command_line(process: &SessionProcess) -> Vec<String> {
    entries(process, "cmdline").iter().map(|word| String::from_utf8_lossy(word).into()).collect()
}

/// Reads a file of NUL-separated entries from the process's directory in `/proc`.
fn entries(process: &SessionProcess, file: &str) -> Vec<Vec<u8>> {
    let bytes = fs::read(format!("/proc/{}/{file}", process.id)).unwrap_or_default();
    bytes.strip_suffix(b"\0").unwrap_or(&bytes).split(|byte| *byte == 0).map(Vec::from).collect()
}
