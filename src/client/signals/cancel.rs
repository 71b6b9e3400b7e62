//! Lets Ctrl-C kill the request that is running on the server.
//!
//! Each database request carries a random *tag*. On Ctrl-C, the signal thread (`client::interrupt`)
//! calls `handle_ctrl_c`, which asks the cluster to kill the work with that tag. The command then
//! reads the response to its own request, because only that response tells what was written.
//!
//! After a Ctrl-C, a one-shot command exits, whereas the interactive shell abandons only its
//! current input line.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::ctrl_c;
use crate::client::failure::{Failure, Status};
use crate::common::os;

/// How long Ctrl-C tries to kill the request, and then how long it waits for the response.
pub(crate) const CANCEL_WAIT_MAX: Duration = Duration::from_secs(5);
/// A kill can reach the server before its request does, so it is repeated at this interval.
const POLL_EVERY: Duration = Duration::from_millis(50);

static STATE: Mutex<CancelState> = Mutex::new(CancelState {
    tag: None,
    killer: None,
    has_transaction: false,
    in_shell_line: false,
    is_pressed: false,
});

/// Asks the cluster to kill the work with a tag.
pub(crate) type TagKiller = Arc<dyn Fn(&str) -> KillReply + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KillReply {
    Killed,
    /// The request has not arrived yet, is already committing, or has ended.
    Missed,
    /// The node did not answer.
    Failed,
}

struct CancelState {
    /// The tag of the current requests. Created on first use.
    tag: Option<String>,
    /// Sends the kill to the node that received the latest request.
    killer: Option<TagKiller>,
    has_transaction: bool,
    /// Whether the interactive shell is running an input line. The shell survives a Ctrl-C.
    in_shell_line: bool,
    /// Set from a Ctrl-C until the command has stopped.
    is_pressed: bool,
}

/// Must be called before each database request. After a Ctrl-C it never returns, unless the
/// interactive shell is running.
pub(crate) fn begin_request(killer: TagKiller) {
    // The error is ignored, because the shell may still have to send a rollback.
    check().ok();
    os::lock(&STATE).killer = Some(killer);
}

/// Blocks forever, and lets the signal thread end the process.
pub(crate) fn await_exit() -> ! {
    os::lock(&STATE).is_pressed = false;
    loop {
        std::thread::park();
    }
}

/// Returns the tag for the next request, creating one if necessary.
pub(crate) fn tag() -> String {
    os::lock(&STATE).tag.get_or_insert_with(|| format!("{:016x}", os::random_u64())).clone()
}

/// Discards a tag that has been killed. The cluster would treat a later request with the same tag
/// as a retry, and refuse it.
pub(crate) fn renew_tag() {
    os::lock(&STATE).tag = None;
}

pub(crate) fn set_transaction_open(is_open: bool) {
    os::lock(&STATE).has_transaction = is_open;
}

/// Kills the open transaction, if any. Used after a Ctrl-C when no further database request will be
/// sent.
pub(crate) fn kill_transaction() {
    let state = os::lock(&STATE);
    let (has_transaction, killer_and_tag) =
        (state.has_transaction, state.killer.clone().zip(state.tag.clone()));
    drop(state);
    if has_transaction && let Some((kill, tag)) = killer_and_tag {
        kill(&tag);
    }
}

pub(crate) fn is_pressed() -> bool {
    os::lock(&STATE).is_pressed
}

/// Prevents the rest of a line or file from running after a Ctrl-C. In that case it fails in the
/// interactive shell, and never returns in any other command.
pub(crate) fn check() -> Result<(), Failure> {
    if !is_pressed() {
        return Ok(());
    }
    if !os::lock(&STATE).in_shell_line {
        await_exit();
    }
    Err(Failure::new(Status::Interrupted, "the rest was not run, because of Ctrl-C"))
}

/// Runs one input line of the interactive shell, during which Ctrl-C does not end the program.
pub(crate) fn run_shell_line<T>(run: impl FnOnce() -> T) -> T {
    let reset = |in_shell_line| {
        let mut state = os::lock(&STATE);
        (state.in_shell_line, state.is_pressed) = (in_shell_line, false);
        if in_shell_line {
            (state.tag, state.killer) = (None, None);
        }
    };
    reset(true);
    let result = run();
    if is_pressed() {
        ctrl_c::forget();
    }
    reset(false);
    result
}

/// Handles a Ctrl-C, and returns whether the program continues.
///
/// A read is cancelled when its connection closes. A program that is about to exit therefore sends
/// a kill only if it `is_writing`, or has an open transaction.
pub(crate) fn handle_ctrl_c(is_writing: bool) -> bool {
    let mut state = os::lock(&STATE);
    let Some((kill, tag)) = state.killer.clone().zip(state.tag.clone()) else { return false };
    let in_shell_line = state.in_shell_line;
    state.is_pressed = true;
    drop(state);
    if !in_shell_line && !is_writing {
        kill_transaction();
        return false;
    }
    let (mut since, mut reply) = (Instant::now(), KillReply::Missed);
    while is_pressed() && reply != KillReply::Failed && since.elapsed() < CANCEL_WAIT_MAX {
        if reply == KillReply::Missed {
            reply = kill(&tag);
            if reply == KillReply::Killed {
                since = Instant::now();
            }
        }
        std::thread::sleep(POLL_EVERY);
    }
    // The request may have finished before the kill, leaving its transaction open.
    if !in_shell_line && reply == KillReply::Missed {
        kill_transaction();
    }
    in_shell_line && !is_pressed()
}
