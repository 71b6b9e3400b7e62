//! Handles `revert last` when the user's last command consists of several parts, because writes of
//! other callers lie between its log entries.
//!
//! Each part is reverted in its own transaction, so the whole is not atomic. To come close, every
//! part is first rehearsed (test-run), and nothing is changed unless each can be reverted by
//! itself. Otherwise the user gets the commands that revert the parts one after the other.

use std::io::Write as _;

use super::command::RevertCommand;
use super::dialogue::{AfterPreview, RevertDialogue, command_for};
use crate::client::failure::Failure;
use crate::client::session::{self, Session};
use crate::recovery::revert::RevertTarget;

impl RevertCommand {
    /// Reverts all parts, newest first. `search` holds the report that found them.
    pub(super) fn revert_parts(
        &self,
        mut search: RevertDialogue,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let earlier = std::mem::take(&mut search.report.earlier_parts);
        let parts: Vec<_> = search.report.target.into_iter().chain(earlier).collect();
        session.terminal.remark(std::mem::take(&mut search.report.choice));
        (search.report.refusal, search.report.fields, search.file) = (None, None, None);
        search.report.preview.clear();
        let rehearsed =
            search.check_ambiguity(session).and_then(|()| self.rehearse(&parts, session));
        let rehearsed = match rehearsed {
            Ok(rehearsed) => rehearsed,
            Err(failure) => return search.finish(Err(failure), session),
        };
        if search.next == AfterPreview::Ask {
            let (count, node) = (parts.len(), session.client.node());
            session::confirm(&format!("This reverts {count} parts on {node}, as shown above."))?;
        }
        for (done, mut dialogue) in rehearsed.into_iter().enumerate() {
            let mut result = Ok(());
            if search.next != AfterPreview::Stop {
                // Drop the checksum of the preview, because reverting a newer part is a later write
                // that the preview did not include.
                dialogue.report.shown.clear();
                (dialogue.next, dialogue.has_skipped) = (AfterPreview::Apply, search.has_skipped);
                result = self.execute(&mut dialogue, session);
            }
            dialogue.finish(result, session).map_err(|mut failure| {
                let steps = steps(&parts[done..], &search);
                failure.text += &format!(
                    "\n{done} of {} parts are reverted. These remain:{steps}",
                    parts.len()
                );
                failure
            })?;
        }
        Ok(session.output.flush()?)
    }

    /// Previews each part. Fails unless each can be reverted without a decision by the user.
    fn rehearse(
        &self,
        parts: &[RevertTarget],
        session: &mut Session,
    ) -> Result<Vec<RevertDialogue>, Failure> {
        let mut dialogues = Vec::new();
        for part in parts {
            let mut dialogue = self.dialogue(session);
            (dialogue.report.target, dialogue.options.conflicts) = (Some(*part), false);
            self.execute(&mut dialogue, session)?;
            let fields = dialogue.report.fields.as_ref();
            let kept = fields.and_then(|fields| fields.kept_statements.as_ref());
            let reason = match &dialogue.report.refusal {
                Some((_, reason)) => reason.as_str(),
                // Refuse, because such a later statement may belong to the same command.
                None if kept.is_some_and(|kept| !kept.is_empty()) => {
                    "later statements set its values"
                }
                None => {
                    dialogues.push(dialogue);
                    continue;
                }
            };
            return Err(Failure::refused(format!(
                "nothing was changed, because {part} cannot be reverted by itself: {reason}\nRevert the \
                 parts of your last command in this order:{}",
                steps(parts, &dialogue)
            )));
        }
        Ok(dialogues)
    }
}

/// Returns the commands that revert `parts`, each on a line of its own.
fn steps(parts: &[RevertTarget], dialogue: &RevertDialogue) -> String {
    let step = |part: &RevertTarget| command_for(*part).and([dialogue.source.clone()]);
    parts.iter().map(step).fold(String::new(), |all, step| format!("{all}\n  {step}"))
}
