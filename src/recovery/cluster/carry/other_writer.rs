//! Prevents a cluster from adding a backup target that belongs to another one, or with a retention
//! that would delete the backups which are already there.
//!
//! A cluster may take a target over only if it has a *claim*: it was restored from a timeline at
//! that target, or has taken over from it. Any other cluster would make the timelines diverge, so
//! that no plain restore works. A restore drill has a claim too, and is refused if the original
//! cluster has written since the restore.
//!
//! The exception is a new cluster whose user states that it is to recover the other one. It is then
//! in the position of a node that was started with that target: it stores no backup until it has
//! data.

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::common::util::stop::Stop;
use crate::node::Handle;
use crate::recovery::backup::removal::recorded_retention::{RecordedRetention, RetentionRecords};
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::backup::shared::record::TargetError;
use crate::recovery::restore::{OtherWriter, StoredSettings, local_time, other_writer};
use crate::recovery::source::Source;

impl TargetSpec {
    /// Compares the retention with the one that the target records, which outlasts `backups remove`
    /// and the loss of the cluster. A default becomes the recorded one, so that a member of release
    /// 0.8.0 applies it too. A shorter one fails, unless `is_forced` is set.
    pub(crate) fn follow_stored_retention(
        &mut self,
        node: &Handle,
        is_forced: bool,
    ) -> Result<(), TargetError> {
        let (plan, position) =
            (self.plan(node.folder())?, &(node as &dyn Source).live_state().version);
        let (location, stop) =
            (plan.location().without_identity_files().folding(), &Stop::default());
        let catalogue = location.catalogue(stop);
        let catalogue = &catalogue.unwrap_or_default().for_timeline(position);
        let records = RetentionRecords { catalogue, position, location, stop };
        let RecordedRetention::Found(stored) = records.find() else { return Ok(()) };
        if plan.stated.shortens(&stored) && !is_forced {
            return Err(TargetError::Shortened(self.place(), stored.describe_keep()));
        }
        self.inherit_keep(&stored);
        Ok(())
    }

    /// Fails unless this new cluster can restore another one from the target, and then continue its
    /// backups there.
    pub(crate) fn check_recovery(&self, node: &Handle) -> Result<(), TargetError> {
        if !StoredSettings::are_wanted_by(node) {
            return Err(TargetError::NotNew);
        }
        let (plan, live) = (self.plan(node.folder())?, (node as &dyn Source).live_state());
        if other_writer(plan.location(), &live).is_none() {
            return Err(TargetError::NothingToRecover(self.place()));
        }
        let catalogue = plan.location().folding().catalogue(&Stop::default());
        let others = catalogue.unwrap_or_default().for_timeline(&live.version).others;
        let was_encrypted = others.last().is_some_and(|backup| !backup.encrypted_to.is_empty());
        Ok(plan.keys.may_follow(was_encrypted)?)
    }

    /// Fails if the target holds another cluster on which this one has no claim, or which has
    /// written since this one was restored. Otherwise returns a warning about that cluster, because
    /// an idle one cannot be distinguished from a lost one.
    pub(crate) fn check_no_other_writer(
        &self,
        node: &Handle,
    ) -> Result<Option<String>, TargetError> {
        let location = self.plan(node.folder())?.location();
        let Some(OtherWriter { last_write: written, is_claimed }) =
            other_writer(location, &(node as &dyn Source).live_state())
        else {
            return Ok(None);
        };
        let (place, time) = (self.place(), local_time(written));
        if !is_claimed {
            return Err(TargetError::OtherCluster { place, time });
        }
        if database_created_at(node).is_some_and(|created| written > created) {
            return Err(TargetError::InUse { place, time });
        }
        Ok(Some(format!(
            "another cluster last wrote to {place} at {time}. If it still runs, remove this target \
             again with quorlite backups remove"
        )))
    }
}

/// The creation time of the database file in Unix milliseconds. Every load or restore creates a new
/// file. Returns `None` if the file system does not record creation times.
fn database_created_at(node: &Handle) -> Option<i64> {
    let file = statx(CWD, node.readers().path(), AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let is_known = StatxFlags::from_bits_retain(file.stx_mask).contains(StatxFlags::BTIME);
    is_known.then(|| file.stx_btime.tv_sec * 1000 + i64::from(file.stx_btime.tv_nsec / 1_000_000))
}
