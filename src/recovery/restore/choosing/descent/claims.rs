//! Decides whether one timeline (a series of states of one cluster) has replaced another.
//!
//! A restore, a takeover (a manual failover) and a user's choice among diverged timelines each
//! record a *claim*: that the new timeline replaces an old one up to some entry. The claim is void
//! in two cases:
//!
//! * The old timeline has a later write.
//! * The old cluster has recorded a *sign of life* (the timestamp `alive_at` on its backup) that is
//!   later than the one in the claim. A leader records one whenever it finds a claim on its own
//!   timeline.
//!
//! For example, a restore drill loads the newest backup of production, and thereby claims to be its
//! successor. Production sees the claim and records a sign of life, so the drill does not outrank
//! it even if production writes nothing more.
//!
//! Restoring a file of unknown origin, such as a SQL dump, records no claim, so the new cluster
//! diverges. Without the secret key of an encrypted archive, a leader counts every entry of another
//! cluster that no claim covers as a write.

use super::{StoredState, TimelineStates};
use crate::engine::files::lineage::{Ancestor, TermRange};
use crate::engine::files::verdict::CopyVerdict;
use crate::recovery::restore::format::catalogue::BackupRecord;

impl StoredState {
    /// If this state claims all writes of `old`, returns the last sign of life that the claim has
    /// seen.
    fn claim_on(&self, old: &TimelineStates<'_>) -> Option<u64> {
        let head = old.head();
        let cluster = &head.data_version.cluster;
        let (mut term_ranges, mut alive_at, mut loaded_at) = (Vec::new(), 0, None);
        for ancestor in self.ancestors().filter(|ancestor| !ancestor.is_takeover()) {
            match ancestor {
                Ancestor::TermRange(name, range) if name == cluster => term_ranges.push(*range),
                Ancestor::Alive(name, time) if name == cluster => alive_at = alive_at.max(*time),
                Ancestor::File(name, time) if self.has_loaded_file(old, name, *time) => {
                    loaded_at = loaded_at.max(Some(time.unsigned_abs()));
                }
                Ancestor::TermRange(..) | Ancestor::Alive(..) | Ancestor::File(..) => {}
            }
        }
        let needs_ids = head.backup.is_left || head.is_stored_after(self);
        let end = head.data_version.term_range();
        if CopyVerdict::evaluate(end, &term_ranges, needs_ids) == CopyVerdict::Ancestor
            || self.has_taken_over(cluster, end, needs_ids)
        {
            return loaded_at.max(Some(alive_at));
        }
        loaded_at
    }

    /// Whether a takeover from `cluster` has kept that cluster's writes up to `end`. The surviving
    /// node continues with the same term ranges under a new cluster name. With `needs_ids`, entry
    /// numbers that merely fit are not enough evidence.
    fn has_taken_over(&self, cluster: &str, end: TermRange, needs_ids: bool) -> bool {
        if self.backup.standing.replaces.iter().any(|name| name == cluster) {
            return self.data_version.includes(end, needs_ids);
        }
        end.id != 0
            && self.ancestors().any(|ancestor| matches!(ancestor, Ancestor::TermRange(_, range) if range.id == end.id && range.has(&end)))
            && self.ancestors().any(|ancestor| *ancestor == Ancestor::takeover(cluster))
    }

    /// Whether the file that was loaded under this name at this time had all changes of `old`. The
    /// name is a prefix of the file's SHA-256, or the name of its cluster.
    fn has_loaded_file(&self, old: &TimelineStates<'_>, name: &str, time: i64) -> bool {
        let head = old.head();
        if let Some(file) = old.backup_by_sha256(name) {
            return file.data_version.changed >= head.data_version.changed;
        }
        // A client of release 0.4.0 records only the cluster of its backups.
        name == head.data_version.cluster
            && name != self.data_version.cluster
            && head.backup.taken_at <= time
    }

    /// Whether this state's cluster was rolled back from the state `later`, and the user has
    /// abandoned that state.
    pub(super) fn has_abandoned(&self, later: &Self) -> bool {
        later.data_version.changed > self.data_version.changed
            && later.is_claimed_by(&self.backup.standing.claims.ancestors)
    }

    /// Whether one of `claims` covers this state's last write, or a later write of the same term.
    pub(crate) fn is_claimed_by(&self, claims: &[Ancestor]) -> bool {
        let (cluster, end) = (&self.data_version.cluster, self.data_version.term_range());
        claims.iter().any(|ancestor| matches!(ancestor, Ancestor::TermRange(name, range) if name == cluster && range.has(&end)))
    }

    /// Whether this state received all writes of `old` through a restore or a takeover.
    pub(crate) fn has_all_of(&self, old: &TimelineStates<'_>) -> bool {
        let (version, head, end) = (&self.data_version, &old.head().data_version, old.last_write());
        version.has_loaded(&head.cluster, end)
            || self.backup.standing.replaces.contains(&head.cluster) && version.includes(end, true)
    }
}

impl TimelineStates<'_> {
    /// See [`StoredState::claim_on`].
    pub(super) fn claim_on(&self, old: &TimelineStates<'_>) -> Option<u64> {
        self.0.iter().filter_map(|state| state.claim_on(old)).max()
    }

    /// Whether this timeline has received all writes of `old`, and its claim on `old` is still
    /// valid.
    pub(crate) fn continues(&self, old: &Self) -> bool {
        self.0.iter().any(|state| state.has_all_of(old)) && self.outranks(old)
    }

    /// Whether this timeline has loaded writes of the cluster of `old` that come after its end, as
    /// from a second target that was further ahead.
    pub(crate) fn begins_beyond(&self, old: &Self) -> bool {
        let (cluster, end) = (&old.head().data_version.cluster, old.last_write().last);
        let ancestors = self.0.iter().flat_map(|state| &state.data_version.lineage.ancestors);
        let mut sources = ancestors.filter_map(Ancestor::as_source);
        sources.any(|(name, loaded)| name == cluster && loaded.last > end)
    }

    fn last_write(&self) -> TermRange {
        let head = &self.head().data_version;
        // Without the decryption key, any entry of a log may be a write.
        let unread = self.logs().filter(|log| log.may_be_later).map(|log| log.backup.index);
        TermRange { last: unread.fold(head.changed.index, u64::max), ..head.term_range() }
    }

    /// Whether this timeline's claim on `old` is void only because of a later sign of life.
    pub(crate) fn is_outlived_by(&self, old: &Self) -> bool {
        self.claim_on(old).is_some_and(|time| time < old.alive_at())
    }

    /// The cluster's last sign of life, or 0. Signs of life on backups with older data than the
    /// newest backup are ignored, because any cluster that has the newest data was restored after
    /// them.
    pub(crate) fn alive_at(&self) -> u64 {
        let newest = self.backups().next().map(|backup| backup.data_version.changed);
        let current = self.backups().filter(|backup| Some(backup.data_version.changed) == newest);
        current.filter_map(|state| state.backup.standing.alive_at).max().unwrap_or(0)
    }

    /// Returns the sign of life that would void the claims of `others` on this timeline, or `None`
    /// if they have no valid claim.
    pub(crate) fn next_alive_at(&self, others: &TimelineStates<'_>, now: u64) -> Option<u64> {
        let known = others.claim_on(self).filter(|known| *known >= self.alive_at())?;
        Some(now.max(known.saturating_add(1)))
    }
}

/// Like [`TimelineStates::next_alive_at`], for the records of a catalogue.
pub(crate) fn next_alive_at(
    newest: &BackupRecord,
    others: &[BackupRecord],
    now: u64,
) -> Option<u64> {
    let newest = StoredState::new(0, newest.clone());
    let others: Vec<_> = others.iter().map(|backup| StoredState::new(0, backup.clone())).collect();
    TimelineStates(vec![&newest]).next_alive_at(&TimelineStates(others.iter().collect()), now)
}
