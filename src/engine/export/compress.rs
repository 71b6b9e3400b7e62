//! Parallel gzip compression of a stream.
//!
//! Each block is compressed independently as one gzip member. The members, concatenated in order,
//! form one gzip file (RFC 1952, section 2.2). A source error fails the compressed stream.

use std::io::{self, Read, Write as _};

use crossbeam_channel::{Receiver, Sender, bounded};
use flate2::write::GzEncoder;
use flate2::{Compression, Crc};

use super::pipe::{Pipe, PipeSink, chunk_bytes};
use crate::common::os;

/// Block size. Each member costs about 30 bytes and resets the 32 KiB window.
const BLOCK_BYTES: usize = 256 << 10;

/// Compression threads. Two keep up with disk and network and leave cores for the writer.
const COMPRESSORS: usize = 2;

/// To test whether a block is compressible, this many bytes are sampled from every `SAMPLE_EVERY`.
/// That is 3 % of the block, and each run is long enough for text to contain repetitions.
const SAMPLE_BYTES: usize = 1 << 10;

/// Not a multiple of the page size, so that the samples come from different parts of their pages.
const SAMPLE_EVERY: usize = 33_500;

/// A member's header without name and time (RFC 1952, section 2.3).
const MEMBER_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// An empty stored block that is marked as the last one.
const LAST_STORED_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

/// Capacity for the headers and the trailer of a stored (uncompressed) member.
const STORED_OVERHEAD_BYTES: usize = 64;

/// Memory for the window and the tables of one compressor.
const COMPRESSOR_BYTES: usize = 384 << 10;

/// The memory that `compress` needs for its compressors and for the queued blocks.
pub(crate) fn memory_bytes() -> u64 {
    (COMPRESSORS * COMPRESSOR_BYTES + (2 * COMPRESSORS + 5) * chunk_bytes()) as u64
}

/// A block to compress and the channel for its result.
struct GzipJob {
    block: Vec<u8>,
    compressed: Sender<io::Result<Vec<u8>>>,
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
    loop {
        while !is_at_end && pending.len() <= COMPRESSORS {
            let mut block = Vec::with_capacity(block_bytes);
            source.by_ref().take(block_bytes as u64).read_to_end(&mut block)?;
            is_at_end = block.len() < block_bytes;
            if block.is_empty() && !is_first {
                break;
            }
            is_first = false;
            let (compressed, result) = bounded(1);
            jobs.send(GzipJob { block, compressed }).map_err(|_| threads_died())?;
            pending.push_back(result);
        }
        let Some(result) = pending.pop_front() else { return Ok(()) };
        sink.write_all(&result.recv().map_err(|_| threads_died())??)?;
    }
}

fn compress_jobs(queue: &Receiver<GzipJob>) {
    os::yield_priority();
    for job in queue {
        // The send fails only if the reader is gone.
        drop(job.compressed.send(compress_block(&job.block)));
    }
}

/// Builds a gzip member. Incompressible data, such as photos or ciphertext, is stored as it is,
/// because compressing it is slow and adds 5%.
fn compress_block(block: &[u8]) -> io::Result<Vec<u8>> {
    let runs = block.chunks(SAMPLE_EVERY).map(|part| part.get(..SAMPLE_BYTES).unwrap_or(part));
    let sample = runs.collect::<Vec<_>>().concat();
    if compressed_member(&sample)?.len() < sample.len() {
        let compressed = compressed_member(block)?;
        if compressed.len() < block.len() {
            return Ok(compressed);
        }
    }
    Ok(stored_member(block))
}

/// Builds a member from stored blocks (RFC 1951, section 3.2.4), without the cost of a compressor.
fn stored_member(bytes: &[u8]) -> Vec<u8> {
    let mut member = Vec::with_capacity(bytes.len() + STORED_OVERHEAD_BYTES);
    member.extend(MEMBER_HEADER);
    for part in bytes.chunks(u16::MAX.into()) {
        let length = u16::try_from(part.len()).expect("a part has this size at most");
        member.push(0);
        member.extend(length.to_le_bytes());
        member.extend((!length).to_le_bytes());
        member.extend_from_slice(part);
    }
    member.extend(LAST_STORED_BLOCK);
    let mut check = Crc::new();
    check.update(bytes);
    member.extend(check.sum().to_le_bytes());
    member.extend(check.amount().to_le_bytes());
    member
}

fn compressed_member(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() / 2), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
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
}
