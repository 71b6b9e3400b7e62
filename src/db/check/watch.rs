//! Lets the caller of a check, or one of its threads, stop all its connections and scans.

use std::path::Path;
use std::sync::{Arc, Mutex};

use rusqlite::Connection;

use super::error::LoadError;
use super::untrusted::open_untrusted;
use crate::os;

/// SQLite instructions between cancellation checks: a few milliseconds of work.
const CHECK_INSTRUCTIONS: i32 = 100_000;

type GoesOn = Box<dyn FnMut() -> bool + Send>;

/// Holds the caller's question until the check is stopped.
#[derive(Clone)]
pub(super) struct Watch(Arc<Mutex<Option<GoesOn>>>);

impl Watch {
    pub(super) fn new(goes_on: impl FnMut() -> bool + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(goes_on)))))
    }

    /// Once this is false, it stays false.
    pub(super) fn goes_on(&self) -> bool {
        let mut asked = os::lock(&self.0);
        asked.take_if(|goes_on| !goes_on());
        asked.is_some()
    }

    pub(super) fn stop(&self) {
        *os::lock(&self.0) = None;
    }

    /// Opens an untrusted file. Its statements are interrupted when the check stops.
    pub(super) fn open(&self, path: &Path) -> Result<Connection, LoadError> {
        self.over(open_untrusted(path)?)
    }

    /// Interrupts the statements of `connection` when the check stops.
    pub(super) fn over(&self, mut connection: Connection) -> Result<Connection, LoadError> {
        let watch = self.clone();
        connection.progress_handler(CHECK_INSTRUCTIONS, Some(move || !watch.goes_on()))?;
        Ok(connection)
    }
}
