//! `/db/undo`: describes or reverses the latest restore.
//!
//! An undo returns to the state just before the restore. If a file replaced the database, the
//! leader has kept that state as its *previous database*. If SQL text was run, the state is rebuilt
//! from the undo log or the archive. Either way it is loaded like an upload, so the other nodes
//! need no copy of it, and a second undo reverses the first.
//!
//! That discards the writes since the restore, so if there are any, the request must name the
//! restore's entry with `index`. It may also name the last restore of a file after SQL text has
//! followed, because the previous database may be the only copy of the state before it.

use serde::Serialize;
use serde_json::json;

use super::conditions;
use super::load::{error_of, was_empty};
use crate::api::archive::{source, states};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::sql::sender::{upload_options, with_file_name};
use crate::common::http::Method;
use crate::common::util::stop::Stop;
use crate::engine::export::previous::Previous;
use crate::engine::history::later_writes::LaterWrites;
use crate::node::{Accept, Answer, LoadError, RestoreLog, UploadOptions};
use crate::recovery::restore::Moment;

const NO_RESTORE: &str = "there is nothing to undo: no restore is recorded. To revert a statement, \
    run: quorlite revert last";

const NOTHING_KEPT: &str = "there is nothing to undo: the leader keeps no previous database. \
    If the cluster was empty before the restore, no data was replaced. Otherwise restore a backup, \
    or give the lead to a node that was a member at the time. To revert a statement, run: quorlite \
    revert last";

const OTHER_RESTORE: &str = "the restore is not the one that was shown, because of another load or \
    a new leader; nothing was changed, so look at it again";

/// A restore that can be undone.
struct Restore {
    entry: u64,
    /// The database that a file has replaced. `None` if the restore ran SQL text.
    previous: Option<Previous>,
}

/// The response.
#[derive(Serialize)]
struct DescribedRestore {
    entry: u64,
    kind: &'static str,
    /// The size of the previous database, and when it was last written.
    bytes: Option<u64>,
    last_written: Option<String>,
    /// The time of the restore, and the name of its file.
    unix_ms: Option<i64>,
    restored: Option<String>,
    later_writes: LaterWrites,
    warning: String,
    /// The entry of the undo itself, once it is done.
    #[serde(skip_serializing_if = "Option::is_none")]
    undo_entry: Option<u64>,
}

/// GET describes the restore and what an undo would discard. POST also reverses it.
pub(in crate::api) fn undo(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Transfer)?;
    let wait_max = call.api.settings.apply_timeout;
    // A new leader may not have applied the last restore yet.
    let database = call.node.previous().loaded_file(wait_max)?;
    let log = call.node.history().restore_log();
    let previous = call.node.previous().open(wait_max)?;
    if call.node.previous().loaded_file(wait_max)? != database {
        return Err(ApiError::from(LoadError::Overtaken).into());
    }
    let restore = Restore::find(call, log, previous)?;
    let (entry, tag) = (restore.entry, restore.tag());
    if !conditions::passes_if_match(call.request, &tag) {
        return Err(ApiError::Text(412, OTHER_RESTORE.to_owned()).into());
    }
    let mut later = call.node.history().writes_between(entry, log.changed);
    let mut described = restore.describe(call, later);
    if call.request.method == Method::Post {
        let is_named = call.params.index == entry;
        if !is_named && later != LaterWrites::NONE {
            return Err(conflict(format!(
                "an undo of the restore in entry {entry} would discard {later}; nothing was \
                 changed. To accept that, add the parameter index={entry}"
            ))
            .into());
        }
        let basis = if is_named { log.if_no_other_restore() } else { log.if_unchanged() };
        let options = UploadOptions { undo_basis: Some(basis), ..upload_options(call) };
        let options = with_file_name(options, format!("the state before entry {entry}"));
        let undo_entry = restore.reverse(call, &options)?;
        if is_named {
            // Writes continue while the file is checked and sent.
            later.is_exact &= undo_entry == log.applied + 1;
        }
        (described.later_writes, described.warning) = (later, later.warning());
        described.undo_entry = Some(undo_entry);
    } else if restore.previous.is_none() {
        let source = source::find(call, Moment::Before(entry), &Stop::default());
        source.map_err(|error| out_of_reach(entry, error))?;
    }
    Ok(call.served(call.json(&json!(described)).with("ETag", tag)))
}

impl Restore {
    /// Selects the restore that the request names, or else the latest one.
    fn find(
        call: &RouteCall<'_, '_>,
        log: RestoreLog,
        previous: Option<Previous>,
    ) -> Result<Self, ApiError> {
        let latest = log.known.latest();
        if latest == 0 {
            return Err(conflict(previous.map_or(NO_RESTORE.to_owned(), |previous| {
                format!(
                    "the last restore was made by an earlier release and is older than the \
                     history, so it is unknown what an undo would discard. To return to the state \
                     before it, restore a copy of the file db/{} in the leader's data directory",
                    previous.name
                )
            })));
        }
        let entry = if call.params.index == 0 { latest } else { call.params.index };
        if entry == log.known.file {
            let previous = previous.ok_or_else(|| conflict(NOTHING_KEPT.to_owned()))?;
            Ok(Self { entry, previous: Some(previous) })
        } else if entry == latest {
            Ok(Self { entry, previous: None })
        } else {
            Err(conflict(format!(
                "entry {entry} is not the latest restore, which is entry {latest}; nothing was \
                 changed"
            )))
        }
    }

    fn tag(&self) -> String {
        let file = self.previous.as_ref().map(|Previous { name, stamp, .. }| {
            format!("-{name}-{:x}-{:x}", stamp.modified, stamp.bytes)
        });
        format!("\"{}{}\"", self.entry, file.unwrap_or_default())
    }

    /// `later` are the writes since the restore.
    fn describe(&self, call: &RouteCall<'_, '_>, later: LaterWrites) -> DescribedRestore {
        let stamp = self.previous.as_ref().map(|previous| previous.stamp);
        let written = stamp.and_then(|stamp| jiff::Timestamp::from_nanosecond(stamp.modified).ok());
        let (changes, ..) = call.node.history().page(self.entry).unwrap_or_default();
        let logged = changes.into_iter().find(|change| change.entry == self.entry);
        DescribedRestore {
            entry: self.entry,
            kind: if stamp.is_some() { "database" } else { "sql" },
            bytes: stamp.map(|stamp| stamp.bytes),
            last_written: written.map(|written| format!("{written:.0}")),
            unix_ms: logged.as_ref().map(|change| change.unix_ms),
            restored: logged.and_then(|change| change.restored),
            later_writes: later,
            warning: later.warning(),
            undo_entry: None,
        }
    }

    /// Loads the state before the restore. Returns the entry of that load.
    fn reverse(self, call: &RouteCall<'_, '_>, options: &UploadOptions) -> Result<u64, ApiError> {
        let Some(mut previous) = self.previous else {
            let answer = load_state_before(call, self.entry, options)?;
            return checked(&answer).map_err(|reason| out_of_reach(self.entry, conflict(reason)));
        };
        let wait_max = call.api.settings.apply_timeout;
        let loaded = match call.node.loads().load_from(
            call.node.request(),
            &mut previous.file,
            (Accept::File, None),
            wait_max,
            options,
        ) {
            Err(LoadError::BadFile(reason) | LoadError::Upload(reason)) => Err(reason),
            answer => checked(&answer?),
        };
        loaded.map_err(|reason| {
            let remedy = "nothing was changed; make another node the leader, or restore a backup";
            let text = format!("the leader's previous database is unusable: {reason}; {remedy}");
            ApiError::Text(500, text)
        })
    }
}

fn load_state_before(
    call: &RouteCall<'_, '_>,
    entry: u64,
    options: &UploadOptions,
) -> Result<Answer, ApiError> {
    // The state is read from the undo log, so that log must not be trimmed to make space for it.
    call.node.request().keep_undo_log();
    let state = source::open(call, Moment::Before(entry));
    states::load_state(call, state.map_err(|error| out_of_reach(entry, error))?, options)
}

/// Returns the entry of a load that has succeeded, or else the reason why it has not.
fn checked(answer: &Answer) -> Result<u64, String> {
    match error_of(answer) {
        Some(reason) => Err(reason.to_owned()),
        None if was_empty(answer) => Err("its file is empty".to_owned()),
        None => Ok(answer.index),
    }
}

/// Explains that the state before the SQL text in `entry` is no longer available.
fn out_of_reach(entry: u64, error: ApiError) -> ApiError {
    match error {
        ApiError::Text(409, reason) | ApiError::TooOld(_, reason) => conflict(format!(
            "the restore in entry {entry} cannot be undone, and nothing was changed: {reason}"
        )),
        error => error,
    }
}

fn conflict(message: String) -> ApiError {
    ApiError::Text(409, message)
}
