//! Records that the node runs inside another program, whose signals and supervisor are not ours.

use std::sync::Mutex;

use super::lock;

/// Stops that node.
static STOP: Mutex<Option<Box<dyn Fn() + Send>>> = Mutex::new(None);

/// Exists as long as such a node runs.
pub(crate) struct Guest(());

impl Guest {
    /// Returns `None` if this process has such a node already.
    pub(crate) fn enter(stop: impl Fn() + Send + 'static) -> Option<Self> {
        let mut known = lock(&STOP);
        known.is_none().then(|| {
            *known = Some(Box::new(stop));
            Self(())
        })
    }

    pub(crate) fn is_present() -> bool {
        lock(&STOP).is_some()
    }

    /// Returns whether there is such a node.
    pub(super) fn ask_to_stop() -> bool {
        lock(&STOP).as_ref().map(|stop| stop()).is_some()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        *lock(&STOP) = None;
    }
}
