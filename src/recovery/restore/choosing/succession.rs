//! Finds the backups of old timelines that may be deleted from a target. Retention and the command
//! `prune` use this.
//!
//! A timeline (a series of states of one cluster) is *replaced* if another timeline has loaded all
//! of its writes, and the old cluster has shown no sign of running since. Its backups then hold no
//! write that its successor does not have. A timeline that the user has merely abandoned has writes
//! that exist nowhere else, so it does not count as replaced.

use super::descent::{self, StoredState, TimelineStates};
use crate::common::util::stop::Stop;
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::reading::contents::{Logs, TargetContents};
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::reader::Archive;
use crate::recovery::restore::reading::store::ArchiveError;

/// All states at one target.
pub(crate) struct TargetTimelines(TargetContents);

/// The catalogued backups of a timeline, and of the timelines that it has replaced.
#[derive(Default)]
pub(crate) struct Succession {
    /// The timeline's own backups that were taken since the last replacement.
    pub(crate) own: Vec<BackupRecord>,
    /// One list for each replaced timeline, the most recently replaced first.
    pub(crate) replaced: Vec<Vec<BackupRecord>>,
}

impl TargetTimelines {
    /// Reads the target. Fails unless every log can be opened, because a log may have writes that
    /// no backup has.
    pub(crate) fn read(location: &TargetLocation, stop: &Stop) -> Result<Self, ArchiveError> {
        let contents = TargetContents::whole(location, Logs::Listed, stop)?;
        // Any entry of a log that cannot be decrypted may be a write.
        let mut last_entries = Vec::new();
        for (at, end) in contents.states().iter().enumerate() {
            if end.is_log
                && end.may_be_later
                && let Some(Archive { store, index, .. }) = contents.archive_of(end)
            {
                let file = store.summary(index, index.file_count() - 1)?;
                last_entries.push((at, file.map_or(u64::MAX, |file| file.last)));
            }
        }
        Ok(Self(contents.amended(|states| {
            for (at, last) in last_entries {
                states[at].backup.index = last;
            }
        })))
    }

    /// Returns the succession of the timeline that contains the named `backup`, or else of the
    /// newest timeline.
    pub(crate) fn succession(&self, backup: Option<&str>) -> Succession {
        let mut rest = TimelineStates::all(self.0.states());
        let newest = descent::newest(self.0.states(), false).ok().flatten();
        let backup = backup.or(newest.map(|timeline| timeline.head().backup.name.as_str()));
        let has_backup = |timeline: &TimelineStates<'_>| {
            timeline.0.iter().any(|state| Some(&*state.backup.name) == backup)
        };
        let Some(position) = rest.iter().position(has_backup) else { return Succession::default() };
        let mut chain = vec![rest.remove(position)];
        while let Some(position) = rest
            .iter()
            .position(|old| chain.iter().any(|new| still_has_all(new, old) && new.outranks(old)))
        {
            chain.push(rest.remove(position));
        }
        let Some(last) = chain.get(1) else { return Succession::default() };
        Succession {
            own: records(chain[0].backups().filter(|backup| backup.has_all_of(last))),
            replaced: chain[1..].iter().map(|old| records(old.backups())).collect(),
        }
    }

    /// Returns the backups that only the named timeline has. Fails for the newest timeline.
    pub(crate) fn backups_of(&self, name: &str) -> Result<Vec<BackupRecord>, ArchiveError> {
        let all = TimelineStates::all(self.0.states());
        let Some(timeline) = all.iter().find(|timeline| timeline.name() == name) else {
            let text = format!("the target has no timeline {name}: quorlite backups lists them");
            return Err(ArchiveError::Usage(text));
        };
        if descent::top_ranked(self.0.states()).iter().all(|top| top.head() == timeline.head()) {
            return Err(ArchiveError::Usage(format!(
                "{name} is the newest timeline, so it is not removed. Restore another by its name \
                 first"
            )));
        }
        let others = all.iter().map(TimelineStates::name).filter(|other| other != name);
        let shared: Vec<_> = others
            .filter_map(|name| TimelineStates::named(&name, self.0.states()))
            .flat_map(|timeline| timeline.0)
            .collect();
        let exclusive = timeline.backups().filter(|backup| !shared.contains(backup));
        Ok(exclusive.map(|state| state.backup.clone()).collect())
    }
}

/// Whether `new` still has all writes of `old`. The newest backup decides, because a later load,
/// such as an undo, may have reverted the restore.
fn still_has_all(new: &TimelineStates<'_>, old: &TimelineStates<'_>) -> bool {
    let cluster = &old.head().data_version.cluster;
    let takeovers =
        new.0.iter().copied().filter(|state| state.backup.standing.replaces.contains(cluster));
    takeovers.chain([new.backups().next().unwrap_or(new.head())]).any(|state| state.has_all_of(old))
}

fn records<'s>(states: impl Iterator<Item = &'s StoredState>) -> Vec<BackupRecord> {
    let present = states
        .filter(|state| state.backup.sequence > 0 && state.backup.is_taken && !state.is_missing);
    present.map(|state| state.backup.clone()).collect()
}
