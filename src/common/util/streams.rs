//! Small helpers for [`Read`].

use std::io::{self, Read};

/// Like [`Read::read`], but tries again if a signal interrupts it.
pub(crate) fn read(source: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match source.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

/// Reads until the buffer is full or the input ends, and returns the number of bytes read.
pub(crate) fn fill(source: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len()
        && let count @ 1.. = read(source, &mut buffer[filled..])?
    {
        filled += count;
    }
    Ok(filled)
}

/// Reads to the end of `source`, but at most `bytes_max` bytes.
pub(crate) fn read_prefix(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    source.take(bytes_max).read_to_end(&mut start).map(|_| start)
}

/// Creates an [`FnReader`]. The closure is boxed so that the provided methods of [`Read`] are
/// compiled only once.
pub(crate) fn from_fn<'f>(read: impl FnMut(&mut [u8]) -> io::Result<usize> + 'f) -> impl Read + 'f {
    FnReader::<Box<dyn FnMut(&mut [u8]) -> _>>(Box::new(read))
}

/// Implements [`Read::read`] with a closure. The reader is `Send` if the closure is.
pub(crate) struct FnReader<F: FnMut(&mut [u8]) -> io::Result<usize>>(pub(crate) F);

impl<F: FnMut(&mut [u8]) -> io::Result<usize>> Read for FnReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (self.0)(buffer)
    }
}

/// Stores a read error in `saved`, because the code that uses the reader would wrap or discard it.
/// Returns a new error of the same kind.
pub(crate) fn save_error(error: io::Error, saved: &mut Option<io::Error>) -> io::Error {
    let kind = error.kind();
    if kind != io::ErrorKind::Interrupted {
        *saved = Some(error);
    }
    kind.into()
}

/// A reader that keeps a permit until it is dropped.
pub(crate) struct ReaderWithPermit<R, P>(pub(crate) R, pub(crate) P);

impl<R: Read, P> Read for ReaderWithPermit<R, P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}
