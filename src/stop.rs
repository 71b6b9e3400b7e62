//! The flag that ends background work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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
