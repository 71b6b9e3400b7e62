//! Restores a missing file, or the files of a directory, before its protection starts.
//!
//! An application must not start with an empty database while a target may have its data. So each
//! target must either have backups or be known to be new, and otherwise the restore waits.

use std::path::Path;
use std::time::Duration;

use crate::client::failure::{Failure, Status};
use crate::client::point_in_time::{ArchiveOptions, temp_dir_in};
use crate::client::restore::destination::RestoreDestination;
use crate::client::restore::marker::{RestoreGoal, RestoreMarker};
use crate::client::restore::{RestoreCommand, restore_missing};
use crate::client::session::Session;
use crate::client::targets::stored_tree::StoredTree;
use crate::common::os::{self, fs};
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::recovery::backup::protect::{
    Completeness, ProtectConfig, RootOptions, Supervisor, check_recorded_disk, has_database,
    restore_advice,
};
use crate::recovery::backup::{TargetSpec, is_first_start};
use crate::recovery::restore::building::rebuild;
use crate::recovery::restore::{Moment, Point};

/// The pause before a restore looks for its disk and its target again, and the one after another failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const FAILURE_PAUSE: Duration = Duration::from_mins(1);

/// Returns the supervisor once no root needs a restore. Of several roots, the others are protected
/// meanwhile.
pub(super) fn restore_and_supervise(
    config: &mut ProtectConfig,
    is_once: bool,
    session: &mut Session,
) -> Result<Supervisor, Failure> {
    let mut supervisor = Supervisor::new(config, is_once)?;
    let is_alone = config.roots.len() == 1;
    let mut pending =
        Vec::from_iter((0..config.roots.len()).filter(|number| config.roots[*number].restores));
    let mut reported = vec![String::new(); config.roots.len()];
    while !pending.is_empty() {
        if !is_alone {
            // The caller reports the errors that last.
            supervisor.open_except(&pending).ok();
        }
        let mut pause = Duration::ZERO;
        for number in std::mem::take(&mut pending) {
            let root = &mut config.roots[number];
            let restored = restore(root, session);
            if root.is_directory {
                supervisor.mark_directory(number);
            }
            let Err(failure) = restored else { continue };
            let may_pass = failure.status == Status::Unreachable;
            if is_once || is_alone && !may_pass {
                return Err(failure);
            }
            // A message may count the seconds of an outage.
            let essence = failure.text.replace(|letter: char| letter.is_ascii_digit(), "");
            if std::mem::replace(&mut reported[number], essence) != reported[number] {
                log::error!("waiting to restore {}: {failure}", root.path.display());
            }
            pause = pause.max(if may_pass { RETRY_PAUSE } else { FAILURE_PAUSE });
            pending.push(number);
        }
        std::thread::sleep(pause);
    }
    // The target may have shown that the missing path is a directory.
    if is_alone && config.roots[0].restores {
        Ok(Supervisor::new(config, is_once)?)
    } else {
        Ok(supervisor)
    }
}

fn restore(root: &mut RootOptions, session: &mut Session) -> Result<(), Failure> {
    if root.is_directory {
        return restore_directory(root, session);
    }
    if fs::is_present(&root.path) {
        return Ok(());
    }
    let destination = RestoreDestination::resolve(&root.path)?;
    check_disk(root, &destination, &destination.path)?;
    let mut sources = Vec::new();
    for target in &root.targets {
        let listed = StoredTree::list(target, session);
        if listed.as_ref().is_ok_and(StoredTree::is_of_directory) {
            if !listed?.was_at(&destination.path) {
                return Err(Failure::usage(format!(
                    "{} does not exist, and its target has other databases below it. If it is their \
                     directory, add a slash to its path. If it is a new file, give it its own URL",
                    root.path.display()
                )));
            }
            root.is_directory = true;
            return restore_directory(root, session);
        }
        // A single target need not be listable, because the restore itself then reports its problems.
        if is_new(target)? || root.targets.len() > 1 && listed.is_err() {
            listed
                .map(drop)
                .or_else(|error| if error.status == Status::Usage { Ok(()) } else { Err(error) })?;
        } else {
            sources.push(target.clone());
        }
    }
    let Some(first) = sources.first() else { return Ok(()) };
    match restore_missing(&sources, &root.path, restore_advice(first, &root.path), session) {
        // Another `protect` on the same volume has been quicker.
        Err(failure) if failure.status == Status::Refused && fs::is_present(&root.path) => Ok(()),
        // Damage that only the integrity check finds may have been uploaded since the last check.
        // Indexes are not rebuilt, because an index may be the only trace of a table's lost rows.
        Err(damage) if damage.status == Status::BadFile => {
            Err(with_remedy(damage, (first, &root.path), &destination.existing_dir, session))
        }
        restored => restored,
    }
}

/// A restore to a bare mount point would start the application on a copy that the disk later hides.
fn check_disk(
    root: &RootOptions,
    destination: &RestoreDestination,
    path: &Path,
) -> Result<(), Failure> {
    destination.check_disk().map_err(|error| Failure::unreachable(error.to_string()))?;
    check_recorded_disk(root, path).map_err(|error| Failure::unreachable(error.to_string()))
}

fn is_new(target: &str) -> Result<bool, Failure> {
    let locations =
        Vec::from_iter(TargetSpec::read(Path::new(target))?.into_iter().map(|spec| spec.location));
    let is_new = is_first_start(&locations, Some(Path::new(target)), &Stop::default());
    is_new.map_err(|error| Failure::unreachable(error.to_string()))
}

fn restore_directory(root: &RootOptions, session: &mut Session) -> Result<(), Failure> {
    let mut marker = RestoreMarker::lock(&root.path)?;
    if marker.is_accepted() {
        marker.remove()?;
    } else if let Err(mut failure) = complete_directory(root, &mut marker, session) {
        if failure.status != Status::Unreachable && marker.unfinished().is_some() {
            failure.text +=
                &format!(". To start with the files as they are, run: {}", marker.accept_advice());
        }
        return Err(failure);
    }
    fs::create_dir_all(&marker.dir).map_err(|error| Failure::unwritable(&root.path, &error))
}

fn complete_directory(
    root: &RootOptions,
    marker: &mut RestoreMarker,
    session: &mut Session,
) -> Result<(), Failure> {
    let (name, unfinished) = (root.path.display(), marker.unfinished());
    if unfinished == Some(RestoreGoal::Other) {
        return Err(Failure::refused(format!(
            "a restore of {name} with --at, --pin or --replace has not finished. Repeat it with \
             --only-missing or --replace"
        )));
    }
    let is_in_use = unfinished.is_none() && has_database(root)?;
    if is_in_use && !root.restores_each {
        return Ok(());
    }
    let completeness =
        Completeness::read(root).map_err(|error| Failure::unreachable(error.to_string()))?;
    if is_in_use && completeness == Completeness::Complete {
        return Ok(());
    }
    check_disk(root, &marker.destination, &marker.dir)?;
    // The first start with existing data does not wait for a target.
    let (mut tree, needs_targets) =
        (StoredTree::default(), !is_in_use || completeness != Completeness::Unknown);
    for target in &root.targets {
        let listed = StoredTree::list(target, session);
        if listed.as_ref().is_ok_and(|listed| !listed.is_empty()) {
            tree.merge(listed?.non_empty()?);
        } else if needs_targets && !is_new(target)? {
            listed?.non_empty()?;
        }
    }
    if !tree.is_empty() {
        RestoreCommand::restore_missing_tree(&tree, marker, session)?;
    } else if unfinished.is_some() {
        return Err(Failure::refused(format!(
            "a restore of {name} has not finished, and its targets have no backups. Repeat that \
             restore with --only-missing"
        )));
    }
    os::return_memory();
    Ok(())
}

/// Adds the command that restores the newest intact state. That gives up the later writes, so only the
/// user may decide it.
fn with_remedy(
    mut damage: Failure,
    (target, file): (&str, &Path),
    dir: &Path,
    session: &mut Session,
) -> Failure {
    let mut find = || -> Result<Option<Point>, Failure> {
        let target = ArchiveOptions::with_from(Some(Path::new(target)));
        let (path, _temp_dir) = temp_dir_in(dir)?;
        Ok(rebuild::newest_intact(&target.open(Moment::Latest, session)?, &path)?)
    };
    if let Ok(Some(point)) = find() {
        let command = restore_advice(target, file).and([advice!("--before {}", point.entry + 1)]);
        damage.text += &format!(
            "\nThe newest intact state is the one after {point}. To restore it without the later \
             writes, which stay at the target, run this command, and then start protect once with \
             --supersede:\n  {command}"
        );
    }
    damage
}
