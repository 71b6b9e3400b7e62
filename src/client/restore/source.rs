//! The input of a restore: a file, or a stream that can be read only once.

use std::cell::RefCell;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::client::connection::Opened;
use crate::client::decrypt;
use crate::client::failure::Failure;
use crate::client::interrupt::Unfinished;
use crate::client::session::Session;
use crate::client::sidecar::Sidecar;
use crate::encrypt;

/// A file, or a stream.
pub(in crate::client) enum Source {
    File(Kept),
    /// Standard input or a named pipe.
    Stream(Stream),
}

/// A file and its identity, to ensure that the file sent is the file verified.
pub(in crate::client) struct Kept {
    path: PathBuf,
    name: String,
    /// Held open so that the inode number is not reused.
    _file: File,
    mark: Mark,
    /// Set if this is the temporary copy of an encrypted source.
    clear: Option<Box<Clear>>,
}

/// The temporary copy of an encrypted source.
pub(super) struct Clear {
    _copy: Unfinished,
    /// The sidecar that the encrypted file matches.
    pub(super) sidecar: Option<Sidecar>,
}

/// Metadata that changes if the file is replaced or modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

/// A stream that can be reopened until its first read.
#[derive(Clone)]
pub(in crate::client) struct Stream {
    name: String,
    is_stdin: bool,
    shared: Rc<RefCell<Shared>>,
}

struct Shared {
    reader: Box<dyn Read>,
    is_begun: bool,
}

impl Source {
    /// Opens a command-line argument. `-` is standard input.
    pub(in crate::client) fn of(path: &Path) -> Result<Source, Failure> {
        if path == Path::new("-") {
            let stdin = Box::new(io::stdin());
            return Ok(Source::Stream(Stream::new("standard input".to_owned(), true, stdin)));
        }
        let unreadable = |error| Failure::local(format!("cannot read {}", path.display()), &error);
        Source::at(path).map_err(unreadable)
    }

    /// Opens a path, without treating `-` specially.
    pub(in crate::client) fn at(path: &Path) -> io::Result<Source> {
        let file = File::open(path)?;
        let found = file.metadata()?;
        if found.is_dir() {
            return Err(io::Error::other("it is a folder"));
        }
        let name = path.display().to_string();
        if found.is_file() {
            let mark = Mark::of(&found);
            let path = path.to_owned();
            return Ok(Source::File(Kept { path, name, _file: file, mark, clear: None }));
        }
        Ok(Source::Stream(Stream::new(name, false, Box::new(file))))
    }

    /// Gives a file another name in messages.
    pub(super) fn named(self, name: String) -> Source {
        match self {
            Source::File(kept) => Source::File(Kept { name, ..kept }),
            Source::Stream(_) => self,
        }
    }

    /// Reads `copy` instead, if there is one, under the same name.
    pub(super) fn replaced(self, copy: Option<&Path>) -> Result<Source, Failure> {
        let name = self.name();
        copy.map_or(Ok(self), |copy| Ok(Source::of(copy)?.named(name)))
    }

    /// Replaces an encrypted source by a clear copy. With `verify`, a file must match its sidecar.
    pub(in crate::client) fn decrypted(
        self,
        verify: bool,
        session: &Session,
    ) -> Result<Source, Failure> {
        let name = self.name();
        let unreadable =
            |error| Failure::local(format!("cannot read {name}, nothing was changed"), &error);
        if !encrypt::is_encrypted(&self.start(encrypt::START_BYTES as u64).map_err(unreadable)?) {
            return Ok(self);
        }
        let sidecar = match &self {
            Source::File(kept) if verify => decrypt::sidecar(&kept.path, session)?,
            Source::File(_) | Source::Stream(_) => None,
        };
        let (reader, bytes) = self.open().map_err(unreadable)?;
        let copy = decrypt::copy(&name, reader, bytes, session)?;
        let mut source = self.replaced(Some(copy.path()))?;
        if let Source::File(kept) = &mut source {
            kept.clear = Some(Box::new(Clear { _copy: copy, sidecar }));
        }
        Ok(source)
    }

    /// What is known of the encrypted source that this one replaces.
    pub(super) fn clear(&self) -> Option<&Clear> {
        match self {
            Source::File(kept) => kept.clear.as_deref(),
            Source::Stream(_) => None,
        }
    }

    /// The name used in messages.
    pub(in crate::client) fn name(&self) -> String {
        match self {
            Source::File(kept) => kept.name.clone(),
            Source::Stream(stream) => stream.name.clone(),
        }
    }

    pub(super) fn is_stdin(&self) -> bool {
        match self {
            Source::File(_) => false,
            Source::Stream(stream) => stream.is_stdin,
        }
    }

    /// Returns up to `count` leading bytes without consuming them.
    pub(in crate::client) fn start(&self, count: u64) -> io::Result<Vec<u8>> {
        let mut start = Vec::new();
        match self {
            Source::File(kept) => {
                File::open(&kept.path)?.take(count).read_to_end(&mut start)?;
            }
            Source::Stream(stream) => {
                let mut shared = stream.shared.borrow_mut();
                shared.reader.by_ref().take(count).read_to_end(&mut start)?;
                let rest = std::mem::replace(&mut shared.reader, Box::new(io::empty()));
                shared.reader = Box::new(io::Cursor::new(start.clone()).chain(rest));
            }
        }
        Ok(start)
    }

    /// Returns a reader and its length, if known. The reader stops at that length. Fails if the
    /// file has changed or the stream was already read.
    pub(super) fn open(&self) -> io::Result<Opened> {
        match self {
            Source::File(kept) => {
                let file = File::open(&kept.path)?;
                if Mark::of(&file.metadata()?) != kept.mark {
                    let name = kept.path.display();
                    return Err(io::Error::other(format!(
                        "{name} was replaced or written to since it was looked at, nothing of it \
                         was sent"
                    )));
                }
                let length = kept.mark.bytes;
                Ok((Box::new(file.take(length)), Some(length)))
            }
            Source::Stream(stream) if stream.shared.borrow().is_begun => {
                Err(io::Error::other(format!("{} can be read only once", stream.name)))
            }
            Source::Stream(stream) => Ok((Box::new(stream.clone()), None)),
        }
    }
}

impl Kept {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Mark {
    fn of(found: &Metadata) -> Mark {
        Mark {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.len(),
            modified: (found.mtime(), found.mtime_nsec()),
        }
    }
}

impl Stream {
    fn new(name: String, is_stdin: bool, reader: Box<dyn Read>) -> Stream {
        let shared = Shared { reader, is_begun: false };
        Stream { name, is_stdin, shared: Rc::new(RefCell::new(shared)) }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut shared = self.shared.borrow_mut();
        shared.is_begun = true;
        shared.reader.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_the_file_that_was_found_is_sent() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        fs::write(&path, b"first").unwrap();
        let source = Source::of(&path).unwrap();
        assert_eq!(source.start(2).unwrap(), b"fi");
        let (mut reader, length) = source.open().unwrap();
        // A file that grows during the upload is cut at the announced length.
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(b" and more").unwrap();
        assert_eq!(length, Some(5));
        assert_eq!(io::read_to_string(&mut reader).unwrap(), "first");
        let refusal = |source: &Source| source.open().map(|_| ()).unwrap_err().to_string();
        assert!(refusal(&source).contains("was replaced or written to"), "{}", refusal(&source));
        let source = Source::of(&path).unwrap();
        let other = folder.path().join("other");
        fs::copy(&path, &other).unwrap();
        fs::rename(&other, &path).unwrap();
        assert!(refusal(&source).contains("was replaced or written to"), "{}", refusal(&source));
    }

    #[test]
    fn a_look_at_a_stream_takes_nothing_from_it() {
        let source = Source::Stream(Stream::new("pipe".to_owned(), false, Box::new(&b"abc"[..])));
        for (count, start) in [(2, "ab"), (9, "abc"), (1, "a")] {
            assert_eq!(source.start(count).unwrap(), start.as_bytes());
        }
        let (mut reader, length) = source.open().unwrap();
        assert_eq!((io::read_to_string(&mut reader).unwrap().as_str(), length), ("abc", None));
        assert!(source.open().is_err());
    }
}
