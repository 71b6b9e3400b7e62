//! Gives access to the database that a load has replaced, for `quorlite undo`.
//!
//! The leader keeps that file next to its current database.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::leadership::Leadership;
use crate::engine::export::previous::Previous;
use crate::engine::query::readers::Readers;
use crate::node::requests::{Level, ReadError};

/// Finds the database that the last load has replaced, which an undo returns to.
pub struct PreviousDatabase {
    readers: Arc<Readers>,
    leadership: Arc<Leadership>,
}

impl PreviousDatabase {
    pub(super) fn new(readers: &Arc<Readers>, leadership: &Arc<Leadership>) -> Self {
        Self { readers: Arc::clone(readers), leadership: Arc::clone(leadership) }
    }

    /// Opens the database that the last committed load replaced, if this leader keeps it.
    pub fn open(&self, wait_max: Duration) -> Result<Option<Previous>, ReadError> {
        let database = self.loaded_file(wait_max)?;
        Previous::open(database.parent().expect("the database is in a folder")).map_err(|error| {
            ReadError::Unavailable(format!("cannot open the previous database: {error}"))
        })
    }

    /// Returns the path of this leader's database. Its name changes with every load.
    pub(crate) fn loaded_file(&self, wait_max: Duration) -> Result<PathBuf, ReadError> {
        // A new leader may not have applied the last load yet.
        self.leadership.await_leader(Level::Linearizable, wait_max)?;
        Ok(self.readers.path())
    }
}
