//! Reads text files in UTF-8 or UTF-16, with or without a byte order mark (BOM).
//!
//! PowerShell and Excel save UTF-16, and many Windows editors add a BOM to UTF-8. Read every file
//! that a person may have saved through [`Utf8`], which yields plain UTF-8.
//!
//! UTF-16 is decoded by the standard library, which keeps 160 kB of `encoding_rs` out of the server.
//! `encoding_rs_io` would also replace malformed input silently.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest as _, Sha256};

/// Size of the decoder's input buffer.
const INPUT_BYTES: usize = 16 << 10;

/// Bytes needed to detect the encoding: two UTF-16 code units.
const START_BYTES: usize = 4;

/// The name of a UTF-16 byte order, and the function that reads a code unit in that order.
type Utf16 = (&'static str, fn([u8; 2]) -> u16);

const UTF_16LE: Utf16 = ("UTF-16LE", u16::from_le_bytes);
const UTF_16BE: Utf16 = ("UTF-16BE", u16::from_be_bytes);

/// The BOMs and their encodings. UTF-8 needs no decoder.
const BOMS: &[(&[u8], Option<Utf16>)] =
    &[(b"\xef\xbb\xbf", None), (b"\xff\xfe", Some(UTF_16LE)), (b"\xfe\xff", Some(UTF_16BE))];

/// A hash of a small file's contents, used to detect an edit. The modification time may be too
/// coarse for that.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct FileDigest([u8; 32]);

impl FileDigest {
    /// Hashes the file. Returns `None` unless it is a readable regular file.
    pub(crate) fn read(path: &Path) -> Option<Self> {
        if !path.is_file() {
            return None;
        }
        let bytes = std::fs::read(path).ok()?;
        Some(Self(Sha256::digest(bytes).into()))
    }
}

/// Reads text as UTF-8, without its byte order mark.
///
/// Input that needs no decoding passes through unchanged. The caller must validate it as UTF-8.
pub struct Utf8<R> {
    source: R,
    /// Whether the first bytes have been read, which determine `utf16`.
    has_begun: bool,
    utf16: Option<Utf16>,
    /// UTF-16 that is read and not decoded yet.
    input: Vec<u8>,
    /// Text that is not returned yet.
    output: io::Cursor<Vec<u8>>,
}

impl<R: Read> Utf8<R> {
    /// Detects the encoding from the first bytes.
    pub fn new(source: R) -> Utf8<R> {
        let (has_begun, utf16, input, output) = Default::default();
        Utf8 { source, has_begun, utf16, input, output }
    }

    fn begin(&mut self) -> io::Result<()> {
        let mut start = read_start(&mut self.source)?;
        let (bom, utf16) = encoding_of(&start).unwrap_or_default();
        start.drain(..bom);
        *if utf16.is_some() { &mut self.input } else { self.output.get_mut() } = start;
        (self.has_begun, self.utf16) = (true, utf16);
        Ok(())
    }

    /// Replaces `output` with the next text, which is empty at the end of the input.
    fn decode(&mut self, (name, unit): Utf16) -> io::Result<()> {
        let capacity = INPUT_BYTES - self.input.len();
        let more = self.source.by_ref().take(capacity as u64).read_to_end(&mut self.input)?;
        let units = self.input.as_chunks().0.iter().copied().map(unit);
        let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
        self.input.drain(..2 * text.encode_utf16().count());
        // Up to three bytes may be the start of a surrogate pair.
        if self.input.len() > if more < capacity { 0 } else { 3 } {
            return Err(io::Error::new(io::ErrorKind::InvalidData, Malformed(name)));
        }
        self.output = io::Cursor::new(text.into_bytes());
        Ok(())
    }
}

impl<R: Read> Read for Utf8<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_begun {
            self.begin()?;
        }
        match (self.output.read(buffer)?, self.utf16) {
            (0, None) => self.source.read(buffer),
            (0, Some(utf16)) if !buffer.is_empty() => {
                self.decode(utf16)?;
                self.output.read(buffer)
            }
            (count, _) => Ok(count),
        }
    }
}

/// The error of [`Utf8`] for input that is invalid in the named encoding.
#[derive(Debug, thiserror::Error)]
#[error("the text looks like {0} but is invalid or truncated")]
pub struct Malformed(&'static str);

/// Whether these first bytes indicate UTF-16. No other text starts the same way.
pub fn is_utf16(start: &[u8]) -> bool {
    matches!(encoding_of(start), Some((_, Some(_))))
}

/// Returns the BOM's length and the encoding. Without a BOM, a zero byte next to an ASCII character
/// indicates UTF-16.
fn encoding_of(start: &[u8]) -> Option<(usize, Option<Utf16>)> {
    let matched_bom = BOMS.iter().find(|(bom, _)| start.starts_with(bom));
    matched_bom.map(|(bom, encoding)| (bom.len(), *encoding)).or(match start {
        [1..=255, 0] | [1..=255, 0, 1..=255, ..] => Some((0, Some(UTF_16LE))),
        [0, 1..=255] | [0, 1..=255, 0, ..] => Some((0, Some(UTF_16BE))),
        _ => None,
    })
}

/// Reads the first bytes, which determine the encoding. Stops early after a short line, because a
/// pipe may pause there.
fn read_start(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let (mut start, mut length) = ([0; START_BYTES], 0);
    while length < START_BYTES
        && !matches!(start[..length], [1..=127, b'\n' | b'\r'] | [1..=127, 1..=127, b'\n' | b'\r'])
    {
        match crate::common::util::streams::read(source, &mut start[length..])? {
            0 => break,
            count => length += count,
        }
    }
    Ok(start[..length].to_vec())
}

/// Reads and decodes a whole text file. Fails on I/O errors and invalid encoding.
pub fn read(path: &Path) -> io::Result<String> {
    io::read_to_string(Utf8::new(File::open(path)?))
}

/// Escapes the characters for which `needs_escape` returns true.
pub(crate) fn escaped(text: Cow<'_, str>, needs_escape: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text;
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for letter in text.chars() {
        if needs_escape(letter) {
            escaped.extend(letter.escape_default());
        } else {
            escaped.push(letter);
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Text that spans several buffers, with characters of one to four bytes.
    fn sample() -> String {
        "a\u{e9}\u{20ac}\u{1f600}\r\n".repeat(9_000)
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_same_text_comes_out_however_it_was_saved() {
        for text in ["", "a", "ab", "SELECT 1;\n", &sample()] {
            let with_bom = format!("\u{feff}{text}");
            let saved = [
                text.as_bytes().to_owned(),
                with_bom.as_bytes().to_owned(),
                utf16(text, u16::to_le_bytes),
                utf16(text, u16::to_be_bytes),
                utf16(&with_bom, u16::to_le_bytes),
                utf16(&with_bom, u16::to_be_bytes),
            ];
            for (form, bytes) in saved.iter().enumerate() {
                let read = io::read_to_string(Utf8::new(&bytes[..])).unwrap();
                assert_eq!(read, text, "form {form}");
                assert_eq!(is_utf16(bytes), form > 1 && (form > 3 || !text.is_empty()));
            }
        }
    }

    #[test]
    fn only_a_leading_bom_is_removed() {
        let read = |bytes: &[u8]| {
            let mut output = Vec::new();
            Utf8::new(bytes).read_to_end(&mut output).map(|_| output)
        };
        assert_eq!(read(b"\xef\xbb\xbfa\xef\xbb\xbf").unwrap(), b"a\xef\xbb\xbf");
        assert_eq!(read(b"Z\xfcrich").unwrap(), b"Z\xfcrich", "not UTF-8, and left to the caller");
    }

    #[test]
    fn broken_utf16_is_refused() {
        let whole = utf16(&sample(), u16::to_le_bytes);
        let error = io::read_to_string(Utf8::new(&whole[..whole.len() - 1])).unwrap_err();
        assert_eq!(error.to_string(), "the text looks like UTF-16LE but is invalid or truncated");
        let alone = [b"a\0".as_slice(), &0xd83d_u16.to_le_bytes(), b"b\0"].concat();
        assert!(io::read_to_string(Utf8::new(&alone[..])).is_err(), "half a letter");
    }
}
