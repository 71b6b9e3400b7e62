//! Parallel decompression of the gzip streams that `compress` writes.
//!
//! A gzip member does not record its length, so the stream is cut wherever the bytes of a header
//! appear, and each piece is decoded on its own. Those bytes can also occur inside a member. A piece
//! therefore counts only if it is exactly one valid member, which proves that the next piece begins
//! where a sequential decoder would continue.
//!
//! From the first piece that fails this test, and for the last member, an ordinary decoder takes
//! over. Any gzip stream thus gives the same bytes and the same errors as with that decoder alone.

use std::collections::VecDeque;
use std::io::{self, BufReader, Cursor, Read};
use std::mem;

use flate2::bufread::{GzDecoder, MultiGzDecoder};

use super::compress::{BLOCK_BYTES, MEMBER_START};
use crate::common::os::{BackgroundQueue, BackgroundTask};
use crate::common::util::streams;

const DECODERS: usize = 2;

/// With two pieces for each thread, it need not wait while its last result is being read.
const PENDING_MAX: usize = 2 * DECODERS;

/// Enough for a stored block and the longest label. A longer member is another program's.
const PIECE_BYTES_MAX: usize = BLOCK_BYTES + (128 << 10);

const READ_BYTES: usize = 32 << 10;

/// Decompresses a gzip stream. This reads up to 2 MB ahead of the bytes that it has returned.
pub(crate) fn decompress<'a>(source: impl Read + 'a) -> impl Read + 'a {
    let (mut pieces, mut rest) = (Pieces::new(Box::new(source)), None);
    streams::from_fn(move |buffer| {
        while rest.is_none() && pieces.unread().is_empty() {
            if !pieces.advance()? {
                let packed = BufReader::with_capacity(READ_BYTES, pieces.take_rest());
                rest = Some(MultiGzDecoder::new(packed));
            }
        }
        match &mut rest {
            Some(rest) => rest.read(buffer),
            None => pieces.unread().read(buffer).inspect(|count| pieces.position += count),
        }
    })
}

/// A part of the stream that may be one member. Its buffers are reused for later parts.
#[derive(Default)]
struct Piece {
    packed: Vec<u8>,
    content: Vec<u8>,
    /// The length of the content, if `packed` is exactly one valid member.
    length: Option<usize>,
}

impl Piece {
    fn decode(mut self) -> Self {
        // The decoder verifies the checksum only if it is asked for more than the content.
        self.content.resize(BLOCK_BYTES + 1, 0);
        let mut decoder = GzDecoder::new(&self.packed[..]);
        let length = streams::fill(&mut decoder, &mut self.content).ok();
        let is_consumed = decoder.into_inner().is_empty();
        self.length = length.filter(|length| is_consumed && *length <= BLOCK_BYTES);
        self
    }
}

/// The stream, in this order: `current`, `pending`, `uncut` and `source`.
struct Pieces<'a> {
    current: Piece,
    /// How much of the content of `current` has been returned.
    position: usize,
    pending: VecDeque<BackgroundTask<Piece>>,
    uncut: Vec<u8>,
    source: Box<dyn Read + 'a>,
    /// False once the search for the next header has failed.
    may_cut: bool,
    decoders: [BackgroundQueue; DECODERS],
}

impl<'a> Pieces<'a> {
    fn new(source: Box<dyn Read + 'a>) -> Self {
        let (current, pending, uncut, decoders) = Default::default();
        Self { current, position: 0, pending, uncut, source, may_cut: true, decoders }
    }

    fn unread(&self) -> &[u8] {
        &self.current.content[self.position..self.current.length.unwrap_or(0)]
    }

    /// Moves on to the next piece. Returns false if there is none, or it is not a member.
    fn advance(&mut self) -> io::Result<bool> {
        let mut spare = mem::take(&mut self.current);
        self.position = 0;
        while self.may_cut && self.pending.len() < PENDING_MAX {
            let Some(end) = self.find_header()? else {
                self.may_cut = false;
                break;
            };
            let mut piece = mem::take(&mut spare);
            piece.packed.clear();
            piece.packed.extend_from_slice(&self.uncut[end..]);
            self.uncut.truncate(end);
            mem::swap(&mut piece.packed, &mut self.uncut);
            self.decoders.rotate_left(1);
            self.pending.push_back(self.decoders[0].start("gunzip", move || piece.decode()));
        }
        self.current = self.pending.pop_front().map_or_default(BackgroundTask::wait);
        Ok(self.current.length.is_some())
    }

    /// Reads until `uncut` has what looks like a second header, and returns its offset.
    fn find_header(&mut self) -> io::Result<Option<usize>> {
        let mut from = 1;
        loop {
            let unsearched = self.uncut.get(from..).unwrap_or_default();
            if let Some(at) = memchr::memmem::find(unsearched, &MEMBER_START) {
                return Ok(Some(from + at));
            }
            let length = self.uncut.len();
            if length > PIECE_BYTES_MAX {
                return Ok(None);
            }
            from = from.max(length.saturating_sub(MEMBER_START.len()));
            self.uncut.resize(length + READ_BYTES, 0);
            let count = streams::read(&mut self.source, &mut self.uncut[length..]);
            self.uncut.truncate(length + count.as_ref().map_or(0, |count| *count));
            if count? == 0 {
                return Ok(None);
            }
        }
    }

    /// Returns the compressed stream from `current` on.
    fn take_rest(&mut self) -> impl Read + use<'a> {
        let mut packed = mem::take(&mut self.current).packed;
        self.pending.drain(..).for_each(|piece| packed.extend(piece.wait().packed));
        packed.extend(mem::take(&mut self.uncut));
        Cursor::new(packed).chain(mem::replace(&mut self.source, Box::new(io::empty())))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn member(content: &[u8], level: Compression) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), level);
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn members(count: u8) -> Vec<u8> {
        (0..count).flat_map(|byte| member(&[byte; 50], Compression::fast())).collect()
    }

    fn read_all(mut source: impl Read) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).map(|_| bytes).map_err(|error| error.to_string())
    }

    fn assert_same_as_sequential(packed: &[u8]) {
        let expected = read_all(MultiGzDecoder::new(packed));
        assert!(read_all(decompress(packed)) == expected, "{} bytes", packed.len());
    }

    #[test]
    fn all_but_the_last_member_of_a_backup_are_decoded_in_parallel() {
        let content = Vec::from_iter((0..=250).cycle().take(9 * BLOCK_BYTES + 5));
        let packed = super::super::compress::compress(Cursor::new(content.clone())).unwrap();
        let packed = read_all(packed).unwrap();
        assert!(read_all(decompress(&packed[..])).unwrap() == content, "the same bytes come out");
        // With short reads, each header arrives in several parts.
        let mut source = &packed[..];
        let trickle = streams::from_fn(|buffer| source.read(&mut buffer[..3]));
        let (mut pieces, mut decoded) = (Pieces::new(Box::new(trickle)), 0);
        while pieces.advance().unwrap() {
            decoded += pieces.unread().len();
        }
        assert!((1..=BLOCK_BYTES).contains(&(content.len() - decoded)), "{decoded}");
    }

    #[test]
    fn other_members_give_the_same_bytes_as_with_a_sequential_decoder() {
        for unusual in [
            member(&members(3), Compression::none()),
            member(&[], Compression::fast()),
            member(&vec![1; BLOCK_BYTES + 1], Compression::fast()),
            member(&vec![1; 2 * PIECE_BYTES_MAX], Compression::none()),
        ] {
            assert_same_as_sequential(&unusual);
            let packed = [members(2), unusual, members(7)].concat();
            assert!(read_all(decompress(&packed[..])).is_ok(), "the stream is valid");
            assert_same_as_sequential(&packed);
        }
    }

    #[test]
    fn damage_anywhere_gives_the_same_result_as_with_a_sequential_decoder() {
        let packed = members(7);
        for at in 0..packed.len() {
            let mut changed = packed.clone();
            changed[at] ^= 0x40;
            assert_same_as_sequential(&changed);
            assert_same_as_sequential(&packed[..at]);
            assert_same_as_sequential(&[&packed[..at], &[7], &packed[at..]].concat());
        }
    }
}
