//! The user interaction of the `revert` command: the preview, the confirmation, and the outcome or
//! refusal, as text or JSON.
//!
//! The leader or the client runs the revert and fills in a `RevertReport`. The report is printed
//! twice, after the preview and at the end, and the second time only what has changed is shown.
//! Where possible, a refusal ends with a command that the user can run next.

use std::io::Write as _;

use serde::Serialize;
use serde_json::json;

use super::conflicts_file::{ConflictsFile, WaysOn, with_file};
use crate::client::application_file::{ApplicationFile, place_of};
use crate::client::failure::{Failure, Status};
use crate::client::output::screen;
use crate::client::session::{self, Session};
use crate::client::terminal::warn;
use crate::common::util::advice::{Advice, advice};
use crate::recovery::revert::{
    ConflictCounts, NewId, RefusalKind, RevertFields, RevertOptions, RevertReport, RevertTarget,
    list_statements,
};

const ASSUMED_WARNING: &str =
    "these later statements may have done something else without the reverted write";

const UNKNOWN_READS: &str = "The application's later reads are unknown: whatever it has derived from \
                             the wrong rows since, in other rows or in its caches, stays as it is.";

/// What to do after showing the preview.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum AfterPreview {
    #[default]
    Stop,
    Ask,
    Apply,
}

/// The state of one revert: the user's options, the report, and how much of it has been printed.
#[derive(Default)]
pub(super) struct RevertDialogue {
    pub(super) options: RevertOptions,
    /// Whether different requests may be reverted together (`--whole-entry`).
    pub(super) whole_entry: bool,
    pub(super) next: AfterPreview,
    pub(super) is_json: bool,
    /// The options that select the cluster, the archive and a dry run, for suggested commands.
    pub(super) source: Advice,
    /// The file that is changed instead of the cluster.
    pub(super) into: Option<ApplicationFile>,
    /// The file of `--conflicts`.
    pub(super) file: Option<ConflictsFile>,
    pub(super) report: RevertReport,
    /// The report's fields when it was last printed.
    pub(super) printed: Option<RevertFields>,
}

/// What `--json` prints.
#[derive(Serialize)]
struct PrintedRevert<'e> {
    #[serde(flatten)]
    fields: RevertFields,
    entry: Option<u64>,
    last_entry: Option<u64>,
    request: Option<usize>,
    /// `None` if the outcome is not known.
    reverted: Option<bool>,
    /// The numbers of conflicts, under their released JSON key.
    doubts: Option<ConflictCounts>,
    conflicts_file: Option<String>,
    error: Option<&'e str>,
}

impl RevertDialogue {
    /// Shows the preview, and returns whether the revert is to be applied.
    pub(super) fn confirm(&mut self, session: &mut Session) -> Result<bool, Failure> {
        self.print(session)?;
        let (Some(target), None) = (self.report.target, &self.report.refusal) else {
            return Ok(false);
        };
        if let Some(counts) = self.report.doubts
            && self.next != AfterPreview::Apply
        {
            warn(counts);
        }
        if self.into.is_some() {
            session.terminal.remark(UNKNOWN_READS);
        }
        if self.next == AfterPreview::Ask {
            let (name, place) = (name_of(target), place_of(self.into.as_ref(), session));
            session::confirm(&format!("This reverts {name} {place}, as shown above."))?;
        }
        Ok(self.next != AfterPreview::Stop)
    }

    /// Prints the rest of the report, publishes the conflicts file, and returns the result of the
    /// command. `result` is the result of running the revert.
    pub(super) fn finish(
        mut self,
        result: Result<(), Failure>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let target = self.report.target;
        let result = result.map_err(|failure| match (failure.status, target) {
            (Status::Unknown, Some(target)) if self.options.conflicts && self.into.is_none() => {
                let again = with_file(self.command(target), &self.options);
                let reason = failure.text.split("; compare it with").next().unwrap_or_default();
                Failure::new(
                    Status::Unknown,
                    format!(
                        "{reason}. This command fetches the file, and never reverts twice: {again}"
                    ),
                )
            }
            (Status::Unknown, Some(target)) => {
                let dry_run =
                    self.selection(target).and([advice!("--dry-run"), self.source.clone()]);
                let check = format!("compare it with \"{dry_run}\"");
                let reason = failure.text.split("; compare it with").next().unwrap_or_default();
                Failure::new(Status::Unknown, format!("{reason}; {check}"))
            }
            _ => failure,
        });
        let done = result.and_then(|()| {
            // Report the outcome even if standard output is closed.
            let printed = self.print(session);
            self.outcome(session).and(printed)
        });
        let mut written = None;
        let may_be_done = self.report.is_reverted
            || done.as_ref().err().is_none_or(|failure| failure.status == Status::Unknown);
        let done = match self.file.take() {
            Some(file) if may_be_done => {
                written = file.is_filled().then(|| file.name.display().to_string());
                done.and(file.publish(self.report.doubts.unwrap_or_default()))
            }
            None if self.options.conflicts => {
                done.and_then(|()| ConflictsFile::predict(self.report.doubts.unwrap_or_default()))
            }
            Some(_) | None => done,
        };
        if self.is_json {
            let RevertReport { fields, is_reverted, doubts, .. } = self.report;
            let mut fields = fields.unwrap_or_default();
            fields.conflicts.get_or_insert_default();
            let is_unknown = done.as_ref().is_err_and(|failure| failure.status == Status::Unknown);
            let printed = PrintedRevert {
                fields,
                entry: target.map(|target| target.first),
                last_entry: target.map(|target| target.last),
                request: target.and_then(|target| target.request),
                reverted: (is_reverted || !is_unknown).then_some(is_reverted),
                doubts,
                conflicts_file: written,
                error: done
                    .as_ref()
                    .err()
                    .filter(|failure| failure.status != Status::Conflicts)
                    .map(|failure| failure.text.as_str()),
            };
            writeln!(session.output, "{}", json!(printed))?;
            session.output.flush()?;
        }
        done
    }

    /// Prints the final message, or converts the report's refusal into a failure with advice.
    fn outcome(&self, session: &Session) -> Result<(), Failure> {
        let Some((kind, reason)) = &self.report.refusal else {
            let name = self.report.target.map_or_default(name_of);
            session.terminal.remark(if self.report.is_reverted {
                format!("reverted {name} {}", place_of(self.into.as_ref(), session))
            } else if let Some(earlier) = self.report.reverted_by {
                format!("entry {earlier} has reverted {name} already; nothing was changed")
            } else if self.file.is_some() {
                format!("no row of {name} is conflict-free; nothing was changed")
            } else if self.report.doubts.is_some_and(ConflictCounts::has_conflicts) {
                format!("{name} can be reverted in part; nothing was changed")
            } else {
                format!("{name} can be reverted; nothing was changed")
            });
            return Ok(());
        };
        let mut refused = self.report.nothing_changed(reason);
        if let Some(target) = self.report.target {
            let restore =
                advice!("quorlite restore --before {}", target.first).and([self.source.clone()]);
            let ways = WaysOn {
                command: self.command(target),
                options: &self.options,
                remedies: &self.report.remedies,
                has_free_rows: self.report.offers_conflicts() && !self.options.conflicts,
                old_table: self.report.old_table.as_deref().map(|table| (restore, table)),
            };
            refused += &ways.describe();
        }
        Err(match kind {
            RefusalKind::Usage => Failure::usage(reason),
            RefusalKind::Behind => Failure::not_ready(format!(
                "{reason}; nothing was changed. See quorlite status auto_backups.log on the leader, \
                 and try again"
            )),
            RefusalKind::Unavailable => Failure::not_ready(refused),
            RefusalKind::Unchecked => Failure::new(Status::Unknown, reason),
            RefusalKind::OutOfReach | RefusalKind::Refused => Failure::refused(refused),
        })
    }

    fn command(&self, target: RevertTarget) -> Advice {
        self.selection(target).and([self.source.clone()])
    }

    /// The command, without the options that say where it runs.
    fn selection(&self, target: RevertTarget) -> Advice {
        command_for(target)
            .and(self.whole_entry.then(|| advice!("--whole-entry")))
            .and(self.options.tables.iter().map(|name| advice!("--table {}", name)))
    }

    /// Prints the parts of the report that are new.
    fn print(&mut self, session: &mut Session) -> Result<(), Failure> {
        let RevertReport { preview, fields, refusal, is_reverted, .. } = &self.report;
        let printed = std::mem::replace(&mut self.printed, fields.clone());
        let is_first = printed.is_none();
        let goes_ahead = refusal.is_none() || *is_reverted;
        let now = fields.clone().filter(|_| goes_ahead).unwrap_or_default();
        let before = printed.unwrap_or_default();
        if !self.is_json {
            let new_ids = if_changed(now.new_ids, before.new_ids);
            if is_first {
                write!(session.output, "{preview}")?;
            } else if !new_ids.is_empty() {
                writeln!(session.output, "because of writes since the preview, these ids hold:")?;
            }
            for NewId { table, old, new, .. } in new_ids {
                let table = screen::message(&table);
                writeln!(session.output, "{table}: the newer row {old} gets the id {new}")?;
            }
            session.output.flush()?;
        }
        // With `--conflicts`, the file lists these statements instead.
        if !self.options.conflicts {
            warn_of(
                ASSUMED_WARNING,
                &if_changed(now.doubtful_statements, before.doubtful_statements),
            );
        }
        Ok(())
    }
}

/// Returns `now`, or an empty list if it equals the list that was printed before.
fn if_changed<T: PartialEq>(now: Option<Vec<T>>, before: Option<Vec<T>>) -> Vec<T> {
    now.filter(|now| before.is_none_or(|before| before != *now)).unwrap_or_default()
}

fn warn_of(text: &str, statements: &[String]) {
    if !statements.is_empty() {
        warn(format_args!("{text}:\n{}", list_statements(statements).trim_end()));
    }
}

fn name_of(target: RevertTarget) -> String {
    let part = target.request.map(|number| format!("request {number} of "));
    format!("{}{target}", part.unwrap_or_default())
}

pub(super) fn command_for(target: RevertTarget) -> Advice {
    let part = target.request.map(|number| advice!("--request {}", number));
    advice!("quorlite revert {}", target.numbers()).and(part)
}
