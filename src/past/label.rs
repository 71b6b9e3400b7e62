//! The label with which a copy says what it is, in case the catalogue is stale or lost.
//!
//! It is the copy's entry of the catalogue, in the extra field of the first gzip header (RFC 1952,
//! section 2.3.1.1), followed by its CRC-32C. Programs that unpack the copy skip it. Other formats have no label.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};

use super::catalogue::Entry;

/// The length of a gzip header before its extra field, and the place of its flags.
const HEADER_BYTES: usize = 10;
const FLAGS_AT: usize = 3;

/// The flag for an extra field.
const HAS_EXTRA: u8 = 4;

/// The id of our part of the field.
const ID: [u8; 2] = *b"QL";

/// Puts the label into a gzip stream whose first header has no flags.
pub(crate) fn attach<R: Read>(mut packed: R, copy: &Entry) -> io::Result<impl Read + use<R>> {
    let mut head = vec![0; HEADER_BYTES];
    packed.read_exact(&mut head)?;
    // A catalogue gives the number, and the names of the tables have no limit.
    let copy = Entry { sequence: 0, tables: BTreeMap::new(), is_verified: false, ..copy.clone() };
    let mut text = serde_json::to_vec(&copy)?;
    text.extend(crc32c::crc32c(&text).to_le_bytes());
    if let Ok(length) = u16::try_from(text.len() + 4) {
        head[FLAGS_AT] |= HAS_EXTRA;
        head.extend([length.to_le_bytes(), ID, (length - 4).to_le_bytes()].concat());
        head.extend(text);
    }
    Ok(Cursor::new(head).chain(packed))
}

/// Reads the label at the start of a copy that is not encrypted.
pub(crate) fn read(mut copy: impl Read) -> Option<Entry> {
    let mut head = [0; HEADER_BYTES + 6];
    copy.read_exact(&mut head).ok()?;
    let [0x1f, 0x8b, _, HAS_EXTRA, .., first, second, low, high] = head else { return None };
    let mut field = vec![0; u16::from_le_bytes([low, high]).into()];
    copy.read_exact(&mut field).ok()?;
    let (text, sum) = field.split_last_chunk()?;
    let is_sound = [first, second] == ID && *sum == crc32c::crc32c(text).to_le_bytes();
    is_sound.then(|| serde_json::from_slice(text).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_comes_back_and_leaves_the_content_alone() {
        let copy = Entry { name: "a".into(), tag: "c-2-7.ab".into(), ..Entry::default() };
        let packed = crate::db::compress::compress(&b"content"[..]).unwrap();
        let (mut stored, mut content) = (Vec::new(), String::new());
        attach(packed, &copy).unwrap().read_to_end(&mut stored).unwrap();
        flate2::read::GzDecoder::new(&stored[..]).read_to_string(&mut content).unwrap();
        assert_eq!((read(&stored[..]), content.as_str()), (Some(copy), "content"));
        let mut changed = stored.clone();
        changed[memchr::memmem::find(&stored, b"c-2").unwrap()] = b'd';
        assert_eq!(read(&changed[..]), None);
        (0..100).for_each(|length| assert_eq!(read(&stored[..length]), None));
    }
}
