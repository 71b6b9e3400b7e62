//! Asks the kernel what a long call waits for, and whether the block device still works.

use std::fs;

use rustix::fs::{major, minor};

/// The columns with the completed reads, writes and discards (Linux: block/stat.rst).
const COMPLETED_COLUMNS: [usize; 3] = [0, 4, 11];

/// The fields between a thread's state and its nice value (proc_pid_stat(5)).
const FIELDS_BEFORE_NICE: usize = 15;

/// What a thread in a file call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ThreadState {
    WaitsForDevice,
    /// It could run, but has a low priority. A busy machine may put it off for seconds.
    WaitsForProcessor,
    Other,
}

impl ThreadState {
    pub(super) fn of(thread: u64) -> Self {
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

/// `None` for a file system that names no block device, such as Btrfs, UBIFS or NFS.
pub(super) fn completed_requests(device: u64) -> Option<u64> {
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    fs::read_to_string(path).ok().as_deref().map(sum_completed)
}

fn sum_completed(line: &str) -> u64 {
    let column = |at| line.split_whitespace().nth(at)?.parse::<u64>().ok();
    COMPLETED_COLUMNS.into_iter().filter_map(column).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os;

    #[test]
    fn the_kernels_lines_are_understood() {
        assert_eq!(sum_completed("  100 9 9 9  20 9 9 9 9 9 9  3 9 9 9 9 9\n"), 123);
        assert_eq!(ThreadState::parse("7 (a) R b) D 1"), ThreadState::WaitsForDevice);
        let state = os::spawn("background", || {
            os::yield_priority();
            ThreadState::of(os::thread_id())
        });
        assert_eq!(state.unwrap().join().unwrap(), ThreadState::WaitsForProcessor);
    }
}
