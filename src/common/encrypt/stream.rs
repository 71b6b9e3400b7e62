//! Encrypts and decrypts streams in the age format, one chunk of 64 KiB at a time, so that memory
//! use does not depend on the size of a backup.
//!
//! `Recipients` (public keys) encrypt, and `Identities` (secret keys) decrypt. Decryption passes
//! unencrypted input through, so callers can read any backup in the same way. It also distinguishes
//! damaged ciphertext from a failure of the source, so that a broken connection is never reported
//! as a damaged backup.

use std::io::{self, BufRead as _, BufReader, Chain, Cursor, Read, Write};

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor};
use crossbeam_channel::{Receiver, Sender, unbounded};

use super::keys::{Identities, Recipients};

const MAGIC: &[u8] = b"age-encryption.org/";
/// The start of a file in age's text form ("ASCII armor"), which is recognised but not decrypted.
const ARMOR: &[u8] = b"-----BEGIN AGE ENCR";

/// The number of leading bytes that [`is_encrypted`] needs.
pub(crate) const START_BYTES: usize = MAGIC.len();

/// The size of age's chunks.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// Limit on the header, which is held in memory. It is enough for 600 post-quantum recipients.
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// Whether a file that begins with these bytes is in the age format.
pub(crate) fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(MAGIC) || start.starts_with(ARMOR)
}

/// The reason why an encrypted file cannot be opened. Each message is meant to follow the file's
/// name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecryptionError {
    #[error("is encrypted. Specify its secret key file with --identity")]
    NoIdentity,
    #[error(
        "is encrypted to another key. Specify that key's file with --identity. One file can hold \
         old and new keys"
    )]
    WrongIdentity,
    /// The file uses a passphrase or age's text form, which only the program `age` can open.
    #[error("is encrypted with a passphrase, or as text. Open it with age -d first")]
    Foreign,
    #[error("is damaged or truncated")]
    Damaged,
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
}

impl DecryptionError {
    /// Whether an error of a decrypted stream means damage, and not a failure of its source.
    pub(crate) fn is_damage(error: &io::Error) -> bool {
        error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<CorruptCiphertext>)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the encrypted file is damaged or truncated")]
struct CorruptCiphertext;

impl Recipients {
    /// Returns a writer that encrypts into `output`. The caller must call its `finish`, or the file
    /// cannot be decrypted.
    pub(crate) fn encrypt_into<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let keys = self.0.iter().map(|recipient| &*recipient.key as &dyn age::Recipient);
        let unusable = |_| io::Error::other("cannot encrypt to these recipients: make new keys");
        Encryptor::with_recipients(keys).map_err(unusable)?.wrap_output(output)
    }

    /// Returns a reader that yields `source` encrypted.
    pub(crate) fn encrypt<R: Read>(&self, source: R) -> io::Result<EncryptingReader<R>> {
        let (sender, chunks) = unbounded();
        let writer = Some(self.encrypt_into(ChunkSender(sender))?);
        Ok(EncryptingReader {
            source,
            plaintext: Vec::new(),
            writer,
            chunks,
            chunk: Cursor::default(),
        })
    }
}

/// Passes ciphertext to `EncryptingReader` through a channel, because the crate `age` only encrypts
/// into a writer that it owns.
struct ChunkSender(Sender<Vec<u8>>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) struct EncryptingReader<R> {
    source: R,
    plaintext: Vec<u8>,
    /// `None` after the end of the source.
    writer: Option<StreamWriter<ChunkSender>>,
    chunks: Receiver<Vec<u8>>,
    chunk: Cursor<Vec<u8>>,
}

impl<R: Read> Read for EncryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.fill_buf()?.is_empty() {
            if let Ok(chunk) = self.chunks.try_recv() {
                self.chunk = Cursor::new(chunk);
                continue;
            }
            let Some(writer) = &mut self.writer else { break };
            self.plaintext.resize(CHUNK_BYTES, 0);
            match self.source.read(&mut self.plaintext)? {
                0 => drop(self.writer.take().map(StreamWriter::finish).transpose()?),
                count => writer.write_all(&self.plaintext[..count])?,
            }
        }
        self.chunk.read(buffer)
    }
}

/// A stream whose first bytes were read, and put back.
type Peeked<R> = Chain<Cursor<Vec<u8>>, R>;

type DecryptingReader<R> = StreamReader<TaggedSource<Peeked<BufReader<R>>>>;

/// Reads the plaintext of a file that may or may not be encrypted.
pub(crate) enum PlaintextReader<R> {
    Unencrypted(Peeked<R>),
    /// Becomes `None` after damage, so that every later read fails too. The crate `age` would
    /// report the damage only once.
    Decrypting(Option<Box<DecryptingReader<R>>>),
}

impl Identities {
    /// Decrypts `source` if it is encrypted, and passes it through otherwise. No altered byte is
    /// ever returned, but damage is only detected when a read reaches it: see
    /// [`DecryptionError::is_damage`].
    pub(crate) fn open<R: Read>(
        &self,
        mut source: R,
    ) -> Result<PlaintextReader<R>, DecryptionError> {
        let start = crate::common::util::streams::read_prefix(&mut source, START_BYTES as u64);
        let mut head = start.map_err(DecryptionError::Unreadable)?;
        if head.starts_with(ARMOR) {
            return Err(DecryptionError::Foreign);
        }
        if !is_encrypted(&head) {
            return Ok(PlaintextReader::Unencrypted(Cursor::new(head).chain(source)));
        }
        let mut rest = BufReader::new(source).take(HEADER_BYTES_MAX);
        let mut line = 0;
        while !head[line..].starts_with(b"---") {
            line = head.len();
            if rest.read_until(b'\n', &mut head).map_err(DecryptionError::Unreadable)? == 0 {
                return Err(DecryptionError::Damaged);
            }
        }
        let source = TaggedSource(Cursor::new(head).chain(rest.into_inner()));
        let file = Decryptor::new_buffered(source).map_err(|error| self.explain(error))?;
        if file.is_scrypt() {
            return Err(DecryptionError::Foreign);
        }
        let keys = self.0.iter().map(|identity| &*identity.key as &dyn age::Identity);
        let plaintext = file.decrypt(keys).map_err(|error| self.explain(error))?;
        Ok(PlaintextReader::Decrypting(Some(Box::new(plaintext))))
    }

    fn explain(&self, error: DecryptError) -> DecryptionError {
        match error {
            DecryptError::NoMatchingKeys if self.is_empty() => DecryptionError::NoIdentity,
            DecryptError::NoMatchingKeys => DecryptionError::WrongIdentity,
            DecryptError::Io(error) => {
                source_error(error).map_or(DecryptionError::Damaged, DecryptionError::Unreadable)
            }
            _ => DecryptionError::Damaged,
        }
    }
}

impl<R: Read> Read for PlaintextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let damage = || io::Error::new(io::ErrorKind::InvalidData, CorruptCiphertext);
        match self {
            Self::Unencrypted(source) => source.read(buffer),
            Self::Decrypting(reader) => {
                let read = reader.as_mut().ok_or_else(damage)?.read(buffer);
                read.map_err(|error| {
                    source_error(error).unwrap_or_else(|| {
                        *reader = None;
                        damage()
                    })
                })
            }
        }
    }
}

/// Tags the errors of a source, so that a broken connection is not mistaken for corruption.
pub(crate) struct TaggedSource<R>(R);

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct TaggedSourceError(io::Error);

fn tag_error(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), TaggedSourceError(error))
}

/// Returns the original error if `error` came from the source, and `None` if it came from
/// decryption.
fn source_error(error: io::Error) -> Option<io::Error> {
    error.downcast::<TaggedSourceError>().ok().map(|tagged| tagged.0)
}

impl<R: Read> Read for TaggedSource<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(tag_error)
    }
}

impl<R: io::BufRead> io::BufRead for TaggedSource<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.0.fill_buf().map_err(tag_error)
    }

    fn consume(&mut self, count: usize) {
        self.0.consume(count);
    }
}
