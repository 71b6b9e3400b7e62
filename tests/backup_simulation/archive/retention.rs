//! A reference implementation of the retention setting `keep`. It computes from the calendar which
//! backups and points in time must still exist, and shares no code with the real retention.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::recovery::backup::simulation::DAY;

/// The manual promises to keep this many of the newest backups taken on demand.
const ON_DEMAND_KEPT: usize = 16;

/// 1970 began on a Thursday.
const DAYS_SINCE_MONDAY: u64 = 3;

/// The database at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    pub(super) time: u64,
    pub(super) entry: u64,
    pub(super) version: u64,
}

/// The states of one cluster, each list with the oldest first.
#[derive(Default)]
pub(super) struct RetentionModel {
    pub(super) all: Vec<State>,
    /// The states at the times of scheduled backups.
    pub(super) scheduled: Vec<State>,
    /// The states at the times of `backups now`.
    pub(super) on_demand: Vec<State>,
}

impl RetentionModel {
    /// Returns the states that one rule of `keep` retains, newest first.
    fn by_rule(&self, keep: &Value, rule: &str) -> Vec<State> {
        let period = |time: u64| match rule {
            "count" => time,
            "daily" => time / DAY,
            "weekly" => (time / DAY + DAYS_SINCE_MONDAY) / 7,
            _ => {
                let time = Timestamp::from_millisecond(time.cast_signed()).unwrap();
                time.strftime("%Y%m").to_string().parse().unwrap()
            }
        };
        let last: BTreeMap<_, _> =
            self.scheduled.iter().map(|state| (period(state.time), *state)).collect();
        let number = usize::try_from(keep[rule].as_u64().unwrap_or(0)).unwrap();
        last.into_values().rev().take(number).collect()
    }

    fn window_start(&self, keep: &Value) -> u64 {
        let kept = [self.by_rule(keep, "count"), self.by_rule(keep, "daily")].concat();
        kept.iter().map(|state| state.time).min().unwrap_or(0)
    }

    /// Returns the states that must be restorable from the archive.
    pub(super) fn restorable_states(&self, keep: &Value) -> &[State] {
        let start = self.window_start(keep);
        &self.all[self.all.partition_point(|state| state.time < start)..]
    }

    /// Returns the states that must have a full backup.
    pub(super) fn backups(&self, keep: &Value) -> Vec<State> {
        let rules = ["count", "daily", "weekly", "monthly"];
        let mut backups = rules.map(|rule| self.by_rule(keep, rule)).concat();
        // An on-demand backup that has also served as a scheduled backup is retained as a scheduled
        // one.
        let is_extra = |state: &&State| {
            self.scheduled.iter().all(|scheduled| scheduled.version != state.version)
        };
        let on_demand = self.on_demand.iter().rev().take(ON_DEMAND_KEPT).filter(is_extra);
        let start = self.window_start(keep);
        backups.extend(on_demand.filter(|state| state.time >= start));
        backups
    }
}
