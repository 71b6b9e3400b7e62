//! `/db/archive/forget`: makes all members delete their undo log (the local record of earlier
//! database states).
//!
//! The command is stored as a record in the replicated cluster state, so a member that is down
//! carries it out when it returns. The response lists the other locations in which old data may
//! remain; those are the `IN_*` texts below.

use serde::Deserialize;
use serde_json::json;

use super::members::SETTINGS_ANSWER_MAX;
use crate::api::archive::borrowing::UNDO_LOG_CALL;
use crate::api::call::{RouteCall, RouteResult};
use crate::common::settings::UndoLogCutoff;
use crate::node::Level;

const IN_FREE_PAGES: &str = "the unused space of the database and its WAL, until it is written \
    again. VACUUM clears the database, but its old pages go into the undo log: forget after it";

const IN_LOG: &str = "the Raft log of each member, until later writes push the entries out. No \
    command clears it: to erase at once, start a new cluster from quorlite backup --vacuum FILE";

const IN_PREVIOUS: &str = "the database from before the last load or restore, which members keep \
    for quorlite undo until the next one";

const IN_TARGETS: &str = "the backups and archives at the targets, until their retention ends";

const IN_COPIES: &str = "downloaded backups, mirrors, receivers of CDC, the machines of removed \
    members, and the free blocks of the disks";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForgetRequest {}

pub(in crate::api) fn forget(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let ForgetRequest {} = call.settings_request()?;
    let api = call.api;
    api.node.await_leader(Level::Linearizable, api.settings.apply_timeout)?;
    let has_previous = !matches!(api.node.previous(api.settings.apply_timeout), Ok(None));
    let entry = call.change_state(|state| {
        let (_, applied) = api.node.progress();
        UndoLogCutoff::set(state, applied);
        Ok(applied)
    })?;
    call.log_field("up_to_entry", entry);
    let request = json!({ "forgotten": entry });
    let (mut forgotten, mut pending) = (Vec::new(), Vec::new());
    let local_response = || api.answer_undo_log_call(&request);
    for (member, response) in
        api.ask_all(UNDO_LOG_CALL, &request, SETTINGS_ANSWER_MAX, &local_response)
    {
        if response["has_forgotten"] == true { &mut forgotten } else { &mut pending }
            .push(member.id);
    }
    let mut remains = vec![IN_FREE_PAGES, IN_LOG];
    remains.extend(has_previous.then_some(IN_PREVIOUS));
    remains.extend([IN_TARGETS, IN_COPIES]);
    let summary =
        json!({ "entry": entry, "forgotten": forgotten, "pending": pending, "remains": remains });
    Ok(call.served(call.json(&summary)))
}
