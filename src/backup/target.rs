//! The interfaces of backup targets and restore sources.
//!
//! A target stores named copies and one catalogue that describes them. It has no policy: callers
//! decide from the catalogue what to take, verify, keep and remove. Errors are messages for the log
//! and `/status`, without a final period. They name the operation, its object and the remote error,
//! and never contain a password or key.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

/// Describes a copy to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// A plain file name. An existing copy of this name is replaced once the new one is complete.
    pub name: String,
    /// The stored length, if known in advance.
    pub bytes: Option<u64>,
    /// Index of the last log entry in the copy.
    pub index: u64,
    /// Equal tags mean equal content of the database.
    pub tag: String,
    /// When it was taken, milliseconds since 1970.
    pub taken_at: i64,
    /// SHA-256 of the uncompressed database, if known.
    pub sha256: Option<String>,
}

/// The node state that a target needs.
#[derive(Clone, Debug)]
pub struct Context {
    /// The data directory.
    pub folder: PathBuf,
    /// Set on shutdown. Long operations must then fail promptly.
    pub stop: Stop,
}

/// The result of looking up a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The target cannot tell.
    Unknown,
    /// The copy does not exist.
    Absent,
    /// The copy exists and has this size.
    Bytes(u64),
}

/// What a name held at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The target cannot tell.
    Unknown,
    /// The name was free.
    Absent,
    /// A file with this [mark](Target::mark).
    Marked(String),
}

/// The other nodes of the cluster, for targets that keep their catalogue with the nodes.
pub trait Peers: Send + Sync {
    /// The Raft addresses of the other nodes.
    fn others(&self) -> Vec<String>;

    /// Sends a request to one node and returns its response.
    fn ask(&self, address: &str, question: &Value) -> Result<Value, String>;
}

/// A shutdown flag, shared by all clones.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Requests shutdown.
    pub fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Whether shutdown was requested.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// A destination for backups.
pub trait Target: Send {
    /// The target's name in `/status` and the log: `dir:/x, file:y` or `s3://bucket/path`.
    fn describe(&self) -> String;

    /// The name of copies, without the timestamp prefix.
    fn name(&self) -> &str;

    /// Whether it can remove copies.
    fn can_remove(&self) -> bool {
        true
    }

    /// Free space at the target, if known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Gives the target access to the other nodes. Called once, before any I/O.
    fn attach(&mut self, _peers: Arc<dyn Peers>) {}

    /// Creates the target if possible and checks it, at startup. A failure may be temporary.
    fn probe(&mut self) -> Result<(), String> {
        self.check()
    }

    /// Checks before each backup that the target is usable. A failure may be temporary.
    fn check(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// Looks up a copy by name.
    fn find(&mut self, _name: &str) -> Result<Found, String> {
        Ok(Found::Unknown)
    }

    /// Removes the leftovers of an interrupted upload of this name, but never a complete copy.
    fn discard(&mut self, _name: &str) -> Result<(), String> {
        Ok(())
    }

    /// Identifies the stored version of a copy, by modification time or ETag; `None` if
    /// unavailable.
    fn mark(&mut self, _name: &str) -> Result<Option<String>, String> {
        Ok(None)
    }

    /// Computes the SHA-256 of a stored copy; `None` if that would need a download.
    fn digest(&mut self, _name: &str) -> Result<Option<String>, String> {
        Ok(None)
    }

    /// Preserves a file under the unused name `kept_as`. On failure it keeps its old name.
    fn set_aside(&mut self, name: &str, _kept_as: &str) -> Result<(), String> {
        Err(format!("{name} cannot be renamed at {}", self.describe()))
    }

    /// Reads the catalogue; `None` if there is none yet or reading it is not permitted.
    fn catalogue(&mut self) -> Result<Option<Vec<u8>>, String>;

    /// Whether there may be a catalogue that this node has no right to read.
    fn hides_catalogue(&self) -> bool {
        false
    }

    /// Whether other clusters may keep their copies in the same catalogue.
    fn is_shared(&self) -> bool {
        true
    }

    /// Replaces the catalogue atomically.
    fn save_catalogue(&mut self, catalogue: &[u8]) -> Result<(), String>;

    /// Like [`Self::save_catalogue`], but fails if `may_replace` does. Calls it as late as
    /// possible.
    fn save_catalogue_if(
        &mut self,
        catalogue: &[u8],
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        may_replace()?;
        self.save_catalogue(catalogue)
    }

    /// Stores a copy under its name. On success it is complete and as durable as the target allows.
    /// A failure leaves no partial copy under that name.
    fn put(&mut self, copy: &Copy, source: &mut dyn Read) -> Result<(), String>;

    /// Like [`Self::put`], but fails if `may_replace` does. Calls it after reading all of `source`,
    /// just before the copy takes its name.
    fn put_if(
        &mut self,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        self.put(copy, &mut Guarded { source, may_replace })
    }

    /// Like [`Self::put_if`], but also fails if the name no longer holds what the caller has
    /// `seen`, as far as the target can tell.
    fn put_over(
        &mut self,
        _seen: &Seen,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        self.put_if(copy, source, may_replace)
    }

    /// Removes a copy. Succeeds if it is missing, and fails if a reader has locked it.
    fn remove(&mut self, name: &str) -> Result<(), String>;
}

/// A reader that calls `may_replace` at EOF and fails if that does.
pub(super) struct Guarded<'a> {
    pub(super) source: &'a mut dyn Read,
    pub(super) may_replace: &'a mut dyn FnMut() -> Result<(), String>,
}

impl Read for Guarded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            (self.may_replace)().map_err(io::Error::other)?;
        }
        Ok(count)
    }
}

/// A place to restore from.
pub trait Source {
    /// The source's name in the log.
    fn describe(&self) -> String;

    /// Opens the chosen copy as stored, possibly compressed; `None` if it does not exist. The
    /// stream fails if the transfer is truncated.
    fn open(&mut self) -> Result<Option<Box<dyn Read + Send>>, String>;

    /// The expected SHA-256 of the stream that was opened last, if known.
    fn sha256(&self) -> Option<String> {
        None
    }

    /// Rejects the last copy, so that the next [`Self::open`] returns another. Returns false if
    /// there is no other, or if a read error (`is_unreadable`) may be temporary.
    fn pass_over(&mut self, _is_unreadable: bool) -> bool {
        false
    }
}
