//! Parallel gzip compression of a stream.
//!
//! Each block is compressed independently as one gzip member. The members, concatenated in order,
//! form one gzip file (RFC 1952, section 2.2). A source error fails the compressed stream.

use std::io::{self, Read, Write as _};

use crossbeam_channel::{Receiver, Sender, bounded};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::pipe::{Pipe, Sink};
use crate::os;

/// Block size. Each member costs about 30 bytes and resets the 32 KiB window.
const BLOCK_BYTES: usize = 256 << 10;

/// Compression threads. Two keep up with disk and network and leave cores for the writer.
const PACKERS: usize = 2;

/// Most blocks that are stored without an attempt, after blocks that did not shrink. Photos and
/// encrypted data then cost few attempts, and compression resumes within some megabytes of them.
const UNTRIED_BLOCKS_MAX: u32 = 16;

/// A block to compress and the channel for its result.
struct Job {
    block: Vec<u8>,
    is_tried: bool,
    packed: Sender<io::Result<Vec<u8>>>,
}

/// Compresses `source` at the fastest level.
pub fn compress(source: impl Read + Send + 'static) -> io::Result<Pipe> {
    let (jobs, queue) = bounded::<Job>(PACKERS);
    for number in 1..=PACKERS {
        let queue = queue.clone();
        os::spawn(&format!("gzip-{number}"), move || pack_all(&queue))?;
    }
    Pipe::start("gzip", move |sink| feed(source, &jobs, sink))
}

/// Sends blocks to the compression threads and writes the results in order.
fn feed(mut source: impl Read, jobs: &Sender<Job>, sink: &mut Sink) -> io::Result<()> {
    let mut under_way = std::collections::VecDeque::new();
    let mut is_over = false;
    let mut is_first = true;
    let (mut failures, mut untried): (u32, u32) = (0, 0);
    while !is_over || !under_way.is_empty() {
        while !is_over && under_way.len() <= PACKERS {
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            source.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
            is_over = block.len() < BLOCK_BYTES;
            if block.is_empty() && !is_first {
                break;
            }
            is_first = false;
            let (packed, result) = bounded(1);
            let is_tried = untried >= failures;
            untried = if is_tried { 0 } else { untried + 1 };
            jobs.send(Job { block, is_tried, packed }).map_err(|_| gone())?;
            under_way.push_back((result, is_tried));
        }
        let Some((result, was_tried)) = under_way.pop_front() else {
            break;
        };
        let member = result.recv().map_err(|_| gone())??;
        if member.len() < BLOCK_BYTES {
            failures = 0;
        } else if was_tried {
            failures = (failures + 1).min(UNTRIED_BLOCKS_MAX);
        }
        sink.write_all(&member)?;
    }
    Ok(())
}

fn pack_all(queue: &Receiver<Job>) {
    for job in queue {
        // The send fails only if the reader is gone.
        drop(job.packed.send(pack(&job)));
    }
}

/// Makes a gzip member. A block that does not shrink is stored, because it would grow by 5 %.
fn pack(job: &Job) -> io::Result<Vec<u8>> {
    let member = |level: Compression| {
        let mut encoder = GzEncoder::new(Vec::with_capacity(BLOCK_BYTES / 2), level);
        encoder.write_all(&job.block).and_then(|()| encoder.finish())
    };
    match job.is_tried.then(|| member(Compression::fast())).transpose()? {
        Some(packed) if packed.len() < job.block.len() => Ok(packed),
        Some(_) | None => member(Compression::none()),
    }
}

fn gone() -> io::Error {
    io::Error::other("the threads that compress have died")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packed_bytes(source: &[u8]) -> usize {
        let (mut packed, mut unpacked) = (Vec::new(), Vec::new());
        compress(io::Cursor::new(source.to_vec())).unwrap().read_to_end(&mut packed).unwrap();
        flate2::read::MultiGzDecoder::new(&packed[..]).read_to_end(&mut unpacked).unwrap();
        assert!(unpacked == source, "the same bytes come out");
        packed.len()
    }

    #[test]
    fn random_bytes_do_not_grow_and_compression_resumes_behind_them() {
        let mut source = vec![0; 12 * BLOCK_BYTES + 5];
        source.chunks_mut(256).for_each(os::fill_random);
        assert!(packed_bytes(&source) < source.len() + source.len() / 1000);
        source.resize(60 * BLOCK_BYTES, 0);
        assert!(packed_bytes(&source) < 24 * BLOCK_BYTES);
    }
}
