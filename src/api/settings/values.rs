//! `/settings`: lists the named settings, and sets or unsets their values in the replicated cluster
//! state. A value there overrides a node's flag of the same name.

use std::fmt::Display;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::call::{EarlyReturn, RouteCall, RouteResult};
use crate::api::cleartext;
use crate::api::encode::errors::ApiError;
use crate::common::settings::calls::{SettingsQuery, ValueAnswer};
use crate::common::settings::routes::{ListedSetting, SettingList, ValueRequest};
use crate::common::settings::{CDC_OFF, ClusterValue, Setting, overrides_foreign_keys};
use crate::common::util::advice::advice;
use crate::integrations::cdc::{self, CdcConfig};
use crate::node::{Handle, Level};

/// How long a request that turns off change data capture waits for pending events to be delivered,
/// unless `timeout` is shorter. It allows for one failed attempt and a retry.
const DELIVERY_MAX: Duration = Duration::from_secs(15);

/// The polling interval for that wait, a fraction of the time for which a batch of events is
/// collected.
const POLL_EVERY: Duration = Duration::from_millis(50);

pub(super) fn refusal(status: u16, message: impl Display) -> ApiError {
    ApiError::Text(status, format!("nothing was changed: {message}"))
}

/// Returns a value with its secrets removed.
pub(super) fn redacted(value: &Value) -> Value {
    if value.is_object() { cdc::describe(value).into() } else { value.clone() }
}

/// Validates a value for the cluster state, and returns it in the form in which it is stored.
pub(super) fn validate(name: &str, raw_value: &Value) -> Result<Value, ApiError> {
    let value = Setting::named(name).and_then(|setting| setting.parse(raw_value));
    let value = value.map_err(|error| refusal(400, error))?;
    if value.is_object() {
        return Ok(CdcConfig::from_setting(&value).map_err(|error| refusal(400, error))?.json);
    }
    Ok(value)
}

fn row(node: &Handle, setting: Setting) -> ListedSetting {
    let (value, source) = if setting == Setting::FOREIGN_KEYS {
        let is_set = overrides_foreign_keys(&node.cluster_state().get());
        let source = match (is_set, node.foreign_keys().are_enforced()) {
            (false, false) => "default",
            (false, true) if node.foreign_keys().are_wanted() => "flag",
            _ => "cluster",
        };
        (node.foreign_keys().are_enforced().into(), source)
    } else {
        let values = node.cluster_state().setting_values();
        (redacted(&values.get(setting)), values.source(setting))
    };
    ListedSetting { name: setting.name.to_owned(), value, source: source.to_owned() }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of a route")]
pub(in crate::api) fn list(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let values = call.node.cluster_state().setting_values();
    let all = Setting::ALL.iter().copied().chain([Setting::FOREIGN_KEYS]);
    let mut settings: Vec<_> = all.map(|setting| row(call.node, setting)).collect();
    settings.sort_by(|first, second| first.name.cmp(&second.name));
    let warnings = values.overridden().map(|(_, warning)| warning).collect();
    Ok(call.json(&json!(SettingList { settings, warnings })))
}

pub(in crate::api) fn set(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (ValueRequest { name, value, force, .. }, is_private) =
        call.secret_settings_request(|request: &ValueRequest| {
            let endpoint =
                request.value.as_ref().and_then(|raw_value| Setting::CDC.parse(raw_value).ok());
            !request.allow_cleartext && endpoint.as_ref().is_some_and(cdc::has_secret)
        })?;
    let setting = Setting::named(&name).map_err(|error| refusal(400, error))?;
    let value = validate(&name, &value.unwrap_or_default())?;
    if value == CDC_OFF && !force {
        await_delivery(call)?;
    }
    let record = ClusterValue { value, is_from_init: false };
    call.change_state(|state| {
        if is_private {
            cleartext::protect_secret(call.request, state);
        }
        state.put(setting.name, &record);
        Ok(())
    })?;
    if setting == Setting::FOREIGN_KEYS {
        call.node
            .foreign_keys()
            .set(call.node.request(), record.value.as_bool())
            .map_err(ApiError::from)?;
    }
    let settings = vec![row(call.node, setting)];
    Ok(call.json(&json!(SettingList { settings, warnings: Vec::new() })))
}

pub(in crate::api) fn unset(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let ValueRequest { name, value, force, .. } = call.settings_request()?;
    let setting = Setting::named(&name).map_err(|error| refusal(400, error))?;
    if value.is_some() {
        return Err(refusal(400, "DELETE takes no value").into());
    }
    if setting == Setting::CDC && !force {
        await_delivery(call)?;
    }
    call.change_state(|state| Ok(state.remove::<ClusterValue>(setting.name)))?;
    if setting == Setting::FOREIGN_KEYS {
        call.node.foreign_keys().set(call.node.request(), None).map_err(ApiError::from)?;
    }
    let (name, default) = (setting.name, setting.default_value().to_string());
    let mut warnings = Vec::new();
    let question = SettingsQuery::Value { value: name.to_owned() };
    for (member, ValueAnswer { value }) in call.api.settings_queries.ask_all(&question) {
        if value.is_some_and(|value| value != default) {
            warnings.push(format!(
                "node {} uses its flag -{name}: remove that flag, or run {}",
                member.id,
                advice!("quorlite settings set {} VALUE", name)
            ));
        }
    }
    let settings = vec![row(call.node, setting)];
    Ok(call.json(&json!(SettingList { settings, warnings })))
}

/// Waits until the CDC endpoint has received the events of all writes that were acknowledged before
/// the request.
fn await_delivery(call: &RouteCall<'_, '_>) -> Result<(), EarlyReturn> {
    let ready = call.node.leadership().await_leader(Level::Linearizable, DELIVERY_MAX);
    ready.map_err(|_| {
        ApiError::NotDone("nothing was changed: no leader is ready. Try again".into())
    })?;
    let Some(outbox) = call.node.entries().outbox() else { return Ok(()) };
    let (end, began) = (outbox.end(), Instant::now());
    loop {
        let backlog = outbox.backlog();
        if backlog.is_empty || backlog.delivered >= end {
            return Ok(());
        }
        if began.elapsed() > DELIVERY_MAX.min(call.params.timeout()) {
            let message = "change events still wait for the endpoint (quorlite status cdc). Try again \
                       later, set another endpoint, or drop them with --force";
            return Err(refusal(409, message).into());
        }
        std::thread::sleep(POLL_EVERY);
    }
}
