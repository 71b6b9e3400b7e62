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

/// A block to compress and the channel for its result.
struct Job {
    block: Vec<u8>,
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
            jobs.send(Job { block, packed }).map_err(|_| gone())?;
            under_way.push_back(result);
        }
        let Some(result): Option<Receiver<io::Result<Vec<u8>>>> = under_way.pop_front() else {
            break;
        };
        sink.write_all(&result.recv().map_err(|_| gone())??)?;
    }
    Ok(())
}

fn pack_all(queue: &Receiver<Job>) {
    for job in queue {
        let mut encoder = GzEncoder::new(Vec::with_capacity(BLOCK_BYTES / 2), Compression::fast());
        let packed = encoder.write_all(&job.block).and_then(|()| encoder.finish());
        // The send fails only if the reader is gone.
        drop(job.packed.send(packed));
    }
}

fn gone() -> io::Error {
    io::Error::other("the threads that compress have died")
}
