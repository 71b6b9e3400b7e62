//! `revert last`: asks the leader for the caller's last command, or lets the user choose among the
//! newest commands, and reverts that command.
//!
//! A command has several parts if writes of other callers lie between its log entries. Each part is
//! reverted in its own transaction, so the whole is not atomic. To come close, every part is first
//! rehearsed (test-run), and nothing is changed unless each can be reverted by itself. Otherwise
//! the user gets the commands that revert the parts one after the other.

use std::io::Write as _;

use super::command::RevertCommand;
use super::dialogue::{AfterPreview, RevertDialogue, command_for};
use crate::client::connection::{self, CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::input::local::RESPONSE_TIMEOUT;
use crate::client::session::{self, Session};
use crate::recovery::revert::{LoggedCommand, NewestCommands, RevertTarget};

/// The list of the newest commands shows how to revert those with at most this many parts.
const SHOWN_PARTS_MAX: usize = 5;

const OLD_LEADER: &str = "nothing was changed, because the leader's release cannot list the newest \
    commands. Upgrade it, or give the number of an entry that quorlite history lists";

const CALLER_ADVICE: &str = "On a terminal and without --yes, revert last asks which one you mean. \
    In a script, set QUORLITE_CALLER to a new name for each step; see: quorlite help revert";

impl RevertCommand {
    pub(super) fn revert_last(
        &self,
        mut dialogue: RevertDialogue,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let result = match self.choose(&dialogue, session).as_deref() {
            Ok([only]) => {
                dialogue.report.target = Some(*only);
                self.execute(&mut dialogue, session)
            }
            Ok(parts) => match self.rehearse(parts, session) {
                Ok(rehearsed) => return self.revert_parts(parts, rehearsed, &dialogue, session),
                Err(failure) => Err(failure),
            },
            Err(failure) => Err(Failure::new(failure.status, &failure.text)),
        };
        dialogue.finish(result, session)
    }

    /// Returns the parts of the command to revert, newest first.
    fn choose(
        &self,
        dialogue: &RevertDialogue,
        session: &mut Session,
    ) -> Result<Vec<RevertTarget>, Failure> {
        let NewestCommands { commands, doubt } = fetch_commands(session)?;
        let chosen = match doubt {
            None => {
                let own = commands.first().ok_or_else(Failure::not_of_this_api)?;
                session.terminal.remark(format_args!("your last command wrote {}", own.position()));
                own
            }
            Some(doubt) if self.yes || !session::is_interactive()? => {
                let list: String = commands.iter().map(|one| with_steps(one, dialogue)).collect();
                return Err(Failure::refused(format!(
                    "nothing was changed, because {doubt}. These are the newest writes:{list}\n\
                     {CALLER_ADVICE}"
                )));
            }
            Some(doubt) => ask(&doubt, &commands)?,
        };
        let parts = chosen.parts().map(<[_]>::to_vec);
        parts.map_err(|refusal| Failure::refused(format!("nothing was changed: {refusal}")))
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
            let Some((_, reason)) = &dialogue.report.refusal else {
                dialogues.push(dialogue);
                continue;
            };
            return Err(Failure::refused(format!(
                "nothing was changed, because {part} cannot be reverted by itself: {reason}\nRevert the \
                 parts of your last command in this order:{}",
                steps(parts, &dialogue, "  ")
            )));
        }
        Ok(dialogues)
    }

    /// Reverts the `rehearsed` parts, newest first. `whole` holds the user's options.
    fn revert_parts(
        &self,
        parts: &[RevertTarget],
        rehearsed: Vec<RevertDialogue>,
        whole: &RevertDialogue,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let count = parts.len();
        if whole.next == AfterPreview::Ask {
            let node = session.client.node();
            session::confirm(&format!("This reverts {count} parts on {node}, as shown above."))?;
        }
        for (done, mut dialogue) in rehearsed.into_iter().enumerate() {
            let mut result = Ok(());
            if whole.next != AfterPreview::Stop {
                // Drop the checksum of the preview, because reverting a newer part is a later write
                // that the preview did not include.
                dialogue.report.shown.clear();
                dialogue.next = AfterPreview::Apply;
                result = self.execute(&mut dialogue, session);
            }
            dialogue.finish(result, session).map_err(|mut failure| {
                let steps = steps(&parts[done..], whole, "  ");
                failure.text +=
                    &format!("\n{done} of {count} parts are reverted. These remain:{steps}");
                failure
            })?;
        }
        Ok(session.output.flush()?)
    }
}

fn fetch_commands(session: &mut Session) -> Result<NewestCommands, Failure> {
    let (route, unfinished) =
        ("db/archive/preview?entries=newest", connection::unfinished_header());
    let call = ClientCall::post(route, CallBody::Json(b""), SideEffect::None)
        .with_headers(unfinished.as_slice())
        .with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT));
    let response = session.client.send(call)?;
    if response.status == 400 || response.lacks_route() {
        return Err(Failure::refused(OLD_LEADER));
    }
    serde_json::from_value(response.successful()?.json()?).map_err(|_| Failure::not_of_this_api())
}

fn ask<'c>(doubt: &str, commands: &'c [LoggedCommand]) -> Result<&'c LoggedCommand, Failure> {
    let lines =
        commands.iter().zip(1..).map(|(one, number)| format!("  {number}) {}\n", one.line()));
    let answer = session::ask(&format!(
        "{doubt}. These are the newest writes:\n{}Which one do you want to revert? [1-{}]",
        lines.collect::<String>(),
        commands.len()
    ))?;
    let chosen =
        answer.parse::<usize>().ok().and_then(|number| commands.get(number.checked_sub(1)?));
    chosen.ok_or_else(|| Failure::new(Status::Interrupted, "nothing was changed"))
}

/// Describes a command in the list of a refusal, and how to revert it.
fn with_steps(command: &LoggedCommand, dialogue: &RevertDialogue) -> String {
    let parts = command.parts().ok().filter(|parts| parts.len() <= SHOWN_PARTS_MAX);
    format!("\n  {}{}", command.line(), steps(parts.unwrap_or_default(), dialogue, "    "))
}

/// Returns the commands that revert `parts`, each on a line of its own.
fn steps(parts: &[RevertTarget], dialogue: &RevertDialogue, indent: &str) -> String {
    let step = |part: &RevertTarget| command_for(*part).and([dialogue.source.clone()]);
    parts.iter().map(step).fold(String::new(), |all, step| format!("{all}\n{indent}{step}"))
}
