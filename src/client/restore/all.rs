//! `restore --all`, which puts every database below a target's directory back below a local one.
//!
//! The names come from the target, so each is checked to stay below that directory. One database that
//! cannot be restored does not hold up the others.

use std::cell::OnceCell;
use std::io::Write as _;
use std::path::{Component, Path};

use super::marker::{RestoreGoal, RestoreMarker};
use super::replace_file::{FileReplacement, OnExisting};
use super::source::{RestoreSource, SourceKind};
use super::to_file::FileRestore;
use super::{RestoreCommand, output_sidecar};
use crate::client::failure::{Failure, Status};
use crate::client::output::screen::message;
use crate::client::point_in_time::{PointInTimeOptions, config_file};
use crate::client::session::{self, Session};
use crate::client::targets::stored_tree::StoredTree;
use crate::client::terminal::print_error;
use crate::common::os::fs;
use crate::common::util::advice::{absolute, advice};
use crate::recovery::restore::format::sidecar;
use crate::recovery::restore::{FoundDatabase, local_time};

impl RestoreCommand {
    /// Restores those files of `tree` that the directory of `marker` lacks.
    pub(in crate::client) fn restore_missing_tree(
        tree: &StoredTree,
        marker: &mut RestoreMarker,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (command, dir) = (Self { only_missing: true, ..Self::default() }, marker.dir.clone());
        let chosen = command.choose(tree, &dir, session)?;
        command.restore_chosen((tree, &chosen), &dir, marker, session)
    }

    pub(super) fn restore_all(&self, dir: &Path, session: &mut Session) -> Result<(), Failure> {
        let from = config_file(self.past.source()).unwrap_or_default();
        let waiting = session.terminal.spinner("listing");
        let tree = StoredTree::list(&from.to_string_lossy(), session)?.non_empty()?;
        drop(waiting);
        let chosen = self.choose(&tree, dir, session)?;
        if self.dry_run {
            return self.rehearse_chosen((&tree, &chosen), dir, session);
        }
        if !chosen.is_empty() && !self.common.yes && session::is_interactive()? {
            session::confirm("This writes the files that are marked restore or replace.")?;
        }
        self.restore_chosen((&tree, &chosen), dir, &mut RestoreMarker::lock(dir)?, session)
    }

    fn is_for_newest(&self) -> bool {
        self.pin.is_none() && self.past.time().is_none()
    }

    /// Leaves the `marker` behind if the directory is incomplete.
    fn restore_chosen(
        &self,
        (tree, chosen): (&StoredTree, &[&str]),
        dir: &Path,
        marker: &mut RestoreMarker,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if chosen.is_empty() {
            return marker.remove();
        }
        let was_incomplete = self.only_missing || marker.unfinished().is_some();
        let adds_missing = self.is_for_newest() && !self.replace;
        marker.write(if adds_missing { RestoreGoal::AddMissing } else { RestoreGoal::Other })?;
        let mut failures = Vec::new();
        for name in chosen {
            if let Err(failure) = self.restore_member(name, &tree.0[*name], dir, session) {
                print_error(format_args!("{}: {failure}", dir.join(name).display()));
                failures.push(failure.status);
            }
            marker.move_inside();
            // The downloads of one database are of no use to the next.
            session.downloads = OnceCell::new();
        }
        let is_untouched = failures.len() == chosen.len();
        if failures.is_empty() || is_untouched && !was_incomplete {
            marker.remove()?;
        }
        summarise(&failures, chosen.len(), "were not restored")?;
        session.terminal.remark(format_args!("databases restored: {}", chosen.len()));
        Ok(())
    }

    /// For `--dry-run`: builds and checks each database in a temporary directory.
    fn rehearse_chosen(
        &self,
        (tree, chosen): (&StoredTree, &[&str]),
        dir: &Path,
        session: &mut Session,
    ) -> Result<(), Failure> {
        session.output.flush()?;
        let mut failures = Vec::new();
        for name in chosen {
            let file = dir.join(name);
            let rehearsed =
                self.locate_member(name, &tree.0[*name], dir, session).and_then(|past| {
                    if !sidecar::is_at(&file) {
                        FileReplacement::prepare(&file, self.on_existing(), own_dirs(name))?;
                    }
                    self.member_source(&past).fetch_temporary(session).map(drop)
                });
            if let Err(failure) = rehearsed {
                print_error(format_args!("{}: {failure}", file.display()));
                failures.push(failure.status);
            }
            session.downloads = OnceCell::new();
        }
        summarise(&failures, chosen.len(), "cannot be restored")
    }

    /// Shows what happens to each file, and returns those to restore. Fails if one would be overwritten
    /// without `--replace`.
    fn choose<'t>(
        &self,
        tree: &'t StoredTree,
        dir: &Path,
        session: &mut Session,
    ) -> Result<Vec<&'t str>, Failure> {
        let (mut chosen, mut existing) = (Vec::new(), 0);
        for (name, copies) in &tree.0 {
            let path = dir.join(name);
            let is_present = fs::symlink_metadata(&path).is_ok() && !sidecar::is_at(&path);
            let absence = self.absence(copies)?;
            let action = match (&absence, is_present) {
                (Some(_), _) => "skip",
                (None, false) => "restore",
                (None, true) if self.replace => "replace",
                (None, true) => "exists",
            };
            existing += usize::from(action == "exists");
            chosen.extend(["restore", "replace"].contains(&action).then_some(name.as_str()));
            let line = message(format_args!(
                "{action:8}{}{}",
                path.display(),
                absence.unwrap_or_default()
            ));
            if self.dry_run {
                writeln!(session.output, "{line}")?;
            } else {
                session.terminal.remark(line);
            }
        }
        if existing > 0 && !self.only_missing {
            return Err(Failure::usage(format!(
                "nothing was restored, because files exist already ({existing}). Add --only-missing to \
                 leave them alone, or --replace to keep each under another name"
            )));
        }
        if chosen.is_empty() && existing == 0 && !(self.only_missing && self.is_for_newest()) {
            return Err(Failure::refused(if self.pin.is_some() {
                "nothing was restored, because no database has that pin"
            } else {
                "nothing was restored, because no database existed then: give another time in --at"
            }));
        }
        Ok(chosen)
    }

    /// Returns why a file is not restored, if it did not exist at the requested time.
    fn absence(&self, copies: &[(String, FoundDatabase)]) -> Result<Option<String>, Failure> {
        let (at, mut deletions) = (self.past.time(), Vec::new());
        for (_, database) in copies {
            deletions.push(database.deleted_at()?.filter(|time| at.is_none_or(|at| at >= *time)));
        }
        // A target that still has the file may know of its return. A pin is older than any deletion.
        if let Some(Some(time)) = deletions.into_iter().min().filter(|_| self.pin.is_none()) {
            return Ok(Some(format!("  deleted by {}", local_time(time))));
        }
        let is_later =
            at.is_some_and(|at| copies.iter().all(|(_, database)| database.begins_after(at)));
        let lacks_pin = self
            .pin
            .as_ref()
            .is_some_and(|pin| copies.iter().all(|(_, database)| database.lacks_pin(pin)));
        Ok(is_later
            .then(|| "  has no backup from that time".to_owned())
            .or(lacks_pin.then(|| "  has no such pin".to_owned())))
    }

    fn restore_member(
        &self,
        name: &str,
        copies: &[(String, FoundDatabase)],
        dir: &Path,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (past, file) = (self.locate_member(name, copies, dir, session)?, dir.join(name));
        output_sidecar::move_away_from(&file)
            .map_err(|error| Failure::unwritable(&file, &error))?;
        let restore = FileRestore::new(&file, Some(self.on_existing()), own_dirs(name));
        restore.run(&self.member_source(&past), self.common.json, session)
    }

    fn member_source<'s>(&'s self, past: &'s PointInTimeOptions) -> RestoreSource<'s> {
        let kind = self.pin.as_ref().map_or(SourceKind::State, SourceKind::Pin);
        RestoreSource::new(kind, past, self.check())
    }

    fn on_existing(&self) -> OnExisting {
        if self.replace { OnExisting::Replace } else { OnExisting::Refuse }
    }

    /// Returns the options that select the targets and the point in time of one database.
    fn locate_member(
        &self,
        name: &str,
        copies: &[(String, FoundDatabase)],
        dir: &Path,
        session: &Session,
    ) -> Result<PointInTimeOptions, Failure> {
        let (below, file) = (Path::new(name), dir.join(name));
        let is_link = |part: &Path| !part.is_empty() && fs::read_link(dir.join(part)).is_ok();
        let is_plain = name.split('/').count() == below.components().count()
            && below.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || below.ancestors().any(is_link) {
            return Err(Failure::refused(
                "its path has a link, or may lead out of the directory: restore it with -o FILE",
            ));
        }
        copies.iter().try_for_each(|(_, database)| {
            database.listed.as_ref().map(drop).map_err(Clone::clone)
        })?;
        // A target may have been added so recently that its first backup is not complete.
        let has_backup = |(_, database): &&(String, FoundDatabase)| {
            database.listed.as_ref().is_ok_and(|listed| listed.has_backup)
        };
        let complete = Vec::from_iter(copies.iter().filter(has_backup).map(|(url, _)| url.clone()));
        let urls = if complete.is_empty() { vec![copies[0].0.clone()] } else { complete };
        let advised =
            advice!("quorlite restore --from {} -o {} --replace", urls[0], absolute(&file));
        let keys = session.client.settings().identity_files.iter();
        let advised = advised.and(keys.map(|key| advice!("--identity {}", key.display())));
        Ok(PointInTimeOptions::for_targets(&urls, self.past.time(), advised))
    }
}

/// How many directories of the database `name` may be created under any name.
fn own_dirs(name: &str) -> usize {
    Path::new(name).components().count()
}

/// Fails if any of `count` databases has failed, with one of their statuses.
fn summarise(failures: &[Status], count: usize, outcome: &str) -> Result<(), Failure> {
    // Only an outage is worth waiting for.
    let status = failures.iter().min_by_key(|status| **status == Status::Unreachable);
    status.map_or(Ok(()), |status| {
        Err(Failure::new(*status, format!("{} of {count} databases {outcome}", failures.len())))
    })
}
