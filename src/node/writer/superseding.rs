//! Lets a restore rescue a node that cannot take the next entry, for damage or for lack of space.
//!
//! A load replaces all data, so the entries before it need not be applied. They are passed in the
//! same step that installs the file. If that fails, the node stays where it was.

use super::Writer;
use crate::command::{Command, Stamp, Work};
use crate::db::fault::Fault;
use crate::db::mark::Standing;
use crate::os;
use crate::raft::{EntryKind, Index};
use crate::storage::Entry;

impl Writer {
    /// Applies the first committed load, if there is one. Returns whether it did.
    pub(super) fn load_over_damage(&mut self) -> Result<bool, Fault> {
        let Some((entry, stamp, sha256)) = self.committed_load() else { return Ok(false) };
        let (id, applied) = (entry.id, self.machine.applied().index);
        let mut after = self.machine.standing().clone();
        for index in applied + 1..id.index {
            carry_over(&self.entry_at(index), &mut after);
        }
        let mut after = after.after_change(id, stamp);
        after.note_load(&Command::origin(&entry.body));
        self.save_outbox()?;
        let file = self.saver().bodies.use_up(&sha256, id.index)?;
        let replaced = self.machine.replace_as(after, file.path());
        self.saver().bodies.end_use(&sha256, &file, matches!(replaced, Ok(Ok(()))));
        replaced?.map_err(|unusable| Fault::damaged(&unusable.to_string()))?;
        log::warn!("the load in entry {} has replaced the database that was stuck", id.index);
        self.note_skipped_events();
        self.after_load(id);
        self.board.set_damage(None);
        self.board.writer.set_fault(None);
        self.board.catch_up(id.index);
        loop {
            let Some(new) = self.saver().pending.pop_up_to(id.index) else { return Ok(true) };
            if new.entry.id == id {
                self.answer(new, Vec::new());
            } else {
                new.give_up(&self.board, "a restore has replaced the damaged database meanwhile");
            }
        }
    }

    fn committed_load(&self) -> Option<(Entry, Stamp, String)> {
        let (commit, applied) = (self.saver().commit, self.machine.applied().index);
        let with_bodies = self.saver().bodies.named_in(applied + 1..=commit);
        with_bodies.into_iter().map(|index| self.entry_at(index)).find_map(|entry| {
            match Command::decode(&entry.body).ok()? {
                Command { stamp, work: Work::Load { sha256, only_if_empty: false } } => {
                    Some((entry, stamp, sha256))
                }
                _ => None,
            }
        })
    }

    fn entry_at(&self, index: Index) -> Entry {
        let entry = self.saver().log.read(index);
        entry.unwrap_or_else(|error| os::die_of_disk(&error.to_string()))
    }
}

/// Records what an entry sets apart from the data, because a load keeps that.
fn carry_over(entry: &Entry, standing: &mut Standing) {
    if entry.kind == EntryKind::Membership {
        standing.set_membership(&String::from_utf8_lossy(&entry.body));
    } else if let Ok(Command { work: Work::Pages(pages), stamp }) = Command::decode(&entry.body)
        && standing.chain == Some(pages.from)
    {
        standing.chain = Some(pages.to);
        standing.settings.foreign_keys = pages.foreign_keys;
        // The lineage must be the same as on the nodes that apply the entry.
        if pages.has_changes {
            standing.note_change(entry.id, stamp.seed);
        }
    }
}
