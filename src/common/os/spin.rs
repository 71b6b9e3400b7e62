//! Spins briefly before a thread blocks, to lower the latency for a single sequential client.
//!
//! Waking a thread on an idle core takes as long as a small request, and a lone client that sends
//! one request after another pays that cost several times per request. A thread therefore polls
//! first if its previous wait was short. A pause in the work costs only one brief spin, and an idle
//! node does not spin at all. With several clients no thread spins, because they keep the cores
//! awake and need them.

use std::io::{self, Read as _};
use std::net::TcpStream;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

/// How long a thread polls, and the longest wait that counts as short. It covers a client or a peer
/// on the same machine or switch.
const POLL_MAX: Duration = Duration::from_micros(150);

/// Whether there are several cores. With only one, the awaited thread could not run during the
/// spin.
static HAS_CORES: LazyLock<bool> =
    LazyLock::new(|| std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1));

/// The address of the `SpinWait` whose connection received the last request. `IS_ALONE` is whether
/// that connection also received the request before it.
static LAST_CLIENT: AtomicUsize = AtomicUsize::new(0);
static IS_ALONE: AtomicBool = AtomicBool::new(false);

/// The state of one place in the code where a thread waits repeatedly.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpinWait {
    /// Whether the previous wait ended within `POLL_MAX`.
    was_short: bool,
}

impl SpinWait {
    /// Records that a request has arrived on the connection that owns this value.
    pub(crate) fn note_request(&self) {
        let address = std::ptr::from_ref(self).addr();
        IS_ALONE.store(LAST_CLIENT.swap(address, Ordering::Relaxed) == address, Ordering::Relaxed);
    }

    /// Reads like `Read::read`.
    pub(crate) fn read(&mut self, socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        let poll = |buffer: &mut [u8]| match recv(socket, buffer, RecvFlags::DONTWAIT) {
            Err(Errno::AGAIN) => None,
            received => Some(received.map(|(count, _)| count).map_err(Into::into)),
        };
        self.wait(buffer, poll, |buffer| { socket }.read(buffer))
    }

    /// Receives like `Receiver::recv_timeout`.
    pub(crate) fn receive<T>(
        &mut self,
        from: &Receiver<T>,
        wait_max: Duration,
    ) -> Result<T, RecvTimeoutError> {
        self.wait(&mut (), |()| from.try_recv().ok().map(Ok), |()| from.recv_timeout(wait_max))
    }

    /// Returns the first result of `poll`, or else that of `sleep`. Both may use `state`.
    pub(crate) fn wait<S: ?Sized, T>(
        &mut self,
        state: &mut S,
        mut poll: impl FnMut(&mut S) -> Option<T>,
        sleep: impl FnOnce(&mut S) -> T,
    ) -> T {
        let began = Instant::now();
        let polls = self.was_short && IS_ALONE.load(Ordering::Relaxed) && *HAS_CORES;
        while polls && began.elapsed() < POLL_MAX {
            if let Some(result) = poll(state) {
                return result;
            }
            std::thread::yield_now();
        }
        let result = sleep(state);
        self.was_short = began.elapsed() < POLL_MAX;
        result
    }
}

/// Like [`SpinWait`], for a place at which several threads wait for the same kind of event.
#[derive(Debug, Default)]
pub(crate) struct SharedSpinWait {
    was_short: AtomicBool,
}

impl SharedSpinWait {
    /// Returns the first result of `poll`, or else that of `sleep`.
    pub(crate) fn wait<T>(
        &self,
        mut poll: impl FnMut() -> Option<T>,
        sleep: impl FnOnce() -> T,
    ) -> T {
        let was_short = self.was_short.load(Ordering::Relaxed);
        let mut spin = SpinWait { was_short };
        let result = spin.wait(&mut (), |()| poll(), |()| sleep());
        // Storing only a change keeps the threads from competing for the cache line.
        if spin.was_short != was_short {
            self.was_short.store(spin.was_short, Ordering::Relaxed);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_ends_the_polling() {
        let mut spin = SpinWait { was_short: true };
        spin.wait(&mut (), |()| None, |()| std::thread::sleep(POLL_MAX));
        assert_eq!(spin.wait(&mut (), |()| Some("polled"), |()| "slept"), "slept");
    }
}
