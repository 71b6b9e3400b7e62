//! Reads SQL files in UTF-8 or UTF-16, with any line endings, and yields UTF-8 that is safe to give
//! to SQLite.
//!
//! SQLite does not end a `--` comment at a lone carriage return, and it stops reading at a NUL.
//! Both would silently drop statements, so CR line endings are converted to LF, and a NUL is an
//! error. The first line break outside quotes determines the file's line ending. A file that is
//! really a database, or is compressed or encrypted, is refused with advice.

use std::io::{self, Read};
use std::iter;

use crate::common::encrypt;
use crate::common::text::Utf8;
use crate::engine::check::upload::may_be_file;
use crate::engine::files::header::MAGIC_PREFIX;

/// Completes the phrase "the file is ...".
pub(crate) const ENCRYPTED: &str = "encrypted: load a backup with \"quorlite restore --identity \
                                    KEY FILE\", or pipe the file through \"age -d -i KEY\"";

const DATABASE: &str = "a SQLite database, not SQL text. To replace the cluster's whole database \
                        with it, run: quorlite restore FILE";

const COMPRESSED: &str = "compressed, not SQL text. Decompress it first, or load it as a backup \
                          with: quorlite restore FILE";

/// Bytes read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// A reader that normalises the SQL text of a file or of standard input.
pub(crate) struct SqlText<R> {
    source: Utf8<R>,
    state: LineEndState,
    chunk: Vec<u8>,
    /// The read position in `chunk`.
    at: usize,
    /// The first bytes of the input, enough to recognise a backup file.
    start: Vec<u8>,
}

/// The state of line-ending detection: a lexer state until the first line break outside quotes, and
/// then the detected line ending.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LineEndState {
    Plain,
    /// After a minus, which may begin a comment.
    Minus,
    /// Inside a `--` comment.
    Comment,
    /// After a slash, which may begin a comment.
    Slash,
    /// Inside a block comment.
    Block,
    /// After a star in a block comment, which may end it.
    Star,
    /// Inside text that this quote character ends.
    Quoted(u8),
    /// After this many carriage returns, which are held back until another byte follows. Two of
    /// them precede the LF if a stored CR LF was saved on Windows.
    Returns(usize),
    EndInNewline,
    EndInReturn,
}

impl<R: Read> SqlText<R> {
    pub(crate) fn new(source: R) -> SqlText<R> {
        let source = Utf8::new(source);
        SqlText { source, state: LineEndState::Plain, chunk: Vec::new(), at: 0, start: Vec::new() }
    }

    /// Reads the next chunk, which is empty at the end of input.
    fn fill(&mut self) -> io::Result<()> {
        self.at = 0;
        loop {
            self.chunk.resize(CHUNK_BYTES, 0);
            let length = self.source.read(&mut self.chunk)?;
            self.chunk.truncate(length);
            if length == 0 {
                if let LineEndState::Returns(count) = self.state {
                    (self.chunk, self.state) = (vec![b'\r'; count], LineEndState::EndInNewline);
                }
                return Ok(());
            }
            self.start.extend(self.chunk.iter().take(encrypt::START_BYTES - self.start.len()));
            if let Some(kind) = backup_kind(&self.start) {
                self.chunk.clear();
                let message = format!("the file is {kind}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            if self.chunk.contains(&0) {
                let message =
                    "there is a NUL in the text, where SQLite would stop reading: take it out";
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            if self.state != LineEndState::EndInNewline {
                self.detect_line_ends();
            }
            if !self.chunk.is_empty() {
                return Ok(());
            }
        }
    }

    /// Detects the line ending and converts CR endings to LF.
    fn detect_line_ends(&mut self) {
        let mut converted = Vec::with_capacity(self.chunk.len() + 1);
        for &byte in &self.chunk {
            let before = self.state;
            self.state = before.after(byte);
            match (before, self.state) {
                (LineEndState::Returns(count), LineEndState::EndInNewline) => {
                    converted.extend(iter::repeat_n(b'\r', count));
                }
                (LineEndState::Returns(count), LineEndState::EndInReturn) => {
                    converted.extend(iter::repeat_n(b'\n', count));
                }
                _ => {}
            }
            match self.state {
                LineEndState::Returns(_) => {}
                LineEndState::EndInReturn if byte == b'\r' => converted.push(b'\n'),
                _ => converted.push(byte),
            }
        }
        self.chunk = converted;
    }
}

/// Completes the phrase "the file is ..." if `start` begins a backup that only `restore` can read.
fn backup_kind(start: &[u8]) -> Option<&'static str> {
    if encrypt::is_encrypted(start) {
        Some(ENCRYPTED)
    } else if start.starts_with(MAGIC_PREFIX) {
        Some(DATABASE)
    } else {
        may_be_file(start).then_some(COMPRESSED)
    }
}

impl LineEndState {
    fn after(self, byte: u8) -> LineEndState {
        match (self, byte) {
            (LineEndState::EndInNewline | LineEndState::EndInReturn, _) => self,
            (LineEndState::Returns(_), b'\n') => LineEndState::EndInNewline,
            (LineEndState::Returns(1), b'\r') => LineEndState::Returns(2),
            (LineEndState::Returns(_), _) => LineEndState::EndInReturn,
            (LineEndState::Quoted(quote), _) if byte == quote => LineEndState::Plain,
            (LineEndState::Quoted(_), _) => self,
            (_, b'\n') => LineEndState::EndInNewline,
            (_, b'\r') => LineEndState::Returns(1),
            (LineEndState::Comment, _) | (LineEndState::Minus, b'-') => LineEndState::Comment,
            (LineEndState::Star, b'/') => LineEndState::Plain,
            (LineEndState::Block | LineEndState::Star, b'*') => LineEndState::Star,
            (LineEndState::Block | LineEndState::Star, _) | (LineEndState::Slash, b'*') => {
                LineEndState::Block
            }
            (_, b'-') => LineEndState::Minus,
            (_, b'/') => LineEndState::Slash,
            (_, b'\'' | b'"' | b'`') => LineEndState::Quoted(byte),
            (LineEndState::Plain | LineEndState::Minus | LineEndState::Slash, _) => {
                LineEndState::Plain
            }
        }
    }
}

impl<R: Read> Read for SqlText<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.at == self.chunk.len() {
            self.fill()?;
        }
        let count = (&self.chunk[self.at..]).read(buffer)?;
        self.at += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns one byte at a time.
    struct Slow<'a>(&'a [u8]);

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let length = buffer.len().min(1);
            self.0.read(&mut buffer[..length])
        }
    }

    #[test]
    fn a_lone_carriage_return_can_end_lines() {
        for (text, expected) in [
            ("-- it's a\rSELECT 'b\rc';\r\r", "-- it's a\nSELECT 'b\nc';\n\n"),
            ("SELECT 1 - 2;\r-- x\r", "SELECT 1 - 2;\n-- x\n"),
            ("-- a\r\nSELECT 'b\rc';\r\n", "-- a\r\nSELECT 'b\rc';\r\n"),
            ("SELECT 'a\rb';", "SELECT 'a\rb';"),
            ("/* it's **/ SELECT 'a\rb';\n", "/* it's **/ SELECT 'a\rb';\n"),
            ("SELECT 'a\rb';\nSELECT 1;\r", "SELECT 'a\rb';\nSELECT 1;\r"),
            ("SELECT\r\r\n1;\r\n", "SELECT\r\r\n1;\r\n"),
            ("SELECT 1;\r\r-- x\r", "SELECT 1;\n\n-- x\n"),
            ("SELECT 1;\r", "SELECT 1;\r"),
            ("", ""),
        ] {
            assert_eq!(io::read_to_string(SqlText::new(text.as_bytes())).unwrap(), expected);
            assert_eq!(io::read_to_string(SqlText::new(Slow(text.as_bytes()))).unwrap(), expected);
        }
    }

    #[test]
    fn a_nul_is_refused() {
        let error =
            io::read_to_string(SqlText::new(&b"-- a long b\0\nDROP TABLE t;"[..])).unwrap_err();
        assert!(error.to_string().contains("NUL"), "{error}");
    }
}
