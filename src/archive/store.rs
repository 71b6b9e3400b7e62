//! Reads and writes the files of an archive at a target.

use std::io::Read;
use std::sync::Arc;

use super::index::{Index, is_name};
use super::log_file::{self, BYTES_MAX, Defect};
use crate::fields::{ConfigError, Fields};
use crate::places::{self, Content, Place, PlaceError, Purpose, Put, Reader};
use crate::stop::Stop;
use crate::storage::Entry;

/// The file that lists the timelines. It is plain text, so that an operator can mend it.
pub(super) const TIMELINES: &str = "timelines";

/// A run ends where this many files in a row are missing. So a lost file is not taken for the end.
const MISSING_MAX: u32 = 3;

/// Why an archive cannot give what was asked for. Each variant holds a sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The configuration or the moment is wrong.
    #[error("{0}")]
    Usage(String),
    /// The target does not answer. The archive may be intact.
    #[error("{0}")]
    Target(String),
    /// A part of the archive is missing or damaged.
    #[error("{0}")]
    Damaged(String),
    /// The local disk is full or has failed.
    #[error("{0}")]
    Local(String),
}

/// Why the archive lacks something, although the target answers. Other files may make up for it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Flaw {
    #[error("{0} {1}")]
    File(String, Defect),
    #[error("the copy {0} is missing")]
    MissingCopy(String),
    #[error("the copy {name}: {why}")]
    BadCopy { name: String, why: String },
    #[error("\"keep\" has removed the log of that time")]
    Expired,
    #[error("entries {first} to {last} were never archived")]
    Gap { first: u64, last: u64 },
    #[error("entry {0} is missing")]
    MissingEntry(u64),
    #[error("it loads a database of which there is no copy yet")]
    Load,
}

pub(super) type Found<T> = Result<T, Flaw>;

/// The archive's folder at a target.
#[derive(Clone)]
pub(crate) struct Store(Arc<dyn Place>);

impl Store {
    pub(crate) fn new(kind: &str, sub: Fields, stop: &Stop) -> Result<Self, ConfigError> {
        Ok(Self(places::open(kind, sub, Purpose::Archive, stop)?.into()))
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}.log/{name}", self.0.name())
    }

    pub(super) fn body_path(&self, timeline: &str, entry: &Entry) -> String {
        self.path(&format!("{timeline}.{}", entry.id.index))
    }

    pub(super) fn open(&self, path: &str) -> Result<Option<Reader>, ArchiveError> {
        places::optional(self.0.get(path)).map_err(of_target)
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let (path, mut bytes) = (self.path(name), Vec::new());
        let Some(file) = self.open(&path)? else { return Ok(None) };
        let read = file.take(BYTES_MAX).read_to_end(&mut bytes);
        read.map_err(|error| ArchiveError::Target(format!("cannot read {path}: {error}")))?;
        Ok(Some(bytes))
    }

    fn parse<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Found<T>, ArchiveError> {
        let bytes = self.read(name)?;
        let content =
            bytes.as_deref().map_or(Err(Defect::Missing), |it| log_file::unseal(name, it));
        let parsed = content.and_then(|content| parse(content).ok_or(Defect::Content));
        Ok(parsed.map_err(|defect| Flaw::File(self.path(name), defect)))
    }

    /// Lists the timelines, the oldest first.
    pub(super) fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        let bytes = self.read(TIMELINES)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.lines().filter(|line| is_name(line)).map(str::to_owned).collect())
    }

    /// Reads an index, and adds the files that were written after it.
    pub(super) fn index(&self, timeline: &str) -> Result<Found<Index>, ArchiveError> {
        let mut index = self.parse(&index_name(timeline), |bytes| Index::parse(timeline, bytes))?;
        if let Some(run) = index.as_mut().ok().and_then(|index| index.runs.last_mut()) {
            let mut number = run.files.end;
            while number < run.files.end.saturating_add(MISSING_MAX) {
                if self.open(&self.path(&run.file(number)))?.is_some() {
                    run.files.end = number + 1;
                }
                number += 1;
            }
        }
        Ok(index)
    }

    /// Whether the target has exactly this index.
    pub(super) fn has_index(&self, index: &Index) -> Result<bool, ArchiveError> {
        let is_it = |bytes: &[u8]| Some(bytes == index.to_json().to_string().as_bytes());
        Ok(self.parse(&index_name(&index.timeline), is_it)? == Ok(true))
    }

    /// Reads the log file at this position. It has at least one entry.
    pub(super) fn entries(
        &self,
        index: &Index,
        position: usize,
    ) -> Result<Found<Vec<Entry>>, ArchiveError> {
        let name = index.file(position).expect("callers count the files");
        self.parse(&name, log_file::entries)
    }

    pub(super) fn put(&self, name: &str, content: &[u8]) -> Result<(), ArchiveError> {
        self.upload(&self.path(name), &mut log_file::seal(name, content).as_slice())
    }

    pub(super) fn put_index(&self, index: &Index) -> Result<(), ArchiveError> {
        self.put(&index_name(&index.timeline), index.to_json().to_string().as_bytes())?;
        // Checked every time, because another cluster may have replaced the list.
        let mut timelines = self.timelines()?;
        if !timelines.contains(&index.timeline) {
            timelines.push(format!("{}\n", index.timeline));
            self.upload(&self.path(TIMELINES), &mut timelines.join("\n").as_bytes())?;
        }
        Ok(())
    }

    pub(super) fn upload(&self, path: &str, source: &mut dyn Read) -> Result<(), ArchiveError> {
        let put = Put { name: path, content: Content::Log, source, may_replace: &mut || Ok(()) };
        self.0.put(put).map_err(of_target)
    }

    pub(super) fn remove(&self, path: &str) -> Result<(), ArchiveError> {
        self.0.remove(path).map_err(of_target)
    }
}

fn index_name(timeline: &str) -> String {
    format!("{timeline}.index")
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn of_target(error: PlaceError) -> ArchiveError {
    ArchiveError::Target(error.to_string())
}

impl Flaw {
    /// The error for a caller that cannot do without the missing part.
    pub(super) fn fatal(self) -> ArchiveError {
        ArchiveError::Damaged(self.to_string())
    }
}

impl From<ArchiveError> for String {
    fn from(error: ArchiveError) -> Self {
        error.to_string()
    }
}
