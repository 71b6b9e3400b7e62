//! Counts the bytes of a target's running transfer, for clients that wait for a backup.

use std::io::Read;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::common::os::lock;
use crate::common::util::streams;

/// The step name and byte count of the latest transfer. The count exists only while it runs.
#[derive(Default)]
pub(super) struct TransferMeter(Mutex<(&'static str, Weak<AtomicU64>)>);

impl TransferMeter {
    /// Wraps `source` so that clients who wait for a backup can see how many bytes have been read.
    pub(super) fn counting<'r, R: Read + 'r>(
        &self,
        step: &'static str,
        mut source: R,
    ) -> impl Read + use<'r, R> {
        let bytes = Arc::new(AtomicU64::new(0));
        *lock(&self.0) = (step, Arc::downgrade(&bytes));
        streams::from_fn(move |buffer| {
            let count = source.read(buffer)?;
            bytes.fetch_add(count as u64, Ordering::Relaxed);
            Ok(count)
        })
    }

    pub(super) fn progress(&self) -> Option<(&'static str, u64)> {
        let (step, bytes) = &*lock(&self.0);
        Some((*step, bytes.upgrade()?.load(Ordering::Relaxed)))
    }
}
