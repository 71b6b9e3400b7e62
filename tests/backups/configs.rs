//! Tests the validation of the `-auto-backup` file. An invalid file aborts startup, and the last
//! log line gives the reason.

use std::fs;

use serde_json::json;

use crate::backups::test_target::{TestTarget, server};
use crate::support::server::run;

#[test]
fn an_invalid_file_aborts_startup() {
    let target = TestTarget::new();
    let data_dir = target.sibling("node").display().to_string();
    let bad = target.config(&json!({ "kepe": 3 }));
    let missing = target.sibling("nowhere").display().to_string();
    let parse = "failed to start auto-backups: failed to parse auto-backup file: ";
    for (file, expected) in [(bad.as_str(), parse), (missing.as_str(), "nowhere does not exist")] {
        let arguments = ["-http-addr", "127.0.0.1:0", "-raft-addr", "localhost:0"];
        let arguments = [&arguments[..], &["-auto-backup", file, &data_dir]].concat();
        let (code, _, errors) = run(&arguments);
        let last = errors.lines().last().unwrap_or_default();
        assert_eq!(code, Some(1), "{errors}");
        assert!(last.contains(expected), "{errors}");
    }
    fs::write(&bad, "{").expect("a file can be written");
    let (code, _, errors) = run(&["-auto-backup", &bad, &data_dir]);
    assert!(code == Some(1) && errors.contains(parse), "{errors}");
}

#[test]
fn a_number_that_looks_like_seconds_gets_a_warning() {
    let target = TestTarget::new();
    let log = server(&target.config(&json!({ "interval": 3600 }))).log();
    assert!(log.contains("interval is 3600 nanoseconds: for seconds, write \"3600s\""), "{log}");
}
