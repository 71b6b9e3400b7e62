//! Records the mirror's position, to detect that a cluster has lost writes which the mirror has.
//!
//! This is a separate file, because `--age` of release 0.4.0 reads the whole lock file. It is
//! written before the mirror changes, so after a kill the position is too late at worst.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::client::backup::PreserveReason;
use crate::client::connection::ServerResponse;
use crate::client::failure::Failure;
use crate::db::lineage::{Ancestor, Lineage, TermRange};
use crate::db::mirror::{MirrorPosition, beside};
use crate::db::verdict::DataVersion;
use crate::os::fs::{self, File};
use crate::storage::durable;

const ENDING: &str = "-mirror-origin";

/// Every text is padded to this length. It then replaces the last one in place, also on a full
/// disk.
const TEXT_BYTES: usize = 127;

/// A state of a cluster's database.
pub(super) struct TimelinePosition {
    at: MirrorPosition,
    /// `None` from a leader of release 0.4.0.
    lineage: Option<Lineage>,
}

impl TimelinePosition {
    pub(super) fn of(at: MirrorPosition, response: &ServerResponse) -> Self {
        Self { at, lineage: response.header("ETag").and_then(Lineage::in_etag) }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let at = MirrorPosition::parse(words.next()?)?;
        Some(Self { at, lineage: words.next().map(Lineage::parse) })
    }

    fn text(&self) -> String {
        let newest = self.newest().map(TermRange::to_string).unwrap_or_default();
        format!("{:TEXT_BYTES$}\n", format!("{} {newest}", self.at.text()))
    }

    fn newest(&self) -> Option<&TermRange> {
        self.lineage.as_ref()?.term_ranges.last()
    }

    /// Why a file with this state must be kept before it gets the state `new`, if it must.
    fn reason_to_keep(&self, new: &Self) -> Option<PreserveReason> {
        let have_lineages = self.newest().is_some() && new.lineage.is_some();
        let [own, new] = [self, new].map(|state| state.data_version(have_lineages));
        PreserveReason::of(new.verdict_on(&own))
    }

    /// A position has only a checksum of its cluster's name, and no term.
    fn data_version(&self, by_lineage: bool) -> DataVersion {
        let mut lineage = self.lineage.clone().unwrap_or_default();
        if by_lineage {
            let sources = lineage.ancestors.iter().filter_map(Ancestor::as_source);
            let renamed = sources.map(|(cluster, range)| {
                Ancestor::source(&MirrorPosition::checksum_of(cluster).to_string(), *range)
            });
            lineage.ancestors = renamed.collect();
        } else {
            lineage.term_ranges = vec![TermRange { last: self.at.index, ..TermRange::default() }];
        }
        DataVersion::at_end(&self.at.cluster.to_string(), &lineage)
    }
}

/// The file that has the mirror's state.
pub(super) struct PositionFile {
    path: PathBuf,
    text: String,
    is_written: bool,
}

impl PositionFile {
    pub(super) fn read(mirror: &Path) -> Self {
        let path = beside(mirror, ENDING);
        Self { text: fs::read_to_string(&path).unwrap_or_default(), path, is_written: true }
    }

    pub(super) fn reason_to_keep(&self, new: &TimelinePosition) -> Option<PreserveReason> {
        match TimelinePosition::parse(&self.text) {
            Some(own) => own.reason_to_keep(new),
            None => Some(PreserveReason::Unknown),
        }
    }

    /// Notes a later state of the same timeline. Like the mirror's commits, this waits for no sync.
    pub(super) fn advance(&mut self, state: &TimelinePosition) -> Result<(), Failure> {
        if self.is_written && self.text == state.text() {
            return Ok(());
        }
        self.write(state).map(drop).map_err(|error| Failure::local(self.path.display(), &error))
    }

    /// Notes the state of a comparison, which may be of another timeline.
    pub(super) fn replace(&mut self, state: &TimelinePosition) -> Result<(), Failure> {
        self.write(state)
            .and_then(|file| durable::sync(&file, &self.path))
            .map_err(|error| Failure::local(self.path.display(), &error))
    }

    fn write(&mut self, state: &TimelinePosition) -> io::Result<File> {
        // It is remembered even if the write fails, or each attempt would keep another copy.
        (self.text, self.is_written) = (state.text(), false);
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        file.write_all_at(self.text.as_bytes(), 0)?;
        self.is_written = true;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_descendant_may_overwrite_a_mirror() {
        let own = TimelinePosition::parse(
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
                own.reason_to_keep(&TimelinePosition::parse(new).unwrap()),
                expected,
                "{new}"
            );
        }
    }
}
