//! Skips tests that this host cannot run.

use std::io::Write;
use std::process::{Command, Stdio};

/// Reports why a test is skipped. Fails the test if `TESTS_MUST_RUN` is set, as it is in `.ci/run`.
pub(crate) fn skip(reason: &str) {
    assert!(std::env::var_os("TESTS_MUST_RUN").is_none(), "this test cannot run: {reason}");
    writeln!(std::io::stderr(), "skipped: {reason}").expect("standard error can be written");
}

/// Returns whether a program is missing, and if so reports the test as skipped.
pub(crate) fn skip_if_missing(tool: &str) -> bool {
    let is_missing = Command::new(tool).arg("--help").output().is_err();
    if is_missing {
        skip(&format!("{tool} is not installed"));
    }
    is_missing
}

/// Returns whether `strace` can trace on this host. If not, reports the test as skipped.
pub(crate) fn has_strace() -> bool {
    let mut probe = Command::new("strace");
    probe.args(["-f", "-D", "true"]).stdin(Stdio::null()).stderr(Stdio::null());
    let has = probe.status().is_ok_and(|status| status.success());
    if !has {
        skip("there is no strace here, or it may not trace");
    }
    has
}
