//! Decides when `import --follow` should give up because no line fits the table.
//!
//! Wrong options make every line fail, and the user should learn that soon. But a device may also
//! print a greeting, such as a boot log, before its first measurement. So some bad lines are
//! tolerated at the start, and any number once a line has fitted.

use std::time::{Duration, Instant};

/// Give up after this many bad lines, which is more than a device prints when it starts.
const GREETING_LINES_MAX: u64 = 100;

/// A slow sensor would take days to reach `GREETING_LINES_MAX`, so also give up once both this many
/// bad lines and this much time since the first of them have passed.
const SLOW_GREETING_MAX: (u64, Duration) = (3, Duration::from_secs(60));

#[derive(Default)]
pub(super) struct FitWatch {
    /// Whether any line has fitted the table.
    pub(super) has_fitted: bool,
    bad_lines: u64,
    first_bad_at: Option<Instant>,
}

impl FitWatch {
    /// Whether to give up, given the number of bad lines so far. Returns true only when that number
    /// has changed, because a silent input is no evidence.
    pub(super) fn is_hopeless(&mut self, bad: u64, now: Instant) -> bool {
        if self.has_fitted || std::mem::replace(&mut self.bad_lines, bad) == bad {
            return false;
        }
        let time = now - *self.first_bad_at.get_or_insert(now);
        bad >= GREETING_LINES_MAX || (bad >= SLOW_GREETING_MAX.0 && time >= SLOW_GREETING_MAX.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_up_on_slow_input_only_when_a_bad_line_arrives() {
        let (mut watch, start) = (FitWatch::default(), Instant::now());
        let verdicts = [(0, 0), (20, 100), (21, 159), (21, 900), (22, 901)]
            .map(|(bad, time)| watch.is_hopeless(bad, start + Duration::from_secs(time)));
        assert_eq!(verdicts, [false, false, false, false, true]);
    }
}
