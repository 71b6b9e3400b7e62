//! Tells the targets that a file of a directory has been deleted, and later removes its backups.
//!
//! The last sign of life records the deletion, so that readers do not take the file for overdue, and
//! `restore --all` does not bring it back. Its backups go only under a `keep` that the user has
//! stated as a plain span of time, because they are the last copy.

use std::time::Duration;

use super::destination::{Destination, unusable};
use super::error::ProtectError;
use super::root::Root;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::recovery::backup::{TargetOutcome, remove_pin};
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::restore::{ArchiveStore, PinName, files_of_unpinned};

fn open_store(destination: &Destination, name: &str) -> Result<ArchiveStore, ProtectError> {
    let plan = destination.plan_for(Some(name));
    ArchiveStore::new(&plan.writing_address(), plan.keys, &Stop::default())
        .map_err(|error| unusable(&error))
}

/// Records at each target that has backups of the file `name` that it was deleted by `time`.
pub(super) fn announce(root: &Root, name: &str, time: i64) -> Result<(), ProtectError> {
    let announce = |(number, destination): (usize, &Destination)| {
        destination.attempt(|| {
            root.check_target(number)?;
            let store = open_store(destination, name)?;
            if is_stored(destination, name, &store)? {
                store.edit().put_deletion(time)?;
            }
            Ok(())
        })
    };
    Vec::from_iter(root.destinations.iter().enumerate().map(announce)).into_iter().collect()
}

/// Removes a pin of the missing file `name` at each target.
pub(super) fn unpin(root: &Root, name: &str, pin: &PinName) -> Vec<TargetOutcome> {
    let unpin = |(number, destination): (usize, &Destination)| {
        let plan = destination.plan_for(Some(name));
        let remove = || {
            root.check_target(number)?;
            Ok(is_stored(destination, name, &open_store(destination, name)?)?
                && remove_pin(&plan.location(), pin, plan.is_append_only)
                    .map_err(ProtectError::target)?)
        };
        let removed: Result<bool, ProtectError> = remove();
        let (result, backup, error) = match removed {
            Ok(true) => ("deleted", Some(pin.to_string()), None),
            Ok(false) => ("absent", None, None),
            Err(error) => ("failed", None, Some(error.to_string())),
        };
        let (label, result) = (plan.label, result.to_owned());
        TargetOutcome { label, place: String::new(), result, backup, error, warning: None }
    };
    root.destinations.iter().enumerate().map(unpin).collect()
}

fn is_stored(
    destination: &Destination,
    name: &str,
    store: &ArchiveStore,
) -> Result<bool, ProtectError> {
    let lacks_dir =
        destination.plan.address.directory().is_some_and(|dir| !os::fs::is_dir(&dir.join(name)));
    Ok(!lacks_dir && store.has_timeline_list()?)
}

/// How long a target keeps the backups of a deleted file. `None` means until the user removes them.
fn lifetime(destination: &Destination) -> Option<Duration> {
    let plan = &destination.plan;
    let keep = plan.keep.filter(|_| !plan.stated.is_default && !plan.is_append_only)?;
    keep.within
        .filter(|_| keep == RetentionPolicy { within: keep.within, ..RetentionPolicy::default() })
}

/// Removes the backups whose retention has ended. Returns the time until the next such end, or `None`
/// once no target has any.
pub(super) fn expire(
    root: &Root,
    name: &str,
    deleted_at: i64,
) -> Result<Option<Duration>, ProtectError> {
    let age = Duration::from_millis((os::unix_milliseconds() - deleted_at).try_into().unwrap_or(0));
    let mut waits = Vec::new();
    for (number, destination) in root.destinations.iter().enumerate() {
        let wait =
            lifetime(destination).map_or(Duration::MAX, |lifetime| lifetime.saturating_sub(age));
        let remove =
            || root.check_target(number).and_then(|()| remove(destination, name, deleted_at));
        if !wait.is_zero() {
            waits.push(wait);
        } else if !destination.attempt(remove)? {
            waits.push(Duration::MAX);
        }
    }
    Ok(waits.into_iter().min())
}

/// Returns false if the backups must stay, because one is pinned or another machine has continued them.
fn remove(destination: &Destination, name: &str, deleted_at: i64) -> Result<bool, ProtectError> {
    let store = open_store(destination, name)?;
    if !is_stored(destination, name, &store)? && store.sign_of_life().ok().flatten().is_none() {
        return Ok(true);
    }
    if !store.sign_of_life()?.is_some_and(|sign| sign.is_deletion && sign.time == deleted_at) {
        return Ok(false);
    }
    let Some(files) = files_of_unpinned(&store)? else { return Ok(false) };
    files.iter().try_for_each(|file| store.edit().remove(file))?;
    log::info!("the retention of the deleted file {name} has ended, so its backups were removed");
    Ok(true)
}
