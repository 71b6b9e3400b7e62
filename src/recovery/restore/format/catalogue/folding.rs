//! Keeps a catalogue of tens of thousands of backups within a node's memory budget.
//!
//! A parsed record takes several kilobytes, but a node needs the details of few of them. In a long
//! *run* of alike backups (the same cluster, timeline, state and keys), it therefore keeps only the
//! first and the newest [`UNFOLDED`] as records. The others are *folded*: each has a small
//! [`BackupOutline`], and its JSON text is kept compressed. Equal blocks are shared, so reading the
//! catalogue again costs little memory.
//!
//! `records`, `others` and [`Catalogue::taken`] omit the folded backups. They still show the ends
//! of each run, which is enough to rank timelines. Code that concerns every backup uses
//! [`Catalogue::outlines`], [`Catalogue::all_taken`] or [`Catalogue::edit_all`]. Only
//! [`Catalogue::read`] folds, and only if asked to, so the client always sees all records.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::{BackupRecord, Catalogue};
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::interner::Interner;
use crate::engine::files::lineage::TermRange;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::restore::format::backup_list;
use crate::recovery::restore::format::index::BaseBackup;

/// This many backups at the end of each run stay records. The status lists that many.
pub(crate) const UNFOLDED: usize = 200;

/// The most backups in a block. A block also ends at each multiple of this sequence number, so that
/// the removal of one backup leaves the other blocks equal.
const BLOCK_BACKUPS: usize = 128;

/// Ends each record in the text of a block. JSON cannot contain this character.
const SEPARATOR: char = '\0';

static BLOCKS: Interner<FoldedBlock> = Interner::new();
static FACTS: Interner<OutlineFacts> = Interner::new();
static TIMELINES: Interner<String> = Interner::new();

/// What retention and the archive need to know about a backup. See [`BackupRecord`] for the fields.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Deref)]
pub(crate) struct BackupOutline {
    pub(crate) age_ms: Option<i64>,
    #[deref(forward)]
    facts: Arc<OutlineFacts>,
}

/// The part of an outline that the old and the new catalogue share when all ages are updated.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OutlineFacts {
    pub(crate) name: String,
    pub(crate) sequence: u64,
    pub(crate) taken_at: i64,
    pub(crate) scheduled_at: Option<i64>,
    pub(crate) is_extra: bool,
    pub(crate) is_broken: bool,
    pub(crate) is_verified: bool,
    /// A checksum of the recipients; `None` if the backup is not encrypted.
    pub(crate) keys: Option<u32>,
    /// See [`BackupRecord::base`].
    pub(crate) base: Option<(Arc<String>, BaseBackup)>,
    term_range: TermRange,
}

/// Consecutive backups of one run.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::recovery) struct FoldedBlock {
    outlines: Vec<BackupOutline>,
    text: CompactBytes,
    cluster: String,
    is_left: bool,
}

/// A block, and whether its backups belong to `others` and not to `records`.
pub(in crate::recovery) type Folded = (Arc<FoldedBlock>, bool);

/// A record or a block, at its position in the catalogue.
enum Part<'c> {
    Record(&'c BackupRecord),
    Block(&'c FoldedBlock),
}

impl BackupRecord {
    pub(crate) fn outline(&self) -> BackupOutline {
        let keys = self.encrypted_to.join(",");
        let facts = OutlineFacts {
            name: self.name.clone(),
            sequence: self.sequence,
            taken_at: self.taken_at,
            scheduled_at: self.turn.scheduled_at,
            is_extra: self.turn.is_extra,
            is_broken: self.is_broken,
            is_verified: self.is_verified,
            keys: (!self.encrypted_to.is_empty()).then(|| crc32c::crc32c(keys.as_bytes())),
            base: self
                .base()
                .map(|(timeline, base)| (TIMELINES.share(&timeline, timeline.clone()), base)),
            term_range: self.data_version().term_range(),
        };
        let facts = FACTS.share((&self.name, self.sequence), facts);
        BackupOutline { age_ms: self.age.map(|age| age.ms), facts }
    }

    /// Whether this record continues the run of the `previous` one.
    fn is_like(&self, previous: &Self) -> bool {
        let state = |record: &Self| (record.is_left, record.is_verified, record.standing.alive_at);
        let timelines = [self, previous].map(|record| record.log.as_ref().map(|log| &log.timeline));
        [self, previous].iter().all(|record| record.is_taken && !record.is_broken)
            && state(self) == state(previous)
            && self.cluster() == previous.cluster()
            && self.encrypted_to == previous.encrypted_to
            && timelines[0] == timelines[1]
    }
}

impl FoldedBlock {
    fn texts(&self) -> Vec<String> {
        String::from_utf8_lossy(&self.text.to_vec())
            .split_terminator(SEPARATOR)
            .map(str::to_owned)
            .collect()
    }
}

impl<'c> Part<'c> {
    fn sequence(&self) -> u64 {
        match self {
            Self::Record(record) => record.sequence,
            Self::Block(block) => block.outlines[0].sequence,
        }
    }

    fn records(&self) -> Vec<Cow<'c, BackupRecord>> {
        match *self {
            Self::Record(record) => vec![Cow::Borrowed(record)],
            Self::Block(block) => {
                block.texts().iter().map(|text| Cow::Owned(reparse(text))).collect()
            }
        }
    }

    fn texts(&self) -> Vec<String> {
        match self {
            Self::Record(record) => vec![record.to_text()],
            Self::Block(block) => block.texts(),
        }
    }
}

fn reparse(text: &str) -> BackupRecord {
    backup_list::parse(text).expect("it was parsed before it was folded")
}

/// Builds a folded catalogue from records in the order of their sequence numbers.
#[derive(Default)]
pub(super) struct FoldingBuilder {
    catalogue: Catalogue,
    /// The first record of the current run, and whether it belongs to `others`.
    first: Option<(BackupRecord, bool)>,
    /// The later records of the run that are not folded yet, with their texts.
    run: VecDeque<(BackupRecord, String)>,
}

impl FoldingBuilder {
    pub(super) fn push(&mut self, record: BackupRecord, text: &str, is_other: bool) {
        let first = self.first.as_ref().filter(|first| first.1 == is_other);
        if !first.is_some_and(|(first, _)| record.is_like(first)) {
            self.end_run();
            self.first = Some((record, is_other));
            return;
        }
        self.run.push_back((record, text.to_owned()));
        if self.run.len() < UNFOLDED + BLOCK_BACKUPS {
            return;
        }
        let (cluster, is_left) = (self.run[0].0.cluster().to_owned(), self.run[0].0.is_left);
        let mut block =
            FoldedBlock { outlines: Vec::new(), text: CompactBytes::default(), cluster, is_left };
        while block.outlines.len() < BLOCK_BACKUPS
            && let Some((record, text)) = self.run.pop_front()
        {
            block.outlines.push(record.outline());
            block.text.push(format!("{text}{SEPARATOR}").as_bytes());
            if record.sequence.is_multiple_of(BLOCK_BACKUPS as u64) {
                break;
            }
        }
        block.text.compress_tail();
        let key = block.text.crc32c(0, block.text.length());
        self.catalogue.folded.push((BLOCKS.share(key, block), is_other));
    }

    fn end_run(&mut self) {
        let Some((first, is_other)) = self.first.take() else { return };
        let list = if is_other { &mut self.catalogue.others } else { &mut self.catalogue.records };
        list.push(first);
        list.extend(self.run.drain(..).map(|(record, _)| record));
    }

    pub(super) fn finish(mut self) -> Catalogue {
        self.end_run();
        self.catalogue
    }
}

impl Catalogue {
    /// The records and blocks in order, each with whether it belongs to `others`.
    fn parts(&self) -> Vec<(Part<'_>, bool)> {
        let own = self.records.iter().map(|record| (Part::Record(record), false));
        let others = self.others.iter().map(|record| (Part::Record(record), true));
        let blocks = self.folded.iter().map(|(block, is_other)| (Part::Block(block), *is_other));
        let mut parts: Vec<_> = own.chain(others).chain(blocks).collect();
        parts.sort_by_key(|(part, _)| part.sequence());
        parts
    }

    /// The stored text of every backup, in order.
    pub(super) fn texts(&self) -> impl Iterator<Item = String> {
        self.parts().into_iter().flat_map(|(part, _)| part.texts())
    }

    /// Like [`Self::taken`], including the folded backups, which are parsed on the way.
    pub(crate) fn all_taken(&self) -> impl Iterator<Item = Cow<'_, BackupRecord>> {
        let own = self.parts().into_iter().filter(|(_, is_other)| !is_other);
        own.flat_map(|(part, _)| part.records()).filter(|record| record.is_taken)
    }

    /// The outlines of [`Self::all_taken`].
    pub(crate) fn outlines(&self) -> Vec<BackupOutline> {
        let mut outlines = Vec::new();
        for (part, is_other) in self.parts() {
            match part {
                Part::Record(record) if !is_other && record.is_taken => {
                    outlines.push(record.outline());
                }
                Part::Block(block) if !is_other => outlines.extend_from_slice(&block.outlines),
                Part::Record(_) | Part::Block(_) => {}
            }
        }
        outlines
    }

    /// The folded backups of `others`, each with its cluster and [`BackupRecord::is_left`].
    pub(crate) fn folded_others(&self) -> impl Iterator<Item = (&BackupOutline, &str, bool)> {
        self.folded.iter().filter(|(_, is_other)| *is_other).flat_map(|(block, _)| {
            block.outlines.iter().map(|outline| (outline, block.cluster.as_str(), block.is_left))
        })
    }

    /// The folded backups between `record` and the record before it, newest first.
    pub(crate) fn folded_before(
        &self,
        record: &BackupRecord,
    ) -> impl Iterator<Item = BackupRecord> {
        let mut parts = if self.folded.is_empty() { Vec::new() } else { self.parts() };
        let is_record =
            |part: &Part<'_>| matches!(part, Part::Record(own) if own.name == record.name);
        parts.truncate(parts.iter().position(|(part, _)| is_record(part)).unwrap_or(0));
        let blocks = parts.into_iter().rev().take_while(|(part, _)| matches!(part, Part::Block(_)));
        blocks.flat_map(|(block, _)| block.records().into_iter().rev().map(Cow::into_owned))
    }

    /// The names of the folded backups of all clusters.
    pub(crate) fn folded_names(&self) -> BTreeSet<&str> {
        self.folded
            .iter()
            .flat_map(|(block, _)| &block.outlines)
            .map(|outline| outline.name.as_str())
            .collect()
    }

    /// Calls `edit` for the backups of all clusters, with whether each belongs to `others`. A backup
    /// is dropped if `edit` returns false.
    pub(crate) fn edit_all(&mut self, mut edit: impl FnMut(&mut BackupRecord, bool) -> bool) {
        if self.folded.is_empty() {
            self.records.retain_mut(|record| edit(record, false));
            return self.others.retain_mut(|record| edit(record, true));
        }
        let mut builder = FoldingBuilder::default();
        for (part, is_other) in self.parts() {
            for text in part.texts() {
                let before =
                    if let Part::Record(record) = part { record.clone() } else { reparse(&text) };
                let mut record = before.clone();
                if edit(&mut record, is_other) {
                    let text = if record == before { text } else { record.to_text() };
                    builder.push(record, &text, is_other);
                }
            }
        }
        let (place, pins) = (self.place.take(), std::mem::take(&mut self.pins));
        let retention = std::mem::take(&mut self.retention);
        *self = Self { sequence: self.sequence, place, pins, retention, ..builder.finish() };
    }

    /// Whether [`BackupRecord::is_left`] of a folded backup is wrong for the state `current`.
    pub(super) fn has_outdated_block(&self, current: &DataVersion) -> bool {
        self.folded.iter().filter(|(block, _)| block.cluster == current.cluster).any(
            |(block, _)| {
                let is_continued =
                    |outline: &BackupOutline| current.includes(outline.term_range, block.is_left);
                block.outlines.iter().any(|outline| is_continued(outline) == block.is_left)
            },
        )
    }

    /// Assigns the blocks that the state `current` does not descend from to `others`.
    pub(super) fn assign_blocks(&mut self, current: &DataVersion) {
        for (block, is_other) in &mut self.folded {
            *is_other = block.cluster != current.cluster || block.is_left;
        }
    }
}
