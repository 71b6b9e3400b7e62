//! Declares the database damaged, and sound again.

use super::compare::Comparison;
use super::doubts::{self, Doubts};
use super::{Scrub, damage};
use crate::db::scrub::{Finding, Slice};

impl Scrub {
    /// Returns a finding if this node differs from the majority, and logs any other problem.
    pub(in crate::node) fn verdict(&self, comparison: &Comparison) -> Option<Finding> {
        let own = self.handle.cluster().id;
        match comparison {
            Comparison::Differ { nodes, index } if nodes.contains(&own) => {
                let what =
                    format!("after entry {index} the majority of the nodes holds other data");
                return Some(Finding { page: None, table: None, what });
            }
            Comparison::Differ { nodes, index } => log::error!(
                "after entry {index} the database of {} is not what the majority holds: scrub it, \
                 and repair it (POST /repair there)",
                nodes.join(", ")
            ),
            Comparison::Split { nodes, index } => log::error!(
                "after entry {index} the databases of {} differ, and no majority holds the same: \
                 compare them, and restore a backup if it cannot be told which is right",
                nodes.join(", ")
            ),
            Comparison::Unknown(why) => {
                log::warn!("the database was not compared with other nodes: {why}");
            }
            Comparison::Alone | Comparison::Same { .. } => {}
        }
        None
    }

    /// Lifts the verdict `what` after a scrub without findings, if that scrub disproves it.
    pub(super) fn reconsider(
        &mut self,
        what: &str,
        skipped: &[(String, String)],
        comparison: &Comparison,
    ) {
        let doubts = damage::doubts(&self.directory, &self.database_name(), what);
        let members = self.handle.cluster().members.len();
        if doubts.are_covered(skipped, comparison, members) && self.has_old_pages(&doubts) {
            self.lift(what, "the scrub shows that the damage is gone");
        } else if let Some(sentence) = self.handle.damage() {
            log::error!("the scrub found nothing new, but does not disprove that {sentence}");
        }
    }

    pub(super) fn has_old_pages(&mut self, doubts: &Doubts) -> bool {
        let has_all = |slice: &Slice| {
            doubts.pages.iter().try_fold(true, |all, (&page, &sum)| {
                let is_sound = slice.read(page, 1)?.findings.is_empty();
                Ok(is_sound && all && (sum == doubts::ANY_SUM || slice.has_sum(page, sum)?))
            })
        };
        self.with_slice(has_all).unwrap_or(false)
    }

    /// Ends the verdict `what`, unless something still supports it. Returns whether it has.
    pub(super) fn lift(&self, what: &str, why: &str) -> bool {
        let board = &self.handle.inner.board;
        let readers = &self.handle.inner.readers;
        let is_sound = !readers.is_unproven() && readers.unhealed().is_empty();
        // The writer reports its own findings as a fault.
        let is_over = is_sound && board.writer.fault().is_none();
        let is_over = is_over && board.damage().as_deref() == Some(what);
        if is_over {
            damage::clear(&self.directory);
            board.set_damage(None);
            log::warn!("{why} ({what}); check the hardware");
        }
        is_over
    }

    pub(super) fn database_name(&self) -> String {
        let path = self.handle.inner.readers.path();
        path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(super) fn found(&self, findings: &[Finding], new: Doubts) {
        let first: Vec<String> = findings.iter().take(3).map(ToString::to_string).collect();
        let more = findings.len().saturating_sub(first.len());
        let mut what = first.join("; ");
        if more > 0 {
            what += &format!("; and {more} more");
        }
        let (name, known) = (self.database_name(), self.handle.inner.board.damage());
        let is_news = known.as_ref() != Some(&what);
        let mut doubts =
            known.map(|known| damage::doubts(&self.directory, &name, &known)).unwrap_or_default();
        doubts.add(new);
        self.handle.inner.board.set_damage(Some(what.clone()));
        let path = self.handle.inner.readers.path();
        if let Err(error) = damage::write(&self.directory, &name, &what, &doubts) {
            log::error!("cannot record the damage, so a restart will forget it: {error}");
        }
        if is_news {
            let sentence = self.handle.damage().unwrap_or_default();
            log::error!("{sentence} (file {})", path.display());
        }
    }
}
