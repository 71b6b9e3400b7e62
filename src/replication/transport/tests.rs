//! Tests that frames round-trip and that corrupt frames are refused.

use std::sync::Arc;

use super::contents::FrameContents;
use super::frame::{self, BadFrame, FrameEnvelope, VERSION};
use super::limits::PIECE_BYTES;
use crate::common::util::hex;
use crate::replication::raft::{EntryId, EntryKind, Payload};
use crate::replication::storage::Entry;

const LAST: EntryId = EntryId { term: 6, index: 9 };

fn envelope() -> FrameEnvelope {
    FrameEnvelope {
        term: 7,
        membership_index: 3,
        cluster: "c0ffee".to_owned(),
        from: "n1/a".to_owned(),
        to: "n2/b".to_owned(),
    }
}

fn entry(index: u64, kind: EntryKind, body: &[u8]) -> Entry {
    Entry { id: EntryId { term: 5, index }, kind, body: Arc::from(body) }
}

/// Returns an example of each kind of frame.
fn all_kinds() -> Vec<FrameContents<'static>> {
    let payloads = [
        Payload::PreVote { last: LAST },
        Payload::PreVoteReply { granted: true },
        Payload::Vote { last: LAST, is_transfer: true },
        Payload::VoteReply { granted: false },
        Payload::Heartbeat { commit: 1, round: 2 },
        Payload::HeartbeatReply { round: 3, matched: 4, last: 5 },
        Payload::Appended { matched: 6, round: 7 },
        Payload::Refused { prev: 8, hint: LAST, round: 9 },
        Payload::TimeoutNow,
    ];
    let entries = vec![
        entry(10, EntryKind::Noop, b""),
        entry(11, EntryKind::Command, b"body"),
        entry(12, EntryKind::Membership, b"{}"),
    ];
    let others = [
        FrameContents::Append { prev: LAST, commit: 1, round: 2, entries },
        FrameContents::Append { prev: LAST, commit: 1, round: 2, entries: Vec::new() },
        FrameContents::BodyPiece { sha256: [3; 32], bytes: 9, offset: 4, piece: b"piece" },
        FrameContents::SnapshotBegin {
            session: 1,
            last: LAST,
            bytes: 2,
            membership: "{}",
            settings: b"\xff",
        },
        FrameContents::SnapshotPiece { session: 1, offset: 4, piece: b"piece" },
        FrameContents::SnapshotEnd { session: 1, sha256: [4; 32] },
        FrameContents::LargeAppend {
            prev: LAST,
            commit: 1,
            round: 2,
            term: 6,
            kind: EntryKind::Command,
            sha256: [6; 32],
        },
        FrameContents::Have { offset: 77 },
        FrameContents::Held,
        FrameContents::BodyNeeded { sha256: [5; 32] },
        FrameContents::Removed { index: 12 },
    ];
    payloads.into_iter().map(FrameContents::Message).chain(others).collect()
}

#[test]
fn every_kind_round_trips() {
    for contents in all_kinds() {
        let bytes = contents.encode(&envelope(), vec![9; 5]);
        assert_eq!(frame::decode(&bytes), Ok((envelope(), contents)));
        assert_eq!(frame::peek(&bytes[..100.min(bytes.len())]).unwrap().0, envelope());
    }
}

#[test]
fn truncated_altered_or_extended_frames_are_rejected() {
    for contents in all_kinds() {
        let whole = contents.encode(&envelope(), Vec::new());
        for end in 0..whole.len() {
            assert!(frame::decode(&whole[..end]).is_err(), "{contents:?} cut at {end}");
            // The result does not matter, but it must not panic.
            drop(frame::peek(&whole[..end]));
        }
        for at in 0..whole.len() {
            for change in 1..=255 {
                let mut altered = whole.clone();
                altered[at] ^= change;
                assert!(frame::decode(&altered).is_err(), "{contents:?} altered at {at}");
                drop(frame::peek(&altered));
            }
        }
        assert!(frame::decode(&[&whole[..], &[0]].concat()).is_err(), "{contents:?} and more");
    }
}

/// Replaces the checksum of an altered frame with a valid checksum, as a faulty node would.
fn resealed(bytes: &[u8]) -> Vec<u8> {
    let body = &bytes[..bytes.len() - 4];
    [body, &crc32c::crc32c(body).to_le_bytes()[..]].concat()
}

#[test]
fn altered_fields_with_a_valid_checksum_are_decoded_safely() {
    for contents in all_kinds() {
        let whole = contents.encode(&envelope(), Vec::new());
        for at in 4..whole.len() - 4 {
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                let mut altered = whole.clone();
                altered[at] = byte;
                // Some of these are still valid frames. They must re-encode to the same bytes.
                if let Ok((envelope, contents)) = frame::decode(&resealed(&altered)) {
                    let again = contents.encode(&envelope, Vec::new());
                    assert_eq!(again, resealed(&altered), "what is understood is all there was");
                }
            }
        }
        let longer = resealed(&[&whole[..], &[1]].concat());
        let is_open_ended = matches!(
            contents,
            FrameContents::BodyPiece { .. }
                | FrameContents::SnapshotPiece { .. }
                | FrameContents::Append { .. }
        );
        let decoded = frame::decode(&longer);
        assert!(is_open_ended || decoded.is_err(), "{contents:?} with bytes behind it");
    }
}

#[test]
fn random_bytes_are_rejected() {
    let mut state = 1_u64;
    let mut bytes = Vec::new();
    for round in 0..20_000 {
        bytes.clear();
        for _ in 0..round % 200 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            bytes.push(state.to_be_bytes()[0]);
        }
        assert!(frame::decode(&bytes).is_err());
        let mut headed = b"QLT\x01".to_vec();
        headed.extend_from_slice(&bytes);
        headed.extend_from_slice(&[0; 4]);
        drop(frame::decode(&resealed(&headed)));
    }
}

#[test]
fn a_version_error_states_both_versions() {
    let mut bytes = FrameContents::Held.encode(&envelope(), Vec::new());
    bytes[3] = VERSION + 1;
    let error = frame::decode(&resealed(&bytes)).unwrap_err();
    assert_eq!(error, BadFrame::Version(2));
    let text = error.to_string();
    assert!(text.contains("version 1 ") && text.contains("version 2:"), "{text}");
    let mut bytes = FrameContents::Held.encode(&envelope(), Vec::new());
    bytes[4] = 99;
    assert_eq!(frame::decode(&resealed(&bytes)).unwrap_err(), BadFrame::Kind(99));
}

#[test]
fn a_large_append_must_have_exactly_one_entry() {
    let long = entry(10, EntryKind::Command, &vec![b'x'; 5 << 20]);
    let append = |entries| FrameContents::Append { prev: LAST, commit: 0, round: 0, entries };
    let one = append(vec![long.clone()]).encode(&envelope(), Vec::new());
    assert!(frame::decode(&one).is_ok());
    let two = append(vec![long, entry(11, EntryKind::Noop, b"")]).encode(&envelope(), Vec::new());
    assert_eq!(frame::decode(&two).unwrap_err(), BadFrame::Content(7));
    let piece = &vec![0; PIECE_BYTES + 1];
    let piece = FrameContents::SnapshotPiece { session: 1, offset: 0, piece };
    let piece = piece.encode(&envelope(), Vec::new());
    assert_eq!(frame::decode(&piece).unwrap_err(), BadFrame::Content(18));
}

#[test]
fn digests_round_trip_through_hex() {
    let name = "0123456789abcdef".repeat(4);
    assert_eq!(hex::sha256(&name).map(|digest| hex::encode(&digest)), Some(name.clone()));
    for wrong in [&name[1..], "", &name.to_uppercase(), &format!("{name}0"), &"\u{e9}".repeat(32)] {
        assert_eq!(hex::sha256(wrong), None, "{wrong}");
    }
}
