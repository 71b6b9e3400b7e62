//! The options of the `revert` command, and the choice of where the revert runs.
//!
//! The leader is tried first. The client runs the revert itself from an archive (the copy of the
//! Raft log at a backup target) if the user gives `--from`, `--timeline` or `--into`, or if the
//! leader is unable and the client has `QUORLITE_ARCHIVE` or its own decryption key.

use std::path::PathBuf;

use super::conflicts_file::ConflictsFile;
use super::dialogue::{AfterPreview, RevertDialogue};
use crate::client::application_file::ApplicationFile;
use crate::client::failure::Failure;
use crate::client::point_in_time::ArchiveOptions;
use crate::client::session::{self, Session};
use crate::common::util::advice::{Advice, advice};
use crate::recovery::revert::{Resolution, RevertOptions, RevertTarget};

/// Help text below the options.
const DETAILS: &str = "\
Reverts everything that the entry changed, including the effects of cascades and triggers, in one
transaction. If later writes conflict with the revert, it changes nothing and prints the commands
that get past the conflicts. Requires the backup and load permissions.

  quorlite revert last
  quorlite history --grep delete
  quorlite revert 48213
  quorlite revert 48213..48950
  quorlite revert 412 --from s3://bucket/app --into app.db

last means the last command that ran with the same QUORLITE_CALLER. Without that variable, it lists
the newest writes and asks on a terminal, and changes nothing in a script.

More: quorlite help revert";

const RESOLVING: &str = "Options that resolve conflicts";

/// The argument of `revert`: `last`, or entry numbers.
#[derive(Clone, Copy, Debug)]
enum RevertArg {
    Last,
    Entries(RevertTarget),
}

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct RevertCommand {
    /// The entry, as quorlite history lists it; FROM..TO for a range; last for your last command
    #[arg(value_parser = parse_entry_arg)]
    entry: RevertArg,
    /// Revert the conflict-free rows; write any others to this new file, and exit with 14
    /// [default: conflicts.db]
    #[arg(long, value_name = "FILE")]
    conflicts: Option<Option<PathBuf>>,
    /// Show and check the changes, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Print the preview and the outcome as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    origin: ArchiveOptions,
    /// Revert an entry of a protected file in this SQLite file, whose application may keep running
    #[arg(long, value_name = "FILE", conflicts_with_all = ["request", "whole_entry"])]
    into: Option<PathBuf>,
    /// With --into: revert only the changes to this table; may be repeated
    #[arg(long = "table", value_name = "NAME", requires = "into")]
    tables: Vec<String>,
    /// Revert only this request, if the entry has several
    #[arg(long, value_name = "NUMBER", conflicts_with = "whole_entry")]
    request: Option<usize>,
    /// Revert all requests in the entry or range, whoever sent them
    #[arg(long, visible_alias = "whole-range")]
    whole_entry: bool,
    /// Give free ids to newer rows that have taken the ids of deleted ones, and update their children
    #[arg(long, help_heading = RESOLVING)]
    new_ids: bool,
    /// Where a later write has changed the same value or row, keep the later one
    #[arg(long, help_heading = RESOLVING, conflicts_with = "overwrite")]
    keep_later: bool,
    /// Where a later write has changed the same value or row, discard that change
    #[arg(long, help_heading = RESOLVING)]
    overwrite: bool,
    /// Go ahead although later statements, keys or columns are not proved to be unaffected
    #[arg(long, help_heading = RESOLVING)]
    assume_unaffected: bool,
}

impl RevertCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let mut dialogue = self.dialogue(session);
        let result = match (self.prepare(&mut dialogue, session), self.entry) {
            (Ok(()), RevertArg::Last) => return self.revert_last(dialogue, session),
            (prepared, _) => prepared.and_then(|()| self.execute(&mut dialogue, session)),
        };
        dialogue.finish(result, session)
    }

    pub(super) fn dialogue(&self, session: &Session) -> RevertDialogue {
        RevertDialogue {
            options: self.choices(),
            whole_entry: self.whole_entry,
            is_json: self.json,
            source: self.with_dry_run(self.origin.to_repeat(session)),
            ..RevertDialogue::default()
        }
    }

    /// A command that a dry run suggests must change nothing either.
    fn with_dry_run(&self, options: Advice) -> Advice {
        options.and(self.dry_run.then(|| advice!("--dry-run")))
    }

    /// Sets the entries to revert, reserves the conflicts file, and decides whether to ask for
    /// confirmation. A dry run only tests that the file can be reserved.
    fn prepare(&self, dialogue: &mut RevertDialogue, session: &Session) -> Result<(), Failure> {
        dialogue.report.target = self.target()?;
        if let Some(path) = &self.into {
            self.origin.require_target("--into")?;
            let file = dialogue.into.insert(ApplicationFile::open(path)?);
            dialogue.source = self.with_dry_run(file.options(&self.origin, session));
        }
        let reserved = self.conflicts.as_ref().map(|name| ConflictsFile::reserve(name.as_deref()));
        let file = reserved.transpose()?;
        if !self.dry_run {
            dialogue.file = file;
            let should_ask = !self.yes && session::is_interactive()?;
            dialogue.next = if should_ask { AfterPreview::Ask } else { AfterPreview::Apply };
        }
        Ok(())
    }

    /// Runs the revert on the leader or in the client.
    pub(super) fn execute(
        &self,
        dialogue: &mut RevertDialogue,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if let Some(target) = dialogue.report.target.filter(|_| self.into.is_some()) {
            return dialogue.run_from_archive(target, &self.origin, session);
        }
        let has_archive = ArchiveOptions::is_in_environment();
        // If the archive belongs to another cluster, the host is probably wrong. Skip the node, so
        // that the archive code reports the mismatch.
        let is_foreign = has_archive
            && !self.origin.is_given()
            && !matches!(self.origin.open_live(session), Ok(Some(_)));
        let mut result = Ok(());
        if !self.origin.is_given() && !is_foreign {
            result = dialogue.run_on_node(session);
            if !dialogue.may_use_archive(&result)
                || !has_archive && self.origin.open_with_own_key(session).is_none()
            {
                return result;
            }
        }
        let Some(target) = dialogue.report.target else { return result };
        dialogue.run_from_archive(target, &self.origin, session).map_err(|mut failure| {
            if is_foreign && dialogue.printed.is_none() {
                failure.text += ". To use the node's undo log, unset QUORLITE_ARCHIVE";
            }
            failure
        })
    }

    /// Returns the entries to revert, or `None` for `last`.
    fn target(&self) -> Result<Option<RevertTarget>, Failure> {
        match (self.entry, self.request) {
            (RevertArg::Last, _) if self.into.is_some() => Err(Failure::usage(
                "a file's entries have no sender: give one that quorlite history --from URL lists",
            )),
            (RevertArg::Last, None) if self.whole_entry => {
                Err(Failure::usage("--whole-entry needs the entry's number in place of last"))
            }
            (RevertArg::Last, None) => Ok(None),
            (RevertArg::Entries(entries), request) if request.is_none() || !entries.is_range() => {
                Ok(Some(RevertTarget { request, ..entries }))
            }
            _ => Err(Failure::usage("--request needs the number of one entry")),
        }
    }

    fn choices(&self) -> RevertOptions {
        let is_set = |option: &Resolution| match option {
            Resolution::NewIds => self.new_ids,
            Resolution::KeepLater => self.keep_later,
            Resolution::Overwrite => self.overwrite,
            Resolution::AssumeUnaffected => self.assume_unaffected,
        };
        RevertOptions {
            resolutions: Resolution::ALL.into_iter().filter(is_set).collect(),
            conflicts: self.conflicts.is_some(),
            whole_command: matches!(self.entry, RevertArg::Last),
            tables: self.tables.clone(),
        }
    }
}

fn parse_entry_arg(text: &str) -> Result<RevertArg, &'static str> {
    if text == "last" {
        return Ok(RevertArg::Last);
    }
    let wanted = "give an entry's number, FROM..TO with the older entry first, or last";
    RevertTarget::parse(text).map(RevertArg::Entries).ok_or(wanted)
}
