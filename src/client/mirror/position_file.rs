//! The file `NAME-mirror-origin`, which records the position of a mirror (a local SQLite file that
//! follows the cluster) in the cluster's history.
//!
//! Before `quorlite mirror` overwrites the mirror, it uses this position to detect whether the
//! cluster has lost writes that the mirror has. The position is written before the mirror changes,
//! so after a kill it is at worst ahead of the mirror. It is not stored in the mirror's lock file,
//! because `--age` of release 0.4.0 parses that whole file.
//!
//! A second line identifies the SQLite file that the position describes. If the user deletes a
//! mirror and gives its name to another database, that database is therefore preserved. The
//! third line is a `ContentRecord`.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::client::backup::PreserveReason;
use crate::client::failure::Failure;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::engine::files::lineage::{Ancestor, Lineage, TermRange};
use crate::engine::files::verdict::DataVersion;
use crate::engine::write::mirror::{LINE_BYTES, MirrorPosition, ORIGIN_ENDING, with_suffix};

/// Precedes the resume note (see `target`), which follows the position on its line.
const NOTE_START: &str = " =";

/// Identifies a state of a cluster's database.
#[derive(Clone)]
pub(super) struct TimelinePosition {
    pub(super) position: MirrorPosition,
    /// The random ids of the Raft terms that led to this state. `None` from a leader of release
    /// 0.4.0.
    lineage: Option<Lineage>,
}

impl TimelinePosition {
    pub(super) fn new(position: MirrorPosition, lineage: Option<Lineage>) -> Self {
        Self { position, lineage }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(NOTE_START).next()?.split_whitespace();
        let position = MirrorPosition::parse(words.next()?)?;
        Some(Self { position, lineage: words.next().map(Lineage::parse) })
    }

    fn text(&self) -> String {
        let newest = self.newest().map_or_default(TermRange::to_string);
        format!("{:LINE_BYTES$}\n", format!("{} {newest}", self.position.text()))
    }

    fn newest(&self) -> Option<&TermRange> {
        self.lineage.as_ref()?.term_ranges.last()
    }

    /// Returns why a file in this state must be preserved before it is overwritten with the state
    /// `new`, or `None` if it need not be.
    fn reason_to_keep(&self, new: &Self) -> Option<PreserveReason> {
        let have_lineages = self.newest().is_some() && new.lineage.is_some();
        let [old, new] = [self, new].map(|state| state.data_version(have_lineages));
        PreserveReason::from_verdict(new.verdict_on(&old))
    }

    /// Converts the position for a comparison, by lineage or else by entry index alone. A
    /// `MirrorPosition` has no term, and only a checksum of its cluster's name, so the cluster
    /// names in the lineage are replaced by their checksums too.
    fn data_version(&self, by_lineage: bool) -> DataVersion {
        let mut lineage = self.lineage.clone().unwrap_or_default();
        if by_lineage {
            let sources = lineage.ancestors.iter().filter_map(Ancestor::as_source);
            let renamed = sources.map(|(cluster, range)| {
                Ancestor::source(&MirrorPosition::checksum_of(cluster).to_string(), *range)
            });
            lineage.ancestors = renamed.collect();
        } else {
            lineage.term_ranges =
                vec![TermRange { last: self.position.index, ..TermRange::default() }];
        }
        DataVersion::at_end(&self.position.cluster.to_string(), &lineage)
    }
}

/// The position file, with a cached copy of its content.
pub(super) struct PositionFile {
    mirror: PathBuf,
    path: PathBuf,
    /// The first line, which holds the position.
    text: String,
    /// The identities of the mirror and of the file that is about to replace it. Releases up to
    /// 0.6.0 recorded none.
    identities: Vec<String>,
    /// False if the last write failed, so that `text` may differ from the file.
    is_written: bool,
}

impl PositionFile {
    pub(super) fn read(mirror: &Path) -> Self {
        let path = with_suffix(mirror, ORIGIN_ENDING);
        let content = fs::read_to_string(&path).unwrap_or_default();
        let mut lines = content.split_inclusive('\n');
        let text = lines.next().unwrap_or_default().to_owned();
        let identities = lines.take(1).flat_map(str::split_whitespace).map(str::to_owned).collect();
        Self { mirror: mirror.to_owned(), path, text, identities, is_written: true }
    }

    /// Whether another file now has the mirror's name.
    pub(super) fn is_mirror_replaced(&self) -> bool {
        !self.identities.is_empty()
            && fs::identity(&self.mirror).is_some_and(|found| !self.identities.contains(&found))
    }

    /// Durably records that the file with the mirror's name is the mirror.
    pub(super) fn adopt_file(&mut self) -> Result<(), Failure> {
        self.identities = Vec::from_iter(fs::identity(&self.mirror));
        self.write_durably(self.text.clone())
    }

    pub(super) fn reason_to_keep(&self, new: &TimelinePosition) -> Option<PreserveReason> {
        match TimelinePosition::parse(&self.text) {
            Some(old) => old.reason_to_keep(new),
            None => Some(PreserveReason::Unknown),
        }
    }

    /// Records a later state on the same timeline (line of history). Like the mirror's own commits,
    /// this does not wait for a sync.
    pub(super) fn advance(&mut self, state: &TimelinePosition) -> Result<(), Failure> {
        if self.is_written && self.text == state.text() {
            return Ok(());
        }
        self.write(state.text())
            .map(drop)
            .map_err(|error| Failure::local(self.path.display(), &error))
    }

    /// The recorded position, and the note that has been added to it.
    pub(super) fn note(&self) -> Option<(MirrorPosition, &str)> {
        let (_, note) = self.text.split_once(NOTE_START)?;
        Some((TimelinePosition::parse(&self.text)?.position, note.trim()))
    }

    /// Adds a note to the position that has just been recorded. The next position removes it.
    pub(super) fn add_note(&mut self, note: &str) -> Result<(), Failure> {
        let line = format!("{}{NOTE_START}{note}", self.text.trim_end());
        let written = self.write(format!("{line:LINE_BYTES$}\n"));
        written.map(drop).map_err(|error| Failure::local(self.path.display(), &error))
    }

    /// Durably records the state from a full comparison, which may be on another timeline.
    /// `new_file` is the file that will be renamed to the mirror, if any.
    pub(super) fn replace(
        &mut self,
        state: &TimelinePosition,
        new_file: Option<&Path>,
    ) -> Result<(), Failure> {
        self.identities =
            new_file.into_iter().chain([&*self.mirror]).filter_map(fs::identity).collect();
        self.write_durably(state.text())
    }

    fn write_durably(&mut self, text: String) -> Result<(), Failure> {
        self.write(text)
            .and_then(|file| durable::sync(&file, &self.path))
            .map_err(|error| Failure::local(self.path.display(), &error))
    }

    fn write(&mut self, text: String) -> io::Result<File> {
        // Remember the state even if the write fails, or each retry would preserve another copy of
        // the mirror.
        (self.text, self.is_written) = (text, false);
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        let content = format!("{}{:LINE_BYTES$}\n", self.text, self.identities.join(" "));
        file.write_all_at(content.as_bytes(), 0)?;
        self.is_written = true;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_descendant_may_overwrite_a_mirror() {
        let old = TimelinePosition::parse(
            &TimelinePosition::parse("7-20-1 2:a:9,3:b:19").unwrap().text(),
        )
        .unwrap();
        for (new, expected) in [
            ("7-19-1 2:a:9,3:b:19", None),
            ("7-50-2 2:a:9,3:b:30,4:c:50", None),
            ("8-50-2 2:a:9,3:b:50", Some(PreserveReason::OtherCluster)),
            ("7-50-2 2:a:9,3:b:18,4:c:50", Some(PreserveReason::Ahead)),
            ("7-50-2 2:a:9,3:c:50", Some(PreserveReason::Ahead)),
            ("7-900-2 300:d:900", Some(PreserveReason::Unknown)),
            ("7-20-1", None),
            ("7-12-2", Some(PreserveReason::Ahead)),
        ] {
            assert_eq!(
                old.reason_to_keep(&TimelinePosition::parse(new).unwrap()),
                expected,
                "{new}"
            );
        }
    }
}
