//! The HTTP client and the TLS settings that the Consul and etcd discovery modes share.
//!
//! `tls_config` accepts `ca_file`, `ca_path`, `ca_pem`, `cert_file`, `cert_pem`, `key_file`,
//! `key_pem`, `insecure_skip_verify`, and `address`, the name in the server's certificate.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::Value;
use ureq::Agent;
use ureq::http::{Request, Uri};

use super::finish;
use crate::common::config::Address;
use crate::common::fields::expand::EnvLookup;
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::tls::Trust;
use crate::common::{outbound, proxy};

/// The time limit of a request, which is long enough for an election among the service's servers.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(5);

/// The size limit of a response. The value for a hundred voters needs a tenth of it.
const RESPONSE_BYTES_MAX: u64 = 256 << 10;

/// Size of each buffer of a connection. Requests and responses are small.
const BUFFER_BYTES: usize = 16 << 10;

/// How much of an error response the log shows.
const SHOWN_CHARACTERS_MAX: usize = 200;

/// One server of the key-value store.
pub(super) struct KvEndpoint {
    url: String,
    agent: Agent,
}

pub(super) struct KvResponse {
    pub(super) status: u16,
    pub(super) text: String,
}

/// Why a request got no usable response. Another server may still give one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KvRequestError {
    #[error("cannot read the token in {0}: {1}")]
    NoToken(String, io::Error),
    #[error("no answer from {url}: {error}")]
    NoAnswer { url: String, error: ureq::Error },
    #[error("{url} gives the unexpected answer {status} {text:?}")]
    Unexpected { url: String, status: u16, text: String },
    /// An error, with advice on how to fix it.
    #[error("{0}: {1}")]
    Remedied(Box<KvRequestError>, &'static str),
    /// Every server has failed. Holds the error of each.
    #[error("{}", .0.iter().map(Self::to_string).collect::<Vec<_>>().join("; "))]
    All(Vec<KvRequestError>),
}

/// The methods of `Register` report errors as strings.
impl From<KvRequestError> for String {
    fn from(error: KvRequestError) -> Self {
        error.to_string()
    }
}

impl KvEndpoint {
    /// Creates the client for one server. `scheme` applies if the address has none.
    pub(super) fn new(
        address: &str,
        scheme: &str,
        tls: &KvTls,
        timeout: Duration,
    ) -> Result<Self, ConfigError> {
        let rule = "an address contains a user name: use the fields username and password";
        forbid(address.contains('@'), rule)?;
        let (scheme, rest) = address.split_once("://").unwrap_or((scheme, address));
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        let uri = match url.parse::<Uri>() {
            Ok(uri) if matches!(scheme, "http" | "https") => uri,
            _ => return Err(ConfigError::rule(format!("{url} is not an http or https address"))),
        };
        let config = outbound::config()
            .proxy(proxy::find(&uri).map_err(ConfigError::rule)?)
            .timeout_global(Some(timeout))
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES);
        let agent = outbound::agent(config.build(), &tls.trust)
            .map_err(|error| ConfigError::rule(tls.explain(error.to_string())))?;
        Ok(Self { url, agent })
    }

    pub(super) fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, String)],
        body: &[u8],
    ) -> Result<KvResponse, KvRequestError> {
        let mut request = Request::builder().method(method).uri(format!("{}{target}", self.url));
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let exchange = || -> Result<KvResponse, ureq::Error> {
            let (head, mut body) = self.agent.run(request.body(body)?)?.into_parts();
            let text = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_string()?;
            Ok(KvResponse { status: head.status.as_u16(), text })
        };
        exchange().map_err(|error| KvRequestError::NoAnswer { url: self.url.clone(), error })
    }

    /// Describes a response that the caller cannot use.
    pub(super) fn unexpected(&self, response: &KvResponse) -> KvRequestError {
        let json = response.json();
        let text = json["message"].as_str().unwrap_or(response.text.trim());
        let text: String = text.chars().take(SHOWN_CHARACTERS_MAX).collect();
        KvRequestError::Unexpected { url: self.url.clone(), status: response.status, text }
    }
}

impl KvResponse {
    /// Returns `null` if the body is not JSON.
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }
}

/// Decodes the base64 value of a key. Both stores omit an empty value.
pub(super) fn decode(value: &Value) -> Option<Vec<u8>> {
    STANDARD.decode(value.as_str().unwrap_or_default()).ok()
}

/// The settings of `tls_config`. They must outlive the endpoints that use them.
#[derive(Default)]
pub(super) struct KvTls {
    pub(super) trust: Trust,
    /// In-memory files with the PEM that was given directly in a field, each with the field's name.
    /// [`Trust`] accepts only files, and this way no key reaches a disk.
    memory_files: Vec<(&'static str, File)>,
}

impl KvTls {
    /// Reads `tls_config`. `lookup` provides Consul's environment variables, which are the
    /// defaults.
    pub(super) fn read(outer: &mut Fields, lookup: EnvLookup<'_>) -> Result<Self, ConfigError> {
        let mut fields = outer.section("tls_config", "in tls_config")?;
        let mut tls = Self::default();
        let mut source = |pem, file, variable| -> Result<Option<PathBuf>, ConfigError> {
            let file = fields.non_empty_text(file)?.or_else(|| lookup(variable));
            let Some(text) = fields.non_empty_text(pem)? else {
                return Ok(file.map(PathBuf::from));
            };
            // Go reads these fields as base64.
            tls.store_in_memory(pem, &STANDARD.decode(&text).unwrap_or_else(|_| text.into_bytes()))
                .map(Some)
        };
        let mut authorities = source("ca_pem", "ca_file", "CONSUL_CACERT")?;
        let certificate = source("cert_pem", "cert_file", "CONSUL_CLIENT_CERT")?;
        let key = source("key_pem", "key_file", "CONSUL_CLIENT_KEY")?;
        let rule = "tls_config needs both a certificate and its key, or neither";
        forbid(certificate.is_some() != key.is_some(), rule)?;
        let dir = fields.non_empty_text("ca_path")?.or_else(|| lookup("CONSUL_CAPATH"));
        if let (None, Some(dir)) = (&authorities, dir) {
            let all = read_all(&dir)
                .map_err(|error| ConfigError::rule(format!("cannot read {dir}: {error}")))?;
            authorities = Some(tls.store_in_memory("ca_path", &all)?);
        }
        let name = fields.non_empty_text("address")?.or_else(|| lookup("CONSUL_TLS_SERVER_NAME"));
        let skips = fields.flag("insecure_skip_verify")?;
        tls.trust = Trust {
            trusts_any: skips.unwrap_or(switch(lookup, "CONSUL_HTTP_SSL_VERIFY") == Some(false)),
            authorities,
            identity: certificate.zip(key),
            server_name: name
                .map(|name| name.parse::<Address>().map_or(name, |address| address.host)),
        };
        finish(fields);
        Ok(tls)
    }

    fn store_in_memory(&mut self, field: &'static str, pem: &[u8]) -> Result<PathBuf, ConfigError> {
        let create = || -> io::Result<File> {
            let mut file = File::from(memfd_create(field, MemfdFlags::CLOEXEC)?);
            file.write_all(pem).map(|()| file)
        };
        let file = create().map_err(|error| {
            ConfigError::rule(format!("cannot keep {field} in memory: {error}"))
        })?;
        let path = path_of(&file);
        self.memory_files.push((field, file));
        Ok(path.into())
    }

    /// Replaces the paths of in-memory files in an error message with the names of their fields.
    fn explain(&self, message: String) -> String {
        self.memory_files
            .iter()
            .fold(message, |text, (field, file)| text.replace(&path_of(file), field))
    }
}

/// Reads a boolean variable as Go does.
pub(super) fn switch(lookup: EnvLookup<'_>, name: &str) -> Option<bool> {
    match lookup(name)?.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn read_all(dir: &str) -> io::Result<Vec<u8>> {
    let paths = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    let texts: io::Result<Vec<_>> = paths.filter(|path| path.is_file()).map(fs::read).collect();
    Ok(texts?.join(&b'\n'))
}
