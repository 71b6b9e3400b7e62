//! A node's Ed25519 key pair. Keys and signatures are Base64 text everywhere else.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use crate::common::os;

/// The public half of a key pair.
pub type PublicKey = String;

pub(super) struct KeyPair {
    pair: Ed25519KeyPair,
    /// The private half.
    pub(super) seed: String,
    pub(super) public: PublicKey,
}

impl KeyPair {
    pub(super) fn generate() -> Self {
        let mut seed = [0; 32];
        os::fill_random(&mut seed);
        Self::from_seed(&BASE64.encode(seed)).expect("any 32 bytes are a seed")
    }

    pub(super) fn from_seed(seed: &str) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&BASE64.decode(seed).ok()?).ok()?;
        Some(Self { seed: seed.to_owned(), public: BASE64.encode(pair.public_key()), pair })
    }

    pub(super) fn sign(&self, text: &str) -> String {
        BASE64.encode(self.pair.sign(text.as_bytes()))
    }
}

pub(super) fn has_signed(key: &str, text: &str, signature: &str) -> bool {
    let (Ok(key), Ok(signature)) = (BASE64.decode(key), BASE64.decode(signature)) else {
        return false;
    };
    UnparsedPublicKey::new(&ED25519, key).verify(text.as_bytes(), &signature).is_ok()
}
