//! Finds the old logs that a search for the newest state does not need to read.
//!
//! A host without a persistent disk restores at each boot, and so leaves one more timeline at the
//! target each time. Reading all of their logs would cost more and more requests.
//!
//! A restore records a *claim*: that its database replaces another timeline up to some entry. If
//! the claim covers a whole log, the restore also records a *note* with a digest of the names of
//! that log's files. As long as a listing of the target gives the same digest, the log is *closed*:
//! it has no write beyond the claim, and can be skipped.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};

use super::location::TargetLocation;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Ancestor;
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::index::is_run_of;

/// The number of the last file of each run (one leader's series of log files) at a target.
pub(in crate::recovery::restore) struct LogEnds(BTreeMap<String, u32>);

impl LogEnds {
    /// Lists the target. Call this before reading the logs, so that a file that arrives in between
    /// changes the digest.
    pub(super) fn list(location: &TargetLocation, stop: &Stop) -> Option<Self> {
        if location.has_no_log {
            return None;
        }
        location.store(stop).ok()?.run_ends().ok()?.map(Self)
    }

    /// Returns 40 bits of a hash over the name and the last file number of each run of `timeline`.
    pub(in crate::recovery::restore) fn digest(&self, timeline: &str) -> u64 {
        let mut digest = Sha256::new();
        for (run, last) in self.0.iter().filter(|(run, _)| is_run_of(run, timeline)) {
            digest.update(format!("{run} {last}\n"));
        }
        digest.finalize().iter().take(5).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    /// Returns the names of the closed timelines, according to the notes in the catalogue of
    /// backups.
    pub(super) fn closed(&self, catalogue: &Catalogue) -> BTreeSet<String> {
        let unchanged =
            notes_in(catalogue).into_iter().filter(|(name, digest)| self.digest(name) == *digest);
        unchanged.map(|(name, _)| name.to_owned()).collect()
    }
}

/// Returns the timeline and the digest of each note in the catalogue.
fn notes_in(catalogue: &Catalogue) -> BTreeSet<(&str, u64)> {
    let backups = catalogue.taken().chain(catalogue.taken_by_others());
    let all = backups.flat_map(|backup| {
        backup.standing.claims.ancestors.iter().chain(&backup.lineage.ancestors)
    });
    all.filter_map(Ancestor::as_log_end).collect()
}

/// Returns the closed timelines of a target. Makes no request unless the catalogue has notes.
pub(crate) fn closed_logs(
    location: &TargetLocation,
    catalogue: &Catalogue,
    stop: &Stop,
) -> BTreeSet<String> {
    if notes_in(catalogue).is_empty() {
        return BTreeSet::new();
    }
    LogEnds::list(location, stop).map_or_default(|ends| ends.closed(catalogue))
}
