//! The metadata of a base backup, which point-in-time recovery needs in order to apply archived log
//! entries to it: the position in the log, the original file header, and a digest of the pages.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::snapshot::Snapshot;
use super::stored_record::StoredRecord;
use crate::engine::files::header::HEADER_BYTES;
use crate::engine::files::mark::AppliedState;
use crate::engine::write::changes::without_counters;

/// Pages that are hashed at a time: 4 MiB at the largest page size.
const PAGES_PER_READ: u32 = 64;

/// The state of the database when a backup was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The applied state: the position in the log and the replicated metadata.
    pub applied_state: AppliedState,
    /// The file header. SQLite's backup API changes it, and entries expect the original.
    pub(in crate::engine) header: [u8; HEADER_BYTES],
    /// The [`digest`] of the pages.
    pub digest: String,
    /// Set if the source is a protected file.
    pub(crate) file: Option<StoredRecord>,
    /// Whether the source is a protected file in WAL mode. Only release 0.8.0 stored this, instead
    /// of `file`.
    pub(crate) is_wal: bool,
}

#[derive(Serialize, Deserialize)]
struct StoredStart {
    /// As [`AppliedState::encode`] writes it.
    #[serde(rename = "standing")]
    applied_state: Value,
    /// In base64.
    header: String,
    digest: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<String>,
    #[serde(default, rename = "wal", skip_serializing_if = "std::ops::Not::not")]
    is_wal: bool,
}

impl Start {
    /// Reads the whole snapshot. Cancels if `should_continue` returns false.
    pub fn of(snapshot: &Snapshot, should_continue: &dyn Fn() -> bool) -> io::Result<Self> {
        let mut page = vec![0; snapshot.page_bytes() as usize];
        snapshot.read_pages(1, &mut page)?;
        let header = *page.first_chunk().expect("a page is longer than the header");
        Ok(Self::new(snapshot.applied_state(), header, digest(snapshot, should_continue)?))
    }

    pub(in crate::engine) fn new(
        applied_state: &AppliedState,
        header: [u8; HEADER_BYTES],
        digest: String,
    ) -> Self {
        Self {
            applied_state: AppliedState { membership: String::new(), ..applied_state.clone() },
            header,
            digest,
            file: None,
            is_wal: false,
        }
    }

    /// Whether the backup is known to be that of a protected file. Release 0.8.0 shows that only for
    /// a file in WAL mode and after a load, such as for its first backup: `protect` begins a chain
    /// with the load's seed, whereas a cluster computes a checksum.
    pub(crate) fn is_protected_file(&self) -> bool {
        let AppliedState { chain, changed_seed, .. } = self.applied_state;
        self.file.is_some() || self.is_wal || changed_seed != 0 && chain == Some(changed_seed)
    }

    /// Serialises the metadata for storage.
    pub fn to_json(&self) -> Value {
        let applied_state: Value =
            serde_json::from_slice(&self.applied_state.encode()).expect("it is JSON");
        let (header, digest) = (STANDARD.encode(self.header), self.digest.clone());
        let file = self.file.as_ref().map(ToString::to_string);
        json!(StoredStart { applied_state, header, digest, file, is_wal: self.is_wal })
    }

    /// Parses the output of [`Self::to_json`].
    pub fn from_json(value: &Value) -> Option<Self> {
        let StoredStart { applied_state, header, digest, file, is_wal } =
            StoredStart::deserialize(value).ok()?;
        Some(Self {
            applied_state: AppliedState::decode(applied_state.to_string().as_bytes())?,
            header: STANDARD.decode(header).ok()?.try_into().ok()?,
            digest,
            file: file.as_deref().and_then(StoredRecord::parse),
            is_wal,
        })
    }
}

/// Returns the SHA-256 of all pages in base64, without the counters that differ between nodes.
pub fn digest(snapshot: &Snapshot, should_continue: &dyn Fn() -> bool) -> io::Result<String> {
    let (mut digest, mut bytes) = (PagesDigest::default(), Vec::new());
    for first in (1..=snapshot.pages()).step_by(PAGES_PER_READ as usize) {
        if !should_continue() {
            return Err(io::Error::other("the program is stopping"));
        }
        let pages = PAGES_PER_READ.min(snapshot.pages() - first + 1);
        bytes.resize((pages * snapshot.page_bytes()) as usize, 0);
        snapshot.read_pages(first, &mut bytes)?;
        without_counters(first, &mut bytes);
        digest.update(&bytes);
    }
    Ok(digest.finish())
}

/// Computes a [`digest`] from pages whose counters are zeroed.
#[derive(Default)]
pub(in crate::engine) struct PagesDigest(Sha256);

impl PagesDigest {
    pub(in crate::engine) fn update(&mut self, pages: &[u8]) {
        self.0.update(pages);
    }

    pub(in crate::engine) fn finish(self) -> String {
        STANDARD.encode(self.0.finalize())
    }
}
