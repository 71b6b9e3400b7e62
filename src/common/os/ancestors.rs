//! Reads from `/proc` the chain of processes between this process and its terminal, cron job or
//! service.
//!
//! The client uses this chain to identify the caller of a write, for example to distinguish a
//! shell's foreground commands from its background jobs. The kernel does not record whether a
//! process was started with `&`, so that is inferred from process groups and ignored signals.

use std::fs;

/// Programs that may run their command in a new session, although it belongs to the caller's.
const USER_SWITCHES: [&str; 4] = ["sudo", "sudo-rs", "su", "runuser"];

/// Ends the walk up the process tree even if reused process ids form a cycle.
const ANCESTORS_MAX: usize = 256;

/// The mask of SIGINT and SIGQUIT. A shell without job control makes a command started with `&`
/// ignore both (POSIX, "Signals and Error Handling").
const KEYBOARD_SIGNALS: u64 = (1 << (libc::SIGINT - 1)) | (1 << (libc::SIGQUIT - 1));

/// The mask of SIGTSTP, which a shell with job control ignores.
const STOP_SIGNAL: u64 = 1 << (libc::SIGTSTP - 1);

/// A process as described by `/proc/PID/stat`.
#[derive(Clone)]
pub(crate) struct SessionProcess {
    pub(crate) id: u64,
    /// The start time, in clock ticks since boot.
    pub(crate) started: u64,
    /// Whether the parent appears to have started this process with `&`.
    pub(crate) is_background: bool,
    /// Whether the process is neither stopped nor a zombie.
    is_running: bool,
    name: String,
    parent: u64,
    group: u64,
    session: u64,
    /// The foreground process group of its terminal, if it has a terminal.
    foreground: Option<u64>,
    /// A bit mask, in which signal `n` is bit `n - 1`.
    ignored_signals: u64,
}

impl SessionProcess {
    /// Reads the status of `process`, which is a process id or `self`.
    fn read(process: &str) -> Option<Self> {
        let status = fs::read(format!("/proc/{process}/stat")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let (id, rest) = status.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        // Fields are numbered as in proc_pid_stat(5).
        let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
        Some(Self {
            id: id.parse().ok()?,
            started: field(22)?,
            is_background: false,
            is_running: !rest.starts_with(['T', 'Z']),
            name: name.to_owned(),
            parent: field(4)?,
            group: field(5)?,
            session: field(6)?,
            foreground: field(8),
            ignored_signals: field(33)?,
        })
    }

    fn ignores(&self, signals: u64) -> bool {
        self.ignored_signals & signals == signals
    }
}

/// Returns this process and its ancestors in the same session, oldest first. The result is empty if
/// `/proc` is not available.
pub(crate) fn in_session() -> Vec<SessionProcess> {
    let mut chain = Vec::from_iter(SessionProcess::read("self"));
    while let Some(child) = chain.first()
        && chain.len() < ANCESTORS_MAX
        && let Some(parent) = SessionProcess::read(&child.parent.to_string())
        && (parent.session == child.session || USER_SWITCHES.contains(&parent.name.as_str()))
    {
        let is_job = parent.ignores(STOP_SIGNAL) && child.group != parent.group;
        // A nested shell passes the terminal on to its own command, so check the descendants too.
        let is_off_terminal = child
            .foreground
            .is_some_and(|group| chain.iter().all(|process| process.group != group));
        chain[0].is_background = is_job && is_off_terminal
            || child.ignores(KEYBOARD_SIGNALS) && !parent.ignores(KEYBOARD_SIGNALS);
        chain.insert(0, parent);
    }
    // If the chain does not reach the session leader, a wrapper started its oldest process with `&`
    // and has since exited.
    if let Some(orphan) = chain.first_mut().filter(|process| process.id != process.session)
        && let Some(leader) = SessionProcess::read(&orphan.session.to_string())
    {
        orphan.is_background = true;
        chain.insert(0, leader);
    }
    chain
}

/// Returns the other running children of the processes in `in_session`. Each is returned as a
/// chain: its ancestors, oldest first, and then the child.
pub(crate) fn running_jobs() -> Vec<Vec<SessionProcess>> {
    let ancestors = in_session();
    let jobs = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let id: u64 = entry.file_name().to_str()?.parse().ok()?;
        let job = SessionProcess::read(&id.to_string())?;
        let parent = ancestors.iter().position(|process| process.id == job.parent)?;
        let is_other_job = job.is_running && ancestors.iter().all(|process| process.id != id);
        is_other_job.then(|| [&ancestors[..=parent], &[job]].concat())
    });
    jobs.collect()
}

/// Identifies the current boot and PID namespace. Process ids and start times are comparable only
/// if this value is equal.
pub(crate) fn id_space() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    Some(format!("{boot}{}", namespace.display()))
}
