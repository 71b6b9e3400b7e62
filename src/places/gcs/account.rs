//! Reads the key file of a service account, and signs its request for a token (RFC 7523).
//!
//! No message quotes the file, because it holds the private key.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::settings::{encode, is_url};
use crate::text;
use crate::tls::{CannotSign, RsaKey};

/// The default `token_uri`. It is the audience of every JWT, even of one sent through a relay.
const TOKEN_URI: &str = "https://oauth2.googleapis.com/token";

/// Allows work on objects and creating a bucket, but no change of permissions.
const SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";

const GRANT: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// The longest life that Google allows a JWT, and the usual life of a token.
pub(super) const LIFE_SECONDS: u64 = 3600;

/// A key file has a few kilobytes. The limit keeps a wrong path from filling the memory.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A service account with its key.
pub(super) struct Account {
    pub(super) email: String,
    pub(super) token_uri: String,
    pub(super) project: Option<String>,
    key_id: Option<String>,
    key: RsaKey,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("cannot read credentials_path {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, io::Error),
    #[error(
        "credentials_path {} must be the JSON key of a service account, but {}", .0.display(), .1
    )]
    Invalid(PathBuf, &'static str),
    #[error(transparent)]
    Signing(#[from] CannotSign),
}

impl Account {
    pub(super) fn read(path: &Path) -> Result<Self, KeyError> {
        let unreadable = |error| KeyError::Unreadable(path.to_owned(), error);
        let file = fs::metadata(path).map_err(unreadable)?;
        let account = if file.is_file() && file.len() <= FILE_BYTES_MAX {
            Self::parse(&text::read(path).map_err(unreadable)?)
        } else {
            Err("it is not a small file")
        };
        account.map_err(|why| KeyError::Invalid(path.to_owned(), why))
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let file: Value = serde_json::from_str(text).map_err(|_| "it is not JSON")?;
        let field = |name: &str| file[name].as_str().filter(|text| !text.is_empty());
        if field("type").is_some_and(|kind| kind != "service_account") {
            return Err("its type is not service_account");
        }
        let email = field("client_email").ok_or("it has no client_email")?.to_owned();
        let key = RsaKey::parse(field("private_key").ok_or("it has no private_key")?);
        let key = key.ok_or("its private_key is not an RSA key of 2048 to 4096 bits in PEM")?;
        let token_uri = field("token_uri").unwrap_or(TOKEN_URI).to_owned();
        if !is_url(&token_uri) {
            return Err("its token_uri is not like https://HOST/PATH");
        }
        let project = field("project_id").map(str::to_owned);
        let key_id = field("private_key_id").map(str::to_owned);
        Ok(Self { email, token_uri, project, key_id, key })
    }

    /// The form that asks for a token. `now` is in seconds since 1970.
    pub(super) fn form(&self, now: u64) -> Result<String, KeyError> {
        let mut header = json!({"alg": "RS256", "typ": "JWT"});
        if let Some(id) = &self.key_id {
            header["kid"] = json!(id);
        }
        let claims = json!({
            "iss": self.email, "scope": SCOPE, "aud": TOKEN_URI,
            "iat": now, "exp": now + LIFE_SECONDS,
        });
        let signed = [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes())?);
        Ok(format!("grant_type={}&assertion={signed}.{signature}", encode(GRANT)))
    }
}
