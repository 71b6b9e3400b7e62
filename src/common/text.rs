//! Converts text to UTF-8, for every file and request that a person may have saved.
//!
//! PowerShell and Excel save UTF-16, and many Windows editors add a byte order mark (BOM) to UTF-8.
//! The encoding comes from that mark or from the user, and is never guessed. `encoding_rs` does the
//! decoding. `encoding_rs_io` is not used, because it replaces malformed input silently.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use sha2::{Digest as _, Sha256};

use crate::common::util::streams;

/// Size of the decoder's input buffer.
const INPUT_BYTES: usize = 64 << 10;

/// Enough for a BOM, or for two UTF-16 code units.
pub(crate) const START_BYTES: usize = 4;

/// Stands for a malformed sequence in decoded text.
const INVALID_BYTE: u8 = 0xff;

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

/// How the encoding of an input is chosen.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Charset {
    /// The encoding that a BOM shows, or else this one.
    BomOr(&'static Encoding),
    /// This encoding, even if the first bytes look like the BOM of another.
    Fixed(&'static Encoding),
}

impl Charset {
    /// Returns the encoding of an input that begins with `start`, and the length of its BOM.
    pub(crate) fn resolve(self, start: &[u8]) -> (&'static Encoding, usize) {
        match (self, Encoding::for_bom(start)) {
            (Self::BomOr(_), Some(marked)) => marked,
            (Self::Fixed(given), Some(marked)) if marked.0 == given => marked,
            (Self::BomOr(given) | Self::Fixed(given), _) => (given, 0),
        }
    }
}

/// Reads text as UTF-8, without its byte order mark. After the first line, a read does not wait for
/// more input than it needs.
pub struct Utf8<R> {
    source: R,
    /// `None` once the first bytes have been read.
    charset: Option<Charset>,
    /// Whether malformed input is marked instead of refused.
    is_lenient: bool,
    /// `None` if the input passes through.
    decoder: Option<Decoder>,
    has_ended: bool,
    input: Vec<u8>,
    /// Text that is not returned yet.
    output: io::Cursor<Vec<u8>>,
}

impl<R: Read> Utf8<R> {
    /// Reads UTF-16 with a BOM, or else UTF-8, which passes through for the caller to validate.
    pub fn new(source: R) -> Self {
        Self { is_lenient: false, ..Self::lenient(source, Charset::BomOr(UTF_8)) }
    }

    /// Reads any encoding, and treats malformed sequences as [`decode`] does.
    pub(crate) fn lenient(source: R, charset: Charset) -> Self {
        let (decoder, has_ended, input, output) = Default::default();
        Self { source, charset: Some(charset), is_lenient: true, decoder, has_ended, input, output }
    }

    /// Reads the first bytes, which determine the encoding.
    fn begin(&mut self, charset: Charset) -> io::Result<()> {
        let (mut start, mut length) = ([0; START_BYTES], 0);
        // A pipe may pause after a short line.
        let is_line_end = |byte: &u8| b"\r\n".contains(byte);
        while length < START_BYTES && !self.has_ended && !start.iter().any(is_line_end) {
            let count = streams::read(&mut self.source, &mut start[length..])?;
            (length, self.has_ended) = (length + count, count == 0);
        }
        self.charset = None;
        let (encoding, bom) = charset.resolve(&start[..length]);
        let text = &start[bom..length];
        if self.is_lenient || encoding != UTF_8 {
            self.input = text.to_vec();
            self.decoder = Some(encoding.new_decoder_without_bom_handling());
            return self.decode_input(text.len());
        } else if unmarked_utf16(text).is_some() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, Malformed::NoBom));
        }
        self.output = io::Cursor::new(text.to_vec());
        Ok(())
    }

    /// Replaces `output` with the text of the first `count` bytes of `input`.
    fn decode_input(&mut self, count: usize) -> io::Result<()> {
        let decoder = self.decoder.as_mut().expect("the input needs decoding");
        let mut text = std::mem::take(&mut self.output).into_inner();
        text.clear();
        if !decode(decoder, &self.input[..count], self.has_ended, &mut text) && !self.is_lenient {
            let error = Malformed::Invalid(decoder.encoding().name());
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        self.output = io::Cursor::new(text);
        Ok(())
    }
}

impl<R: Read> Read for Utf8<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(charset) = self.charset {
            self.begin(charset)?;
        }
        loop {
            let count = self.output.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.has_ended {
                return Ok(count);
            } else if self.decoder.is_none() {
                return self.source.read(buffer);
            }
            self.input.resize(INPUT_BYTES, 0);
            let count = streams::read(&mut self.source, &mut self.input)?;
            self.has_ended = count == 0;
            self.decode_input(count)?;
        }
    }
}

/// Appends `raw` to `text` as UTF-8, and returns whether it was valid. Each malformed sequence
/// becomes a byte that is invalid in UTF-8, so that the caller can refuse just its line.
pub(crate) fn decode(
    decoder: &mut Decoder,
    mut raw: &[u8],
    is_last: bool,
    text: &mut Vec<u8>,
) -> bool {
    let longest = decoder.max_utf8_buffer_length_without_replacement(raw.len());
    let (mut length, space, mut is_valid) = (text.len(), longest.expect("a chunk is small"), true);
    loop {
        // The space suffices for the rest too, and one more byte is needed for `INVALID_BYTE`.
        text.resize(length + space + 1, 0);
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(raw, &mut text[length..][..space], is_last);
        (raw, length) = (&raw[read..], length + written);
        match result {
            DecoderResult::InputEmpty => {
                text.truncate(length);
                return is_valid;
            }
            DecoderResult::OutputFull => {}
            DecoderResult::Malformed(..) => {
                text[length] = INVALID_BYTE;
                (length, is_valid) = (length + 1, false);
            }
        }
    }
}

/// Why [`Utf8`] refuses its input.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// The input is invalid in the encoding of its BOM.
    #[error("the text looks like {0} but is invalid or truncated")]
    Invalid(&'static str),
    /// Read as UTF-8, the text would end at its first NUL.
    #[error("the text looks like UTF-16 without a byte order mark: save it as UTF-8")]
    NoBom,
}

/// Whether [`Utf8`] decodes or refuses input with these first bytes as UTF-16.
pub fn is_utf16(start: &[u8]) -> bool {
    Charset::BomOr(UTF_8).resolve(start).0 != UTF_8 || unmarked_utf16(start).is_some()
}

/// Returns the byte order if `text` begins like UTF-16 without a BOM. This only serves to explain a
/// refusal.
pub(crate) fn unmarked_utf16(text: &[u8]) -> Option<&'static Encoding> {
    match text {
        [1..=255, 0, 1..=255, 0, ..] => Some(UTF_16LE),
        [0, 1..=255, 0, 1..=255, ..] => Some(UTF_16BE),
        _ => None,
    }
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
                utf16(&with_bom, u16::to_le_bytes),
                utf16(&with_bom, u16::to_be_bytes),
            ];
            for (form, bytes) in saved.iter().enumerate() {
                let read = io::read_to_string(Utf8::new(&bytes[..])).unwrap();
                assert_eq!(read, text, "form {form}");
                assert_eq!(is_utf16(bytes), form > 1);
                let mut rest = &bytes[..];
                let slow = streams::from_fn(|buffer| rest.read(&mut buffer[..1]));
                if text.len() < 100 {
                    assert_eq!(io::read_to_string(Utf8::new(slow)).unwrap(), text, "form {form}");
                }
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
        let whole = utf16(&format!("\u{feff}{}", sample()), u16::to_le_bytes);
        let error = io::read_to_string(Utf8::new(&whole[..whole.len() - 1])).unwrap_err();
        assert_eq!(error.to_string(), "the text looks like UTF-16LE but is invalid or truncated");
        let alone = [b"\xff\xfea\0".as_slice(), &0xd83d_u16.to_le_bytes(), b"b\0"].concat();
        assert!(io::read_to_string(Utf8::new(&alone[..])).is_err(), "half a letter");
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let error = io::read_to_string(Utf8::new(&utf16("\nSELECT", order)[..])).unwrap_err();
            assert!(error.to_string().contains("without a byte order mark"), "{error}");
        }
    }

    #[test]
    fn a_bom_wins_unless_the_encoding_is_fixed_and_malformed_input_stays_invalid() {
        use Charset::{BomOr, Fixed};
        use encoding_rs::{SHIFT_JIS, WINDOWS_1252};

        for (raw, charset, expected) in [
            (&b"\xef\xbb\xbf\xc3\xa9"[..], BomOr(WINDOWS_1252), "\u{e9}".as_bytes()),
            (b"\xff\xfe\xe9\0\n\0", BomOr(UTF_8), "\u{e9}\n".as_bytes()),
            (b"\x80", BomOr(WINDOWS_1252), "\u{20ac}".as_bytes()),
            (b"a\xe9\nb", BomOr(UTF_8), b"a\xff\nb"),
            (b"\x81\nb", BomOr(SHIFT_JIS), b"\xff\nb"),
            (b"\xff\xfea\0\x3d\xd8\n\0b", BomOr(UTF_8), b"a\xff\n\xff"),
            (b"\xff\xfe\na\n", Fixed(UTF_8), b"\xff\xff\na\n"),
            (b"\xff\xfea\0", Fixed(UTF_16LE), b"a"),
        ] {
            let mut text = Vec::new();
            Utf8::lenient(raw, charset).read_to_end(&mut text).unwrap();
            assert_eq!(text, expected, "{}", raw.escape_ascii());
        }
    }
}
