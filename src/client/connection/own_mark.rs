//! The mark by which `revert last` finds the caller's last command. See `command::sender`.

use std::os::unix::ffi::OsStrExt as _;
use std::sync::{LazyLock, Mutex};

use sha2::{Digest as _, Sha256};

use crate::command::sender::{JOBS_HEADER, JOBS_MAX, MarkedCommand, MarkedProcess, SenderMark};
use crate::os;
use crate::os::ancestors::{self, SessionProcess};

/// All commands with the same value of this variable have the same caller, on any machine.
const CALLER_VARIABLE: &str = "QUORLITE_CALLER";

/// Among a million commands of one caller, two in a row have the same random id once in a million.
const RANDOM_ID_BITS: u32 = 40;

/// `None` without the variable and without `/proc`.
static CALLER: LazyLock<Option<SenderMark>> =
    LazyLock::new(|| match std::env::var_os(CALLER_VARIABLE).filter(|name| !name.is_empty()) {
        Some(name) => Some(SenderMark::named(&Sha256::digest(name.as_bytes()))),
        None => mark_of(&ancestors::in_session()),
    });

static COMMAND: LazyLock<Mutex<MarkedCommand>> = LazyLock::new(|| {
    // Every write stores the id, so it is short where the rest of the mark is unique.
    let is_unique = CALLER.as_ref().is_some_and(SenderMark::identifies_process);
    let id = if is_unique { 0 } else { os::random_u64() >> (u64::BITS - RANDOM_ID_BITS) };
    Mutex::new(MarkedCommand { id, continues: false })
});

/// The mark for the next request.
pub(super) fn next_mark(may_write: bool) -> Option<String> {
    let mut command = os::lock(&COMMAND);
    let mark = CALLER.clone()?.with_command(*command);
    command.continues |= may_write;
    Some(mark.to_string())
}

/// Begins a new command in the same process, as each input of the interactive shell does.
pub(in crate::client) fn begin_command() {
    let mut command = os::lock(&COMMAND);
    *command = MarkedCommand { id: command.id + 1, continues: false };
}

/// Names the jobs that run concurrently with this command. Not every job can tell that it is one.
pub(in crate::client) fn jobs_header() -> (&'static str, String) {
    let is_named = CALLER.as_ref().is_some_and(SenderMark::is_named);
    let jobs = if is_named { Vec::new() } else { ancestors::running_jobs() };
    let marks = jobs.iter().take(JOBS_MAX).filter_map(|job| Some(mark_of(job)?.to_string()));
    (JOBS_HEADER, marks.collect::<Vec<_>>().join(","))
}

fn mark_of(all: &[SessionProcess]) -> Option<SenderMark> {
    let first = all.first()?;
    let session = format!("{} {} {}", ancestors::id_space()?, first.id, first.started);
    let processes = all.iter().zip(&all[1..]).map(|(parent, child)| MarkedProcess {
        delay: child.started.saturating_sub(parent.started),
        id: child.id.to_le_bytes()[0],
        is_background: child.is_background,
    });
    Some(SenderMark::new(&Sha256::digest(session), processes))
}
