//! Records whether a node is embedded in another program (as a *guest*). The process's signals and
//! supervisor then belong to that program, so the node must be stopped through a callback instead
//! of a signal.

use std::sync::Mutex;

use super::lock;

/// The callback that stops the embedded node, if there is one.
static STOP: Mutex<Option<Box<dyn Fn() + Send>>> = Mutex::new(None);

/// A guard that exists for as long as an embedded node runs.
pub(crate) struct Guest(());

impl Guest {
    /// Registers an embedded node and its `stop` callback. Returns `None` if this process already
    /// has an embedded node.
    pub(crate) fn enter(stop: impl Fn() + Send + 'static) -> Option<Self> {
        let mut registered = lock(&STOP);
        registered.is_none().then(|| {
            *registered = Some(Box::new(stop));
            Self(())
        })
    }

    pub(crate) fn is_present() -> bool {
        lock(&STOP).is_some()
    }

    /// Requests the embedded node to stop. Returns false if there is none.
    pub(super) fn ask_to_stop() -> bool {
        lock(&STOP).as_ref().map(|stop| stop()).is_some()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        *lock(&STOP) = None;
    }
}
