//! The discovery mode `etcd-kv`: a `Register` (a key with compare-and-swap that the nodes share) in
//! etcd 3.4 or later, accessed through its JSON gateway.
//!
//! The gateway encodes bytes in base64 and 64-bit numbers as strings, and omits empty fields.
//!
//! The gateway does not derive a user from a certificate, so a login needs `username`. If etcd 3.4
//! runs with `--config-file`, it needs `enable-grpc-gateway: true`.

use std::sync::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::web::{self, KvEndpoint, KvRequestError, KvTls};
use super::{CONFIG_LOCATION, finish};
use crate::common::fields::{ConfigError, Fields, whole};
use crate::common::os;
use crate::node::Register;

/// Settings of the gRPC client that rqlite uses. They are accepted, but have no effect.
const GRPC_SETTINGS: [&str; 10] = [
    "auto-sync-interval",
    "backoff-jitter-fraction",
    "backoff-wait-between",
    "dial-keep-alive-time",
    "dial-keep-alive-timeout",
    "max-unary-retries",
    "MaxCallRecvMsgSize",
    "MaxCallSendMsgSize",
    "permit-without-stream",
    "reject-old-cluster",
];

/// The error with which a server that has no users rejects a login.
const NO_LOGIN: &str = "authentication is not enabled";

pub(super) struct Etcd {
    endpoints: Vec<KvEndpoint>,
    key: String,
    /// The body of the request for a token.
    login: Option<Value>,
    /// The index of the endpoint that responded last, and its token. The token is kept because a
    /// login is slow.
    session: Mutex<Option<(usize, Option<String>)>>,
    _tls: KvTls,
}

impl Etcd {
    pub(super) fn new(fields: &mut Fields, prefix: &str) -> Result<Self, ConfigError> {
        let listed = fields.take("endpoints").unwrap_or_else(|| json!(["localhost:2379"]));
        let addresses: Vec<String> = serde_json::from_value(listed).unwrap_or_default();
        if addresses.is_empty() {
            return Err(ConfigError::wrong(
                "endpoints",
                CONFIG_LOCATION,
                "a list such as [\"host:2379\"]",
            ));
        }
        let has_tls = ["TLS", "tls_config"].iter().any(|name| fields.peek(name).is_some());
        let scheme = if has_tls { "https" } else { "http" };
        let tls = read_tls(fields)?;
        let dial = if fields.clone().count("dial-timeout") == Ok(Some(0)) {
            fields.take("dial-timeout");
            None
        } else {
            fields.duration("dial-timeout")?
        };
        let timeout = web::REQUEST_MAX.max(dial.unwrap_or_default());
        let endpoints =
            addresses.iter().map(|address| KvEndpoint::new(address, scheme, &tls, timeout));
        let endpoints = endpoints.collect::<Result<_, _>>()?;
        let password = fields.text("password")?.unwrap_or_default();
        let login = fields
            .non_empty_text("username")?
            .map(|name| json!({ "name": name, "password": password }));
        for name in GRPC_SETTINGS.into_iter().filter(|name| fields.take(name).is_some()) {
            log::warn!("{name} in -disco-config has no effect: Quorlite does not use gRPC");
        }
        let key = format!("/{prefix}/leader");
        Ok(Self { endpoints, key, login, session: Mutex::default(), _tls: tls })
    }

    /// Sends a request with the last session, and otherwise tries every endpoint. Both kinds of
    /// request that we send are safe to repeat.
    fn call(&self, path: &str, body: &Value) -> Result<Value, KvRequestError> {
        let mut session = os::lock(&self.session);
        let mut first = 0;
        if let Some((index, token)) = session.take() {
            if let Ok(answer) = post(&self.endpoints[index], path, token.as_deref(), body) {
                *session = Some((index, token));
                return Ok(answer);
            }
            first = index + 1;
        }
        let mut failures = Vec::new();
        for index in (first..self.endpoints.len()).chain(0..first) {
            let endpoint = &self.endpoints[index];
            let tried = self.log_in(endpoint).and_then(|token| {
                let answer = post(endpoint, path, token.as_deref(), body)?;
                *session = Some((index, token));
                Ok(answer)
            });
            match tried {
                Ok(answer) => return Ok(answer),
                Err(error) => failures.push(error),
            }
        }
        Err(KvRequestError::All(failures))
    }

    fn log_in(&self, endpoint: &KvEndpoint) -> Result<Option<String>, KvRequestError> {
        let Some(login) = &self.login else { return Ok(None) };
        match post(endpoint, "/v3/auth/authenticate", None, login) {
            Ok(answer) => Ok(answer["token"].as_str().map(str::to_owned)),
            Err(KvRequestError::Unexpected { text, .. }) if text.contains(NO_LOGIN) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Register for Etcd {
    fn name(&self) -> String {
        format!("the key {} in etcd", self.key)
    }

    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String> {
        let answer = self.call("/v3/kv/range", &json!({ "key": STANDARD.encode(&self.key) }))?;
        let Some(pair) = answer["kvs"].get(0) else { return Ok(None) };
        let entry = whole(&pair["mod_revision"]).zip(web::decode(&pair["value"]));
        entry.map(Some).ok_or_else(|| "the response is invalid".to_owned())
    }

    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String> {
        let (key, revision) = (STANDARD.encode(&self.key), revision.to_string());
        let body = json!({
            "compare": [{ "key": key, "target": "MOD", "mod_revision": revision }],
            "success": [{ "request_put": { "key": key, "value": STANDARD.encode(value) } }],
        });
        Ok(self.call("/v3/kv/txn", &body).map(drop)?)
    }
}

/// Reads `tls_config`, and also `TLS`, which has the parts of Go's TLS settings that JSON can
/// express.
fn read_tls(outer: &mut Fields) -> Result<KvTls, ConfigError> {
    let mut tls = KvTls::read(outer, &|_| None)?;
    let mut fields = outer.section("TLS", "in TLS")?;
    tls.trust.trusts_any |= fields.flag("InsecureSkipVerify")?.unwrap_or(false);
    tls.trust.server_name = fields.non_empty_text("ServerName")?.or(tls.trust.server_name);
    finish(fields);
    Ok(tls)
}

fn post(
    endpoint: &KvEndpoint,
    path: &str,
    token: Option<&str>,
    body: &Value,
) -> Result<Value, KvRequestError> {
    let mut headers = vec![("Content-Type", "application/json".to_owned())];
    headers.extend(token.map(|token| ("Authorization", token.to_owned())));
    let response = endpoint.send("POST", path, &headers, body.to_string().as_bytes())?;
    let answer = response.json();
    if response.status == 200 && answer["header"].is_object() {
        return Ok(answer);
    }
    let error = endpoint.unexpected(&response);
    Err(match remedy(response.status, &response.text) {
        Some(remedy) => KvRequestError::Remedied(Box::new(error), remedy),
        None => error,
    })
}

/// Returns advice for a set-up in which etcd serves gRPC, but its JSON gateway does not work.
fn remedy(status: u16, text: &str) -> Option<&'static str> {
    match status {
        400 if text.contains("CommonName") => Some(
            "etcd's JSON gateway takes no user from a certificate: use a client certificate \
             without a common name, and set username and password in -disco-config",
        ),
        404 => Some(
            "etcd's JSON gateway seems to be off: set `enable-grpc-gateway: true` in etcd's \
             configuration file",
        ),
        503 if text.contains("connection") || text.contains("transport") => Some(
            "etcd's JSON gateway cannot reach etcd. It presents the server's certificate as a \
             client, so that certificate needs the extended key usage clientAuth beside serverAuth",
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::remedy;

    /// These responses were recorded from etcd 3.4.23.
    #[test]
    fn a_gateway_that_does_not_work_has_a_remedy() {
        for (status, text, word) in [
            (400, "CommonName of client sending a request against gateway", "username"),
            (404, "404 page not found", "enable-grpc-gateway"),
            (503, r#"{"message":"connection closed","code":14}"#, "clientAuth"),
        ] {
            assert!(remedy(status, text).unwrap().contains(word), "{status}");
        }
        assert_eq!(remedy(503, "etcdserver: no leader"), None);
    }
}
