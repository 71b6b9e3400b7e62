//! Stores the *label* of a zstd-compressed backup: an embedded copy of its catalogue record, which
//! describes the backup if the catalogue is lost (see `label`).
//!
//! The label is followed by its length, and both are stored in a skippable frame (RFC 8878, section
//! 3.1.2). That frame comes last, because readers detect the format by the first bytes, and some
//! decompress only one frame.

use std::io::{self, Cursor, Read};

use super::catalogue::BackupRecord;
use super::label::{decode_label, encode_label};
use crate::common::util::streams;

/// The magic number of an ordinary zstd frame.
pub(in crate::recovery::restore) const ZSTD_START: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();
/// The magic number of a skippable frame.
const SKIPPABLE: u32 = 0x184d_2a50;

/// Enough trailing bytes for the longest label and its length.
pub(in crate::recovery::restore) const END_BYTES: usize = 1 << 17;

pub(crate) fn attach<R: Read>(packed: R, backup: &BackupRecord) -> io::Result<impl Read + use<R>> {
    let (text, mut frame) = (encode_label(backup)?, Vec::new());
    if let Ok(length) = u16::try_from(text.len()) {
        let head = [SKIPPABLE, u32::from(length) + 2].map(u32::to_le_bytes);
        frame = [head.as_flattened(), &text, &length.to_le_bytes()].concat();
    }
    Ok(packed.chain(Cursor::new(frame)))
}

/// Reads the label, which requires reading the whole backup. Returns `None` if there is no valid
/// label.
pub(in crate::recovery::restore) fn read(
    mut backup: impl Read,
) -> io::Result<Option<BackupRecord>> {
    let mut end = Vec::new();
    while let more @ [_, ..] = &streams::read_prefix(&mut backup, END_BYTES as u64)?[..] {
        end.drain(..end.len().saturating_sub(END_BYTES));
        end.extend_from_slice(more);
    }
    Ok(end.split_last_chunk().and_then(|(rest, length)| {
        decode_label(&rest[rest.len().checked_sub(u16::from_le_bytes(*length).into())?..])
    }))
}
