//! Skips tests that this host cannot run.

use std::io::Write;
use std::process::Command;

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
