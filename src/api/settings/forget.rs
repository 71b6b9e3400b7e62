//! `/db/archive/forget`: erases deleted data from the data directories of all members.
//!
//! The leader clears the unused space of the database with an ordinary write. It then stores a
//! cutoff in the cluster state, at which each member deletes its undo log, even if it is down now.
//! Finally it asks each member to erase its other files, until all have done so or time runs out.
//! A member counts as `forgotten` only once it has confirmed that nothing remains.
//!
//! The leader also merges full-text indexes and repeats an earlier `ANALYZE`, because both keep
//! deleted values. Deleted row ids, the nodes of an R-tree, the stored results of idempotency keys
//! and saved copies such as `lost-writes-1.sqlite` are not erased.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::json;

use crate::api::Api;
use crate::api::archive::borrowing::{UNDO_LOG_CALL, answer_undo_log_call};
use crate::api::call::{RouteCall, RouteResult};
use crate::common::settings::UndoLogCutoff;
use crate::node::Level;

/// Where deleted data may be outside the data directories.
const REMAINS: [&str; 2] = [
    "the earlier backups and the archived log at the targets, until their retention ends",
    "downloaded backups, mirrors, receivers of CDC, query logs, the machines of removed members, \
     and the free blocks of the disks",
];

/// How long the members have to erase their files, which takes a checkpoint.
const ERASE_MAX: Duration = Duration::from_secs(20);

const RETRY_EVERY: Duration = Duration::from_millis(300);

const NO_RESPONSE: &str = "it does not respond. Start it, or remove it from the cluster";

const OLDER_RELEASE: &str = "it runs an older release, which deletes only its undo log. Upgrade it";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForgetRequest {}

pub(in crate::api) fn forget(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let ForgetRequest {} = call.settings_request()?;
    let api = call.api;
    api.node.leadership().await_leader(Level::Linearizable, api.settings.apply_timeout)?;
    let cut_undo_log = || {
        call.change_state(|state| {
            let (_, applied) = api.node.raft().progress();
            UndoLogCutoff::set(state, applied);
            Ok(applied)
        })
    };
    // The first cutoff frees disk space. The second deletes the record of the wiped pages.
    cut_undo_log()?;
    let wiped = call.node.erasing().wipe_database(call.node.request(), api.settings.apply_timeout);
    let entry = cut_undo_log()?;
    call.log_field("up_to_entry", entry);
    let mut problems = Vec::from_iter(
        wiped
            .as_ref()
            .err()
            .map(|error| format!("the unused space of the database was not cleared: {error}")),
    );
    let (mut forgotten, mut pending) = (Vec::new(), Vec::new());
    for (member, obstacles) in erase_on_members(api, entry) {
        problems.extend(obstacles.iter().map(|obstacle| format!("node {member}: {obstacle}")));
        if wiped.is_ok() && obstacles.is_empty() { &mut forgotten } else { &mut pending }
            .push(member);
    }
    let summary = json!({
        "entry": entry,
        "forgotten": forgotten,
        "pending": pending,
        "problems": problems,
        "remains": REMAINS,
    });
    Ok(call.served(call.json(&summary)))
}

/// Returns each member's id, with the reasons why old data remains there.
fn erase_on_members(api: &Api, entry: u64) -> BTreeMap<String, Vec<String>> {
    let began = Instant::now();
    loop {
        if let Some(backups) = &api.settings.backups {
            backups.hurry_archives();
        }
        let request =
            json!({ "forgotten": entry, "archived": api.node.entries().archived_entry() });
        let local_response =
            || answer_undo_log_call(&request, &api.node, &api.tickets, &api.temp_db);
        let responses = api.peers.ask_all(UNDO_LOG_CALL, &request, ERASE_MAX, &local_response);
        let may_pass = responses.iter().any(|(_, response)| response["may_pass"] == true);
        if !may_pass || began.elapsed() >= ERASE_MAX {
            let described = responses.into_iter().map(|(member, response)| {
                let reason = if response.is_null() { NO_RESPONSE } else { OLDER_RELEASE };
                let obstacles = Vec::deserialize(&response["obstacles"]);
                (member.id, obstacles.unwrap_or_else(|_| vec![reason.to_owned()]))
            });
            return described.collect();
        }
        std::thread::sleep(RETRY_EVERY);
    }
}
