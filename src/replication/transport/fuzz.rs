//! Fuzz target for node-to-node frames, with and without a valid checksum, and for the
//! `ProvenanceTag` header that accompanies them.

use super::frame::{self, VERSION};
use crate::replication::raft::ProvenanceTag;

pub(crate) fn frame(data: &[u8]) {
    // First treat the data as raw, untrusted input.
    frame::peek(data).ok();
    frame::decode(data).ok();
    if let Some(tag) = str::from_utf8(data).ok().and_then(ProvenanceTag::parse) {
        assert_eq!(ProvenanceTag::parse(&tag.to_string()), Some(tag), "a tag is read as written");
    }

    // Then add a valid prefix and checksum, so that the fields are parsed too.
    let mut framed = [b"QLT", [VERSION].as_slice(), data].concat();
    framed.extend(crc32c::crc32c(&framed).to_le_bytes());
    let Ok((envelope, contents)) = frame::decode(&framed) else { return };
    let (peeked, _) = frame::peek(&framed).expect("what can be read begins like it");
    assert_eq!(peeked, envelope, "the envelope of one frame");
    assert_eq!(contents.encode(&envelope, Vec::new()), framed, "there is one way to say a thing");
}
