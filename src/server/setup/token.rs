//! The join token, which `quorlited init` prints and `quorlited join` accepts. It lets a new host
//! find the cluster, verify it, and be admitted.
//!
//! The token is `quorlite1.` followed by the base64 of: the SHA-256 of the CA certificate, a
//! *pass*, the members' HTTP addresses, and a CRC32C. The checksum distinguishes a mistyped token
//! from a wrong one.
//!
//! The pass is the time at which the token was printed, and a signature of that time and of the
//! members' `TokenSecret`. The member that admits a host compares the time with its own clock, so
//! the new host's clock does not matter. The signing key is the CA's key, because the tokens of
//! releases up to 0.7.0 contain the secret itself, and must not be usable for making passes.
//!
//! A token expires after 24 hours. `quorlited init -new-token` revokes all earlier tokens, but does
//! not lock out the nodes that have joined.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::SetupError;
use crate::common::os;
use crate::common::util::hex;

/// The prefix of a token of any version.
pub(super) const TOKEN_NAME: &str = "quorlite";
const PREFIX: &str = "quorlite1.";
const SECRET_BYTES: usize = 16;

/// The time in minutes in 4 bytes, and the signature. Its 96 bits cannot be guessed, so wrong
/// attempts need not be throttled.
type Pass = [u8; 16];

/// How long a token is valid.
const LIFETIME_MINUTES: u32 = 24 * 60;

/// How far a token's time may lie ahead. Without a limit, a token that was printed while the clock
/// was years ahead would stay valid for years.
const AHEAD_MINUTES_MAX: u32 = 60;

pub(super) struct JoinToken {
    /// The SHA-256 of the CA certificate.
    pub(super) authority: [u8; 32],
    pub(super) pass: Pass,
    /// The members' HTTP addresses.
    pub(super) addresses: Vec<String>,
}

/// The secret of the token. The greater of two secrets, by generation first, is the current one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TokenSecret {
    generation: u64,
    bytes: [u8; SECRET_BYTES],
}

impl JoinToken {
    pub(super) fn text(&self) -> String {
        let addresses = self.addresses.join(",");
        let mut bytes = [&self.authority[..], &self.pass, addresses.as_bytes()].concat();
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
            let (pass, addresses) = rest.split_first_chunk()?;
            let addresses = str::from_utf8(addresses).ok()?.split(',').map(str::to_owned).collect();
            let token = Self { authority: *authority, pass: *pass, addresses };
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

    /// Returns the pass of a token that is printed at `now`, a Unix time.
    pub(super) fn pass(&self, authority_key: &str, now: Duration) -> Pass {
        self.pass_at(authority_key, minutes(now))
    }

    fn pass_at(&self, authority_key: &str, minute: u32) -> Pass {
        let (key, time) =
            (hmac::Key::new(hmac::HMAC_SHA256, authority_key.as_bytes()), minute.to_be_bytes());
        let signature = hmac::sign(&key, &[&self.bytes[..], &time].concat());
        let bytes = [&time, signature.as_ref()].concat();
        *bytes.first_chunk().expect("a signature is longer than a pass")
    }

    /// Fails unless `pass` was made with this secret, and is valid at `now`.
    pub(super) fn check(
        &self,
        pass: &[u8],
        authority_key: &str,
        now: Duration,
    ) -> Result<(), SetupError> {
        let printed = u32::from_be_bytes(*pass.first_chunk().ok_or(SetupError::WrongSecret)?);
        if bool::from(self.bytes.ct_eq(pass)) {
            return Err(SetupError::ExpiredToken);
        }
        if !bool::from(self.pass_at(authority_key, printed).ct_eq(pass)) {
            return Err(SetupError::WrongSecret);
        }
        let valid =
            printed.saturating_sub(AHEAD_MINUTES_MAX)..=printed.saturating_add(LIFETIME_MINUTES);
        if valid.contains(&minutes(now)) { Ok(()) } else { Err(SetupError::ExpiredToken) }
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

fn minutes(time: Duration) -> u32 {
    u32::try_from(time.as_secs() / 60).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_valid_for_a_day_and_its_time_cannot_be_changed() {
        let (secret, at) = (TokenSecret::superseding(None), Duration::from_hours);
        let pass = secret.pass("key", at(100));
        for (hour, is_valid) in [(98, false), (99, true), (124, true), (125, false)] {
            assert_eq!(secret.check(&pass, "key", at(hour)).is_ok(), is_valid, "{hour}");
        }
        let extended = [&secret.pass("key", at(200))[..4], &pass[4..]].concat();
        assert!(matches!(secret.check(&extended, "key", at(200)), Err(SetupError::WrongSecret)));
        assert!(secret.check(&pass, "other key", at(100)).is_err());
        assert!(TokenSecret::superseding(Some(secret)).check(&pass, "key", at(100)).is_err());
        let of_0_7_0 = secret.check(&secret.bytes, "key", at(100));
        assert!(matches!(of_0_7_0, Err(SetupError::ExpiredToken)));
    }
}
