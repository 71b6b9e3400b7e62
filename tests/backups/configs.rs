//! An invalid configuration file aborts startup, and the last log line gives the reason.

use std::fs;

use serde_json::json;

use crate::backups::shelf::{Shelf, server};
use crate::support::server::run;

#[test]
fn a_bad_file_ends_the_start() {
    let shelf = Shelf::new();
    let folder = shelf.beside("node").display().to_string();
    let bad = shelf.config(&json!({ "kepe": 3 }));
    let missing = shelf.beside("nowhere").display().to_string();
    let parse = "failed to start auto-backups: failed to parse auto-backup file: ";
    for (file, expected) in [(bad.as_str(), parse), (missing.as_str(), "nowhere does not exist")] {
        let arguments = ["-http-addr", "127.0.0.1:0", "-raft-addr", "localhost:0"];
        let arguments = [&arguments[..], &["-auto-backup", file, &folder]].concat();
        let (code, _, errors) = run(&arguments);
        let last = errors.lines().last().unwrap_or_default();
        assert_eq!(code, Some(1), "{errors}");
        assert!(last.contains(expected), "{errors}");
    }
    fs::write(&bad, "{").expect("a file can be written");
    let (code, _, errors) = run(&["-auto-backup", &bad, &folder]);
    assert!(code == Some(1) && errors.contains(parse), "{errors}");
}

#[test]
fn a_number_that_looks_like_seconds_gets_a_warning() {
    let shelf = Shelf::new();
    let log = server(&shelf.config(&json!({ "interval": 3600 }))).log();
    assert!(log.contains("interval is 3600 nanoseconds: for seconds, write \"3600s\""), "{log}");
}
