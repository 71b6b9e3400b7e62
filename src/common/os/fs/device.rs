//! Queries the kernel for what a thread in a long file call is waiting for, and whether the block
//! device is still completing requests. `os::fs::progress` uses this to distinguish a slow disk
//! from a hung one.

use std::fs;

use rustix::fs::{major, minor};

/// The columns of a device's `stat` file that count completed reads, writes and discards (Linux:
/// block/stat.rst).
const COMPLETED_COLUMNS: [usize; 3] = [0, 4, 11];

/// The number of fields between a thread's state and its nice value (proc_pid_stat(5)).
const FIELDS_BEFORE_NICE: usize = 15;

/// The scheduling state of a thread that is inside a file call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ThreadState {
    WaitsForDevice,
    /// The thread is runnable but has a low priority, so a busy machine may delay it for seconds.
    WaitsForProcessor,
    Other,
}

impl ThreadState {
    pub(super) fn for_thread(thread: u64) -> Self {
        let line = fs::read_to_string(format!("/proc/self/task/{thread}/stat"));
        Self::parse(&line.unwrap_or_default())
    }

    fn parse(line: &str) -> Self {
        let mut fields = line.rsplit(')').next().unwrap_or_default().split_whitespace();
        let state = fields.next();
        let nice = fields.nth(FIELDS_BEFORE_NICE).and_then(|nice| nice.parse::<i32>().ok());
        match state {
            Some("D") => Self::WaitsForDevice,
            Some("R") if nice > Some(0) => Self::WaitsForProcessor,
            _ => Self::Other,
        }
    }
}

/// Returns how many requests the device has completed, or `None` for a file system that reports no
/// block device, such as Btrfs, UBIFS or NFS.
pub(super) fn completed_requests(device: u64) -> Option<u64> {
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    fs::read_to_string(path).ok().as_deref().map(sum_completed)
}

fn sum_completed(line: &str) -> u64 {
    let column = |index| line.split_whitespace().nth(index)?.parse::<u64>().ok();
    COMPLETED_COLUMNS.into_iter().filter_map(column).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::os;

    #[test]
    fn parses_device_and_thread_stat_lines() {
        assert_eq!(sum_completed("  100 9 9 9  20 9 9 9 9 9 9  3 9 9 9 9 9\n"), 123);
        assert_eq!(ThreadState::parse("7 (a) R b) D 1"), ThreadState::WaitsForDevice);
        let state = os::spawn("background", || {
            os::yield_priority();
            ThreadState::for_thread(os::thread_id())
        });
        assert_eq!(state.unwrap().join().unwrap(), ThreadState::WaitsForProcessor);
    }
}
