//! `/settings`: lists the named settings, and sets or unsets their values in the replicated cluster
//! state. A value there overrides a node's flag of the same name.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::call::{EarlyReturn, RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::{Api, Limits};
use crate::cdc::{self, CdcConfig};
use crate::node::Level;
use crate::settings::calls::{SettingsQuestion, ValueAnswer};
use crate::settings::routes::{ListedSetting, SettingList, ValueRequest};
use crate::settings::{CDC_OFF, ClusterState, ClusterValue, Setting, SettingValues};
use crate::util::advice::advice;

/// How long a request that turns off change data capture waits for pending events to be delivered,
/// unless `timeout` is shorter. It allows for one failed attempt and a retry.
const DELIVERY_MAX: Duration = Duration::from_secs(15);

/// The polling interval for that wait, a fraction of the time for which a batch of events is
/// collected.
const LOOK_EVERY: Duration = Duration::from_millis(50);

impl Api {
    /// Returns this node's request limits, overridden by any values in the cluster state.
    pub(in crate::api) fn limits(&self) -> Limits {
        let (values, own) = (self.node.setting_values(), self.settings.limits);
        let bytes = values.of_cluster(Setting::RESULT_BYTES).and_then(Value::as_u64);
        Limits {
            query_time_max: values.time_or(Setting::QUERY_TIMEOUT, own.query_time_max),
            write_time_max: values.time_or(Setting::WRITE_TIMEOUT, own.write_time_max),
            result_bytes_max: bytes.unwrap_or(own.result_bytes_max),
            ..own
        }
    }

    /// Returns the values that are effective on this node under `state`, without secrets, so that
    /// the members can compare them.
    pub(in crate::api) fn value_summaries(&self, state: &ClusterState) -> BTreeMap<String, String> {
        let own = self.node.setting_values();
        let values = SettingValues::new(&own.flags, own.is_founder, state);
        let summary = |it: Value| if it.is_object() { cdc::summary(&it) } else { it.to_string() };
        Setting::ALL.iter().map(|it| (it.name.to_owned(), summary(values.get(*it)))).collect()
    }
}

pub(super) fn refusal(status: u16, why: impl Display) -> ApiError {
    ApiError::Text(status, format!("nothing was changed: {why}"))
}

/// Returns a value with its secrets removed.
pub(super) fn shown(value: &Value) -> Value {
    if value.is_object() { cdc::describe(value).into() } else { value.clone() }
}

/// Validates a value for the cluster state, and returns it in the form in which it is stored.
pub(super) fn checked(name: &str, given: &Value) -> Result<Value, ApiError> {
    let value = Setting::named(name).and_then(|it| it.parse(given));
    let value = value.map_err(|why| refusal(400, why))?;
    if value.is_object() {
        return Ok(CdcConfig::of_cluster(&value).map_err(|why| refusal(400, why))?.given);
    }
    Ok(value)
}

fn row(values: &SettingValues, setting: Setting) -> ListedSetting {
    let value = shown(&values.get(setting));
    ListedSetting {
        name: setting.name.to_owned(),
        value,
        source: values.source(setting).to_owned(),
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of a route")]
pub(in crate::api) fn list(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let values = call.node.setting_values();
    let settings = Setting::ALL.iter().map(|setting| row(&values, *setting)).collect();
    let warnings = values.overridden().map(|(_, why)| why).collect();
    Ok(call.json(&json!(SettingList { settings, warnings })))
}

pub(in crate::api) fn set(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let ValueRequest { name, value, force, .. } =
        call.secret_settings_request(|it: &ValueRequest| {
            let endpoint = it.value.as_ref().and_then(|given| Setting::CDC.parse(given).ok());
            !it.allow_cleartext && endpoint.as_ref().is_some_and(cdc::has_secret)
        })?;
    let setting = Setting::named(&name).map_err(|why| refusal(400, why))?;
    let value = checked(&name, &value.unwrap_or_default())?;
    if value == CDC_OFF && !force {
        await_delivery(call)?;
    }
    let record = ClusterValue { value, is_from_init: false };
    call.change_state(|state| {
        state.put(setting.name, &record);
        Ok(())
    })?;
    let settings = vec![row(&call.node.setting_values(), setting)];
    Ok(call.json(&json!(SettingList { settings, warnings: Vec::new() })))
}

pub(in crate::api) fn unset(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let ValueRequest { name, value, force, .. } = call.settings_request()?;
    let setting = Setting::named(&name).map_err(|why| refusal(400, why))?;
    if value.is_some() {
        return Err(refusal(400, "DELETE takes no value").into());
    }
    if setting == Setting::CDC && !force {
        await_delivery(call)?;
    }
    call.change_state(|state| Ok(state.remove::<ClusterValue>(setting.name)))?;
    let (name, default) = (setting.name, setting.default_value().to_string());
    let mut warnings = Vec::new();
    let question = SettingsQuestion::Value { value: name.to_owned() };
    for (member, ValueAnswer { value }) in call.api.ask_about_settings(&question) {
        if value.is_some_and(|value| value != default) {
            warnings.push(format!(
                "node {} uses its flag -{name}: take that out, or run {}",
                member.id,
                advice!("quorlite settings set {} VALUE", name)
            ));
        }
    }
    let settings = vec![row(&call.node.setting_values(), setting)];
    Ok(call.json(&json!(SettingList { settings, warnings })))
}

/// Waits until the CDC endpoint has received the events of all writes that were acknowledged before
/// the request.
fn await_delivery(call: &RouteCall<'_, '_>) -> Result<(), EarlyReturn> {
    let ready = call.node.await_leader(Level::Linearizable, DELIVERY_MAX);
    ready.map_err(|_| {
        ApiError::NotDone("nothing was changed: no leader is ready. Try again".into())
    })?;
    let Some(outbox) = call.node.outbox() else { return Ok(()) };
    let (end, began) = (outbox.end(), Instant::now());
    loop {
        let backlog = outbox.backlog();
        if backlog.is_empty || backlog.delivered >= end {
            return Ok(());
        }
        if began.elapsed() > DELIVERY_MAX.min(call.params.timeout()) {
            let why = "change events still wait for the endpoint (quorlite status cdc). Try again \
                       later, set another endpoint, or drop them with --force";
            return Err(refusal(409, why).into());
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
