//! Parallel gzip compression of a stream.
//!
//! Each block is compressed independently as one gzip member. The members, concatenated in order,
//! form one gzip file (RFC 1952, section 2.2). A source error fails the compressed stream.
//!
//! Compressors and buffers are reused, because fresh memory costs a page fault for every 4 KiB.

use std::io::{self, Read, Write as _};

use crossbeam_channel::{Receiver, Sender, bounded};
use flate2::{Compress, Compression, Crc, FlushCompress, Status};

use super::pipe::{Pipe, PipeSink, chunk_bytes};
use crate::common::os;
use crate::common::util::streams;

/// Block size. Each member costs about 30 bytes and resets the 32 KiB window.
pub(super) const BLOCK_BYTES: usize = 256 << 10;

/// Compression threads. Two keep up with disk and network and leave cores for the writer.
const COMPRESSORS: usize = 2;

/// To test whether a block is compressible, this many bytes are sampled from every `SAMPLE_EVERY`.
/// That is 3 % of the block, and each run is long enough for text to contain repetitions.
const SAMPLE_BYTES: usize = 1 << 10;

/// Not a multiple of the page size, so that the samples come from different parts of their pages.
const SAMPLE_EVERY: usize = 33_500;

/// The start of a member's header without name and time (RFC 1952, section 2.3).
pub(super) const MEMBER_START: [u8; 8] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0];

/// The rest of that header: the fastest level, and an unknown operating system.
const HEADER_END: [u8; 2] = [4, 0xff];

/// An empty stored block that is marked as the last one.
const LAST_STORED_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

/// Capacity for the headers and the trailer of a member.
const OVERHEAD_BYTES: usize = 128;

/// Memory for the window and the tables of one compressor.
const COMPRESSOR_BYTES: usize = 384 << 10;

/// The memory that `compress` needs for its compressors and for the queued blocks.
pub(crate) fn memory_bytes() -> u64 {
    (COMPRESSORS * COMPRESSOR_BYTES + (2 * COMPRESSORS + 5) * chunk_bytes()) as u64
}

/// A block and the gzip member that is built from it.
#[derive(Default)]
struct GzipBuffers {
    block: Vec<u8>,
    member: Vec<u8>,
}

/// A block to compress and the channel for its result.
struct GzipJob {
    buffers: GzipBuffers,
    compressed: Sender<io::Result<GzipBuffers>>,
}

/// Compresses `source` at the fastest level.
pub fn compress(source: impl Read + Send + 'static) -> io::Result<Pipe> {
    let (jobs, queue) = bounded::<GzipJob>(COMPRESSORS);
    for number in 1..=COMPRESSORS {
        let queue = queue.clone();
        os::spawn(&format!("gzip-{number}"), move || compress_jobs(&queue))?;
    }
    Pipe::start("gzip", move |sink| feed(source, &jobs, sink))
}

/// Sends blocks to the compression threads and writes the results in order.
fn feed(mut source: impl Read, jobs: &Sender<GzipJob>, sink: &mut PipeSink) -> io::Result<()> {
    let mut pending = std::collections::VecDeque::new();
    let block_bytes = BLOCK_BYTES.min(chunk_bytes());
    let mut is_at_end = false;
    let mut is_first = true;
    let mut spare = GzipBuffers::default();
    loop {
        while !is_at_end && pending.len() <= COMPRESSORS {
            let mut buffers = std::mem::take(&mut spare);
            buffers.block.resize(block_bytes, 0);
            let count = streams::fill(&mut source, &mut buffers.block)?;
            buffers.block.truncate(count);
            is_at_end = count < block_bytes;
            if count == 0 && !is_first {
                break;
            }
            is_first = false;
            let (compressed, result) = bounded(1);
            jobs.send(GzipJob { buffers, compressed }).map_err(|_| threads_died())?;
            pending.push_back(result);
        }
        let Some(result) = pending.pop_front() else { return Ok(()) };
        spare = result.recv().map_err(|_| threads_died())??;
        sink.write_all(&spare.member)?;
    }
}

fn compress_jobs(queue: &Receiver<GzipJob>) {
    os::yield_priority();
    let mut compressor = Compress::new(Compression::fast(), false);
    for GzipJob { mut buffers, compressed } in queue {
        let built = build_member(&mut compressor, &buffers.block, &mut buffers.member);
        // The send fails only if the reader is gone.
        drop(compressed.send(built.map(|()| buffers)));
    }
}

/// Replaces `member` with a gzip member for `block`. Incompressible data, such as photos or
/// ciphertext, is stored as it is, because compressing it is slow and adds 5%.
fn build_member(compressor: &mut Compress, block: &[u8], member: &mut Vec<u8>) -> io::Result<()> {
    let runs = block.chunks(SAMPLE_EVERY).map(|part| part.get(..SAMPLE_BYTES).unwrap_or(part));
    let sample = runs.collect::<Vec<_>>().concat();
    if !(deflate(compressor, &sample, member)? && deflate(compressor, block, member)?) {
        store(block, member);
    }
    let mut check = Crc::new();
    check.update(block);
    member.extend(check.sum().to_le_bytes());
    member.extend(check.amount().to_le_bytes());
    Ok(())
}

/// Replaces `member` with a header, and makes room for the rest of a member for `bytes`.
fn begin_member(bytes: &[u8], member: &mut Vec<u8>) {
    member.clear();
    // The fastest level needs up to 9 bits for a byte.
    member.reserve(bytes.len() + bytes.len() / 8 + OVERHEAD_BYTES);
    member.extend(MEMBER_START);
    member.extend(HEADER_END);
}

/// Replaces `member` with a header and the compressed `bytes`. Returns whether that saves space.
fn deflate(compressor: &mut Compress, bytes: &[u8], member: &mut Vec<u8>) -> io::Result<bool> {
    begin_member(bytes, member);
    compressor.reset();
    match compressor.compress_vec(bytes, member, FlushCompress::Finish)? {
        Status::StreamEnd => Ok(member.len() < bytes.len()),
        Status::Ok | Status::BufError => Err(io::Error::other("the compressor has not finished")),
    }
}

/// Replaces `member` with a header and `bytes` in stored blocks (RFC 1951, section 3.2.4).
fn store(bytes: &[u8], member: &mut Vec<u8>) {
    begin_member(bytes, member);
    for part in bytes.chunks(u16::MAX.into()) {
        let length = u16::try_from(part.len()).expect("a part has this size at most");
        member.push(0);
        member.extend(length.to_le_bytes());
        member.extend((!length).to_le_bytes());
        member.extend_from_slice(part);
    }
    member.extend(LAST_STORED_BLOCK);
}

fn threads_died() -> io::Error {
    io::Error::other("the threads that compress have died")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compressed_len(source: &[u8]) -> usize {
        let (mut compressed, mut unpacked) = (Vec::new(), Vec::new());
        compress(io::Cursor::new(source.to_vec())).unwrap().read_to_end(&mut compressed).unwrap();
        flate2::read::MultiGzDecoder::new(&compressed[..]).read_to_end(&mut unpacked).unwrap();
        assert!(unpacked == source, "the same bytes come out");
        compressed.len()
    }

    #[test]
    fn random_bytes_do_not_grow_and_compression_resumes_after_them() {
        let mut source = vec![0; 12 * BLOCK_BYTES + 5];
        source.chunks_mut(256).for_each(os::fill_random);
        assert!(compressed_len(&source) < source.len() + source.len() / 1000);
        source.resize(20 * BLOCK_BYTES, 0);
        assert!(compressed_len(&source) < 13 * BLOCK_BYTES);
    }

    #[test]
    fn a_member_does_not_depend_on_the_blocks_before_it() {
        // The samples see only zeros, and the other bytes have the longest codes.
        let mut deceptive = vec![0; BLOCK_BYTES];
        deceptive.chunks_mut(256).for_each(os::fill_random);
        deceptive.iter_mut().for_each(|byte| *byte |= 0xc0);
        deceptive.chunks_mut(SAMPLE_EVERY).for_each(|part| part[..SAMPLE_BYTES].fill(0));
        let new = || Compress::new(Compression::fast(), false);
        let (mut reused, mut member) = (new(), Vec::new());
        for block in [&deceptive[..], &[7; 5000], &[], &deceptive[..999]] {
            let (mut fresh, mut content) = (Vec::new(), Vec::new());
            build_member(&mut new(), block, &mut fresh).unwrap();
            build_member(&mut reused, block, &mut member).unwrap();
            flate2::read::GzDecoder::new(&member[..]).read_to_end(&mut content).unwrap();
            assert!(member == fresh && content == block, "{} bytes", block.len());
        }
    }
}
