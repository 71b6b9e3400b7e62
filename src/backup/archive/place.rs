//! Reads and writes the files of an archive at a target.

use std::fmt;
use std::io::Read;
use std::sync::Arc;

use super::index::{Index, is_name};
use super::log_file::{self, BYTES_MAX};
use crate::backup::store::Store;
use crate::storage::Entry;

/// The file that lists the timelines. It is plain text, so that an operator can mend it.
const TIMELINES: &str = "timelines";

/// A run ends where this many files in a row are missing. So a lost file is not taken for the end.
const MISSING_MAX: u32 = 3;

/// Why an archive cannot give what was asked for. Each variant holds a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveError {
    /// The configuration or the moment is wrong.
    Usage(String),
    /// The target does not answer. The archive may be intact.
    Target(String),
    /// A part of the archive is missing or damaged.
    Damaged(String),
    /// The local disk is full or has failed.
    Local(String),
}

/// The content of a file, or a sentence on why it is unusable.
pub(super) type Found<T> = Result<T, String>;

/// The archive's folder at a target.
#[derive(Clone)]
pub(in crate::backup) struct Place(pub(in crate::backup) Arc<dyn Store>);

impl Place {
    pub(super) fn path(&self, name: &str) -> String {
        format!("{}.log/{name}", self.0.name())
    }

    pub(super) fn body_path(&self, timeline: &str, entry: &Entry) -> String {
        self.path(&format!("{timeline}.{}", entry.id.index))
    }

    pub(super) fn open(&self, path: &str) -> Result<Option<Box<dyn Read + Send>>, ArchiveError> {
        self.0.get(path).map_err(ArchiveError::Target)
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
        let content = bytes.as_deref().map_or(Err("is missing"), |it| log_file::unseal(name, it));
        let parsed = content.and_then(|content| parse(content).ok_or("is damaged"));
        Ok(parsed.map_err(|flaw| format!("{} {flaw}", self.path(name))))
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

    pub(super) fn put(&self, name: &str, content: &[u8]) -> Result<(), String> {
        self.0.put(&self.path(name), &mut log_file::seal(name, content).as_slice())
    }

    pub(super) fn put_index(&self, index: &Index) -> Result<(), String> {
        self.put(&index_name(&index.timeline), index.to_json().to_string().as_bytes())?;
        // Checked every time, because another cluster may have replaced the list.
        let mut timelines = self.timelines()?;
        if !timelines.contains(&index.timeline) {
            timelines.push(format!("{}\n", index.timeline));
            self.0.put(&self.path(TIMELINES), &mut timelines.join("\n").as_bytes())?;
        }
        Ok(())
    }
}

fn index_name(timeline: &str) -> String {
    format!("{timeline}.index")
}

impl fmt::Display for ArchiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Usage(text) | Self::Target(text) | Self::Damaged(text) | Self::Local(text)) =
            self;
        f.write_str(text)
    }
}

impl From<ArchiveError> for String {
    fn from(error: ArchiveError) -> Self {
        error.to_string()
    }
}
