//! The join token, which `quorlited init` prints and `quorlited join` accepts. It lets a new host
//! find the cluster, verify it, and be admitted.
//!
//! The token is `quorlite1.` followed by the base64 of: the SHA-256 of the CA certificate, the
//! secret, the members' HTTP addresses, and a CRC32C. The checksum distinguishes a mistyped token
//! from a wrong one.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};

use super::SetupError;
use crate::common::os;
use crate::common::util::hex;

/// The prefix of a token of any version.
pub(super) const TOKEN_NAME: &str = "quorlite";
const PREFIX: &str = "quorlite1.";
/// 128 bits cannot be guessed, so wrong attempts need not be throttled.
const SECRET_BYTES: usize = 16;

pub(super) struct JoinToken {
    /// The SHA-256 of the CA certificate.
    pub(super) authority: [u8; 32],
    pub(super) secret: [u8; SECRET_BYTES],
    /// The members' HTTP addresses.
    pub(super) addresses: Vec<String>,
}

/// The secret of the token. The greater of two secrets, by generation first, is the current one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TokenSecret {
    generation: u64,
    pub(super) bytes: [u8; SECRET_BYTES],
}

impl JoinToken {
    pub(super) fn text(&self) -> String {
        let addresses = self.addresses.join(",");
        let mut bytes = [&self.authority[..], &self.secret, addresses.as_bytes()].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    pub(super) fn parse(text: &str) -> Result<Self, SetupError> {
        // A terminal or an email may have wrapped the line.
        let text: String = text.split_whitespace().collect();
        let (version, rest) = text.split_once('.').ok_or(SetupError::MalformedToken)?;
        let number = version.strip_prefix(TOKEN_NAME).and_then(|digits| digits.parse::<u8>().ok());
        if number.is_some_and(|number| number > 1) {
            return Err(SetupError::Newer);
        }
        if !text.starts_with(PREFIX) {
            return Err(SetupError::MalformedToken);
        }
        let read = || {
            let bytes = URL_SAFE_NO_PAD.decode(rest).ok()?;
            let (bytes, sum) = bytes.split_last_chunk()?;
            let (authority, rest) = bytes.split_first_chunk()?;
            let (secret, addresses) = rest.split_first_chunk()?;
            let addresses = str::from_utf8(addresses).ok()?.split(',').map(str::to_owned).collect();
            let token = Self { authority: *authority, secret: *secret, addresses };
            (crc32c::crc32c(bytes).to_be_bytes() == *sum).then_some(token)
        };
        read().ok_or(SetupError::MalformedToken)
    }
}

impl TokenSecret {
    /// Returns a random secret that supersedes `old`.
    pub(super) fn superseding(old: Option<Self>) -> Self {
        let mut bytes = [0; SECRET_BYTES];
        os::fill_random(&mut bytes);
        Self { generation: old.map_or(1, |old| old.generation.saturating_add(1)), bytes }
    }

    pub(super) fn text(&self) -> String {
        format!("{} {}\n", self.generation, hex::encode(&self.bytes))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (generation, digits) = text.trim().split_once(' ')?;
        let bytes = hex::decode(digits)?.try_into().ok()?;
        Some(Self { generation: generation.parse().ok()?, bytes })
    }
}

pub(super) fn digest(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}
