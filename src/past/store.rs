//! Reads and writes the files of an archive at a target.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::catalogue::Catalogue;
use super::index::{Index, is_name};
use super::log_file::{self, BYTES_MAX, Defect, Sealed, Summary};
use super::unindexed::Listing;
use crate::encrypt::{Keys, OpenError};
use crate::fields::ConfigError;
use crate::places::{
    self, Address, CATALOGUE, Content, LOG, Place, PlaceError, PlaceKind, Purpose, Put, Reader,
    versions,
};
use crate::stop::Stop;
use crate::storage::Entry;

/// The file that lists the timelines. It is plain text, so that an operator can mend it.
pub(crate) const TIMELINES: &str = "timelines";

/// A run ends where this many files in a row are missing. So a lost file is not taken for the end.
const MISSING_MAX: u32 = 3;

/// An index is read this often at most while its leader merges the pieces that are being counted.
const INDEX_ATTEMPTS: u32 = 20;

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
pub(crate) enum Flaw {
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

pub(crate) type Found<T> = Result<T, Flaw>;

/// The archive's folder at a target.
#[derive(Clone)]
pub(crate) struct Store {
    place: Arc<dyn Place>,
    pub(crate) keys: Keys,
    pub(crate) is_append_only: bool,
    /// Otherwise a removal is only counted.
    removes: bool,
    removals: Arc<AtomicUsize>,
}

impl Store {
    pub(crate) fn new(address: &Address, keys: Keys, stop: &Stop) -> Result<Self, ConfigError> {
        let place: Arc<dyn Place> = address.open(Purpose::Archive, stop)?.into();
        let (is_append_only, removes) = (address.is_append_only, place.can_remove());
        Ok(Self { place, keys, is_append_only, removes, removals: Arc::default() })
    }

    pub(crate) fn without_removing(self) -> Self {
        Self { removes: false, ..self }
    }

    pub(crate) const fn removes(&self) -> bool {
        self.removes
    }

    /// How often [`Self::remove`] has succeeded.
    pub(crate) fn removals(&self) -> usize {
        self.removals.load(Ordering::Relaxed)
    }

    pub(crate) fn describe(&self) -> String {
        self.place.describe()
    }

    /// Whether the target is or was append-only, so that files may expire by its own rules.
    pub(crate) fn has_versions(&self) -> bool {
        versions::has_versions(&*self.place)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}{LOG}/{name}", self.place.name())
    }

    pub(crate) fn body_path(&self, timeline: &str, entry: u64) -> String {
        self.path(&format!("{timeline}.{entry}"))
    }

    pub(crate) fn open(&self, path: &str) -> Result<Option<Reader>, ArchiveError> {
        Ok(places::optional(self.place.get(path))?)
    }

    pub(crate) fn has(&self, path: &str) -> Result<bool, ArchiveError> {
        Ok(self.open(path)?.is_some())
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
        parse: impl FnOnce(Sealed<'_>) -> Option<T>,
    ) -> Result<Found<T>, ArchiveError> {
        let bytes = self.read(name)?;
        let content =
            bytes.as_deref().map_or(Err(Defect::Missing), |it| log_file::unseal(name, it));
        let parsed = content.and_then(|content| parse(content).ok_or(Defect::Content));
        Ok(parsed.map_err(|defect| Flaw::File(self.path(name), defect)))
    }

    /// Lists the timelines, the oldest first.
    pub(crate) fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        let bytes = self.read(TIMELINES)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.lines().filter(|line| is_name(line)).map(str::to_owned).collect())
    }

    /// Reads an index as it is stored.
    pub(crate) fn stored_index(&self, timeline: &str) -> Result<Found<Index>, ArchiveError> {
        self.parse(&index_name(timeline), |content| match content {
            Sealed::Clear(bytes) => Index::parse(timeline, bytes),
            Sealed::Encrypted(..) => None,
        })
    }

    /// Reads an index, and adds the files that were written after it.
    pub(crate) fn index(&self, timeline: &str) -> Result<Found<Index>, ArchiveError> {
        self.index_among(timeline, &self.listing()?)
    }

    pub(super) fn index_among(
        &self,
        timeline: &str,
        files: &Listing,
    ) -> Result<Found<Index>, ArchiveError> {
        let mut index = self.probed_index(timeline)?;
        index.iter_mut().try_for_each(|index| files.extend(index, self))?;
        Ok(index)
    }

    /// Lists the archive's files, if the target allows that.
    pub(crate) fn listing(&self) -> Result<Listing, ArchiveError> {
        let mut names = Vec::new();
        for folder in [self.path(""), versions::folder(&*self.place)] {
            let files = match self.place.list(&folder) {
                Err(error @ PlaceError::Temporary(_)) => return Err(error.into()),
                files => files.ok().flatten().unwrap_or_default(),
            };
            names.extend(
                files.iter().filter_map(|it| it.name.strip_prefix(&folder)).map(str::to_owned),
            );
        }
        Ok(Listing::of(names.into_iter()))
    }

    /// Whether the target shows for sure that the archive has no index. A bare mount point has no
    /// folder of an archive, and a command without `list` may hide its errors.
    pub(crate) fn is_emptied(&self) -> Result<bool, ArchiveError> {
        let folder = self.path("");
        let is_mounted = || self.place.stat(folder.trim_end_matches('/')).is_ok();
        Ok(matches!(self.place.list(&folder), Ok(Some(_)))
            && (self.place.kind() != PlaceKind::Folder || is_mounted())
            && self.listing()?.timelines.is_empty())
    }

    /// The catalogue, if it is at the target and can be read.
    pub(super) fn catalogue(&self) -> Option<Catalogue> {
        Catalogue::parse(&self.place.read(&format!("{}{CATALOGUE}", self.place.name())).ok()?).ok()
    }

    /// Finds the newest pieces by trying their names. That works at every target.
    fn probed_index(&self, timeline: &str) -> Result<Found<Index>, ArchiveError> {
        let mut index = self.stored_index(timeline)?;
        for _ in 0..INDEX_ATTEMPTS {
            let Some(run) = index.as_mut().ok().and_then(|index| index.runs.last_mut()) else {
                return Ok(index);
            };
            let mut number = run.files.end;
            while number < run.files.end.saturating_add(MISSING_MAX) {
                if self.has(&self.path(&run.file(number)))? {
                    run.files.end = number + 1;
                }
                number += 1;
            }
            // Pieces that were merged meanwhile would look like the end of the log.
            let now = self.stored_index(timeline)?;
            let mut runs = now.iter().flat_map(|now| &now.runs);
            if runs.any(|now| now.name == run.name && now.files.start == run.files.start) {
                return Ok(index);
            }
            index = now;
        }
        Err(ArchiveError::Target(
            "the archive changes faster than it is read. Try again".to_owned(),
        ))
    }

    /// Whether the target has exactly this index.
    pub(crate) fn has_index(&self, index: &Index) -> Result<bool, ArchiveError> {
        Ok(self.stored_index(&index.timeline)?.as_ref() == Ok(index))
    }

    /// Reads the log file at this position. It has at least one entry. For a piece that has been
    /// merged since the index was read, it returns the entries around it too.
    pub(crate) fn entries(
        &self,
        index: &Index,
        position: usize,
    ) -> Result<Found<Vec<Entry>>, ArchiveError> {
        let (run, number) = index.find(position).expect("callers count the files");
        let found = self.entries_in(&run.file(number))?;
        if let Err(Flaw::File(_, Defect::Missing)) = found
            && let Ok(merged) = self.entries_in(&run.merged_file(number))?
        {
            return Ok(Ok(merged));
        }
        Ok(found)
    }

    fn entries_in(&self, name: &str) -> Result<Found<Vec<Entry>>, ArchiveError> {
        let mut locked = None;
        let entries = self.parse(name, |content| match content {
            Sealed::Clear(packed) => log_file::entries(packed),
            Sealed::Encrypted(_, bytes) => match self.keys.identities.open(bytes) {
                Ok(packed) => log_file::entries(packed),
                Err(why) => {
                    locked = Some(why);
                    None
                }
            },
        })?;
        match locked {
            Some(why @ (OpenError::NoIdentity | OpenError::WrongIdentity)) => {
                Err(ArchiveError::Usage(format!("{} {why}", self.path(name))))
            }
            _ => Ok(entries),
        }
    }

    /// Describes the log file at this position. That needs no key.
    pub(crate) fn summary(
        &self,
        index: &Index,
        position: usize,
    ) -> Result<Found<Summary>, ArchiveError> {
        let name = index.file(position).expect("callers count the files");
        self.parse(&name, |content| match content {
            Sealed::Encrypted(summary, _) => Some(summary),
            Sealed::Clear(packed) => {
                let mut summary = Summary::default();
                log_file::entries(packed)?.iter().for_each(|entry| summary.push(entry));
                Some(summary)
            }
        })
    }

    /// Stores a log file, encrypted if there are recipients.
    pub(crate) fn put_entries(
        &self,
        name: &str,
        packed: &[u8],
        summary: &Summary,
    ) -> Result<(), ArchiveError> {
        let Some(recipients) = &self.keys.recipients else {
            return self.put(name, &Sealed::Clear(packed));
        };
        let mut bytes = Vec::new();
        recipients.encrypt(packed).and_then(|mut it| it.read_to_end(&mut bytes)).map_err(local)?;
        self.put(name, &Sealed::Encrypted(summary.clone(), &bytes))
    }

    /// Stores a detached body, encrypted if there are recipients.
    pub(crate) fn put_body(&self, path: &str, mut packed: impl Read) -> Result<(), ArchiveError> {
        match &self.keys.recipients {
            Some(recipients) => self.upload(path, &mut recipients.encrypt(packed).map_err(local)?),
            None => self.upload(path, &mut packed),
        }
    }

    fn put(&self, name: &str, content: &Sealed<'_>) -> Result<(), ArchiveError> {
        self.upload(&self.path(name), &mut log_file::seal(name, content).as_slice())
    }

    /// `has_new_copy` also renews the list of timelines at an append-only target, or a rule that
    /// removes old files would remove it.
    pub(crate) fn put_index(&self, index: &Index, has_new_copy: bool) -> Result<(), ArchiveError> {
        let text = index.to_json().to_string();
        self.put(&index_name(&index.timeline), &Sealed::Clear(text.as_bytes()))?;
        // Checked every time, because another cluster may have replaced the list.
        let mut timelines = self.timelines()?;
        if !timelines.contains(&index.timeline) {
            timelines.push(index.timeline.clone());
        } else if !(has_new_copy && self.is_append_only) {
            return Ok(());
        }
        self.upload(&self.path(TIMELINES), &mut (timelines.join("\n") + "\n").as_bytes())
    }

    fn upload(&self, path: &str, source: &mut dyn Read) -> Result<(), ArchiveError> {
        let put = Put { name: path, content: Content::Log, source, may_replace: &mut || Ok(()) };
        Ok(self.place.put(put)?)
    }

    /// Does nothing at a target where others do the removing.
    pub(crate) fn remove(&self, path: &str) -> Result<(), ArchiveError> {
        if self.removes {
            self.place.remove(path)?;
        }
        self.removals.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn index_name(timeline: &str) -> String {
    format!("{timeline}.index")
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn local(error: io::Error) -> ArchiveError {
    ArchiveError::Local(error.to_string())
}

impl ArchiveError {
    /// Whether a file is encrypted and no identity opens it. The released enum has no such variant.
    pub(crate) fn is_locked(&self) -> bool {
        let ends = [OpenError::NoIdentity, OpenError::WrongIdentity].map(|why| why.to_string());
        matches!(self, Self::Usage(text) if ends.iter().any(|end| text.ends_with(end)))
    }
}

impl From<PlaceError> for ArchiveError {
    fn from(error: PlaceError) -> Self {
        Self::Target(error.to_string())
    }
}

impl Flaw {
    /// Whether a proof has failed because this copy is damaged. An index stores only the sentence.
    pub(crate) fn blames(sentence: &str, copy: &str) -> bool {
        sentence
            .starts_with(&Self::BadCopy { name: copy.to_owned(), why: String::new() }.to_string())
    }

    /// The error for a caller that cannot do without the missing part.
    pub(crate) fn fatal(self) -> ArchiveError {
        ArchiveError::Damaged(self.to_string())
    }
}

impl From<ArchiveError> for String {
    fn from(error: ArchiveError) -> Self {
        error.to_string()
    }
}
