//! The metadata that a backup carries itself: the time in its name, and its *label*.
//!
//! The catalogue (the list of backups at a target) may be stale or lost, so each backup embeds a
//! copy of its catalogue record. In gzip, this label is the record's JSON followed by its CRC-32C,
//! stored in the extra field of the first header (RFC 1952, section 2.3.1.1). Programs that
//! decompress the backup skip it. For zstd, see `zstd_label`. An uncompressed backup has no label.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::catalogue::BackupRecord;

/// Digits of the time that begins the name of a timestamped backup: YYYYMMDDhhmmss.
const TIME_DIGITS: usize = 14;

/// The length of a gzip header before its extra field, and the offset of its flags.
const HEADER_BYTES: usize = 10;
const FLAGS_AT: usize = 3;

/// The flag for an extra field.
const HAS_EXTRA: u8 = 4;

/// The id of Quorlite's subfield in the extra field.
const ID: [u8; 2] = *b"QL";

/// Parses the name of a timestamped backup whose configured name is `plain`. Returns its time in
/// milliseconds since 1970, and its number among the backups of that second.
pub(in crate::recovery::restore) fn time_of(name: &str, plain: &str) -> Option<(i64, u32)> {
    let prefix = name.strip_suffix(plain)?.strip_suffix('_')?;
    let (time, number) = prefix.split_once('_').unwrap_or((prefix, "1"));
    if time.len() != TIME_DIGITS {
        return None;
    }
    let time = DateTime::strptime("%Y%m%d%H%M%S", time).ok()?;
    Some((TimeZone::UTC.to_timestamp(time).ok()?.as_millisecond(), number.parse().ok()?))
}

/// Inserts the label into a gzip stream whose first header has no flags. A label that is too long
/// for the header is left out.
pub(crate) fn attach_label<R: Read>(
    mut packed: R,
    backup: &BackupRecord,
) -> io::Result<impl Read + use<R>> {
    let mut head = vec![0; HEADER_BYTES];
    packed.read_exact(&mut head)?;
    let text = encode_label(backup)?;
    // The subfield begins with 4 bytes: its id and its length.
    if let Ok(length) = u16::try_from(text.len() + 4) {
        head[FLAGS_AT] |= HAS_EXTRA;
        head.extend([length.to_le_bytes(), ID, (length - 4).to_le_bytes()].concat());
        head.extend(text);
    }
    Ok(Cursor::new(head).chain(packed))
}

/// Reads the label at the start of a backup that is not encrypted.
pub(crate) fn read_label(mut backup: impl Read) -> Option<BackupRecord> {
    // The 6 bytes are the length of the extra field, and the id and length of its first subfield.
    let mut head = [0; HEADER_BYTES + 6];
    backup.read_exact(&mut head).ok()?;
    let [0x1f, 0x8b, _, HAS_EXTRA, .., first, second, low, high] = head else { return None };
    let mut field = vec![0; u16::from_le_bytes([low, high]).into()];
    backup.read_exact(&mut field).ok()?;
    if [first, second] == ID { decode_label(&field) } else { None }
}

pub(super) fn encode_label(backup: &BackupRecord) -> io::Result<Vec<u8>> {
    // The sequence number is assigned by the catalogue, and the table names are unbounded in size,
    // so the label has neither.
    let backup =
        BackupRecord { sequence: 0, tables: BTreeMap::new(), is_verified: false, ..backup.clone() };
    let mut text = serde_json::to_vec(&backup)?;
    text.extend(crc32c::crc32c(&text).to_le_bytes());
    Ok(text)
}

pub(super) fn decode_label(label: &[u8]) -> Option<BackupRecord> {
    let (text, sum) = label.split_last_chunk()?;
    if *sum == crc32c::crc32c(text).to_le_bytes() {
        serde_json::from_slice(text).ok()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_round_trips_without_changing_the_content() {
        let backup =
            BackupRecord { name: "a".into(), tag: "c-2-7.ab".into(), ..BackupRecord::default() };
        let packed = crate::engine::export::compress::compress(&b"content"[..]).unwrap();
        let (mut stored, mut content) = (Vec::new(), String::new());
        attach_label(packed, &backup).unwrap().read_to_end(&mut stored).unwrap();
        flate2::read::GzDecoder::new(&stored[..]).read_to_string(&mut content).unwrap();
        assert_eq!((read_label(&stored[..]), content.as_str()), (Some(backup), "content"));
        let mut changed = stored.clone();
        changed[memchr::memmem::find(&stored, b"c-2").unwrap()] = b'd';
        assert_eq!(read_label(&changed[..]), None);
        (0..100).for_each(|length| assert_eq!(read_label(&stored[..length]), None));
    }
}
