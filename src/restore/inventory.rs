//! Lists what can be restored from each target, as JSON for `quorlite backups` and the console.

use std::path::Path;

use serde_json::{Value, json};

use super::catalogue::{Catalogue, rfc3339};
use super::contents::{TargetContents, open_timelines};
use super::descent::{self, StoredState, TimelineStates};
use super::listing::BackupListing;
use super::location::TargetLocation;
use super::moment::Point;
use super::reader::Archive;
use super::store::{ArchiveDamage, ArchiveError};
use crate::db::verdict::{CopyVerdict, DataVersion};
use crate::util::advice::advice;
use crate::util::stop::Stop;
use crate::util::target_url;

const EARLIER: &str = "earlier";

const NOTHING: &str = "it holds no backup; if it is a disk, mount it";

/// The sentence that ends a refusal. `file` names the targets.
pub(crate) fn backups_hint(file: &Path) -> String {
    format!(
        "To see what can be restored, run: {}",
        advice!("quorlite backups --from {}", target_url::reader_part(file))
    )
}

/// Each target has `label`, `place`, `error` and `histories`, the newest first.
/// A target comes with its catalogue if the nodes keep that. `live` gives the state of the cluster,
/// if it is known. It is called after the targets were read, so they have no later write of it.
pub(crate) fn inventory(
    targets: impl Iterator<Item = (TargetLocation, Option<Catalogue>)>,
    live: impl FnOnce() -> Option<DataVersion>,
    stop: &Stop,
) -> Value {
    let (mut listings, mut unusable) = (Vec::new(), Vec::new());
    for (location, known) in targets {
        match BackupListing::of(&location, stop) {
            Ok(listing) => listings.push(BackupListing { known, ..listing }),
            Err(why) => unusable.push(json!({
                "label": location.label, "place": location.address.kind, "error": why.to_string(), "histories": [],
            })),
        }
    }
    let contents = TargetContents::with_logs(&mut listings, stop);
    let all = TimelineStates::all(&contents.states);
    let top_ranked = descent::top_ranked(&contents.states);
    let live = live();
    let targets = listings.iter().enumerate().map(|(target, listing)| {
        let failure = contents.failures.iter().find(|(at, _)| *at == target);
        let mut error = failure.map(|(_, why)| why.to_string());
        let mut described = Vec::new();
        for timeline in &all {
            let is_own = |it: &&StoredState| it.target == target;
            // The configured name is a guess until the target shows the file.
            let is_real =
                |it: &&StoredState| it.backup.taken_at > 0 || listing.shows(&it.backup.name);
            let archives = &contents.archives[target];
            let backups = timeline.backups().filter(is_own).filter(is_real);
            let backups: Vec<Value> =
                backups.map(|backup| describe(backup, archives, listing)).collect();
            let mut log = Vec::new();
            for end in timeline.logs().filter(is_own) {
                match spans(end, &contents) {
                    Ok(spans) => log.extend(spans),
                    Err(why) => error = Some(why.to_string()),
                }
            }
            let rank = rank_of(timeline, &top_ranked);
            if !backups.is_empty() || !log.is_empty() {
                // This name works even if the other targets are away.
                let own = TimelineStates(timeline.0.iter().copied().filter(is_own).collect());
                let version = &own.head().data_version;
                let mut history = json!({
                    "name": own.name(), "cluster": version.cluster, "rank": rank, "copies": backups, "log": log,
                });
                // The user has chosen against an earlier one.
                if rank != EARLIER && live.as_ref().is_some_and(|it| it.verdict_on(version) == CopyVerdict::Ahead) {
                    history["lost_up_to"] = json!(version.changed.index);
                }
                described.push(history);
            }
        }
        let has_log = |it: &StoredState| it.target == target && it.backup.log.is_some();
        if contents.archives[target].is_empty() && contents.states.iter().any(has_log) {
            error = error
                .or(open_timelines(&listing.location, None, stop).err().map(|why| why.to_string()));
        }
        if error.is_none() && described.is_empty() {
            let refusal = super::emptiness::check_answers(&*listing.backend).err();
            error = Some(refusal.map_or_else(|| NOTHING.to_owned(), |why| why.to_string()));
        }
        let (label, place) =
            (&listing.location.label, listing.backend.locate(listing.backend.name()));
        json!({ "label": label, "place": place, "error": error, "histories": described })
    });
    json!({ "targets": targets.chain(unusable).collect::<Vec<_>>(), "has_rivals": top_ranked.len() > 1 })
}

fn rank_of(timeline: &TimelineStates<'_>, best: &[TimelineStates<'_>]) -> &'static str {
    if !best.iter().any(|one| timeline.0.contains(&one.head())) {
        EARLIER
    } else if best.len() == 1 {
        "newest"
    } else {
        "rival"
    }
}

fn describe(state: &StoredState, archives: &[Archive], listing: &BackupListing) -> Value {
    let (backup, known) = (&state.backup, |number: u64| (number > 0).then_some(number));
    let size = if state.is_missing { None } else { listing.size(&backup.name) };
    let is_changed =
        size.zip(known(backup.stored_bytes)).is_some_and(|(found, stored)| found != stored);
    let is_blamed = archives
        .iter()
        .any(|archive| ArchiveDamage::has_failed_proof(&archive.index, &backup.name));
    let health = if state.is_missing {
        "missing"
    } else if backup.is_broken || is_changed || is_blamed {
        "broken"
    } else if backup.is_verified {
        "verified"
    } else {
        "not verified"
    };
    // Without a tag, the index is only a rank that was guessed from the file's name.
    let entry = if backup.tag.is_empty() { None } else { known(backup.index) };
    json!({
        "name": backup.name,
        "taken_at": (backup.taken_at > 0).then(|| rfc3339(backup.taken_at)),
        "entry": entry,
        "bytes": known(backup.bytes),
        "stored_bytes": size.or(known(backup.stored_bytes)),
        "rows": backup.rows(),
        "encrypted": !backup.encrypted_to.is_empty(),
        "health": health,
    })
}

/// The spans of the timeline that has this `end`, the newest first.
fn spans(end: &StoredState, contents: &TargetContents) -> Result<Vec<Value>, ArchiveError> {
    let mut archives = contents.archives[end.target].iter();
    let archive = archives.find(|it| it.timeline() == end.backup.name).expect("the end is of one");
    let is_there =
        |it: &StoredState| it.target == end.target && !it.is_missing && !it.backup.is_broken;
    let has_backup =
        |name: &str| contents.states.iter().any(|it| is_there(it) && it.backup.name == name);
    let spans =
        archive.spans(Point { entry: end.backup.index, time: end.backup.taken_at }, has_backup)?;
    let describe = |[first, last]: [Point; 2]| {
        json!({
            "timeline": archive.timeline(),
            "from": rfc3339(first.time), "to": rfc3339(last.time),
            "first_entry": first.entry, "last_entry": last.entry,
        })
    };
    let counts = |[first, last]: &[Point; 2]| first != last || last.entry == end.backup.index;
    Ok(spans.into_iter().rev().filter(counts).map(describe).collect())
}
