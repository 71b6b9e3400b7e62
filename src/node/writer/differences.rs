//! Notices entries that were made from other data than this node has, and asks for a repair.

use super::Writer;
use crate::command::Pages;
use crate::db::fault::Fault;
use crate::node::cluster::membership::Membership;
use crate::node::messages::ScrubTask::{Differs, Repair};
use crate::raft::{Index, NO_ID};

/// How a node has found that an entry was made from other data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    /// The entry continues another series of writes, so this node may have writes of its own.
    Chain,
    Pages,
    /// A majority is already known to hold the other data.
    Outvoted,
}

impl Writer {
    /// How many of these entries continue the page chain. An entry that does not is damage, unless
    /// its leader had no id: older releases log outdated drafts, which every node then skips.
    pub(super) fn count_fitting<'a>(
        &self,
        entries: impl ExactSizeIterator<Item = &'a Pages>,
    ) -> usize {
        let (standing, all) = (self.machine.standing(), entries.len());
        let mut chain = standing.chain;
        let fitting =
            entries.take_while(|pages| chain.replace(pages.to) == Some(pages.from)).count();
        let may_skip = || {
            let point = standing.history().point_at(standing.applied.index);
            match point.and_then(|point| point.leadership) {
                Some(id) => id == NO_ID,
                // An older release has applied the no-op, as on the last node of an upgrade.
                None => !Membership::decode(standing.membership.as_bytes())
                    .is_some_and(|members| members.are_all_voters_tagging()),
            }
        };
        if fitting < all && may_skip() { all } else { fitting }
    }

    /// Marks a diverged database as damaged, which stops reads. A difference does not say who is
    /// wrong, so the database stays until a majority is known to hold the other pages.
    pub(super) fn found_different(&mut self, difference: Difference) -> Fault {
        let next: Index = self.machine.applied().index + 1;
        let mut what = format!("its pages are not those that entry {next} was made from");
        if difference != Difference::Outvoted {
            what += ", though they pass their checksums; it keeps them until a majority of the \
                     voters has applied that entry, because the leader's may be the wrong ones; \
                     `quorlited rescue` copies them out of the stopped node";
        }
        if self.shared.damage().is_none() {
            self.shared.set_damage(Some(what.clone()));
        }
        self.maintenance.ask_for_repair(match difference {
            Difference::Outvoted => Repair(None),
            Difference::Pages => Differs { index: next, is_forked: false },
            Difference::Chain => Differs { index: next, is_forked: true },
        });
        Fault::damaged(&what)
    }
}
