//! `/backups/fetch`: makes the leader fetch a backup, a pin or a point in time from one of its
//! targets, for a caller that cannot read the target itself, such as the console.
//!
//! The leader checks the database, keeps it in its temporary directory, and returns a description
//! and a random *ticket*. The parameter `fetched=TICKET` then selects that database wherever `at`
//! and `before` select a state: `/db/backup` downloads it, and `/db/archive/restore` loads it. What
//! is restored is therefore exactly what was described, and a secret key is needed only once. The
//! key is neither stored nor logged.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::origin::{FetchedOrigin, ForeignSettings, LOCKED, NEEDS_LOGIN, SettingsEffect};
use super::scheduled::no_target;
use crate::api::archive::{source, states};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::temp_db::{self, RebuiltState, TempSource};
use crate::common::encrypt::Identities;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::engine::check::upload::Room;
use crate::engine::virtual_file::VirtualDatabase;
use crate::recovery::restore::{ArchiveError, Moment, PinName, Selection};

const MALFORMED: &str = "the body must have \"label\", and one of \"copy\", \"pin\", or \
    \"timeline\" with \"at\" or \"before\"";

const NEEDS_KEY: &str = "it is encrypted, and the leader has no key that opens it";

const WRONG_KEY: &str = "it is encrypted to another key than the one that was sent";

/// Has no `Debug`, because it holds a secret key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FetchRequest {
    label: String,
    copy: Option<String>,
    pin: Option<PinName>,
    timeline: Option<String>,
    at: Option<String>,
    before: Option<u64>,
    /// The text of an identity file, which replaces the leader's keys for this request.
    identity: Option<String>,
}

#[derive(Serialize)]
struct FetchResponse {
    #[serde(flatten)]
    state: states::DescribedState,
    ticket: String,
    name: String,
    /// Whether the data is not known to be from this cluster.
    foreign: bool,
    /// Whether the archive has later writes than this state.
    outdated: bool,
    /// What a restore would change in the users and settings, and what it would leave out.
    settings: Vec<String>,
    notes: Vec<String>,
    /// Whether the cluster then requires a login, so that the commands in `notes` need one.
    needs_login: bool,
    /// Why a restore would be refused.
    refusal: Option<&'static str>,
}

pub(in crate::api) fn fetch(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.small_body()?;
    // The parser's message may quote the key.
    let request: FetchRequest =
        serde_json::from_slice(&body).map_err(|_| reply::text(400, MALFORMED))?;
    let selection = request.selection()?;
    call.forward_unless_leader(ForwardBody::AsSent(&body), ForwardKind::Backup)?;
    // A new leader that has not applied all entries yet would appear to be a new cluster.
    call.node.leadership().await_acknowledged(call.params.timeout())?;
    let (backups, stop) = (call.api.backups().ok_or_else(|| no_target(call))?, Stop::default());
    let identities = request.identity.as_deref().map(Identities::from_text).transpose();
    let identities = identities.map_err(|error| reply::text(400, &error.to_string()))?;
    let targets = backups.readable_targets(call.node, identities.as_ref(), &stop);
    let explain = |error| match error {
        ArchiveError::Locked(_) if identities.is_some() => ApiError::Text(LOCKED, WRONG_KEY.into()),
        ArchiveError::Locked(_) => ApiError::Text(LOCKED, NEEDS_KEY.into()),
        error => error
            .with_space_advice(
                call.node.disk().space(),
                call.node.folder(),
                source::REBUILD_ELSEWHERE,
            )
            .into(),
    };
    let api = call.api;
    let was_idle = |timeline: &str, entry: u64, time: i64| {
        backups.timelines().iter().any(|own| own == timeline) && source::was_idle(api, entry, time)
    };
    let work =
        |space: &Room| targets.fetch(&request.label, &selection, &was_idle, space).map_err(explain);
    let mut guard = call.api.temp_db.lock(call.params.timeout())?;
    let fetched = guard.fill(TempSource::External, call.gone(), move || stop.set(), work)?;
    call.log_field("state", &fetched.name);
    let foreign = fetched
        .is_foreign
        .then(|| ForeignSettings::read(api, &targets, &fetched.ancestry, fetched.settings));
    if let Some(foreign) = &foreign {
        foreign.check_reader(call, identities.is_some())?;
    }
    let effect = foreign.as_ref().map(|foreign| foreign.effect(call)).transpose()?;
    let SettingsEffect { changes, notes, is_exposed, needs_login } = effect.unwrap_or_default();
    let database = fetched.open().and_then(VirtualDatabase::from_file);
    let (ticket, name) = (os::random_name(), fetched.name);
    let user = call.api.verified_user(call.request);
    let origin = FetchedOrigin { name: name.clone(), ancestry: fetched.ancestry, user, foreign };
    let state = RebuiltState {
        timeline: ticket.clone(),
        point: fetched.point,
        database: Arc::new(database.map_err(temp_db::failed)?),
        fetched: Some(Arc::new(origin)),
    };
    guard.keep(state.clone())?;
    let response = FetchResponse {
        state: states::describe(call, &source::OpenState::rebuilt(state, guard))?,
        ticket,
        name,
        foreign: fetched.is_foreign,
        outdated: fetched.is_outdated,
        settings: changes,
        notes,
        needs_login,
        refusal: is_exposed.then_some(NEEDS_LOGIN),
    };
    Ok(call.served(call.json(&json!(response))))
}

impl FetchRequest {
    fn selection(&self) -> Result<Selection, ApiError> {
        let state =
            |timeline: &String, moment| Selection::State { timeline: timeline.clone(), moment };
        Ok(match (&self.copy, &self.pin, &self.timeline, &self.at, self.before) {
            (Some(name), None, None, None, None) => Selection::Backup(name.clone()),
            (None, Some(pin), None, None, None) => Selection::Pin(pin.clone()),
            (None, None, Some(timeline), Some(time), None) => {
                state(timeline, Moment::parse(time).map_err(|error| ApiError::Text(400, error))?)
            }
            (None, None, Some(timeline), None, Some(entry @ 1..)) => {
                state(timeline, Moment::Before(entry))
            }
            _ => return Err(ApiError::Text(400, MALFORMED.to_owned())),
        })
    }
}
