//! Builds the notices at the end of `quorlite backups` about writes that the cluster has lost, but
//! that a backup target still has.
//!
//! Such writes belong to a timeline (a series of states of one cluster) at the target. Each notice
//! gives the `restore` command for that timeline.

use std::cmp::Reverse;

use super::connection::ConnectionSettings;
use super::screen::message;
use crate::common::util::advice::advice;
use crate::recovery::restore::{BackupInventory, ListedTimeline};

/// Returns one line for each timeline with lost writes, starting with the one that reaches the
/// highest log entry.
pub(super) fn lines(inventory: &BackupInventory, settings: &ConnectionSettings) -> Vec<String> {
    let timelines = inventory.targets.iter().flat_map(|target| &target.timelines);
    let mut lost: Vec<_> =
        timelines.filter_map(|timeline| Some((timeline.lost_up_to?, timeline))).collect();
    lost.sort_by_cached_key(|(entry, timeline)| (Reverse(*entry), timeline.log.is_empty()));
    lost.dedup_by(|a, b| a.1.name == b.1.name);
    lost.iter().map(|(entry, timeline)| line(*entry, timeline, settings)).collect()
}

fn line(entry: u64, timeline: &ListedTimeline, settings: &ConnectionSettings) -> String {
    let name = &timeline.name;
    let restore = settings.with_connection_options(if timeline.log.is_empty() {
        advice!("quorlite restore --newest-copy --timeline={}", name)
    } else {
        advice!("quorlite restore --at latest --timeline={}", name)
    });
    message(format_args!(
        "The timeline {name} has writes up to entry {entry} that the cluster has lost. `{restore}` \
         puts its rows in the place of the present ones."
    ))
}
