//! Handles tests that this machine cannot run.

use std::io::Write;

/// Reports why a test is skipped. Fails the test if `TESTS_MUST_RUN` is set, as it is in `.ci/run`.
pub(crate) fn skip(reason: &str) {
    assert!(std::env::var_os("TESTS_MUST_RUN").is_none(), "this test cannot run: {reason}");
    writeln!(std::io::stderr(), "skipped: {reason}").expect("standard error can be written");
}
