//! Derives the alarms of an archive (the log between the backups) from its state.

use std::time::Duration;

use super::archive::ArchiveState;
use crate::recovery::restore::format::index::{ReplayCheck, describe_gap};
use crate::recovery::restore::format::loss::ArchiveLoss;

const LOST: &str = "the archive has lost a file";

const ALARM_ENDS: &str = "This alarm ends after a day, or with: quorlite backups now";

/// Describes which points in time were lost, and why the archive does not protect the newest
/// writes.
pub(crate) fn alarm(log: &ArchiveState, now: Duration) -> Option<String> {
    let all = [lost_moments(log), write_alarm(log, now)];
    all.into_iter().flatten().reduce(|lost, other| format!("{lost}. Also, {other}"))
}

/// The alarm text for points in time that were recently lost, in this or an earlier timeline.
pub(crate) fn lost_moments(log: &ArchiveState) -> Option<String> {
    let all = [loss_alarm(log), earlier_alarm(log)];
    all.into_iter().flatten().reduce(|lost, other| format!("{lost}. Also, {other}"))
}

/// The note about the gap that the newest backup has ended, if points in time were lost in it.
pub(crate) fn recent_gap(log: &ArchiveState) -> Option<String> {
    let index = log.index.as_ref()?;
    let (gap, newest) = (index.gaps_with_writes().pop()?, index.bases.last()?);
    (gap[1] + 1 == newest.entry()).then(|| describe_gap(gap))
}

/// Like [`alarm`], without the lost points in time.
pub(crate) fn write_alarm(log: &ArchiveState, now: Duration) -> Option<String> {
    if let Some((_, ReplayCheck::Failed(reason))) = log.last_verification() {
        return Some(format!("the archive has failed verification: {reason}"));
    }
    let hangs = (log.lag(now) > log.rules.lag_max).then_some("the target is slow or hangs");
    if let Some(reason) = log.error.as_deref().or(hangs) {
        return Some(format!("the log has waited for {} s: {reason}", log.lag(now).as_secs()));
    }
    let index = log.index.as_ref()?;
    let has_gap = index.breaks.last().is_some_and(|last| !last.is_load)
        || index.bases.last().is_some_and(|base| log.is_cold(index, base));
    let text = "the newest writes cannot be restored until the next backup is stored";
    ((has_gap || log.backups.has_failed) && log.needs_backup()).then(|| text.to_owned())
}

/// The alarm for recently lost files. It outlasts the new backup, which may take only seconds,
/// because monitoring must not miss that some points in time can no longer be restored.
fn loss_alarm(log: &ArchiveState) -> Option<String> {
    let (check, index) = (log.check()?, log.index.as_ref()?);
    let recent = || check.losses.iter().filter(|loss| loss.is_recent);
    let harmful = recent().find(|loss| !check.is_covered(loss, index));
    let (loss, next) = if log.needs_backup() {
        (harmful.or(recent().next())?, "A new full backup is due")
    } else {
        (harmful?, ALARM_ENDS)
    };
    let others = match recent().count() - 1 {
        0 => String::new(),
        more => format!(" (and {more} more: quorlite backups shows what is left)"),
    };
    Some(format!("{LOST}: {}{others}. {next}", check.describe(loss, index)))
}

fn earlier_alarm(log: &ArchiveState) -> Option<String> {
    let recent = log.earlier_losses().iter().find(|earlier| earlier.loss.is_recent)?;
    Some(format!("{LOST}: {}. {ALARM_ENDS}", recent.text))
}

pub(crate) fn describe(log: &ArchiveState, loss: &ArchiveLoss) -> Option<String> {
    Some(log.check()?.describe(loss, log.index.as_ref()?))
}

/// The messages for the losses that the last daily check was the first to find.
pub(crate) fn new_losses(log: &ArchiveState) -> Vec<String> {
    let recent = log.losses().iter().filter(|loss| loss.is_recent);
    let texts = recent.map(|loss| format!("{LOST}: {}", describe(log, loss).unwrap_or_default()));
    texts.chain(earlier_alarm(log)).collect()
}
