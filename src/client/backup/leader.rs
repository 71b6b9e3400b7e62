//! Asks the leader for its lineage, when the answer with a backup does not tell enough.

use std::io;
use std::time::Duration;

use super::fetch::BackupRequest;
use crate::client::connection::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
use crate::db::delta;
use crate::db::lineage::Lineage;
use crate::db::verdict::{CopyVerdict, DataVersion};

/// Enough for an election. A backup must also work without a leader.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl BackupRequest<'_> {
    /// Adds the lineage if it is missing. Release 0.5.0 neither sends nor forwards that header.
    pub(super) fn complete(&mut self, new: &mut DataVersion) {
        if new.changed.index > 0
            && new.lineage.term_ranges.is_empty()
            && let Some(lineage) = self.leader_lineage()
        {
            new.lineage = lineage.up_to(new.changed);
        }
    }

    /// Whether `new` lacks writes of `old` only because its node has not applied them yet.
    pub(super) fn is_lagging(&mut self, new: &DataVersion, old: &DataVersion) -> bool {
        if new.verdict_on(old) != CopyVerdict::Ahead || new.changed >= old.changed {
            return false;
        }
        match self.leader_lineage() {
            Some(lineage) => DataVersion::at_end(&new.cluster, &lineage).continues(old, false),
            None => self.options.needs_no_leader() && old.verdict_on(new) == CopyVerdict::Ancestor,
        }
    }

    /// Reads only the head of the answer that a new mirror gets. Release 0.5.0 has that too, and
    /// a new leader sends it only when it has applied all that it has inherited.
    fn leader_lineage(&mut self) -> Option<Lineage> {
        let mut no_pages = || -> io::Result<OpenedBody> {
            Ok((Box::new(delta::checksums(io::empty(), 0)), Some(delta::checksums_bytes(0))))
        };
        let call = ClientCall::post("db/mirror", CallBody::Stream(&mut no_pages), SideEffect::None)
            .with_timeout(TimeoutPolicy::Transfer(WAIT_MAX));
        let response = self.client.send(call).ok()?.successful().ok()?;
        Lineage::in_etag(response.header("ETag")?)
    }
}
