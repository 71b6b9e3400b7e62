//! Parses `-cdc-config`: a URL, `stdout`, or a JSON file with rqlite's fields and some more.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use regex_lite::Regex;
use serde_json::{Value, json};

use super::endpoint::CdcEndpoint;
use crate::db::capture::Wanted;
use crate::fields::{ConfigError, Fields, expand, forbid};
use crate::node::Capture;
use crate::{backends, os, text, tls};

/// Default size limit of the outbox on disk. It holds millions of small events.
const QUEUE_BYTES: u64 = 512 << 20;

/// The settings of change data capture. The defaults are rqlite's.
pub(crate) struct CdcConfig {
    pub(crate) capture: Capture,
    pub(super) endpoint: CdcEndpoint,
    pub(super) service_id: Option<String>,
    pub(super) batch_size: usize,
    pub(super) batch_delay: Duration,
    /// How often the confirmed position is saved and shared.
    pub(super) watermark_interval: Duration,
    pub(super) retries: DeliveryRetries,
}

pub(super) struct DeliveryRetries {
    /// `None` retries for ever.
    count_max: Option<u64>,
    doubles: bool,
    pause_min: Duration,
    pause_max: Duration,
}

/// What the operator must correct before the node starts.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CdcConfigError {
    #[error(transparent)]
    Url(ConfigError),
    #[error("cannot read {0}: {1}; -cdc-config takes a URL, \"stdout\" or a JSON file")]
    Unreadable(String, io::Error),
    #[error("{0}: {1}")]
    File(String, ConfigError),
}

impl CdcConfig {
    pub(crate) fn read(flag: &str) -> Result<Self, CdcConfigError> {
        if flag == "stdout" || flag.contains("://") {
            return Self::parse(json!({ "endpoint": flag })).map_err(CdcConfigError::Url);
        }
        let text = text::read(Path::new(flag))
            .map_err(|error| CdcConfigError::Unreadable(flag.to_owned(), error))?;
        let value = expand::parse(&text, &|name| std::env::var(name).ok());
        value.and_then(Self::parse).map_err(|why| CdcConfigError::File(flag.to_owned(), why))
    }

    fn parse(mut value: Value) -> Result<Self, ConfigError> {
        // Go programs write unset fields as zero values.
        if let Some(all) = value.as_object_mut() {
            all.retain(|name, value| {
                name == "transmit_max_retries" || (*value != 0 && *value != "")
            });
        }
        let mut fields = Fields::new("in the file", value)?;
        let filter = filter(&fields.text("table_filter")?.unwrap_or_default())?;
        let wanted = Wanted {
            table: Arc::new(move |name| filter.is_match(name)),
            row_ids_only: fields.flag("row_ids_only")?.unwrap_or(false),
            bytes_max: fields.bytes("max_queue_size")?.unwrap_or(QUEUE_BYTES),
        };
        let announces_loads = fields.flag("announce_restores")?.unwrap_or(false);
        let batch_size = fields.count("max_batch_size")?.unwrap_or(10).max(1);
        let config = Self {
            capture: Capture { wanted, announces_loads },
            endpoint: endpoint(&mut fields)?,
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

    /// The pause after this many failures in a row, or `None` to give the batch up.
    pub(super) fn pause(&self, failures: u32) -> Option<Duration> {
        let doublings = if self.doubles { failures - 1 } else { 0 };
        let pause = os::backoff(self.pause_min, self.pause_max, doublings).max(self.pause_min);
        self.count_max.is_none_or(|max| u64::from(failures) <= max).then_some(pause)
    }
}

fn filter(text: &str) -> Result<Regex, ConfigError> {
    let has_variable = Regex::new(r"(^|[^\\\[])\$[A-Za-z]").is_ok_and(|it| it.is_match(text));
    forbid(has_variable, &format!("table_filter {text:?} names a variable that is not set"))?;
    Regex::new(text)
        .map_err(|why| ConfigError::rule(format!("table_filter is no regular expression: {why}")))
}

fn seconds(fields: &mut Fields, name: &str, default: u64) -> Result<Duration, ConfigError> {
    let time = fields.duration(name)?.unwrap_or(Duration::from_secs(default));
    if time < Duration::from_millis(1) {
        log::warn!("{name} is only {time:?}: a number counts nanoseconds; write seconds as \"5s\"");
    }
    Ok(time)
}

fn endpoint(fields: &mut Fields) -> Result<CdcEndpoint, ConfigError> {
    let timeout = seconds(fields, "transmit_timeout", 5)?;
    let trust = trust(fields.section("tls", "in tls")?)?;
    let command = backends::command::parse("command", fields.take("command"))
        .map_err(|_| ConfigError::rule("command must be a non-empty string or array of strings"))?;
    match (fields.required_text("endpoint")?.as_str(), command) {
        ("exec", Some(words)) => Ok(CdcEndpoint::Exec { words, timeout }),
        ("exec", None) | (_, Some(_)) => {
            Err(ConfigError::rule("\"endpoint\": \"exec\" and command go together"))
        }
        ("stdout", None) => Ok(CdcEndpoint::stdout()),
        (url, None) => CdcEndpoint::http(url, &trust, timeout),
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
                [1, 2, 3, 4].map(|count| config.retries.pause(count).map(|it| it.as_secs()));
            assert_eq!((pauses, config.batch_size), ([Some(8), Some(16), Some(30), None], 10));
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (file, word) in [
            (json!({}), "endpoint is missing"),
            (json!({"endpoint": "localhost:80"}), "http://"),
            (json!({"endpoint": "stdout", "table_filter": "^$TABLES$"}), "not set"),
            (json!({"endpoint": "exec"}), "command"),
            (json!({"endpoint": "stdout", "table_filter": "("}), "table_filter"),
            (json!({"endpoint": "stdout", "tabel_filter": "a"}), "tabel_filter"),
            (json!({"endpoint": "stdout", "tls": {"cert_file": "a"}}), "key_file"),
        ] {
            let why = CdcConfig::parse(file).err().unwrap().to_string();
            assert!(why.contains(word), "{why}");
        }
    }
}
