//! Lists what can be restored from each target, as JSON for `quorlite backups` and the console.

use std::path::Path;

use serde_json::{Value, json};

use super::catalogue::{Catalogue, moment};
use super::location::Location;
use super::moment::Point;
use super::plan::{self, History, Stored};
use super::reader::Archive;
use super::shelf::Shelf;
use super::store::{ArchiveError, Flaw};
use super::survey::{Survey, timelines};
use crate::stop::Stop;

const NOTHING: &str = "it holds no backup; if it is a disk, mount it";

/// The sentence that ends a refusal. `file` names the targets.
pub(crate) fn pointer(file: &Path) -> String {
    format!("To see what can be restored, run: quorlite backups --from {}", file.display())
}

/// Each target has `label`, `place`, `error` and `histories`, the newest first.
/// A target comes with its catalogue if the nodes keep that.
pub(crate) fn inventory(
    targets: impl Iterator<Item = (Location, Option<Catalogue>)>,
    stop: &Stop,
) -> Value {
    let (mut shelves, mut unusable) = (Vec::new(), Vec::new());
    for (location, known) in targets {
        match Shelf::of(&location, stop) {
            Ok(shelf) => shelves.push(Shelf { known, ..shelf }),
            Err(why) => unusable.push(json!({
                "label": location.label, "place": location.address.kind, "error": why.to_string(), "histories": [],
            })),
        }
    }
    let survey = Survey::with_logs(&mut shelves, stop);
    let all = History::all(&survey.states);
    let unbeaten = plan::unbeaten(&survey.states);
    let targets = shelves.iter().enumerate().map(|(target, shelf)| {
        let failure = survey.failures.iter().find(|(at, _)| *at == target);
        let mut error = failure.map(|(_, why)| why.to_string());
        let mut histories = Vec::new();
        for history in &all {
            let is_own = |it: &&Stored| it.target == target;
            // The configured name is a guess until the target shows the file.
            let is_real = |it: &&Stored| it.copy.taken_at > 0 || shelf.shows(&it.copy.name);
            let archives = &survey.archives[target];
            let copies = history.copies().filter(is_own).filter(is_real);
            let copies: Vec<Value> = copies.map(|copy| describe(copy, archives, shelf)).collect();
            let mut log = Vec::new();
            for end in history.logs().filter(is_own) {
                match spans(end, &survey) {
                    Ok(spans) => log.extend(spans),
                    Err(why) => error = Some(why.to_string()),
                }
            }
            let rank = rank_of(history, &unbeaten);
            if !copies.is_empty() || !log.is_empty() {
                // This name works even if the other targets are away.
                let name = History(history.0.iter().copied().filter(is_own).collect()).name();
                let cluster = &history.head().position.cluster;
                histories.push(json!({
                    "name": name, "cluster": cluster, "rank": rank, "copies": copies, "log": log,
                }));
            }
        }
        let has_log = |it: &Stored| it.target == target && it.copy.log.is_some();
        if survey.archives[target].is_empty() && survey.states.iter().any(has_log) {
            error =
                error.or(timelines(&shelf.location, None, stop).err().map(|why| why.to_string()));
        }
        if error.is_none() && histories.is_empty() {
            error = Some(NOTHING.to_owned());
        }
        let (label, place) = (&shelf.location.label, shelf.place.locate(shelf.place.name()));
        json!({ "label": label, "place": place, "error": error, "histories": histories })
    });
    json!({ "targets": targets.chain(unusable).collect::<Vec<_>>(), "has_rivals": unbeaten.len() > 1 })
}

fn rank_of(timeline: &History<'_>, best: &[History<'_>]) -> &'static str {
    if !best.iter().any(|one| timeline.0.contains(&one.head())) {
        "earlier"
    } else if best.len() == 1 {
        "newest"
    } else {
        "rival"
    }
}

fn describe(state: &Stored, archives: &[Archive], shelf: &Shelf) -> Value {
    let (copy, known) = (&state.copy, |number: u64| (number > 0).then_some(number));
    let size = if state.is_missing { None } else { shelf.size(&copy.name) };
    let is_changed =
        size.zip(known(copy.stored_bytes)).is_some_and(|(found, stored)| found != stored);
    let is_blamed = archives.iter().any(|archive| Flaw::is_blamed(&archive.index, &copy.name));
    let health = if state.is_missing {
        "missing"
    } else if copy.is_broken || is_changed || is_blamed {
        "broken"
    } else if copy.is_verified {
        "verified"
    } else {
        "not verified"
    };
    // Without a tag, the index is only a rank that was guessed from the file's name.
    let entry = if copy.tag.is_empty() { None } else { known(copy.index) };
    json!({
        "name": copy.name,
        "taken_at": (copy.taken_at > 0).then(|| moment(copy.taken_at)),
        "entry": entry,
        "bytes": known(copy.bytes),
        "stored_bytes": size.or(known(copy.stored_bytes)),
        "rows": copy.rows(),
        "encrypted": !copy.encrypted_to.is_empty(),
        "health": health,
    })
}

/// The spans of the timeline that has this `end`, the newest first.
fn spans(end: &Stored, survey: &Survey) -> Result<Vec<Value>, ArchiveError> {
    let mut archives = survey.archives[end.target].iter();
    let archive = archives.find(|it| it.timeline() == end.copy.name).expect("the end is of one");
    let is_there = |it: &Stored| it.target == end.target && !it.is_missing && !it.copy.is_broken;
    let has_copy = |name: &str| survey.states.iter().any(|it| is_there(it) && it.copy.name == name);
    let spans =
        archive.spans(Point { entry: end.copy.index, time: end.copy.taken_at }, has_copy)?;
    let describe = |[first, last]: [Point; 2]| {
        json!({
            "timeline": archive.timeline(),
            "from": moment(first.time), "to": moment(last.time),
            "first_entry": first.entry, "last_entry": last.entry,
        })
    };
    let counts = |[first, last]: &[Point; 2]| first != last || last.entry == end.copy.index;
    Ok(spans.into_iter().rev().filter(counts).map(describe).collect())
}
