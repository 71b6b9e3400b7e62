//! Computes the id that the client attaches to its requests, so that `revert last` can find the
//! caller's most recent command.
//!
//! The id (a `CallerId`) identifies the caller and the command. The caller is a hash of
//! `QUORLITE_CALLER` if that is set. Otherwise it is the client's session, such as a terminal or
//! one run of a cron job, plus the chain of processes from the session down to the client.
//! `command::sender` describes the format.

use std::os::unix::ffi::OsStrExt as _;
use std::sync::{LazyLock, Mutex};

use sha2::{Digest as _, Sha256};

use crate::common::os;
use crate::common::os::ancestors::{self, SessionProcess};
use crate::replication::command::sender::{
    CallerCommand, CallerId, CallerProcess, JOBS_HEADER, JOBS_MAX,
};

/// All commands with the same value of this variable count as one caller, on any machine.
const CALLER_VARIABLE: &str = "QUORLITE_CALLER";

/// The width of a random command id. In a million commands of one caller, the chance that two
/// consecutive ones share an id is one in a million.
const RANDOM_ID_BITS: u32 = 40;

/// The caller's id, or `None` if the variable is unset and `/proc` is unavailable.
static CALLER: LazyLock<Option<CallerId>> =
    LazyLock::new(|| match std::env::var_os(CALLER_VARIABLE).filter(|name| !name.is_empty()) {
        Some(name) => Some(CallerId::named(&Sha256::digest(name.as_bytes()))),
        None => id_for_chain(&ancestors::in_session()),
    });

/// The id of the current command, and whether it has already sent a request that may write.
static COMMAND: LazyLock<Mutex<CallerCommand>> = LazyLock::new(|| {
    // Every write stores the command id, so use a short one if the caller's id already identifies
    // this process.
    let is_unique = CALLER.as_ref().is_some_and(CallerId::identifies_process);
    let id = if is_unique { 0 } else { os::random_u64() >> (u64::BITS - RANDOM_ID_BITS) };
    Mutex::new(CallerCommand { id, continues: false })
});

/// Returns the value of the sender header for the next request. After a request that `may_write`,
/// all further requests are flagged as continuing the same command.
pub(super) fn next_header(may_write: bool) -> Option<String> {
    let mut command = os::lock(&COMMAND);
    let sender = CALLER.clone()?.with_command(*command);
    command.continues |= may_write;
    Some(sender.to_string())
}

/// Begins a new command in the same process, as each input of the interactive shell does.
pub(in crate::client) fn begin_command() {
    let mut command = os::lock(&COMMAND);
    *command = CallerCommand { id: command.id + 1, continues: false };
}

/// Returns the name and value of the header that lists the jobs running concurrently with this
/// command. The list is needed because not every job can detect that it runs in the background.
pub(in crate::client) fn jobs_header() -> (&'static str, String) {
    let is_named = CALLER.as_ref().is_some_and(CallerId::is_named);
    let jobs = if is_named { Vec::new() } else { ancestors::running_jobs() };
    let ids = jobs.iter().take(JOBS_MAX).filter_map(|job| Some(id_for_chain(job)?.to_string()));
    (JOBS_HEADER, ids.collect::<Vec<_>>().join(","))
}

/// Builds the id for a chain of processes, whose first element identifies the session.
fn id_for_chain(chain: &[SessionProcess]) -> Option<CallerId> {
    let first = chain.first()?;
    let session = format!("{} {} {}", ancestors::id_space()?, first.id, first.started);
    let processes = chain.iter().zip(&chain[1..]).map(|(parent, child)| CallerProcess {
        delay: child.started.saturating_sub(parent.started),
        id: child.id.to_le_bytes()[0],
        is_background: child.is_background,
    });
    Some(CallerId::new(&Sha256::digest(session), processes))
}
