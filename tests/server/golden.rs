//! Runs the golden files in the `scripts` directory next to this file. Each tests one behaviour of
//! the HTTP API.
//!
//! These are quick tests.

use std::path::Path;
use std::sync::Mutex;

use crate::support::golden::check;

/// The number of scripts that run concurrently: enough to keep two processors busy while servers
/// start.
const CONCURRENCY: usize = 4;

#[test]
fn scripts() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/server/scripts");
    let mut paths: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() > 30, "scripts are missing");
    let waiting = Mutex::new(paths);
    let failures = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                loop {
                    let Some(path) = waiting.lock().unwrap().pop() else { return };
                    if let Some(difference) = check(&path) {
                        failures.lock().unwrap().push(difference);
                    }
                }
            });
        }
    });
    let mut failures = failures.into_inner().unwrap();
    failures.sort();
    assert!(failures.is_empty(), "{} scripts differ:\n{}", failures.len(), failures.join("\n"));
}
