//! What a node does by itself about damage that no single page has healed.
//!
//! It gives up its database only if its own checksums have failed, or a majority holds other data.
//! Being the leader proves nothing. It waits until a leader without known damage can send one.

use std::time::{Duration, Instant};

use super::doubts::{self, Doubts};
use super::{Scrub, Tally, damage, pages};
use crate::db::scrub::Finding;
use crate::node::cluster::membership::Member;
use crate::raft::Index;

/// Time between two attempts. A peer that has the pages may be starting.
const MEND_EVERY: Duration = Duration::from_secs(2);

/// Time for the other followers to apply an entry that this node has skipped.
const SKIP_SETTLES: Duration = Duration::from_millis(500);

/// Time after a repair that has failed. Each attempt keeps the node from applying entries.
const REPAIR_AGAIN_AFTER: Duration = Duration::from_mins(1);

impl Scrub {
    /// Reads the pages again that a request could not, and publishes those that still fail.
    pub(super) fn check_unhealed(&mut self) {
        let mut tally = Tally::default();
        for id in self.handle.inner.readers.unhealed().into_iter().take(super::FINDINGS_MAX) {
            if let Err(why) = self.confirm(Finding::changed(id.page), &mut tally) {
                let what = why.to_string();
                tally.findings.push(Finding { page: Some(id.page), table: None, what });
                tally.doubts.add_page(id.page);
                break;
            }
        }
        if !tally.findings.is_empty() {
            self.found(&tally.findings, tally.doubts);
        }
        self.mend_soon();
    }

    /// Plans the next attempt, if the node is damaged.
    pub(super) fn mend_soon(&mut self) {
        let is_wanted = self.handle.inner.board.damage().is_some();
        let planned = self.mend_at.unwrap_or_else(|| Instant::now() + MEND_EVERY);
        self.mend_at = is_wanted.then_some(planned);
    }

    /// Heals the pages that have failed. If that is not enough, it replaces the database.
    pub(super) fn mend(&mut self) {
        self.mend_at = None;
        let Some(what) = self.handle.inner.board.damage() else { return };
        let doubts = damage::doubts(&self.directory, &self.database_name(), &what);
        let is_of_pages = doubts == Doubts { pages: doubts.pages.clone(), ..Doubts::default() };
        // The record holds only the first pages, and after a restart nothing else does.
        let is_complete = (1..doubts::PAGES_MAX).contains(&doubts.pages.len());
        let are_healed = !doubts.pages.is_empty() && self.has_old_pages(&doubts);
        if is_of_pages && is_complete && are_healed && self.lift(&what, "the pages are healed") {
            return;
        }
        let readers = &self.handle.inner.readers;
        let has_failed = !readers.unhealed().is_empty() || readers.is_unproven();
        let has_failed = has_failed || (!doubts.pages.is_empty() && !are_healed);
        let is_wrong = has_failed || doubts.differs || self.is_outvoted();
        if is_wrong && self.has_sound_leader() && !self.repair_and_tell(None) {
            self.mend_at = Some(Instant::now() + REPAIR_AGAIN_AFTER);
        }
    }

    /// Checks that the voters have skipped the same entries. If most of them were put back from
    /// images, they use terms and indexes again, and Raft takes different logs for equal.
    pub(super) fn check_skipped(&mut self) {
        std::thread::sleep(SKIP_SETTLES);
        let (cluster, board) = (self.handle.cluster(), &self.handle.inner.board);
        let voters = cluster.members.values().filter(|member| member.is_voter);
        let changed: Vec<_> = voters.map(|voter| self.ask_sound(voter, "changed")).collect();
        let last = changed.iter().flatten().max().copied().unwrap_or(0);
        let is_level = board.wait_applied(last, MEND_EVERY).is_ok();
        let own = board.writer.disk().changed.index;
        if !is_level || own >= last || board.damage().is_some() {
            return;
        }
        let what = format!(
            "other nodes have applied entry {last}, which does not fit the data here (were data \
             directories put back from images?)"
        );
        let differs = pages::is_outvoted(&changed, own + 1);
        if differs {
            let finding = Finding { page: None, table: None, what };
            self.found(&[finding], Doubts { differs, ..Doubts::default() });
            self.mend_soon();
        } else {
            log::error!("{what}: compare the nodes with `quorlite diff`, and repair the wrong one");
        }
    }

    fn is_outvoted(&mut self) -> bool {
        let Some((index, is_told)) = self.differs_at else { return false };
        let cluster = self.handle.cluster();
        let voters = cluster.members.values().filter(|member| member.is_voter);
        let applied: Vec<_> = voters.map(|voter| self.applied_by(voter)).collect();
        let is_outvoted = pages::is_outvoted(&applied, index);
        if !is_outvoted && !is_told {
            log::error!("no majority has applied entry {index}, so this node keeps its database");
        }
        self.differs_at = Some((index, true));
        is_outvoted
    }

    fn has_sound_leader(&self) -> bool {
        let cluster = self.handle.cluster();
        let leader = cluster.leader().filter(|leader| leader.id != cluster.id);
        leader.is_some_and(|leader| self.applied_by(leader).is_some())
    }

    /// The last entry that a member has applied, if it answers and is sound. This node is not.
    fn applied_by(&self, member: &Member) -> Option<Index> {
        self.ask_sound(member, "applied")
    }

    fn ask_sound(&self, member: &Member, field: &str) -> Option<Index> {
        let answer = self.neighbours.ask(&member.raft_address, "sound", &serde_json::Value::Null);
        answer.ok()?[field].as_u64()
    }
}
