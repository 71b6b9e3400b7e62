//! Measures a client's memory use, and finds the smallest memory budget that a server accepts.

use std::fs;
use std::process::Child;
use std::time::Duration;

use super::server::Options;

/// Polls a child until it exits, and returns the peak of its anonymous memory in bytes. Code pages
/// are excluded, because a debug build's code is larger than its data and grows with each feature.
pub(crate) fn data_peak(child: &mut Child) -> u64 {
    let path = format!("/proc/{}/status", child.id());
    // `spawn` can return just before the child stops sharing the memory of this process.
    let program = |process: &str| fs::read_link(format!("/proc/{process}/exe")).ok();
    while program(&child.id().to_string()).is_some_and(|own| Some(own) == program("self")) {
        std::thread::yield_now();
    }
    let mut peak = 0;
    while child.try_wait().expect("a child can be waited for").is_none() {
        let status = fs::read_to_string(&path).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let number = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
        peak = peak.max(1024 * number.unwrap_or(0));
        std::thread::sleep(Duration::from_millis(1));
    }
    peak
}

/// The smallest `-memory-max` that a plain node accepts. It depends on the size of the program.
pub(crate) fn least_budget() -> String {
    let mut server = Options::default().flags(&["-memory-max", "1M"]).build();
    assert!(!server.start_or_exit(), "no node fits into 1M");
    let log = server.log();
    let least = log.split("needs at least ").nth(1).and_then(|rest| rest.split_once('M'));
    format!("{}M", least.expect("the refusal names the least budget").0)
}
