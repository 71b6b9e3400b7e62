//! Fetches the leader's lineage when a backup response alone is not enough to compare two backups.
//!
//! A lineage has a random id for each Raft term with a write, and so shows whether one state of the
//! database descends from another. The leader's is needed if the new backup lacks writes of the old
//! one. That may mean either that the source node is lagging or that the cluster has lost those
//! writes.

use std::io;
use std::time::Duration;

use super::fetch::BackupRequest;
use crate::client::connection::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
use crate::engine::export::delta;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};

/// Long enough for an election. The wait is limited because a backup must work without a leader.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl BackupRequest<'_> {
    /// Whether `new` lacks writes of `old` only because its node has not applied them yet.
    pub(super) fn is_lagging(&mut self, new: &DataVersion, old: &DataVersion) -> bool {
        if new.verdict_on(old) != CopyVerdict::Ahead || new.changed >= old.changed {
            return false;
        }
        // With the leader's lineage, the node is lagging if the leader has all writes of `old`. The
        // argument `false` allows a comparison by term and index where the random ids are missing.
        match self.leader_lineage() {
            Some(lineage) => DataVersion::at_end(&new.cluster, &lineage).continues(old, false),
            None => self.options.needs_no_leader() && old.verdict_on(new) == CopyVerdict::Ancestor,
        }
    }

    /// Returns the leader's lineage, or `None` if it cannot be obtained.
    ///
    /// Sends the request of a new, empty mirror (a local copy that the client keeps up to date) and
    /// reads only the ETag of the response. A new leader responds only after it has applied all
    /// entries from earlier terms.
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
