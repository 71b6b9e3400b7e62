//! The database that backups are taken of.

use std::time::Duration;

use crate::node::{Content, Handle, ReadError};

/// Timeout for a majority to confirm this node's leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(10);

/// The node operations that a backup needs. Errors are messages for the operator.
pub(super) trait Origin: Send {
    /// Whether this node is the one to take backups now.
    fn is_due(&self) -> bool;

    /// Confirms leadership with a majority and returns the term.
    fn confirm_lead(&self) -> Result<u64, String>;

    /// The name of the cluster, with which each tag begins.
    fn cluster_name(&self) -> String;

    /// The tag that a copy taken now would have: equal tags mean equal content.
    fn content_tag(&self) -> String;

    /// Whether the database has no tables or other schema objects.
    fn is_empty(&self) -> Result<bool, String>;

    /// Whether the database is known to be damaged.
    fn is_damaged(&self) -> bool;

    /// Pins a snapshot of the database without blocking writes.
    fn pin(&self) -> Result<Content, String>;
}

impl Origin for Handle {
    fn is_due(&self) -> bool {
        // A backup taken before a restore finishes could replace the copy that the restore needs.
        self.is_leader() && self.is_caught_up() && !self.is_restoring()
    }

    fn confirm_lead(&self) -> Result<u64, String> {
        Self::confirm_lead(self, CONFIRM_MAX).map_err(|error| match error {
            ReadError::TimedOut => {
                "timed out waiting for a majority to confirm this node as leader".to_owned()
            }
            _ => "this node leads no longer".to_owned(),
        })
    }

    fn cluster_name(&self) -> String {
        Self::cluster_name(self)
    }

    fn content_tag(&self) -> String {
        Self::content_tag(self)
    }

    fn is_empty(&self) -> Result<bool, String> {
        Self::is_empty(self)
    }

    fn is_damaged(&self) -> bool {
        self.damage().is_some()
    }

    fn pin(&self) -> Result<Content, String> {
        self.take_loaded().map_or_else(|| Self::pin(self), Ok)
    }
}
