//! `/users` and the routes below it: list the users, and change those that are stored in the
//! replicated cluster state.
//!
//! The `quorlite` client generates and hashes passwords and tokens itself, so that no secret
//! crosses the network and the client has the secret even if the response is lost. Other callers
//! may send a password, or receive a random one.
//!
//! In place of a secret, a request may have its `hash`: a bcrypt hash for a password, `$sha256$`
//! and 64 hex digits for a random password, or only those digits for a token.

use serde_json::{Map, Value, json};

use super::change::parse_request;
use super::members::check_secret_transit;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::common::auth::{self, MemberUsers, UserChange, UserError};
use crate::common::settings::calls::{SettingsQuery, UserAnswer};
use crate::common::settings::routes::{ChangedUser, UserRequest};
use crate::node::Member;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum UserRoute {
    Add,
    Remove,
    Password,
    Perms,
    /// Adds a token to a user.
    Token,
    /// Revokes a user's tokens.
    Revoke,
}

impl UserRoute {
    fn fields(self) -> &'static [&'static str] {
        match self {
            Self::Add => &["username", "perms", "password", "hash", "force", "allow_cleartext"],
            Self::Remove => &["username", "force", "use_file"],
            Self::Password => &["username", "password", "hash", "force", "allow_cleartext"],
            Self::Perms => &["username", "perms", "force"],
            Self::Token => &["username", "hash", "allow_cleartext"],
            Self::Revoke => &["username", "keep_newest"],
        }
    }
}

impl From<UserError> for ApiError {
    fn from(error: UserError) -> Self {
        let status = match error {
            UserError::Exists(_)
            | UserError::Unknown(_)
            | UserError::InFile { .. }
            | UserError::FirstIsNoAdministrator
            | UserError::LastAdministrator(_) => 409,
            _ => 400,
        };
        refusal(status, &error.to_string())
    }
}

fn refusal(status: u16, message: &str) -> ApiError {
    ApiError::Text(status, format!("nothing was changed: {message}"))
}

impl UserRequest {
    fn parse(body: &[u8], route: UserRoute) -> Result<Self, ApiError> {
        let fields: Map<String, Value> = parse_request(body)?;
        let request: Self = parse_request(body)?;
        if fields.keys().any(|field| !route.fields().contains(&field.as_str())) {
            Err(refusal(400, &format!("the only fields are {}", route.fields().join(", "))))
        } else if request.username.is_empty() {
            Err(refusal(400, "username is missing or empty"))
        } else if request.perms.is_none() && route.fields().contains(&"perms") {
            Err(refusal(400, "perms is missing"))
        } else if request.password.is_some() && request.hash.is_some() {
            Err(refusal(400, "give either password or hash"))
        } else {
            Ok(request)
        }
    }

    /// Converts the request to a change. If a password or token has to be generated, stores it in
    /// `response`.
    fn to_change(
        &self,
        route: UserRoute,
        response: &mut ChangedUser,
    ) -> Result<UserChange, UserError> {
        let hash = |field: &mut Option<String>, make: fn() -> auth::NewSecret| match (
            &self.hash,
            &self.password,
        ) {
            (Some(hash), _) => Ok(hash.clone()),
            (None, Some(password)) => auth::hash_chosen(password),
            (None, None) => {
                let made = make();
                *field = Some(made.text);
                Ok(made.hash)
            }
        };
        let perms = self.perms.clone().unwrap_or_default();
        Ok(match route {
            UserRoute::Add => UserChange::Add {
                password: hash(&mut response.password, auth::NewSecret::password)?,
                perms,
            },
            UserRoute::Remove if self.use_file => UserChange::LeaveToFile,
            UserRoute::Remove => UserChange::Remove,
            UserRoute::Password => {
                UserChange::Password(hash(&mut response.password, auth::NewSecret::password)?)
            }
            UserRoute::Perms => UserChange::Perms(perms),
            UserRoute::Token => {
                UserChange::AddToken(hash(&mut response.token, auth::NewSecret::token)?)
            }
            UserRoute::Revoke => UserChange::RevokeTokens { keeps_newest: self.keep_newest },
        })
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of a route")]
pub(in crate::api) fn list(call: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(call.json(&json!(call.api.all_users.listing())))
}

pub(in crate::api) fn change(call: &mut RouteCall<'_, '_>, route: UserRoute) -> RouteResult {
    let body = call.body()?;
    let request = UserRequest::parse(&body.bytes, route)?;
    if route.fields().contains(&"hash") && request.hash.is_none() && !request.allow_cleartext {
        check_secret_transit(call.node.network(), call.node.raft())?;
    }
    call.forward_settings(&body.bytes)?;
    let (api, name) = (call.api, request.username.as_str());
    let mut response = ChangedUser { username: name.to_owned(), ..ChangedUser::default() };
    let change = request.to_change(route, &mut response)?;
    let members: Vec<(Member, UserAnswer)> =
        api.settings_queries.ask_all(&SettingsQuery::User { user: name.to_owned() });
    let with_entry = members.iter().find(|(_, answer)| answer.is_in_file);
    let reported = MemberUsers {
        defined_by: with_entry.map(|(member, _)| member.id.clone()),
        has_open_node: members.iter().any(|(_, answer)| answer.is_open),
    };
    let edit = api.all_users.prepare(name, &change, reported)?;
    response.is_first = call.change_state(|state| {
        let is_first = edit(state)?;
        if !request.force {
            check_joins(name, &change, &members)?;
        }
        Ok(is_first)
    })?;
    if route == UserRoute::Password && api.all_users.token_count(name) > 0 {
        response.warnings.push(format!(
            "the tokens of {name:?} still work. To revoke them: quorlite users token NAME --revoke \
             all"
        ));
    }
    Ok(call.json(&json!(response)).with("Cache-Control", "no-store"))
}

/// Refuses a change that would lock out one of the members that have responded.
fn check_joins(
    name: &str,
    change: &UserChange,
    members: &[(Member, UserAnswer)],
) -> Result<(), ApiError> {
    let is_stopped = |(member, response): &&(Member, UserAnswer)| {
        response.joins_as && change.may_stop_joins(member.is_voter)
    };
    let Some((member, _)) = members.iter().find(is_stopped) else { return Ok(()) };
    let message = format!(
        "node {} joins as {name:?} with the password in its file, and could no longer join or \
         announce a new address. Give it another -join-as first, or override this check with \
         --force",
        member.id
    );
    Err(refusal(409, &message))
}
