//! Turns the captured states of a protected file into the log entries that a cluster would write.
//!
//! A difference becomes a page entry, whose only request is a comment with the names of the changed
//! tables. The request's trailer holds the file's record (see `engine::export::stored_record`). A
//! state that cannot be expressed as a difference becomes a *load*, which tells the archive that
//! only a full backup can restore it.

use std::io::{self, BufWriter};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::journal::{Journal, PassedCheck, SavedState, SumsWriter};
use crate::common::disk::durable::{self, TemporaryPath};
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::hex;
use crate::engine::export::stored_record::StoredRecord;
use crate::engine::follow::capture::Captured;
use crate::engine::follow::delta::Delta;
use crate::engine::follow::record::FileRecord;
use crate::engine::follow::sums::{PageSum, PageSums};
use crate::engine::follow::tables::TableRoots;
use crate::recovery::backends::hashing::MeteredWriter;
use crate::recovery::restore::CHANGE_COMMENT;
use crate::recovery::restore::format::log_file::ZSTD_LEVEL;
use crate::replication::command::sender::{FILE_RECORD_PREFIX, insert_record};
use crate::replication::command::{Command, PagesEntry, RecordedRequest, Stamp, Work};
use crate::replication::raft::EntryId;

/// Larger changes go into a detached body, because the archiver holds an entry in memory.
const INLINE_BYTES_MAX: u64 = 3 << 19;

pub(super) struct EntryWriter {
    pub(super) journal: Arc<Mutex<Journal>>,
    pub(super) dir: PathBuf,
    pub(super) term: u64,
    pub(super) tables: TableRoots,
}

impl EntryWriter {
    pub(super) fn state(&self) -> SavedState {
        os::lock(&self.journal).state.clone()
    }

    /// Returns the state after the next entry, apart from its chain checksum, and that entry's
    /// stamp.
    fn next_state(&self, Captured { view, record, .. }: &Captured) -> (SavedState, Stamp) {
        let before = self.state();
        let id = EntryId { term: self.term, index: before.applied_state.applied.index + 1 };
        let stamp =
            Stamp { unix_milliseconds: view.time, seed: os::random_u64(), ..Stamp::default() };
        let state = SavedState {
            applied_state: before.applied_state.after_change(id, stamp),
            page_bytes: view.page_bytes,
            pages: view.pages,
            file: view.identity(),
            counter: view.change_counter(),
            record: Some(record.clone()),
            ..before
        };
        (state, stamp)
    }

    /// Records the entry that leads to `captured`, and returns the new checksums of its pages.
    pub(super) fn write_pages(
        &mut self,
        mut delta: Delta<'_>,
        captured: &Captured,
    ) -> io::Result<Vec<(u32, PageSum)>> {
        let (mut state, stamp) = self.next_state(captured);
        let (from, mut inline) = (state.applied_state.chain.unwrap_or_default(), Vec::new());
        let (to, sha256) = if delta.bytes_max() <= INLINE_BYTES_MAX {
            (delta.encode(&mut inline, from, stamp.seed)?, None)
        } else {
            self.write_body(&mut delta, from, stamp.seed).map(|(to, sha256)| (to, Some(sha256)))?
        };
        state.applied_state.chain = Some(to);
        let tables = self.tables.changed_by(&delta, &captured.view);
        let names = match &tables[..] {
            [] if delta.is_empty() => "(the file's header, owner or mode)".to_owned(),
            [] => "(other pages)".to_owned(),
            tables => tables.join(", "),
        };
        let comment = format!("{CHANGE_COMMENT}{}", names.replace(char::is_control, " "));
        let mut payload = json!([comment]).to_string().into();
        if let Some(record) = StoredRecord::new(&captured.record, self.state().record.as_ref()) {
            insert_record(&mut payload, &format_args!("{FILE_RECORD_PREFIX}{record}"));
        }
        let request = RecordedRequest { payload, outcomes: vec![Some(0)] };
        let entry = PagesEntry {
            stamp,
            checksums: (from, to),
            foreign_keys: false,
            returns_rows: false,
            has_changes: true,
            event_bytes: None,
            changes: sha256.as_deref().map_or(Ok(&inline), Err),
            requests: &[request],
        };
        let (body, sums) = (entry.encode(), delta.into_sums());
        drop(inline);
        os::lock(&self.journal).append(state, &body, &sums).map(|()| sums)
    }

    /// Stores the changes in a file. Returns the next chain checksum, and the file's name.
    fn write_body(
        &self,
        delta: &mut Delta<'_>,
        from: u64,
        nonce: u64,
    ) -> io::Result<(u64, String)> {
        let path = TemporaryPath::new(durable::temporary_path(&self.dir.join("changes")));
        let file = File::create(&*path).map_err(|error| durable::at(&path, &error))?;
        let packed = zstd::Encoder::new(file, ZSTD_LEVEL)?;
        let mut into = BufWriter::new(MeteredWriter::new(packed));
        let to = delta.encode(&mut into, from, nonce)?;
        let (packed, _, sha256) = into.into_inner().map_err(io::Error::from)?.finish();
        durable::sync(&packed.finish()?, &path)?;
        durable::rename(&path, &os::lock(&self.journal).body_path(&sha256))?;
        path.keep();
        Ok((to, sha256))
    }

    /// Records that `captured` replaces the database. `sums` has the checksums of all its pages.
    pub(super) fn write_load(&self, sums: SumsWriter, captured: &Captured) -> io::Result<PageSums> {
        let (mut state, stamp) = self.next_state(captured);
        state.applied_state.chain = Some(stamp.seed);
        // The archive never stores the body of a load, so its name only has to be unique.
        let sha256 = hex::encode(&Sha256::digest(stamp.seed.to_le_bytes()));
        let body = Command { stamp, work: Work::Load { sha256, only_if_empty: false } }.encode(&[]);
        os::lock(&self.journal).append(state.clone(), &body, &[])?;
        sums.finish(&state)
    }

    /// Records that the state after `entry` has passed the integrity check with this many rows.
    pub(super) fn write_check(&self, entry: u64, rows: u64) -> io::Result<()> {
        let mut state = self.state();
        let free = state.record.as_ref().map_or(0, FileRecord::free_pages);
        let pages = state.pages.saturating_sub(free);
        state.checked = PassedCheck { unix_ms: os::unix_milliseconds(), entry, rows, pages };
        os::lock(&self.journal).append(state, &[], &[])
    }
}
