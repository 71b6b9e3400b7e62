//! Ends the program by SIGINT after a Ctrl-C, so that the calling script stops too.
//!
//! After a Ctrl-C, bash continues a script if the running command exits normally, whatever its
//! status (bash manual, "Signals"). The client therefore cleans up and then dies of the signal. A
//! SIGINT that was sent with `kill` has not reached the script, so in that case the client exits
//! normally with a status that the script can check.

use std::io;
use std::sync::Mutex;

use rustix::process::{Signal, getpgrp, getpid, kill_current_process_group};
use rustix::termios::tcgetpgrp;
use signal_hook::consts::SIGINT;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::common::os;

/// The SIGINTs received so far. The signal handler records them directly, because a thread might be
/// too late if Ctrl-C ends a child process or closes a pipe.
static RECEIVED: Mutex<Option<SignalsInfo<WithRawSiginfo>>> = Mutex::new(None);

/// Starts recording the origin of each SIGINT. Call this before any other handler is installed, so
/// that this handler runs first.
pub(crate) fn record() -> io::Result<()> {
    if !os::is_ignored(SIGINT) {
        *os::lock(&RECEIVED) = Some(SignalsInfo::new([SIGINT])?);
    }
    Ok(())
}

/// Discards the recorded signals, because the interactive shell has handled them.
pub(crate) fn forget() {
    if let Some(signals) = os::lock(&RECEIVED).as_mut() {
        signals.pending().for_each(drop);
    }
}

/// Terminates the process by SIGINT if the user has pressed Ctrl-C, and returns otherwise.
pub(crate) fn die_if_pressed() {
    let mut received = os::lock(&RECEIVED);
    let Some(signals) = received.as_mut() else { return };
    for signal in signals.pending() {
        // The password prompt reads the key itself and signals only its own thread, so the signal
        // must be passed on to the process group.
        let is_from_prompt =
            signal.si_code == libc::SI_TKILL && tcgetpgrp(io::stdin()) == Ok(getpgrp());
        if is_from_prompt {
            kill_current_process_group(Signal::INT).ok();
        }
        // The init process of a container cannot be killed by its own signal.
        if (is_from_prompt || signal.si_code == libc::SI_KERNEL) && !getpid().is_init() {
            signal_hook::low_level::emulate_default_handler(SIGINT).ok();
        }
    }
}
