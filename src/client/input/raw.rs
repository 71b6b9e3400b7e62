//! An unchecked input of a command: a file, or a stream that can be read only once.
//!
//! Only `CheckedInput` can read its bytes, so that no command uses a backup without checking it.

use std::cell::RefCell;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::client::connection::OpenedBody;
use crate::client::failure::Failure;
use crate::client::input::inspect::{self, InodeStamp};
use crate::common::os::fs::File;
use crate::common::util::streams;

/// A file or a stream that has been opened, but not checked.
pub(in crate::client) struct RawInput {
    /// The name used in messages.
    pub(super) name: String,
    pub(super) is_stdin: bool,
    content: InputContent,
}

enum InputContent {
    /// The stamp ensures that the file that is sent is the file that was verified. The file is held
    /// open so that its inode number is not reused.
    File { path: PathBuf, _file: File, stamp: InodeStamp },
    /// Standard input or a named pipe.
    Stream(Stream),
}

/// A stream that can be reopened until its first read.
#[derive(Clone)]
struct Stream(Rc<RefCell<StreamState>>);

struct StreamState {
    reader: Box<dyn Read>,
    /// Whether the stream has been read from, after which it cannot be opened again.
    is_begun: bool,
}

impl RawInput {
    /// Opens a command-line argument. `-` is standard input.
    pub(in crate::client) fn from_argument(path: &Path) -> Result<RawInput, Failure> {
        if path == Path::new("-") {
            let stdin = Box::new(io::stdin());
            return Ok(RawInput::stream("standard input".to_owned(), true, stdin));
        }
        let unreadable = |error| Failure::unreadable(path.display(), &error);
        RawInput::from_path(path).map_err(unreadable)
    }

    /// Opens a path, without treating `-` specially.
    pub(in crate::client) fn from_path(path: &Path) -> io::Result<RawInput> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(io::Error::other("it is a directory"));
        }
        let name = path.display().to_string();
        if metadata.is_file() {
            let content = InputContent::File {
                path: path.to_owned(),
                _file: file,
                stamp: InodeStamp::from_metadata(&metadata),
            };
            return Ok(RawInput { name, is_stdin: false, content });
        }
        Ok(RawInput::stream(name, false, Box::new(file)))
    }

    fn stream(name: String, is_stdin: bool, reader: Box<dyn Read>) -> RawInput {
        let stream = Stream(Rc::new(RefCell::new(StreamState { reader, is_begun: false })));
        RawInput { name, is_stdin, content: InputContent::Stream(stream) }
    }

    /// Returns the path of the file, or `None` for a stream.
    pub(super) fn path(&self) -> Option<&Path> {
        if let InputContent::File { path, .. } = &self.content { Some(path) } else { None }
    }

    /// Returns up to `count` leading bytes without consuming them.
    pub(super) fn start(&self, count: u64) -> io::Result<Vec<u8>> {
        let mut shared = match &self.content {
            InputContent::File { path, .. } => return inspect::start_of(path, count),
            InputContent::Stream(stream) => stream.0.borrow_mut(),
        };
        let start = streams::read_prefix(&mut shared.reader, count)?;
        let rest = std::mem::replace(&mut shared.reader, Box::new(io::empty()));
        shared.reader = Box::new(io::Cursor::new(start.clone()).chain(rest));
        Ok(start)
    }

    /// Returns a reader and its length, if known. The reader stops at that length. Fails if the
    /// file has changed or the stream was already read.
    pub(super) fn open(&self) -> io::Result<OpenedBody> {
        match &self.content {
            InputContent::File { path, stamp, .. } => {
                let file = File::open(path)?;
                let metadata = file.metadata()?;
                if InodeStamp::from_metadata(&metadata) != *stamp {
                    let name = path.display();
                    return Err(io::Error::other(format!(
                        "{name} was replaced or written to since it was looked at, nothing of it \
                         was sent"
                    )));
                }
                Ok((Box::new(file.take(metadata.len())), Some(metadata.len())))
            }
            InputContent::Stream(stream) if stream.0.borrow().is_begun => {
                Err(io::Error::other(format!("{} can be read only once", self.name)))
            }
            InputContent::Stream(stream) => Ok((Box::new(stream.clone()), None)),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut shared = self.0.borrow_mut();
        shared.is_begun = true;
        shared.reader.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::common::os::fs;

    #[test]
    fn a_file_that_changed_after_opening_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, b"first").unwrap();
        let source = RawInput::from_argument(&path).unwrap();
        assert_eq!(source.start(2).unwrap(), b"fi");
        let (mut reader, length) = source.open().unwrap();
        // A file that grows during the upload is cut at the announced length.
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(b" and more").unwrap();
        assert_eq!(length, Some(5));
        assert_eq!(io::read_to_string(&mut reader).unwrap(), "first");
        let refusal = |source: &RawInput| source.open().map(|_| ()).unwrap_err().to_string();
        assert!(refusal(&source).contains("was replaced or written to"), "{}", refusal(&source));
        let source = RawInput::from_argument(&path).unwrap();
        let other = dir.path().join("other");
        fs::copy(&path, &other).unwrap();
        fs::rename(&other, &path).unwrap();
        assert!(refusal(&source).contains("was replaced or written to"), "{}", refusal(&source));
    }

    #[test]
    fn peeking_at_a_stream_consumes_nothing() {
        let source = RawInput::stream("pipe".to_owned(), false, Box::new(&b"abc"[..]));
        for (count, start) in [(2, "ab"), (9, "abc"), (1, "a")] {
            assert_eq!(source.start(count).unwrap(), start.as_bytes());
        }
        let (mut reader, length) = source.open().unwrap();
        assert_eq!((io::read_to_string(&mut reader).unwrap().as_str(), length), ("abc", None));
        assert!(source.open().is_err());
    }
}
