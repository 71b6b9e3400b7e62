//! Applies `keep` to an append-only target, from a machine that may remove files.
//!
//! It only removes. The leader updates the lists when it misses the files, so the two never write
//! the same file. The log goes before its backups, so an interrupted run can be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use super::config;
use super::keep::{Keep, Removal};
use crate::encrypt::Keys;
use crate::fields::Fields;
use crate::past::catalogue::{Catalogue, Entry};
use crate::past::{ArchiveError, Location, Store};
use crate::places::{self, Address, CATALOGUE, Place, PlaceError, Purpose, versions};
use crate::stop::Stop;
use crate::{archive, os};

/// How to prune.
#[derive(Clone, Copy)]
pub(crate) struct Pruning {
    /// Lists count only once the target has had them for this long.
    pub(crate) delay: Option<Duration>,
    pub(crate) is_dry_run: bool,
}

/// What was removed, or would be.
#[derive(Default)]
pub(crate) struct Pruned {
    pub(crate) copies: BTreeSet<String>,
    /// Files of the log, and old versions of the lists.
    pub(crate) other_files: usize,
}

/// Prunes a target with these other `fields`. Returns `None` if it is not append-only, because
/// then the leader removes the files.
pub(crate) fn prune(
    location: &Location,
    mut fields: Fields,
    how: Pruning,
) -> Result<Option<Pruned>, ArchiveError> {
    if fields.flag("append_only").map_err(unusable)? != Some(true) {
        return Ok(None);
    }
    let has_log = fields.take("log").is_some();
    let keep = config::keep(&mut fields, has_log).map_err(unusable)?;
    if how.delay.is_some() && location.address.kind == "exec" {
        return Err(unusable("commands do not tell the times that --delay needs"));
    }
    let as_of =
        how.delay.map(|delay| os::unix_milliseconds().saturating_sub(os::milliseconds(delay)));
    let (address, stop) = (Address { as_of, ..location.address.clone() }, Stop::default());
    let place = address.open(Purpose::Archive, &stop).map_err(unusable)?;
    if !place.can_remove() {
        return Err(unusable("give sub a \"remove\" command"));
    }
    let outdated = versions::outdated(&*place, as_of)?;
    let removable = match places::optional(place.read(&format!("{}{CATALOGUE}", place.name())))? {
        Some(bytes) => removable(&*place, &bytes, keep)?,
        None if as_of.is_some() && versions::has_versions(&*place) => {
            return Ok(Some(Pruned::default()));
        }
        None => return Err(refused(&*place, "it has no catalogue")),
    };
    let mut store = Store::new(&address, Keys::default(), &stop).map_err(unusable)?;
    store.removes &= !how.is_dry_run;
    let Removable { expired, redundant } = removable;
    let mut copies = expired;
    if has_log {
        archive::prune(&store, &mut copies, &redundant)?;
    } else {
        copies.extend(redundant);
        archive::prune(&store, &mut copies, &BTreeSet::new())?;
    }
    outdated.iter().try_for_each(|name| store.remove(name))?;
    let other_files = store.removals();
    copies.iter().try_for_each(|name| store.remove(name))?;
    Ok(Some(Pruned { copies, other_files }))
}

/// The names of backups, by their kind of [`Removal`].
#[derive(Default)]
struct Removable {
    expired: BTreeSet<String>,
    redundant: BTreeSet<String>,
}

/// Names the backups that `keep` does not retain. Each timeline counts separately.
fn removable(
    place: &dyn Place,
    catalogue: &[u8],
    keep: Option<Keep>,
) -> Result<Removable, ArchiveError> {
    let all = Catalogue::parse(catalogue)
        .map_err(|why| refused(place, &format!("its catalogue is not understood ({why})")))?;
    let mut names = Removable::default();
    let Some(keep) = keep else { return Ok(names) };
    let mut rest = all.clone();
    while let Some(last) = rest.entries.last().map(Entry::position) {
        let own = rest.of_history(&last);
        if own.entries.is_empty() {
            break;
        }
        rest = Catalogue { entries: own.others.clone(), ..Catalogue::default() };
        let mut present = own.clone();
        for copy in own.taken() {
            if is_stored(place, copy)? {
                continue;
            }
            if Some(copy) == all.newest() {
                let why = format!("its newest copy, {}, is missing or changed", copy.name);
                return Err(refused(place, &why));
            }
            present.forget(&copy.name);
        }
        for (copy, removal) in keep.removable(&present) {
            match removal {
                Removal::Expired => names.expired.insert(copy.name.clone()),
                Removal::Redundant => names.redundant.insert(copy.name.clone()),
            };
        }
    }
    Ok(names)
}

fn is_stored(place: &dyn Place, copy: &Entry) -> Result<bool, PlaceError> {
    // Others may have written the catalogue, so it must not name just any file.
    if copy.name.contains('/') || !copy.name.ends_with(&format!("_{}", place.name())) {
        return Ok(false);
    }
    let found = places::optional(place.stat(&copy.name))?;
    Ok(found.is_some_and(|found| found.bytes.is_none_or(|bytes| bytes == copy.stored_bytes)))
}

fn refused(place: &dyn Place, why: &str) -> ArchiveError {
    let place = place.describe();
    ArchiveError::Damaged(format!("nothing is removed at {place}, because {why}. Check the node"))
}

fn unusable(why: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Usage(format!("cannot prune the target: {why}"))
}
