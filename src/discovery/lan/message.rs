//! The questions and answers of the mode `lan`, which only holders of the secret can make or read.
//!
//! A question asks for the TXT record of `<challenge>._quorlite._tcp.local`. The challenge is an
//! empty sealed message in hexadecimal. The record is the node's Raft address, padded to a fixed
//! length, sealed together with that name, in base64. A sealed message is a random nonce followed
//! by the output of ChaCha20-Poly1305.
//!
//! A node presents the secret to every address that it calls. So the address comes from inside the
//! seal and never from the packet's header, and an answer counts only for its own question.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use simple_dns::rdata::{RData, TXT};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, ResourceRecord, TYPE};

use crate::{hex, os};

const SERVICE: &str = "._quorlite._tcp.local";

/// With its seal and in base64, this fits the 255 bytes of a TXT string.
pub(super) const ADDRESS_BYTES_MAX: usize = 152;

/// No name is asked twice, so caches should drop the record. 0 would mean a farewell.
const LIFETIME_SECONDS: u32 = 1;

pub(super) struct Key(LessSafeKey);

pub(super) struct Query {
    name: String,
    pub(super) packet: Vec<u8>,
}

impl Key {
    /// Derives the key. The hash that nodes send to each other does not reveal it.
    pub(super) fn new(secret: &[u8], cluster_name: &str) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"quorlite lan 1").extract(secret);
        let context = [cluster_name.as_bytes()];
        let key = extracted.expand(&context, &CHACHA20_POLY1305).expect("a key is short");
        Self(LessSafeKey::new(key.into()))
    }

    pub(super) fn query(&self) -> Query {
        let challenge = self.seal(SERVICE, Vec::new());
        let name = hex::encode(&challenge) + SERVICE;
        let mut packet = Packet::new_query(0);
        let asked = Name::new_unchecked(&name);
        packet.questions.push(Question::new(asked, TYPE::TXT.into(), CLASS::IN.into(), false));
        let packet = packet.build_bytes_vec().expect("a Vec takes everything");
        Query { name, packet }
    }

    /// Returns the answer if the packet is a question that was made with this key.
    pub(super) fn answer(&self, packet: &[u8], address: &str) -> Option<Vec<u8>> {
        let asked = Packet::parse(packet).ok()?.questions.pop()?.qname;
        let digits = str::from_utf8(asked.as_bytes().next()?).ok()?;
        self.open(SERVICE, hex::decode(digits)?)?;
        let name = format!("{digits}{SERVICE}");
        let sealed = self.seal(&name, format!("{address:ADDRESS_BYTES_MAX$}").into_bytes());
        let sealed = STANDARD.encode(sealed);
        let text = RData::TXT(TXT::new().with_string(&sealed).ok()?);
        let mut reply = Packet::new_reply(0);
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        let name = Name::new_unchecked(&name);
        reply.answers.push(ResourceRecord::new(name, CLASS::IN, LIFETIME_SECONDS, text));
        reply.build_bytes_vec().ok()
    }

    /// Returns the address if the packet answers this very query.
    pub(super) fn address(&self, query: &Query, packet: &[u8]) -> Option<String> {
        let RData::TXT(text) = Packet::parse(packet).ok()?.answers.pop()?.rdata else {
            return None;
        };
        let sealed = STANDARD.decode(String::try_from(text).ok()?).ok()?;
        String::from_utf8(self.open(&query.name, sealed)?.trim_ascii_end().to_vec()).ok()
    }

    fn seal(&self, context: &str, mut text: Vec<u8>) -> Vec<u8> {
        let mut random = [0; NONCE_LEN];
        os::fill_random(&mut random);
        let nonce = Nonce::assume_unique_for_key(random);
        self.0.seal_in_place_append_tag(nonce, Aad::from(context), &mut text).expect("it is short");
        [&random, text.as_slice()].concat()
    }

    fn open(&self, context: &str, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (nonce, text) = sealed.split_first_chunk_mut()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.0.open_in_place(nonce, Aad::from(context), text).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fresh_answer_with_the_same_secret_counts() {
        let key = Key::new(b"secret", "a");
        let query = key.query();
        let answer = key.answer(&query.packet, "board:4002").unwrap();
        assert_eq!(key.address(&query, &answer).as_deref(), Some("board:4002"));
        assert_eq!(key.address(&key.query(), &answer), None, "a replay");
        assert_eq!(key.answer(&answer, "b:1"), None, "an answer is no question");
        let longest = key.answer(&query.packet, &"x".repeat(ADDRESS_BYTES_MAX)).unwrap();
        assert_eq!(longest.len(), answer.len(), "the length tells nothing");
        for stranger in [Key::new(b"other", "a"), Key::new(b"secret", "b")] {
            assert_eq!(key.answer(&stranger.query().packet, "board:4002"), None);
            assert_eq!(stranger.address(&query, &answer), None);
        }
    }

    #[test]
    fn no_altered_packet_gives_another_address() {
        let key = Key::new(b"secret", "a");
        let query = key.query();
        for packet in [query.packet.clone(), key.answer(&query.packet, "b:1").unwrap()] {
            for (at, bit) in (0..packet.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let mut altered = packet.clone();
                altered[at] ^= 1 << bit;
                for bytes in [&altered, &altered[..at]] {
                    drop(key.answer(bytes, "b:1"));
                    assert!(key.address(&query, bytes).is_none_or(|address| address == "b:1"));
                }
            }
        }
    }
}
