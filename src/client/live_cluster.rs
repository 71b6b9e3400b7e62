//! Asks the live cluster what an archive cannot tell: whose it is, and whether it lacks writes.

use serde_json::{Value, json};

use super::connection::{Client, ServerResponse, SideEffect};
use super::failure::Failure;
use crate::command::history::{has_changed, is_between};
use crate::restore::{Archive, ArchiveSet};

/// Fetches the leader's changes from `entry` backwards. 0 stands for the newest entry.
pub(super) fn archive_page(entry: u64, client: &mut Client) -> Result<Value, Failure> {
    client.fetch(&format!("db/archive?index={entry}"))
}

/// The statements of one entry, as far as the cluster can list them.
pub(super) fn changes_of(entry: u64, client: &mut Client) -> Vec<Value> {
    let recent = client.fetch(&format!("db/history?leader&index={entry}"));
    let page = match recent {
        Ok(page) if page["next"] != entry => page,
        Ok(_) | Err(_) => archive_page(entry, client).unwrap_or_default(),
    };
    let changes = page["changes"].as_array().into_iter().flatten();
    changes.filter(|change| change["entry"] == entry).cloned().collect()
}

/// Whether a page comes from the cluster that writes this timeline.
pub(super) fn writes_timeline(archive_page: &Value, archive: &Archive) -> bool {
    // Older servers do not name their timeline, but its first millisecond tells it from others.
    let oldest = json!({ "entry": archive.first().entry, "unix_ms": archive.first().time });
    let timeline = archive.stands_for();
    let is_listed =
        archive_page["timelines"].as_array().is_some_and(|all| all.contains(&json!(timeline)));
    is_listed
        || archive_page["timeline"]
            .as_str()
            .map_or(archive_page["oldest"] == oldest, |name| name == timeline)
}

/// Leaves only the timelines that the cluster writes. Returns false, and leaves all, if it has
/// none.
pub(super) fn prefer_own_timelines(archives: &mut ArchiveSet, client: &mut Client) -> bool {
    archive_page(1, client)
        .is_ok_and(|page| archives.prefer(|archive| writes_timeline(&page, archive)))
}

/// Whether the cluster of this archive confirms that nothing was written after `entry`, up to
/// `time`.
pub(super) fn was_idle(archive: &Archive, entry: u64, time: i64, client: &mut Client) -> bool {
    let mut next = 0;
    while let Ok(page) = archive_page(next, client)
        && let Some(changes) = page["changes"].as_array()
        && writes_timeline(&page, archive)
        && page["gaps"] == json!([])
        && !changes.iter().any(|change| is_between(change, entry, time))
    {
        match page["next"].as_u64() {
            Some(older) if older > entry => next = older,
            // A leader without the key sees only its own log.
            Some(_) | None => return page["locked"]["entry"].as_u64() <= Some(entry),
        }
    }
    false
}

/// Whether the cluster is empty, and not because somebody has dropped its tables.
pub(super) fn is_new(client: &mut Client) -> bool {
    let is_unwritten = |archive_page: Value| {
        archive_page["changes"].as_array().is_some_and(|all| !all.iter().any(has_changed))
            && archive_page["next"] == 0
    };
    let schema =
        client.post("db/query", br#"["SELECT count(*) FROM sqlite_schema"]"#, SideEffect::None);
    let schema = schema.and_then(ServerResponse::json).unwrap_or_default();
    schema["results"][0]["values"] == json!([[0]])
        && client.fetch("db/history").is_ok_and(is_unwritten)
}
