//! What `keep` has promised, by the calendar. It shares no code with the retention.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::backup::years::DAY;

/// The manual promises this many of the newest backups that were taken on an order.
const ORDERS_KEPT: usize = 16;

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
    /// Those at the times of the schedule.
    pub(super) scheduled: Vec<State>,
    /// Those at the times of `backups now`.
    pub(super) ordered: Vec<State>,
}

impl RetentionModel {
    /// The states that one rule of `keep` names, the newest first.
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
        let last: BTreeMap<_, _> = self.scheduled.iter().map(|it| (period(it.time), *it)).collect();
        let number = usize::try_from(keep[rule].as_u64().unwrap_or(0)).unwrap();
        last.into_values().rev().take(number).collect()
    }

    fn window_start(&self, keep: &Value) -> u64 {
        let kept = [self.by_rule(keep, "count"), self.by_rule(keep, "daily")].concat();
        kept.iter().map(|state| state.time).min().unwrap_or(0)
    }

    /// The states that an archive must give.
    pub(super) fn moments(&self, keep: &Value) -> &[State] {
        let start = self.window_start(keep);
        &self.all[self.all.partition_point(|state| state.time < start)..]
    }

    /// The states that must have a file of their own.
    pub(super) fn backups(&self, keep: &Value) -> Vec<State> {
        let rules = ["count", "daily", "weekly", "monthly"];
        let mut backups = rules.map(|rule| self.by_rule(keep, rule)).concat();
        // A backup that has served the schedule since is kept like a scheduled one.
        let is_extra = |state: &&State| self.scheduled.iter().all(|it| it.version != state.version);
        let ordered = self.ordered.iter().rev().take(ORDERS_KEPT).filter(is_extra);
        let start = self.window_start(keep);
        backups.extend(ordered.filter(|state| state.time >= start));
        backups
    }
}
