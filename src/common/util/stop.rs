//! A shared flag that signals background work to stop.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A shutdown flag, shared by all clones. The second field is the parent of a flag made by `child`.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>, Option<Arc<Stop>>);

impl Stop {
    /// Requests shutdown.
    pub fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Whether shutdown was requested.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire) || self.1.as_deref().is_some_and(Self::is_set)
    }

    /// Creates a flag for a part of the work. It counts as set when this flag is set, and can also
    /// be set on its own.
    pub(crate) fn child(&self) -> Self {
        Self(Arc::default(), Some(Arc::new(self.clone())))
    }

    /// Fails if shutdown was requested.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.is_set() { Err(io::Error::other("the program is stopping")) } else { Ok(()) }
    }

    /// Returns a closure that long-running work can poll. It returns false once shutdown was
    /// requested.
    pub(crate) fn should_continue(&self) -> impl Fn() -> bool + Send + use<> {
        let stop = self.clone();
        move || !stop.is_set()
    }
}
