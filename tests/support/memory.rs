//! Measures the memory of a client.

use std::fs;
use std::process::Child;
use std::time::Duration;

/// Polls a child until it exits, and returns the peak of its anonymous memory in bytes.
/// Code is left out, because that of a debug build is larger than the data and grows with each
/// feature.
pub(crate) fn data_peak(child: &mut Child) -> u64 {
    let path = format!("/proc/{}/status", child.id());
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
