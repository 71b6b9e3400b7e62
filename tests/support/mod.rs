//! Shared test helpers: a server process, an HTTP client, golden files and disk faults.
//!
//! Helpers are not specific to any test. On failure they panic with a descriptive message.

pub(crate) mod client;
pub(crate) mod corrupt;
pub(crate) mod database;
pub(crate) mod disk;
pub(crate) mod faults;
pub(crate) mod files;
pub(crate) mod golden;
pub(crate) mod hrana;
pub(crate) mod member;
pub(crate) mod memory;
mod names;
mod node_files;
pub(crate) mod ports;
pub(crate) mod programs;
pub(crate) mod server;
pub(crate) mod skipping;
pub(crate) mod synced;
pub(crate) mod writes;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Polling interval of `eventually`.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sets a stop flag when dropped. `std::thread::scope` waits for its threads even after a panic, so
/// a failed test would hang unless those threads were signalled to stop.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs the current test in a separate process, for a test that limits or measures its whole
/// process.
pub(crate) fn alone(test: impl FnOnce()) {
    const CHILD: &str = "QUORLITE_TEST_ALONE";
    if std::env::var_os(CHILD).is_some() {
        return test();
    }
    let thread = std::thread::current();
    let name = thread.name().expect("a test's thread has the name of the test");
    let mut child = Command::new(std::env::current_exe().expect("this program has a path"));
    let output = child.args(["--exact", name]).env(CHILD, "1").output().expect("it can be run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{stdout}");
}

/// Polls `probe` until it returns `Some`. Panics with `what` after `deadline`.
pub(crate) fn eventually<T>(
    what: &str,
    deadline: Duration,
    mut probe: impl FnMut() -> Option<T>,
) -> T {
    let begin = Instant::now();
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(begin.elapsed() < deadline, "{what}: not within {deadline:?}");
        // Poll less often as the wait grows, to leave the CPU to the servers.
        std::thread::sleep((begin.elapsed() / 10).clamp(POLL_INTERVAL, 10 * POLL_INTERVAL));
    }
}

/// Raises all threads of a server to the test's priority, because a scrub (the server's background
/// corruption check) runs at the lowest priority and takes minutes on a busy host. Only root may do
/// this, and failures are ignored.
pub(crate) fn raise_priority(pid: u32) {
    let priority = rustix::process::getpriority_process(None).expect("a thread has a priority");
    for task in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let id = task.file_name().to_string_lossy().parse().expect("a thread has a number");
        rustix::process::setpriority_process(rustix::process::Pid::from_raw(id), priority).ok();
    }
}

/// A seeded SplitMix64 random number generator.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random index into a list of this length.
    pub(crate) fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("it is below a usize")
    }

    /// Returns a random number below `bound`, which must be at least 1.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}

/// Reads a number from an environment variable, so that a test can be run longer than by default.
pub(crate) fn environment_number(name: &str, default: u64) -> u64 {
    let Ok(text) = std::env::var(name) else { return default };
    text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}"))
}

/// The cryptography for the tests' own TLS clients and servers.
#[expect(deprecated, reason = "the programs use `ring`, and no other provider is built")]
pub(crate) fn tls_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
