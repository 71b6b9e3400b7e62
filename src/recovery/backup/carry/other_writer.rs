//! Prevents a restored cluster, such as one made for a restore drill, from adding a backup target
//! that the original cluster is still writing to.

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::node::Handle;
use crate::recovery::backup::shared::record::TargetError;
use crate::recovery::backup::spec::TargetSpec;
use crate::recovery::restore::{last_foreign_write, local_time};

impl TargetSpec {
    /// Fails if another cluster has written to this target since this cluster's database was
    /// created or restored. For an earlier write it returns only a warning, because an idle cluster
    /// cannot be distinguished from a lost one.
    pub(crate) fn check_no_other_writer(
        &self,
        node: &Handle,
    ) -> Result<Option<String>, TargetError> {
        let location = self.plan(node.folder())?.location();
        let Some(written) = last_foreign_write(location, &node.cluster_name()) else {
            return Ok(None);
        };
        let (place, time) = (self.place(), local_time(written));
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
