//! Parses the configuration of change data capture: a URL, `stdout`, or a JSON file with rqlite's
//! fields and some additional ones.
//!
//! It comes from the flag `-cdc-config`, or from the cluster setting of that name. The setting can
//! be changed through the API, so it may not run commands, use standard output or read files on a
//! host.
//!
//! The setting therefore accepts only `ca_cert` in `tls`, which holds the certificates themselves.
//! The user, path and query of the endpoint's URL count as secrets.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use regex_lite::Regex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::endpoint::{CdcEndpoint, origin};
use crate::common::fields::{ConfigError, Fields, expand, forbid, use_older_units};
use crate::common::os::SpaceSource;
use crate::common::{os, outbound, text, tls};
use crate::engine::capture::Wanted;
use crate::node::Capture;
use crate::recovery::backends;

/// The default size limit of the outbox (the on-disk queue of undelivered events). It holds
/// millions of small events.
const QUEUE_BYTES: u64 = 512 << 20;

/// The settings of change data capture. The defaults are rqlite's.
pub(crate) struct CdcConfig {
    /// The JSON object that was parsed. It may hold secrets.
    pub(crate) json: Value,
    /// Which changes are captured, and the size limit of the outbox.
    pub(crate) capture: Capture,
    pub(super) endpoint: CdcEndpoint,
    pub(super) service_id: Option<String>,
    pub(super) batch_size: usize,
    pub(super) batch_delay: Duration,
    /// How often the position that the endpoint has confirmed is saved and shared with other nodes.
    pub(super) watermark_interval: Duration,
    pub(super) retries: DeliveryRetries,
}

pub(super) struct DeliveryRetries {
    /// `None` retries indefinitely.
    count_max: Option<u64>,
    /// Whether the pause doubles after each failure.
    doubles: bool,
    pause_min: Duration,
    pause_max: Duration,
}

/// A configuration error that the operator must correct before the node can start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CdcConfigError {
    #[error(transparent)]
    Url(ConfigError),
    #[error("cannot read {0}: {1}; -cdc-config accepts a URL, \"stdout\" or a JSON file")]
    Unreadable(String, io::Error),
    #[error("{0}: {1}")]
    File(String, ConfigError),
}

/// Where a configuration comes from. The cluster setting is restricted, because the API must not
/// give control over a host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigSource {
    Flag,
    Cluster,
}

impl CdcConfig {
    pub(crate) fn read(flag: &str) -> Result<Self, CdcConfigError> {
        read_with(flag, &|name| std::env::var(name).ok(), Self::parse)
    }

    /// Parses the cluster setting. Reads no file and expands no variable.
    pub(crate) fn from_setting(value: &Value) -> Result<Self, ConfigError> {
        Self::parse_for(ConfigSource::Cluster, value.clone())
    }

    fn parse(value: Value) -> Result<Self, ConfigError> {
        Self::parse_for(ConfigSource::Flag, value)
    }

    fn parse_for(source: ConfigSource, given: Value) -> Result<Self, ConfigError> {
        let mut fields = fields_of(&given)?;
        let batch_size = fields.count("max_batch_size")?.unwrap_or(10).max(1);
        let config = Self {
            json: in_older_units(given),
            capture: capture(&mut fields)?,
            endpoint: endpoint(&mut fields, source)?,
            service_id: fields.text("service_id")?,
            batch_size: usize::try_from(batch_size).unwrap_or(usize::MAX),
            batch_delay: fields.duration("max_batch_delay")?.unwrap_or(Duration::from_millis(200)),
            watermark_interval: seconds(&mut fields, "high_watermark_interval", 1)?,
            retries: DeliveryRetries::parse(&mut fields)?,
        };
        fields.finish().map(|()| config)
    }
}

impl DeliveryRetries {
    fn parse(fields: &mut Fields) -> Result<Self, ConfigError> {
        let policy = fields.take("transmit_retry_policy").unwrap_or(json!("linear"));
        let doubles = policy == 1 || policy == "exponential";
        let rule = "transmit_retry_policy must be \"linear\" or \"exponential\"";
        forbid(!doubles && policy != "linear", rule)?;
        Ok(Self {
            count_max: fields.count("transmit_max_retries")?,
            doubles,
            pause_min: seconds(fields, "transmit_min_backoff", 1)?,
            pause_max: seconds(fields, "transmit_max_backoff", 30)?,
        })
    }

    /// The pause after this many consecutive failures, or `None` if the batch should be dropped.
    pub(super) fn pause(&self, failures: u32) -> Option<Duration> {
        let doublings = if self.doubles { failures - 1 } else { 0 };
        let pause = os::backoff(self.pause_min, self.pause_max, doublings).max(self.pause_min);
        self.count_max.is_none_or(|max| u64::from(failures) <= max).then_some(pause)
    }
}

fn read_with<T>(
    flag: &str,
    lookup: expand::EnvLookup<'_>,
    parse: impl FnOnce(Value) -> Result<T, ConfigError>,
) -> Result<T, CdcConfigError> {
    if flag == "stdout" || flag.contains("://") {
        return parse(json!({ "endpoint": flag })).map_err(CdcConfigError::Url);
    }
    let text = text::read(Path::new(flag))
        .map_err(|error| CdcConfigError::Unreadable(flag.to_owned(), error))?;
    let value = expand::parse(&text, lookup);
    value.and_then(parse).map_err(|error| CdcConfigError::File(flag.to_owned(), error))
}

/// Reads a URL or a file as a value for the cluster setting, with this machine's variables and
/// certificates inlined.
pub(crate) fn read_for_cluster(flag: &str) -> Result<Value, CdcConfigError> {
    read_with(flag, &|name| std::env::var(name).ok(), for_cluster)
}

/// Replaces the path in `ca_cert_file` with the certificates from that file.
pub(crate) fn for_cluster(mut value: Value) -> Result<Value, ConfigError> {
    if let Some(section) = value.get_mut("tls").and_then(Value::as_object_mut)
        && let Some(path) = section.get("ca_cert_file").and_then(Value::as_str)
        && !path.is_empty()
    {
        let pem = text::read(Path::new(path))
            .map_err(|error| ConfigError::rule(format!("cannot read {path}: {error}")))?;
        forbid(
            pem.contains("PRIVATE KEY"),
            "ca_cert_file contains a private key: remove the key from that file",
        )?;
        section.remove("ca_cert_file");
        section.insert("ca_cert".to_owned(), pem.into());
    }
    Ok(in_older_units(value))
}

/// Rewrites the durations and sizes in units that older releases understand.
fn in_older_units(mut value: Value) -> Value {
    let times = [
        "max_batch_delay",
        "high_watermark_interval",
        "transmit_timeout",
        "transmit_min_backoff",
        "transmit_max_backoff",
    ];
    use_older_units(&mut value, &times, &["max_queue_size"]);
    value
}

/// Returns which changes a value of the setting captures, or `None` if it is invalid.
pub(crate) fn capture_of(value: &Value) -> Option<Capture> {
    capture(&mut fields_of(value).ok()?).ok()
}

fn endpoint_in(value: &Value) -> String {
    fields_of(value).and_then(|mut fields| fields.required_text("endpoint")).unwrap_or_default()
}

/// Describes the endpoint of a valid configuration, without the parts that may hold a secret.
pub(crate) fn describe(value: &Value) -> String {
    let endpoint = endpoint_in(value);
    outbound::web_url(&endpoint).map_or(endpoint, |url| origin(&url))
}

/// Whether the endpoint's URL has more than a scheme, host and port. Anything more may be a secret.
pub(crate) fn has_secret(value: &Value) -> bool {
    endpoint_in(value).trim_end_matches('/') != describe(value)
}

/// A short hash that is equal on members that send the same events to the same endpoint. It ignores
/// the `tls` section, whose paths may differ.
pub(crate) fn summary(value: &Value) -> String {
    let mut fields = value.as_object().cloned().unwrap_or_default();
    fields.remove("tls");
    // Two bytes distinguish configurations, but are too few to confirm a guess at a secret.
    crate::common::util::hex::encode(&Sha256::digest(json!(fields).to_string())[..2])
}

fn fields_of(value: &Value) -> Result<Fields, ConfigError> {
    let mut value = value.clone();
    // Go programs write unset fields as zero values.
    if let Some(object) = value.as_object_mut() {
        object
            .retain(|name, value| name == "transmit_max_retries" || (*value != 0 && *value != ""));
    }
    Fields::new("in the file", value)
}

fn capture(fields: &mut Fields) -> Result<Capture, ConfigError> {
    let filter = filter(&fields.text("table_filter")?.unwrap_or_default())?;
    let wanted = Wanted {
        table: Arc::new(move |name| filter.is_match(name)),
        row_ids_only: fields.flag("row_ids_only")?.unwrap_or(false),
        bytes_max: fields.bytes("max_queue_size")?.unwrap_or(QUEUE_BYTES),
        space: SpaceSource::default(),
    };
    // Every restore is announced, but stored configurations may still have this field.
    fields.flag("announce_restores")?;
    Ok(Capture { wanted })
}

fn filter(text: &str) -> Result<Regex, ConfigError> {
    let has_variable =
        Regex::new(r"(^|[^\\\[])\$[A-Za-z]").is_ok_and(|pattern| pattern.is_match(text));
    forbid(has_variable, &format!("table_filter {text:?} names a variable that is not set"))?;
    Regex::new(text).map_err(|error| {
        ConfigError::rule(format!("table_filter is not a valid regular expression: {error}"))
    })
}

fn seconds(fields: &mut Fields, name: &str, default: u64) -> Result<Duration, ConfigError> {
    let time = fields.duration(name)?.unwrap_or(Duration::from_secs(default));
    if time < Duration::from_millis(1) {
        log::warn!("{name} is only {time:?}: a number counts nanoseconds; write seconds as \"5s\"");
    }
    Ok(time)
}

fn endpoint(fields: &mut Fields, source: ConfigSource) -> Result<CdcEndpoint, ConfigError> {
    let timeout = seconds(fields, "transmit_timeout", 5)?;
    let mut section = fields.section("tls", "in tls")?;
    let (pem, trust) = (section.non_empty_text("ca_cert")?, trust(section)?);
    let has_files = trust.authorities.is_some() || trust.identity.is_some();
    let command = backends::command::parse("command", fields.take("command"))
        .map_err(|_| ConfigError::rule("command must be a non-empty string or array of strings"))?;
    let endpoint = fields.required_text("endpoint")?;
    let uses_host = has_files || matches!(endpoint.as_str(), "exec" | "stdout");
    let rule = "exec, stdout and the files in tls are only for a node's own -cdc-config flag";
    forbid(uses_host && source == ConfigSource::Cluster, rule)?;
    let has_options = has_files || trust.trusts_any || trust.server_name.is_some();
    forbid(pem.is_some() && has_options, "shared CA certificates go with no other field in tls")?;
    match (endpoint.as_str(), command) {
        ("exec", Some(words)) => Ok(CdcEndpoint::Exec { words, timeout }),
        ("exec", None) | (_, Some(_)) => {
            Err(ConfigError::rule("\"endpoint\": \"exec\" and command go together"))
        }
        ("stdout", None) => Ok(CdcEndpoint::stdout()),
        (url, None) => {
            let layer =
                pem.map_or_else(|| tls::Layer::new(&trust), |pem| tls::Layer::trusting(&pem));
            CdcEndpoint::http(url, layer.map_err(ConfigError::rule)?, timeout)
        }
    }
}

fn trust(mut fields: Fields) -> Result<tls::Trust, ConfigError> {
    let trusts_any = fields.flag("insecure_skip_verify")?.unwrap_or(false);
    let mut file = |name| fields.non_empty_text(name).map(|path| path.map(PathBuf::from));
    let (certificate, key) = (file("cert_file")?, file("key_file")?);
    forbid(certificate.is_some() != key.is_some(), "cert_file and key_file in tls go together")?;
    let (identity, authorities) = (certificate.zip(key), file("ca_cert_file")?);
    let server_name = fields.non_empty_text("server_name")?;
    fields.finish().map(|()| tls::Trust { trusts_any, authorities, identity, server_name })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_words_mean_the_same() {
        for (policy, pause) in
            [(json!(1), json!(8_000_000_000_u64)), (json!("exponential"), json!("8s"))]
        {
            let config =
                CdcConfig::parse(json!({"endpoint": "stdout", "transmit_retry_policy": policy,
                "transmit_min_backoff": pause, "transmit_max_retries": 3, "max_batch_size": 0}))
                .unwrap();
            let pauses =
                [1, 2, 3, 4].map(|count| config.retries.pause(count).map(|pause| pause.as_secs()));
            assert_eq!((pauses, config.batch_size), ([Some(8), Some(16), Some(30), None], 10));
        }
    }

    #[test]
    fn errors_name_the_problem() {
        for (file, word) in [
            (json!({}), "endpoint is missing"),
            (json!({"endpoint": "localhost:80"}), "http://"),
            (json!({"endpoint": "stdout", "table_filter": "^$TABLES$"}), "not set"),
            (json!({"endpoint": "exec"}), "command"),
            (json!({"endpoint": "stdout", "table_filter": "("}), "table_filter"),
            (json!({"endpoint": "stdout", "tabel_filter": "a"}), "tabel_filter"),
            (json!({"endpoint": "stdout", "tls": {"cert_file": "a"}}), "key_file"),
        ] {
            let message = CdcConfig::parse(file).err().unwrap().to_string();
            assert!(message.contains(word), "{message}");
        }
    }
}
