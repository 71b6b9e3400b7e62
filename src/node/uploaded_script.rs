//! An uploaded SQL script, which the writer thread can read while the rest of it is still arriving.
//!
//! Receiving a large script can take as long as running it, so an idle writer starts early. That
//! run has no claim on the writer. It is abandoned, and its draft discarded, as soon as the writer
//! has anything else to do or the upload is slow. The script then runs again once it is complete.
//! An uploader therefore cannot delay other writes, and only a complete script yields an entry.

use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};

use super::loads::StagedBody;
use crate::common::os::fs::File;
use crate::common::util::streams;
use crate::engine::run::meanwhile;
use crate::engine::running::{self, RunningWork};

/// How often a writer that waits for more text checks whether it is needed for something else.
const POLL_EVERY: Duration = Duration::from_millis(2);

/// How many such waits in a row show that the upload is slow. The writer's periodic work, such as
/// checkpoints, must not be put off for its sake.
const POLLS_MAX: u32 = 100;

/// The file of a script, which may still be growing.
pub(crate) struct UploadedScript {
    file: File,
    /// Has a message when the file has grown, and is disconnected when the upload has ended.
    growth: Receiver<()>,
    /// Set once the upload is complete, synced and valid.
    body: OnceLock<StagedBody>,
}

/// The uploader's side of an [`UploadedScript`]. If it is dropped, the script stays incomplete.
pub(super) struct ScriptFeed {
    pub(super) script: Arc<UploadedScript>,
    growth: Sender<()>,
}

impl ScriptFeed {
    /// Opens the file to which the upload is written. The file may be renamed later.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let (sender, growth) = bounded(1);
        let script = UploadedScript { file: File::open(path)?, growth, body: OnceLock::new() };
        Ok(Self { script: Arc::new(script), growth: sender })
    }

    /// Wakes the writer if it is waiting for more text.
    pub(super) fn note_growth(&self) {
        self.growth.try_send(()).ok();
    }

    /// Allows the script to commit. `body` is its finished file.
    pub(super) fn complete(self, body: StagedBody) -> Arc<UploadedScript> {
        self.script.body.get_or_init(|| body);
        self.script
    }
}

impl UploadedScript {
    pub(super) fn is_complete(&self) -> bool {
        self.body.get().is_some()
    }

    /// Whether the upload has ended without completing the script.
    pub(super) fn has_failed(&self) -> bool {
        self.growth.try_recv() == Err(TryRecvError::Disconnected) && !self.is_complete()
    }

    /// Reads the text from its start. Only a complete script has an end. If the text stops arriving
    /// before that, the read fails and this thread's work is interrupted, so that it can run again.
    pub(super) fn reader(&self) -> impl Read {
        let mut offset = 0;
        streams::from_fn(move |buffer| {
            self.read_at(buffer, offset).inspect(|count| offset += *count as u64)
        })
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        for _ in 0..POLLS_MAX {
            // This must be known before the read, because the file may grow after it.
            let is_complete = self.is_complete();
            let count = self.file.read_at(buffer, offset)?;
            if count > 0 || is_complete {
                return Ok(count);
            }
            self.growth.recv_timeout(POLL_EVERY).ok();
            meanwhile::pause();
            if running::must_stop() || self.has_failed() {
                break;
            }
        }
        running::with_current(RunningWork::interrupt);
        Err(io::Error::other("the rest of the script has not arrived"))
    }
}
