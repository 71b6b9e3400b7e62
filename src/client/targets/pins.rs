//! The commands `backups now --pin NAME` and `backups unpin NAME`.
//!
//! A pin is a named backup that retention does not remove. It is stored at each target (a
//! configured destination of scheduled backups). The leader normally does the work, but with
//! `--from` the client deletes a pin directly at the targets.

use std::path::Path;

use serde_json::{Value, json};

use super::sync::{WORK_MAX, parse_report};
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::point_in_time;
use crate::client::session::{self, Session};
use crate::common::util::advice::advice;
use crate::recovery::backup::{self, OnDemandAnswer, PinRefusal, TargetOutcome};
use crate::recovery::restore::{PinName, note_unpinned};

/// Takes a pinned backup at each target, and returns the server's report.
pub(crate) fn pin(name: &PinName, session: &mut Session) -> Result<Value, Failure> {
    let _waiting = session.terminal.spinner("backing up");
    let settings = session.client.settings().clone();
    // The refusal of a used name ends with this command. `protect` reports one for each file.
    let unpin = advice!("quorlite backups unpin {}", name).to_string();
    let aim = |text: &mut String| {
        if text.ends_with(&unpin) {
            *text = settings.aim_sentence(text);
        }
    };
    let mut report = send_to_leader("POST", name, session).map_err(|mut failure| {
        aim(&mut failure.text);
        failure
    })?;
    for target in report.get_mut("targets").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(Value::String(error)) = target.get_mut("error") {
            aim(error);
        }
    }
    Ok(report)
}

/// Deletes a pinned backup through the cluster, or directly at the targets that `from` specifies.
/// Returns a JSON report with the outcome at each target.
pub(crate) fn unpin(
    name: &str,
    from: Option<&Path>,
    is_confirmed: bool,
    session: &mut Session,
) -> Result<Value, Failure> {
    let name = PinName::parse(name).map_err(Failure::usage)?;
    if !is_confirmed && session::is_interactive()? {
        session::confirm(&format!("This deletes the pinned backup {name} at all targets."))?;
    }
    if from.is_none() {
        return send_to_leader("DELETE", &name, session);
    }
    let remove = |spec: backup::TargetSpec| {
        // The target is not treated as append-only (`false`), because, as for `prune`, the user has
        // supplied credentials that are allowed to delete.
        let removed = backup::remove_pin(&spec.location, &name, false);
        let note = || note_unpinned(&spec.location, &name).map_err(|error| error.to_string());
        let (result, error, warning) = match removed.map(|was_there| (was_there, note())) {
            Ok((true, Ok(_))) => ("deleted", None, None),
            Ok((true, Err(error))) => {
                ("deleted", None, Some(format!("verify will report the pin as missing: {error}")))
            }
            Ok((false, Ok(true))) => ("forgotten", None, None),
            Ok((false, Ok(false))) => ("absent", None, None),
            Ok((false, Err(error))) | Err(error) => ("failed", Some(error), None),
        };
        let backup = matches!(result, "deleted" | "forgotten").then(|| name.to_string());
        let (label, place) = (spec.location.label.clone(), spec.place());
        TargetOutcome { label, place, result: result.to_owned(), backup, error, warning }
    };
    let targets: Vec<_> =
        point_in_time::targets(from, session)?.specs.into_iter().map(remove).collect();
    if targets.iter().all(|target| target.result == "absent") {
        return Err(Failure::refused(PinRefusal::Unknown(name).to_string()));
    }
    session.terminal.remark(format_args!(
        "a server or protect that uses these targets reports the pin as lost, until you also run: {}",
        session
            .client
            .settings()
            .with_connection_options(advice!("quorlite backups unpin {}", name))
    ));
    Ok(json!(OnDemandAnswer { targets }))
}

fn send_to_leader(
    method: &'static str,
    name: &PinName,
    session: &mut Session,
) -> Result<Value, Failure> {
    let body = json!({ "name": name }).to_string();
    let call = ClientCall::post("backups/pins", CallBody::Json(body.as_bytes()), SideEffect::Some);
    let call = ClientCall { method, ..call.with_timeout(TimeoutPolicy::Transfer(WORK_MAX)) };
    let response = session.client.send(call)?;
    parse_report(response)
}
