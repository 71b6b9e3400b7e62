//! What the archiver needs from the origin of a log: a node of a cluster, or a protected file.
//!
//! A protected file acts like the only node of a cluster. It always leads, and each of its starts is
//! a new term. The provided methods describe such a source.

use std::time::Duration;

use super::cluster::NotLeading;
use crate::engine::files::lineage::Lineage;
use crate::node::Fork;
use crate::recovery::backends::BoxedReader;
use crate::recovery::restore::sightings::{Approach, Sighting};
use crate::replication::storage::Entry;

pub(crate) trait LogSource: Send + Sync {
    fn is_leader(&self) -> bool {
        true
    }

    /// Whether this source leads and is ready to write to the target.
    fn is_ready_leader(&self) -> bool {
        true
    }

    /// The Raft address of the leader, for a follower.
    fn leader_address(&self) -> Option<String> {
        None
    }

    fn term(&self) -> u64;

    /// Confirms leadership with a majority and returns the term.
    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        Ok(self.term())
    }

    /// The prefix of the names of this source's timelines.
    fn cluster_name(&self) -> String;

    /// The last takeover (manual failover), and the timelines that takeovers have replaced.
    fn takeover(&self) -> Option<(Fork, Vec<String>)> {
        None
    }

    /// Waits until the entries of earlier leaders are applied.
    fn wait_applied(&self, _wait_max: Duration) -> Result<(), String> {
        Ok(())
    }

    /// The index of the last applied entry.
    fn applied(&self) -> u64;

    /// The time of that entry, in milliseconds since 1970.
    fn applied_time(&self) -> i64;

    /// The last applied index, and the lineage of the database after that entry.
    fn lineage(&self) -> (u64, Lineage);

    /// Whether the log follows the database. That is not so while the database is damaged or
    /// unreadable.
    fn is_current(&self) -> bool;

    /// When a protected file was last seen, and whether its timeline began with an unwritten
    /// restored file. A cluster has no sightings, because its log has every write.
    fn sighting(&self) -> Option<(Sighting, bool)> {
        None
    }

    /// How the source has come to this entry from the one before.
    fn approach(&self, _entry: u64) -> Approach {
        Approach::Followed
    }

    /// Whether the database is known to have no tables.
    fn is_empty(&self) -> bool {
        false
    }

    /// Returns consecutive applied entries, at least one and at most about `bytes_max` of them. They
    /// begin at `from`, or later if that entry is gone. The list is empty if there are none.
    fn applied_entries(&self, from: u64, bytes_max: usize) -> Result<Vec<Entry>, String>;

    /// Opens the detached body (the content of a large entry) with this SHA-256.
    fn body(&self, sha256: &str) -> Option<BoxedReader>;

    /// Whether the entries after `archived` must be uploaded without waiting for the interval.
    fn is_urgent_after(&self, archived: u64) -> bool;

    /// Tells the source that only the entries after `archived` are still needed.
    fn keep_log_after(&self, archived: u64);
}
