//! Records and clears database damage, and chooses the remedy. Runs on the `scrub` thread.
//!
//! A damaged node first tries to *heal* the corrupt pages, by reading them again so that they are
//! fetched from a peer. If that is not enough, it *repairs* itself with the leader's database (see
//! `repair`). If no other voter is healthy, it may *rebuild* the file without the lost pages (see
//! `rebuild`).
//!
//! A node gives up its database only if its own checksums have failed, or a majority holds
//! different data. A difference from the leader alone proves nothing. The node waits until there is
//! a leader without damage that can send a database.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::damage::{self, FailedChecks};
use super::rebuild::RebuildAttempts;
use super::repair::HealthAnswer;
use super::{PageMismatch, ScrubTotals, Scrubber};
use crate::common::os;
use crate::engine::check::scrub::{Finding, Slice};
use crate::engine::export::pages::{Journal, Pages};
use crate::node::cluster::membership::Member;
use crate::node::handle::backups::FREE_BYTES_MIN;
use crate::node::status::Comparison;
use crate::replication::raft::Index;

/// Interval between healing attempts. A peer that has the pages may still be starting.
const HEAL_EVERY: Duration = Duration::from_secs(2);

/// Delay after a failed repair. It is long because each attempt keeps the node from applying
/// entries.
const REPAIR_AGAIN_AFTER: Duration = Duration::from_mins(1);

impl Scrubber {
    /// Reads again the pages that a request failed to read, and records as damage those that still
    /// fail.
    pub(super) fn check_unhealed(&mut self) {
        let mut totals = ScrubTotals::default();
        for id in self.readers.unhealed().into_iter().take(super::FINDINGS_MAX) {
            if let Err(error) = self.confirm(Finding::changed(id.page), &mut totals) {
                let description = error.to_string();
                totals.findings.push(Finding {
                    page: Some(id.page),
                    table: None,
                    what: description,
                });
                totals.failed_checks.add_page(id.page);
                break;
            }
        }
        if !totals.findings.is_empty() {
            self.record_damage(&totals.findings, totals.failed_checks);
        }
        self.schedule_healing();
    }

    /// Records that the entry `index` does not match this node's pages. `is_forked` is true if the
    /// database may have writes that the cluster does not have. The writer thread repeats its
    /// report until the repair.
    pub(super) fn record_mismatch(&mut self, index: Index, is_forked: bool) {
        self.mismatch = Some(PageMismatch { index, was_checked: false, is_forked });
    }

    /// Saves the database before a repair replaces it. Fails if that is impossible, unless the
    /// reason is the damage that the repair is to fix.
    pub(super) fn save_database(&mut self) -> io::Result<()> {
        let changed = self.shared.writer.disk().changed;
        // A repair that keeps failing must not fill the disk with copies.
        if self.saved_at == Some(changed) {
            return Ok(());
        }
        let loss = self.mismatch.filter(|mismatch| mismatch.is_forked).map(|mismatch| {
            format!(
                "This node's data had diverged from the cluster's before entry {}.",
                mismatch.index
            )
        });
        match self.copy_database(loss.as_deref()) {
            Ok(file) => log::warn!("this node's database is kept as {}", file.display()),
            Err(error) if loss.is_none() && self.is_unreadable() => {
                log::warn!("the damaged database cannot be copied before its repair: {error}");
            }
            Err(error) => return Err(error),
        }
        self.saved_at = Some(changed);
        Ok(())
    }

    fn copy_database(&self, loss: Option<&str>) -> io::Result<PathBuf> {
        let snapshot = self.handle.backups().pin().map_err(io::Error::other)?;
        // The copy must not take the space that the log needs.
        let directory = self.handle.folder();
        if os::free_bytes(directory)? < snapshot.bytes() + os::margin(directory, FREE_BYTES_MIN) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut pages = Pages::uniform(snapshot, Journal::Delete, 0)?;
        self.handle.monitor().save_before_repair(&mut pages, loss)
    }

    /// Whether the database is damaged in another way than by differing from the other nodes.
    fn is_unreadable(&self) -> bool {
        let readers = &self.readers;
        let is_corrupt = |description: String| {
            !damage::failed_checks(self.handle.folder(), &self.database_name(), &description)
                .differs
        };
        !readers.unhealed().is_empty()
            || readers.has_unlocated_damage()
            || self.mismatch.is_none() && self.shared.damage().is_some_and(is_corrupt)
    }

    /// Schedules the next healing attempt if the node is damaged, and otherwise resets the healing
    /// state.
    pub(super) fn schedule_healing(&mut self) {
        if self.shared.damage().is_none() {
            self.heal_at = None;
            self.rebuilds = RebuildAttempts::default();
            let mut state = self.shared.rebuild.edit();
            (state.has_failed, state.keeps_lead) = (false, false);
        } else if self.heal_at.is_none() {
            self.heal_at = Some(Instant::now() + HEAL_EVERY);
        }
    }

    /// Tries to heal the corrupt pages. If that is not enough, repairs or rebuilds the database.
    pub(super) fn heal(&mut self) {
        self.heal_at = None;
        let Some(description) = self.shared.damage() else { return };
        let failed_checks =
            damage::failed_checks(self.handle.folder(), &self.database_name(), &description);
        let is_only_pages = failed_checks
            == FailedChecks { pages: failed_checks.pages.clone(), ..FailedChecks::default() };
        // A full record may omit further corrupt pages, and after a restart nothing else lists
        // them.
        let is_complete = (1..damage::PAGES_MAX).contains(&failed_checks.pages.len());
        let are_healed = !failed_checks.pages.is_empty() && self.are_pages_restored(&failed_checks);
        if is_only_pages
            && is_complete
            && are_healed
            && self.clear_damage(&description, "the pages are healed")
        {
            return;
        }
        let readers = &self.readers;
        let has_failed = !readers.unhealed().is_empty() || readers.has_unlocated_damage();
        let has_failed = has_failed || (!failed_checks.pages.is_empty() && !are_healed);
        let has_failed = has_failed || description == damage::UNREADABLE;
        let needs_repair = has_failed || failed_checks.differs || self.is_outvoted();
        if needs_repair && self.has_healthy_leader() && !self.repair_and_report(None) {
            self.heal_at = Some(Instant::now() + REPAIR_AGAIN_AFTER);
        }
        let should_rebuild = !failed_checks.differs
            && self.mismatch.is_none()
            && self.rebuilds.is_due(&self.handle)
            && !self.has_healthy_voter();
        self.shared.rebuild.edit().keeps_lead = should_rebuild;
        if should_rebuild {
            self.rebuilds.run(&self.handle);
        }
    }

    /// Whether a majority of the voters has applied the entry that does not match this node's
    /// pages.
    fn is_outvoted(&mut self) -> bool {
        let Some(mismatch) = self.mismatch else { return false };
        let PageMismatch { index, was_checked, .. } = mismatch;
        let cluster = self.handle.raft().cluster();
        let voters = cluster.members.values().filter(|member| member.is_voter);
        let applied: Vec<_> = voters.map(|voter| self.ask_if_healthy(voter).applied).collect();
        let is_outvoted = is_outvoted(&applied, index);
        if !is_outvoted && !was_checked {
            log::error!("no majority has applied entry {index}, so this node keeps its database");
        }
        self.mismatch = Some(PageMismatch { was_checked: true, ..mismatch });
        is_outvoted
    }

    fn has_healthy_voter(&self) -> bool {
        let cluster = self.handle.raft().cluster();
        let mut others =
            cluster.members.values().filter(|member| member.is_voter && member.id != cluster.id);
        others.any(|voter| self.ask_if_healthy(voter).applied.is_some())
    }

    fn has_healthy_leader(&self) -> bool {
        let cluster = self.handle.raft().cluster();
        let leader = cluster.leader().filter(|leader| leader.id != cluster.id);
        leader.is_some_and(|leader| self.ask_if_healthy(leader).applied.is_some())
    }

    /// Asks a member for its log indexes. They are `None` if the member does not answer, or is
    /// damaged.
    fn ask_if_healthy(&self, member: &Member) -> HealthAnswer {
        let answer = self.handle.monitor().caller.call(&member.raft_address, "sound", &Value::Null);
        answer.ok().and_then(|value| serde_json::from_value(value).ok()).unwrap_or_default()
    }

    /// Returns a finding (a problem for the scrub's report) if this node differs from the majority,
    /// and logs any other problem.
    pub(in crate::node) fn evaluate_comparison(&self, comparison: &Comparison) -> Option<Finding> {
        let own_id = self.handle.raft().cluster().id;
        match comparison {
            Comparison::Differ { nodes, index } if nodes.contains(&own_id) => {
                let description =
                    format!("after entry {index} the majority of the nodes holds other data");
                return Some(Finding { page: None, table: None, what: description });
            }
            Comparison::Differ { nodes, index } => log::error!(
                "after entry {index} the database of {} is not what the majority holds: scrub it, \
                 and repair it (POST /repair there)",
                nodes.join(", ")
            ),
            Comparison::Split { nodes, index } => log::error!(
                "after entry {index} the databases of {} differ, and no majority holds the same: \
                 compare them, and restore a backup if you cannot tell which is right",
                nodes.join(", ")
            ),
            Comparison::Unknown(reason) => {
                log::warn!("the database was not compared with other nodes: {reason}");
            }
            Comparison::Alone | Comparison::Same { .. } => {}
        }
        None
    }

    /// Clears the damage with this `description` after a scrub that found nothing, if that scrub
    /// has repeated the failed checks.
    pub(super) fn clear_if_disproved(
        &mut self,
        description: &str,
        skipped: &[(String, String)],
        comparison: &Comparison,
    ) {
        let failed_checks =
            damage::failed_checks(self.handle.folder(), &self.database_name(), description);
        let members = self.handle.raft().cluster().members.len();
        if failed_checks.are_covered(skipped, comparison, members)
            && self.are_pages_restored(&failed_checks)
        {
            self.clear_damage(description, "the scrub shows that the damage is gone");
        } else if let Some(message) = self.handle.health().damage() {
            log::error!("the scrub found nothing new, but does not disprove that {message}");
        }
    }

    /// Whether all pages in `failed_checks` can be read again, and have their recorded checksums.
    pub(super) fn are_pages_restored(&mut self, failed_checks: &FailedChecks) -> bool {
        let has_all = |slice: &Slice| {
            failed_checks.pages.iter().try_fold(true, |all, (&page, &sum)| {
                let is_readable = slice.read(page, 1)?.findings.is_empty();
                Ok(is_readable && all && (sum == damage::ANY_SUM || slice.has_sum(page, sum)?))
            })
        };
        self.with_slice(has_all).unwrap_or(false)
    }

    /// Clears the damage with this `description`, unless there is still evidence of damage. Returns
    /// whether it was cleared.
    pub(super) fn clear_damage(&self, description: &str, reason: &str) -> bool {
        let shared = &self.shared;
        let readers = &self.readers;
        let is_intact = !readers.has_unlocated_damage() && readers.unhealed().is_empty();
        // The writer thread reports the damage that it finds as a fault.
        if !is_intact || shared.writer.fault.get().is_some() {
            return false;
        }
        if shared.damage().as_deref() != Some(description) {
            return false;
        }
        damage::clear(self.handle.folder());
        shared.set_damage(None);
        log::warn!("{reason} ({description}); check the hardware");
        true
    }

    /// Returns the name of the database file, which changes when the database is replaced.
    pub(super) fn database_name(&self) -> String {
        let path = self.readers.path();
        path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Publishes, stores and logs the damage that `findings` describe. `new` is merged with the
    /// failed checks of any damage that is already known.
    pub(super) fn record_damage(&self, findings: &[Finding], new: FailedChecks) {
        let first: Vec<String> = findings.iter().take(3).map(ToString::to_string).collect();
        let more = findings.len().saturating_sub(first.len());
        let mut description = first.join("; ");
        if more > 0 {
            description += &format!("; and {more} more");
        }
        let (name, known) = (self.database_name(), self.shared.damage());
        let is_new = known.as_ref() != Some(&description);
        let mut failed_checks = known
            .map_or_default(|known| damage::failed_checks(self.handle.folder(), &name, &known));
        failed_checks.merge(new);
        self.shared.set_damage(Some(description.clone()));
        let path = self.readers.path();
        if let Err(error) = damage::write(self.handle.folder(), &name, &description, &failed_checks)
        {
            log::error!("cannot record the damage, so a restart will forget it: {error}");
        }
        if is_new {
            let message = self.handle.health().damage().unwrap_or_default();
            log::error!("{message} (file {})", path.display());
        }
    }
}

/// Whether a majority of the voters has applied the entry `index`. Each of those voters must have
/// had the pages from which the entry was made.
fn is_outvoted(voters_applied: &[Option<Index>], index: Index) -> bool {
    let agreeing =
        voters_applied.iter().filter(|applied| applied.is_some_and(|last| last >= index));
    agreeing.count() > voters_applied.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_node() {
        assert!(is_outvoted(&[Some(9), Some(7), None], 7));
        assert!(!is_outvoted(&[Some(9), Some(6), None], 7), "the other follower has refused it");
        assert!(!is_outvoted(&[Some(9), None], 7));
        assert!(!is_outvoted(&[Some(9), Some(9), None, None, None], 7));
        assert!(is_outvoted(&[Some(9)], 7));
    }
}
