//! Tells the node which entries one of its archives still lacks.

use std::sync::{Arc, Mutex};

use crate::node::Handle;
use crate::os;

/// The last entry of each archive. Clones share it.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<Vec<u64>>>);

impl Progress {
    pub(crate) fn new(archives: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![0; archives])))
    }

    /// Lets the node drop the entries that all archives have.
    pub(super) fn note(&self, number: usize, archived: u64, node: &Handle) {
        let mut all = os::lock(&self.0);
        all[number] = archived;
        node.keep_log_after(all.iter().copied().fold(archived, u64::min));
    }
}
