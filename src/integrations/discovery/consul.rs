//! The discovery mode `consul-kv`: a `Register` (a key with compare-and-swap that the nodes share)
//! in Consul, accessed through `/v1/kv`.
//!
//! Consul's environment variables supply the defaults, as in the client library that rqlite uses.
//!
//! The options are `address`, `scheme`, `datacenter`, `namespace`, `partition`, `token`,
//! `token_file` (read for each request), and `basic_auth` with `username` and `password`. The token
//! needs write access to the key.

use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::web::{self, KvEndpoint, KvRequestError, KvTls};
use super::{DiscoveryError, finish};
use crate::common::auth::Credentials;
use crate::common::fields::expand::EnvLookup;
use crate::common::fields::{ConfigError, Fields};
use crate::common::text;
use crate::node::Register;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

pub(super) struct Consul {
    endpoint: KvEndpoint,
    key: String,
    /// The request path with the common query parameters, to which one more parameter can be
    /// appended.
    target: String,
    token: ConsulToken,
    /// The value of the `Authorization` header, if basic authentication is configured.
    login: Option<String>,
    _tls: KvTls,
}

impl Consul {
    pub(super) fn new(
        fields: &mut Fields,
        prefix: &str,
        lookup: EnvLookup<'_>,
    ) -> Result<Self, DiscoveryError> {
        let key = format!("{prefix}/leader").trim_start_matches('/').to_owned();
        let mut target = format!("/v1/kv/{}?", utf8_percent_encode(&key, ESCAPED));
        for (parameter, value) in [
            ("dc", fields.non_empty_text("datacenter")?),
            ("ns", fields.non_empty_text("namespace")?.or_else(|| lookup("CONSUL_NAMESPACE"))),
            (
                "partition",
                fields.non_empty_text("partition")?.or_else(|| lookup("CONSUL_PARTITION")),
            ),
        ] {
            if let Some(value) = value {
                target += &format!("{parameter}={}&", utf8_percent_encode(&value, ESCAPED));
            }
        }
        let (token, login) = (ConsulToken::new(fields, lookup)?, login(fields, lookup)?);
        let address = fields.non_empty_text("address")?.or_else(|| lookup("CONSUL_HTTP_ADDR"));
        let address = address.as_deref().unwrap_or("127.0.0.1:8500");
        let default_scheme =
            if web::switch(lookup, "CONSUL_HTTP_SSL") == Some(true) { "https" } else { "http" };
        let scheme = fields.non_empty_text("scheme")?.unwrap_or_else(|| default_scheme.to_owned());
        let tls = KvTls::read(fields, lookup)?;
        let endpoint = KvEndpoint::new(address, &scheme, &tls, web::REQUEST_MAX)?;
        Ok(Self { endpoint, key, target, token, login, _tls: tls })
    }

    fn headers(&self) -> Result<Vec<(&'static str, String)>, KvRequestError> {
        let token = self.token.read()?.map(|token| ("X-Consul-Token", token));
        let login = self.login.clone().map(|login| ("Authorization", login));
        Ok(token.into_iter().chain(login).collect())
    }
}

impl Register for Consul {
    fn name(&self) -> String {
        format!("the key {} in Consul", self.key)
    }

    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String> {
        let target = format!("{}consistent", self.target);
        let response = self.endpoint.send("GET", &target, &self.headers()?, b"")?;
        let pair = &response.json()[0];
        match (response.status, pair["ModifyIndex"].as_u64().zip(web::decode(&pair["Value"]))) {
            (200, Some(entry)) => Ok(Some(entry)),
            // A 404 from a wrong server is harmless, because a node creates a cluster only after it
            // has read back its own key.
            (404, _) => Ok(None),
            _ => Err(self.endpoint.unexpected(&response).into()),
        }
    }

    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String> {
        let target = format!("{}cas={revision}", self.target);
        let response = self.endpoint.send("PUT", &target, &self.headers()?, value)?;
        if response.status == 200 && response.json().is_boolean() {
            return Ok(());
        }
        Err(self.endpoint.unexpected(&response).into())
    }
}

/// The source of the ACL token. A token file takes precedence over a literal token, and the
/// configuration over the environment.
struct ConsulToken {
    file: Option<String>,
    given: Option<String>,
}

impl ConsulToken {
    fn new(fields: &mut Fields, lookup: EnvLookup<'_>) -> Result<Self, DiscoveryError> {
        let (file, given) =
            match (fields.non_empty_text("token_file")?, fields.non_empty_text("token")?) {
                (None, None) => (lookup("CONSUL_HTTP_TOKEN_FILE"), lookup("CONSUL_HTTP_TOKEN")),
                both => both,
            };
        let token = Self { file, given };
        token.read()?;
        Ok(token)
    }

    /// Returns the token. The file is read each time, because tokens are replaced while nodes run.
    fn read(&self) -> Result<Option<String>, KvRequestError> {
        let Some(file) = &self.file else { return Ok(self.given.clone()) };
        let text = text::read(Path::new(file));
        let text = text.map_err(|error| KvRequestError::NoToken(file.clone(), error))?;
        let text = text.trim();
        Ok(if text.is_empty() { self.given.clone() } else { Some(text.to_owned()) })
    }
}

fn login(outer: &mut Fields, lookup: EnvLookup<'_>) -> Result<Option<String>, ConfigError> {
    let mut fields = outer.section("basic_auth", "in basic_auth")?;
    let password = fields.text("password")?.unwrap_or_default();
    let given =
        fields.non_empty_text("username")?.map(|name| Credentials::header(&name, &password));
    finish(fields);
    Ok(given.or_else(|| {
        let both = lookup("CONSUL_HTTP_AUTH")?;
        let (name, password) = both.split_once(':').unwrap_or((&both, ""));
        Some(Credentials::header(name, password))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::integrations::discovery::read_fields;

    #[test]
    fn the_configuration_and_the_environment_shape_the_requests() {
        let text = r#"{"address":"db:8501","scheme":"https","datacenter":"a&b","namespace":"n",
            "partition":"p","basic_auth":{"username":"me","password":"pw"},"token":"",
            "tls_config":{"insecure_skip_verify":true}}"#;
        let mut fields = read_fields(text).unwrap();
        let lookup = |name: &str| (name == "CONSUL_HTTP_TOKEN").then(|| "t".to_owned());
        let consul = Consul::new(&mut fields, "my db", &lookup).unwrap();
        assert_eq!(fields.finish(), Ok(()));
        assert_eq!(consul.target, "/v1/kv/my%20db/leader?dc=a%26b&ns=n&partition=p&");
        let headers = consul.headers().unwrap();
        assert_eq!(headers[0], ("X-Consul-Token", "t".to_owned()));
        assert_eq!(headers[1], ("Authorization", "Basic bWU6cHc=".to_owned()));
    }

    #[test]
    fn a_new_token_in_the_file_needs_no_restart() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = serde_json::json!({ "token_file": file.path().to_str() }).to_string();
        let consul = Consul::new(&mut read_fields(&text).unwrap(), "db", &|_| None).unwrap();
        for token in ["old", "new"] {
            std::fs::write(file.path(), format!("{token}\n")).unwrap();
            assert_eq!(consul.headers().unwrap(), [("X-Consul-Token", token.to_owned())]);
        }
    }
}
