//! Keeps the readings of this node's metrics from the last 30 minutes in memory, for `recent`.

use std::collections::VecDeque;
use std::sync::Mutex;

use jiff::{SignedDuration, Timestamp};

use crate::common::os;

const AGE_MAX: SignedDuration = SignedDuration::from_mins(30);

/// The values of all metrics at one time.
#[derive(Clone)]
pub(super) struct Reading {
    pub(super) time: Timestamp,
    pub(super) role: &'static str,
    pub(super) values: Box<[u64]>,
}

/// This node's samples, oldest first.
#[derive(Default)]
pub(super) struct RecentMetrics(Mutex<VecDeque<Reading>>);

impl RecentMetrics {
    pub(super) fn push(&self, reading: Reading) {
        let mut all = os::lock(&self.0);
        all.retain(|other| other.time != reading.time && other.is_recent(reading.time));
        all.push_back(reading);
    }

    pub(super) fn up_to(&self, now: Timestamp) -> Vec<Reading> {
        os::lock(&self.0).iter().filter(|reading| reading.is_recent(now)).cloned().collect()
    }
}

impl Reading {
    /// A reading can be in the future if the clock was set back. It does not count then, because
    /// clients rely on the order of the times.
    fn is_recent(&self, now: Timestamp) -> bool {
        self.time <= now && now.duration_since(self.time) <= AGE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_expire_and_stay_in_order_when_the_clock_is_set_back() {
        let at = |minute| Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute);
        let recent = RecentMetrics::default();
        for minute in [0, 10, 20, 35, 40, 35] {
            recent.push(Reading { time: at(minute), role: "Leader", values: Box::default() });
        }
        let times = |now| Vec::from_iter(recent.up_to(at(now)).iter().map(|sample| sample.time));
        assert_eq!(times(40), [at(10), at(20), at(35)]);
        assert_eq!(times(41), [at(20), at(35)]);
        assert_eq!(times(30), [at(10), at(20)]);
    }
}
