//! The receiving side of transfers: writes the incoming pieces of snapshots and detached bodies
//! (files that log entries refer to by SHA-256) to disk. `inbound` calls it after validating each
//! request.
//!
//! A transfer starts only if there is enough disk space. A partial file outlives a broken
//! connection for a while, so that the sender can resume. A body is renamed to its hash once it is
//! complete, verified and synced. A snapshot keeps a unique name instead, because two snapshots may
//! be identical and each consumer removes its own file.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use super::contents::{Digest, FrameContents};
use super::interfaces::ReceivedSnapshot;
use super::limits::{
    BODIES_INCOMING_MAX, INCOMING_IDLE_MAX, INCOMING_IDLE_MIN, SPACE_RESERVE, SYNC_BYTES,
};
use crate::common::os::{self, SpaceSource};
use crate::common::util::hex;
use crate::replication::raft::{EntryId, NodeId, Term};
use crate::replication::storage::bodies::{Bodies, Body, Staging};

/// The status for a finished transfer with the wrong hash or length.
pub(super) const ALTERED: u16 = 422;

/// The status for an invalid frame or request.
pub(super) const MALFORMED: u16 = 400;

/// The status for a request that should be retried later.
pub(super) const BUSY: u16 = 503;

/// The status for an unknown snapshot session.
pub(super) const UNKNOWN: u16 = 404;

/// The status for a transfer that does not fit on the disk.
pub(super) const NO_SPACE: u16 = 507;

/// An error response for the sender.
#[derive(Debug)]
pub(super) struct InboundError {
    pub(super) status: u16,
    pub(super) text: String,
}

impl InboundError {
    pub(super) fn new(status: u16, text: impl Into<String>) -> Self {
        Self { status, text: text.into() }
    }
}

/// The metadata of an incoming snapshot.
#[derive(Clone, Debug)]
pub(super) struct SnapshotMeta {
    pub(super) from: NodeId,
    pub(super) term: Term,
    pub(super) session: u64,
    pub(super) last: EntryId,
    pub(super) bytes: u64,
    pub(super) membership: String,
    pub(super) settings: Vec<u8>,
}

/// A piece of a file with its offset.
#[derive(Clone, Copy, Debug)]
pub(super) struct FilePiece<'a> {
    pub(super) offset: u64,
    pub(super) bytes: &'a [u8],
}

/// All incoming transfers.
pub(super) struct IncomingTransfers {
    store: Bodies,
    space: SpaceSource,
    /// Whether any transfer may exist. The flag lets most requests skip the lock.
    is_busy: AtomicBool,
    partials: Mutex<PartialFiles>,
}

#[derive(Default)]
struct PartialFiles {
    bodies: BTreeMap<Digest, Arc<Mutex<PartialTransfer>>>,
    snapshot: Option<(SnapshotMeta, Arc<Mutex<PartialTransfer>>)>,
}

/// A partly received file.
struct PartialTransfer {
    /// `None` once the transfer is finished or abandoned.
    staging: Option<Staging>,
    /// The announced size of the whole file.
    bytes: u64,
    /// Bytes written since the last sync began.
    unsynced: u64,
    /// When the transfer began or last received a piece.
    touched: Instant,
}

impl IncomingTransfers {
    pub(super) fn new(store: Bodies, space: SpaceSource) -> Self {
        Self { store, space, is_busy: AtomicBool::new(false), partials: Mutex::default() }
    }

    /// Deletes idle transfers. This is cheap when there are no transfers.
    pub(super) fn expire(&self) {
        if !self.is_busy.load(Ordering::Relaxed) {
            return;
        }
        let Ok(mut partials) = self.partials.try_lock() else { return };
        partials.bodies.retain(|_, partial| !is_idle(partial, INCOMING_IDLE_MAX));
        let is_stale = |(_, partial): &mut (_, _)| is_idle(partial, INCOMING_IDLE_MAX);
        drop(partials.snapshot.take_if(is_stale));
        let is_busy = !partials.bodies.is_empty() || partials.snapshot.is_some();
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Stores a piece of a body and returns the reply. Calls `keep` with the finished body.
    pub(super) fn body_piece(
        &self,
        sha256: &Digest,
        bytes: u64,
        piece: FilePiece<'_>,
        keep: impl FnOnce(Body) -> io::Result<()>,
    ) -> Result<FrameContents<'static>, InboundError> {
        let Some(partial) = self.body(sha256, bytes, piece)? else {
            return Ok(FrameContents::Have { offset: 0 });
        };
        let mut partial = os::lock(&partial);
        let result = match partial.write_piece(piece, bytes) {
            Ok(offset) if offset < bytes || partial.staging.is_none() => {
                return Ok(FrameContents::Have { offset });
            }
            written => written.and_then(|_| partial.finish(sha256, Staging::finish)),
        };
        let store_error = |error| InboundError::new(500, format!("cannot store the body: {error}"));
        let result = result.and_then(|body| keep(body).map_err(store_error));
        partial.staging = None;
        os::lock(&self.partials).bodies.remove(sha256);
        result.map(|()| FrameContents::Held)
    }

    /// Finds or starts a body's transfer; `None` if it is unknown and the piece is not the first.
    fn body(
        &self,
        sha256: &Digest,
        bytes: u64,
        piece: FilePiece<'_>,
    ) -> Result<Option<Arc<Mutex<PartialTransfer>>>, InboundError> {
        let mut partials = os::lock(&self.partials);
        if let Some(partial) = partials.bodies.get(sha256) {
            return Ok(Some(Arc::clone(partial)));
        }
        if piece.offset > 0 {
            return Ok(None);
        }
        if partials.bodies.len() >= BODIES_INCOMING_MAX {
            partials.bodies.retain(|_, partial| !is_idle(partial, INCOMING_IDLE_MIN));
        }
        if partials.bodies.len() >= BODIES_INCOMING_MAX {
            return Err(InboundError::new(BUSY, "too many bodies are coming in, try again soon"));
        }
        let partial = self.begin(&partials, bytes)?;
        partials.bodies.insert(*sha256, Arc::clone(&partial));
        Ok(Some(partial))
    }

    /// Starts or resumes a snapshot transfer and returns its offset. Replaces another transfer in
    /// progress, unless that comes from a later term.
    pub(super) fn begin_snapshot(&self, meta: SnapshotMeta) -> Result<u64, InboundError> {
        let mut partials = os::lock(&self.partials);
        if let Some((current, partial)) = &partials.snapshot {
            if current.session == meta.session {
                let partial = os::lock(partial);
                return Ok(partial.staging.as_ref().map_or(0, Staging::bytes));
            }
            if current.term > meta.term {
                return Err(InboundError::new(409, "a newer leader is already sending a snapshot"));
            }
        }
        partials.snapshot = None;
        let partial = self.begin(&partials, meta.bytes)?;
        partials.snapshot = Some((meta, partial));
        Ok(0)
    }

    /// Stores a piece of the snapshot. Returns the bytes received and the total size.
    pub(super) fn snapshot_piece(
        &self,
        from: &NodeId,
        session: u64,
        piece: FilePiece<'_>,
    ) -> Result<(u64, u64), InboundError> {
        let (meta, partial) = self.snapshot(from, session)?;
        let written = os::lock(&partial).write_piece(piece, meta.bytes);
        written.map(|have| (have, meta.bytes)).inspect_err(|_| self.forget_snapshot(session))
    }

    /// Finishes the snapshot after verifying its length and hash.
    pub(super) fn end_snapshot(
        &self,
        from: &NodeId,
        session: u64,
        sha256: &Digest,
    ) -> Result<ReceivedSnapshot, InboundError> {
        let (meta, partial) = self.snapshot(from, session)?;
        let finished = os::lock(&partial).finish(sha256, Staging::finish_apart);
        self.forget_snapshot(session);
        let Body { path, bytes, sha256 } = finished?;
        let SnapshotMeta { last, membership, settings, .. } = meta;
        Ok(ReceivedSnapshot { last, membership, settings, path, bytes, sha256 })
    }

    fn snapshot(
        &self,
        from: &NodeId,
        session: u64,
    ) -> Result<(SnapshotMeta, Arc<Mutex<PartialTransfer>>), InboundError> {
        let partials = os::lock(&self.partials);
        let current = partials.snapshot.as_ref();
        let matching = current.filter(|(meta, _)| meta.session == session && meta.from == *from);
        matching.cloned().ok_or_else(|| {
            InboundError::new(UNKNOWN, "unknown snapshot session: restart the transfer")
        })
    }

    fn forget_snapshot(&self, session: u64) {
        let mut partials = os::lock(&self.partials);
        drop(partials.snapshot.take_if(|(meta, _)| meta.session == session));
    }

    /// Creates the file for a transfer of `bytes`, if the disk has space for it in addition to the
    /// running transfers.
    fn begin(
        &self,
        partials: &PartialFiles,
        bytes: u64,
    ) -> Result<Arc<Mutex<PartialTransfer>>, InboundError> {
        let pending =
            partials.bodies.values().chain(partials.snapshot.iter().map(|(_, partial)| partial));
        let pending: u64 = pending.map(remaining_bytes).sum();
        let needed = bytes.saturating_add(pending).saturating_add(SPACE_RESERVE);
        let free = self.space.reclaim(self.store.folder(), needed, os::SpaceNeed::Write);
        let free = free.map_err(|error| {
            InboundError::new(500, format!("cannot check the disk space: {error}"))
        })?;
        if needed > free {
            let text = format!(
                "no room for {bytes} bytes: {free} are free, and {} are reserved for other writes",
                needed - bytes
            );
            return Err(InboundError::new(NO_SPACE, text));
        }
        let staging = self.store.stage().map_err(|error| disk_error(&error))?;
        self.is_busy.store(true, Ordering::Relaxed);
        let touched = Instant::now();
        let partial = PartialTransfer { staging: Some(staging), bytes, unsynced: 0, touched };
        Ok(Arc::new(Mutex::new(partial)))
    }
}

impl PartialTransfer {
    /// Writes a piece if it begins at the current end of the file. Returns the bytes received so
    /// far.
    fn write_piece(&mut self, piece: FilePiece<'_>, bytes: u64) -> Result<u64, InboundError> {
        // The transfer has just finished or was abandoned. The sender's next request learns which.
        let Some(staging) = &mut self.staging else { return Ok(0) };
        let end = piece.offset.saturating_add(piece.bytes.len() as u64);
        if bytes != self.bytes || end > self.bytes {
            let text = format!("{} bytes were announced, and not {}", self.bytes, bytes.max(end));
            return Err(InboundError::new(MALFORMED, text));
        }
        self.touched = Instant::now();
        if piece.offset == staging.bytes() {
            staging.write_all(piece.bytes).map_err(|error| disk_error(&error))?;
            self.unsynced += piece.bytes.len() as u64;
        }
        if self.unsynced >= SYNC_BYTES {
            staging.sync_behind().map_err(|error| disk_error(&error))?;
            self.unsynced = 0;
        }
        Ok(staging.bytes())
    }

    /// Verifies the length and the hash, and then calls `finish`.
    fn finish(
        &mut self,
        sha256: &Digest,
        finish: fn(Staging) -> io::Result<Body>,
    ) -> Result<Body, InboundError> {
        // The sender repeats this request after a lost response. Do not report that as corruption.
        let Some(staging) = self.staging.take() else {
            return Err(InboundError::new(UNKNOWN, "the transfer has already ended"));
        };
        let (have, actual, sha256) = (staging.bytes(), staging.sha256(), hex::encode(sha256));
        if have != self.bytes {
            let text = format!("{} bytes were announced, and {have} have come", self.bytes);
            return Err(InboundError::new(ALTERED, text));
        }
        if actual != sha256 {
            let text = format!("the file has SHA-256 {actual} instead of {sha256}: it was altered");
            return Err(InboundError::new(ALTERED, text));
        }
        finish(staging).map_err(|error| disk_error(&error))
    }
}

/// Whether a transfer has been idle for longer than `idle_max`. A locked transfer is in use.
fn is_idle(partial: &Arc<Mutex<PartialTransfer>>, idle_max: std::time::Duration) -> bool {
    partial.try_lock().is_ok_and(|partial| partial.touched.elapsed() > idle_max)
}

/// The bytes that a transfer has yet to write. A transfer that is locked right now counts as 0.
fn remaining_bytes(partial: &Arc<Mutex<PartialTransfer>>) -> u64 {
    partial.try_lock().map_or(0, |partial| {
        partial.staging.as_ref().map_or(0, |staging| partial.bytes.saturating_sub(staging.bytes()))
    })
}

fn disk_error(error: &io::Error) -> InboundError {
    let status = if os::is_no_room(error) { NO_SPACE } else { 500 };
    InboundError::new(status, format!("cannot write the received data: {error}"))
}
