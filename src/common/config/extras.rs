//! Settings from newer flags that [`Config`](super::Config) does not have. `Config` is released,
//! and a new field would break the programs that construct it.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::arguments::{Failure, FlagValue, FlagValues, fatal};
use super::query_log::QueryLogConfig;
use crate::common::duration;
use crate::common::settings::{CDC_OFF, NamedValues, Setting};

/// The values of the newer flags.
#[derive(Clone, Debug)]
pub(crate) struct ExtraConfig {
    pub(crate) socket: Option<SocketFlags>,
    /// The values of the given flags that also exist as named cluster settings.
    pub(crate) named: NamedValues,
    /// The memory budget; `None` derives it from the machine.
    pub(crate) memory_bytes_max: Option<u64>,
    /// Whether `-http-max-conns` was given. Otherwise that limit is derived from the memory budget.
    pub(crate) has_connection_limit: bool,
    /// How much this node is preferred as the leader.
    pub(crate) priority: u32,
    pub(crate) query_log: Option<QueryLogConfig>,
    /// How many times a queued batch is retried; `None` is no limit.
    pub(crate) queue_retries: Option<u64>,
    /// The user in the `-auth` file as whom this node makes the calls of change data capture to
    /// other nodes.
    pub(crate) cdc_as: Option<String>,
}

/// The three `-http-socket` flags.
#[derive(Clone, Debug)]
pub(crate) struct SocketFlags {
    pub(crate) path: PathBuf,
    /// The permission bits of the socket file.
    pub(crate) mode: u32,
    /// The user that the socket's clients act as, unless they log in.
    pub(crate) user: Option<String>,
}

impl ExtraConfig {
    pub(crate) fn new(values: &FlagValues) -> Result<Self, Failure> {
        let (path, user) = (values.optional("http-socket"), values.optional("http-socket-user"));
        let mode = u32::from_str_radix(values.text("http-socket-mode"), 8).ok();
        let mode = mode.filter(|mode| *mode <= 0o777);
        let mode =
            mode.ok_or_else(|| fatal("-http-socket-mode must be three octal digits, such as 660"))?;
        if path.is_none() && (user.is_some() || values.is_given("http-socket-mode")) {
            return Err(fatal("-http-socket-mode and -http-socket-user need -http-socket"));
        }
        let query_log: Option<String> = values.optional("query-log");
        Ok(Self {
            socket: path.map(|path| SocketFlags { path, mode, user }),
            named: named_values(values),
            memory_bytes_max: values.limit("memory-max"),
            has_connection_limit: values.is_given("http-max-conns"),
            priority: u32::try_from(values.int("raft-priority")).unwrap_or(u32::MAX),
            query_log: query_log.as_deref().map(QueryLogConfig::read).transpose()?,
            queue_retries: u64::try_from(values.int("write-queue-retry")).ok(),
            cdc_as: values.optional("cdc-as"),
        })
    }
}

fn named_values(values: &FlagValues) -> NamedValues {
    let given = Setting::ALL.iter().filter(|setting| values.is_given(setting.name));
    given.map(|setting| (setting.name.to_owned(), as_setting(&values.all[setting.name]))).collect()
}

fn as_setting(value: &FlagValue) -> Value {
    match value {
        FlagValue::Switch(is_on) => json!(is_on),
        FlagValue::Int(number) => json!(number),
        FlagValue::Count(number) => json!(number),
        FlagValue::Span(span) => json!(duration::print(span.or_zero())),
        // The only text setting is `-cdc-config`. Unless it is empty, the server replaces this
        // value with its contents.
        FlagValue::Text(_) => json!(CDC_OFF),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_has_the_default_of_its_flag() {
        let flags = FlagValues::default();
        let has_flag = |setting: &&Setting| {
            **setting != Setting::SESSION_FOREIGN_KEYS && !setting.name.starts_with("past-")
        };
        for setting in Setting::ALL.iter().filter(has_flag) {
            assert_eq!(
                as_setting(&flags.all[setting.name]),
                setting.default_value(),
                "{setting:?}"
            );
        }
    }
}
