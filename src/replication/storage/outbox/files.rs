//! The files of the outbox, which stores change data capture events until they are delivered. Each
//! file is written atomically and never modified in place, except that an evicted segment is
//! emptied.
//!
//! A *group* holds the events of one log entry, or of one part of a large entry.
//!
//! ```text
//! cdc/
//!   state         JSON: the version, the position covered by the segments, and the gaps
//!   delivered     the position that the endpoint has confirmed
//!   origin        the identity of this directory, which a copy does not share
//!   17.0.zst      a segment, named after its last group: lines of "POSITION JSON"
//! ```

use std::io::{self, Write as _};
use std::path::PathBuf;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use crate::common::disk::durable;
use crate::common::os::fs;
use crate::replication::raft::Index;

/// Version of the formats of all files.
const VERSION: u64 = 1;

/// zstd's default compression level. Events repeat their column names, so they compress well.
const LEVEL: i32 = 3;

/// A position in the stream of events. It is the same on all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{index}.{part}")]
pub struct Position {
    /// The log entry.
    pub index: Index,
    /// The group within the entry, from 0.
    pub part: u32,
}

impl Position {
    /// The position after all groups of an entry.
    pub fn end_of(index: Index) -> Self {
        Self { index, part: u32::MAX }
    }

    /// Parses the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (index, part) = text.split_once('.')?;
        Some(Self { index: index.parse().ok()?, part: part.parse().ok()? })
    }
}

impl Serialize for Position {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("not a position"))
    }
}

/// A range of the stream that this node does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::From)]
#[serde(from = "(Position, Position, bool)", into = "(Position, Position, bool)")]
pub struct Gap {
    /// The position before the gap.
    pub after: Position,
    /// The last position in the gap.
    pub last: Position,
    /// Whether events may have been lost. False for the range before capture was first enabled.
    pub is_loss: bool,
}

impl From<Gap> for (Position, Position, bool) {
    fn from(gap: Gap) -> Self {
        (gap.after, gap.last, gap.is_loss)
    }
}

/// The content of the file `state`.
#[derive(Serialize, Deserialize)]
struct OutboxState {
    version: u64,
    covered: Position,
    gaps: Vec<Gap>,
}

/// The events of an entry, or of one part of a large entry, as one line of JSON.
pub(super) type EventGroup = (Position, String);

/// A file of groups.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutboxSegment {
    /// The position of the segment's last group.
    pub(super) last: Position,
    /// The size of the file. 0 if the segment has been evicted.
    pub(super) bytes: u64,
}

#[derive(Clone, Debug)]
pub(super) struct OutboxFiles(pub(super) PathBuf);

impl OutboxFiles {
    /// Returns the covered position and the gaps, or `None` if the directory is new. An unreadable
    /// file counts as missing, which makes the caller report a gap.
    pub(super) fn read_state(&self) -> io::Result<Option<(Position, Vec<Gap>)>> {
        let path = self.0.join("state");
        let bytes = match durable::read(&path) {
            Err(error) if durable::is_bad_block(&error) => None,
            read => read?,
        };
        let Some(state) = bytes.and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok())
        else {
            return Ok(None);
        };
        if let Ok(OutboxState { version: VERSION, covered, gaps }) = OutboxState::deserialize(state)
        {
            return Ok(Some((covered, gaps)));
        }
        let reason = "it is damaged or from a newer version; remove this file to go on";
        Err(durable::at(&path, &io::Error::other(reason)))
    }

    pub(super) fn write_state(&self, covered: Position, gaps: &[Gap]) -> io::Result<()> {
        let state = json!(OutboxState { version: VERSION, covered, gaps: gaps.to_vec() });
        durable::replace(&self.0.join("state"), state.to_string().as_bytes())
    }

    /// Returns the confirmed position, or the start of the stream if the file cannot be read. That
    /// only causes events to be sent again.
    pub(super) fn read_delivered(&self) -> Position {
        let text = fs::read_to_string(self.0.join("delivered")).unwrap_or_default();
        Position::parse(&text).unwrap_or_default()
    }

    pub(super) fn write_delivered(&self, delivered: Position) -> io::Result<()> {
        durable::replace(&self.0.join("delivered"), delivered.to_string().as_bytes())
    }

    /// Whether the directory is a copy of the one that `record_origin` has seen. An image of a
    /// whole disk is not recognised.
    pub(super) fn is_copy(&self) -> bool {
        let recorded = fs::read_to_string(self.0.join("origin")).ok();
        recorded.zip(fs::identity(&self.0)).is_some_and(|(recorded, own)| recorded != own)
    }

    pub(super) fn record_origin(&self) -> io::Result<()> {
        let (path, Some(own)) = (self.0.join("origin"), fs::identity(&self.0)) else {
            return Ok(());
        };
        if fs::read_to_string(&path).is_ok_and(|recorded| recorded == own) {
            return Ok(());
        }
        durable::replace(&path, own.as_bytes())
    }

    /// Lists the segments, the oldest first.
    pub(super) fn segments(&self) -> io::Result<Vec<OutboxSegment>> {
        let mut segments = Vec::new();
        for file in fs::read_dir(&self.0)? {
            let file = file?;
            let name = file.file_name();
            if let Some(last) =
                name.to_string_lossy().strip_suffix(".zst").and_then(Position::parse)
            {
                segments.push(OutboxSegment { last, bytes: file.metadata()?.len() });
            }
        }
        segments.sort_by_key(|segment| segment.last);
        Ok(segments)
    }

    pub(super) fn write_segment(
        &self,
        last: Position,
        groups: &[EventGroup],
    ) -> io::Result<OutboxSegment> {
        let mut packer = zstd::Encoder::new(Vec::new(), LEVEL)?;
        packer.include_checksum(true)?;
        for (position, group) in groups {
            writeln!(packer, "{position} {group}")?;
        }
        let packed = packer.finish()?;
        durable::replace(&self.path_of(last), &packed)?;
        Ok(OutboxSegment { last, bytes: packed.len() as u64 })
    }

    /// Returns `None` if the segment is missing or damaged. Other errors may be temporary, and are
    /// returned.
    pub(super) fn read_segment(&self, last: Position) -> io::Result<Option<Vec<EventGroup>>> {
        let read = durable::read(&self.path_of(last));
        if read.as_ref().is_err_and(durable::is_bad_block) {
            return Ok(None);
        }
        let Some(packed) = read? else { return Ok(None) };
        Ok(unpack(&packed).filter(|groups| groups.last().is_some_and(|group| group.0 == last)))
    }

    pub(super) fn path_of(&self, last: Position) -> PathBuf {
        self.0.join(format!("{last}.zst"))
    }
}

fn unpack(packed: &[u8]) -> Option<Vec<EventGroup>> {
    let text = String::from_utf8(zstd::decode_all(packed).ok()?).ok()?;
    let group = |line: &str| {
        let (position, group) = line.split_once(' ')?;
        Some((Position::parse(position)?, group.to_owned()))
    };
    text.lines().map(group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_file_has_the_format_of_release_0_5_0() {
        let dir = tempfile::tempdir().unwrap();
        let (files, at) = (OutboxFiles(dir.path().into()), |index| Position { index, part: 0 });
        let gaps = vec![Gap { after: at(1), last: at(6), is_loss: true }];
        files.write_state(at(9), &gaps).unwrap();
        let text = r#"{"covered":"9.0","gaps":[["1.0","6.0",true]],"version":1}"#;
        assert_eq!(fs::read_to_string(dir.path().join("state")).unwrap(), text);
        assert_eq!(files.read_state().unwrap(), Some((at(9), gaps)));
    }
}
