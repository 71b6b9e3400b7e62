//! The file `member.key`, which holds a node's private key and the public keys that it accepts.
//!
//! It stays in place when the node's data is moved aside, so that the node can join the same
//! cluster again. A damaged file counts as missing.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::key_ring::KeyRing;
use crate::common::disk::durable;

const NAME: &str = "member.key";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyFile {
    /// The Raft id of the node that the key belongs to.
    pub(super) node: String,
    pub(super) seed: String,
    /// The private key that is to replace `seed`.
    pub(super) next_seed: Option<String>,
    pub(super) ring: KeyRing,
}

impl KeyFile {
    pub(super) fn read(directory: &Path) -> Option<Self> {
        serde_json::from_str(&read_line(&directory.join(NAME))?).ok()
    }

    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        write_line(&directory.join(NAME), &json!(self).to_string())
    }
}

/// Reads what [`write_line`] has written, unless it is damaged.
pub(super) fn read_line(path: &Path) -> Option<String> {
    let text = String::from_utf8(durable::read(path).ok()??).ok()?;
    text.lines().next().filter(|line| with_checksum(line) == text).map(str::to_owned)
}

pub(super) fn write_line(path: &Path, line: &str) -> io::Result<()> {
    durable::replace(path, with_checksum(line).as_bytes())
}

fn with_checksum(line: &str) -> String {
    format!("{line}\ncrc32c {:08x}\n", crc32c::crc32c(line.as_bytes()))
}
