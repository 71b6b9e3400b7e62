//! Acts as a member on the Raft address, with the private key in a node's data directory.

use std::net::SocketAddr;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::Value;

use super::client::Client;

pub(crate) const PROOF_HEADER: &str = "x-quorlite-proof";

/// Reads `member.key`.
pub(crate) fn key_file(directory: &Path) -> Value {
    let text = std::fs::read_to_string(directory.join("member.key")).expect("the node has a key");
    text.lines().next().unwrap().parse().unwrap()
}

/// Returns the value of `PROOF_HEADER` for the node that listens at `address`.
pub(crate) fn proof(directory: &Path, address: SocketAddr) -> String {
    let file = key_file(directory);
    let seed = BASE64.decode(file["seed"].as_str().unwrap()).unwrap();
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed).unwrap();
    let key = BASE64.encode(pair.public_key());
    let hello = serde_json::json!({ "key": key, "vouchers": file["ring"]["vouchers"] }).to_string();
    let mut client = Client::connect(address).expect("it listens");
    let answer = client.request("POST", "/node/hello", &[], hello.as_bytes()).unwrap().json();
    let text = format!("Quorlite proof\n{}\n{address}", answer["key"].as_str().unwrap());
    format!("{key}.{}", BASE64.encode(pair.sign(text.as_bytes())))
}
