//! The leadership ids that travel with a message.
//!
//! They are no part of [`super::Message`], whose fields and wire format are released.

use std::collections::BTreeMap;
use std::fmt;

use super::history::{History, LeadershipId, NO_ID, Point};
use super::message::Head;
use super::types::{EntryId, Index};

/// What the sender of a message says about its history.
///
/// The text consists of words such as `c=7:5f0c:120`. Unknown words are ignored, so that later
/// releases can add some. The type is public only because the transport's traits mention it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryTag {
    /// The sender's last committed entry.
    pub(super) committed: Point,
    /// The leadership of the message's term, if the sender knows it.
    pub(super) leadership: Option<LeadershipId>,
    /// In an append: the leadership of the entry before the first.
    pub(super) prev: Option<LeadershipId>,
    /// From a leader: a committed entry of the receiver that the leader's log lacks.
    pub(super) lacks: Option<Point>,
}

impl HistoryTag {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (mut tag, mut committed) = (Self::default(), None);
        for (key, value) in text.split(' ').filter_map(|word| word.split_once('=')) {
            let id = || LeadershipId::from_str_radix(value, 16).ok();
            match key {
                "c" => committed = Point::parse(value),
                "l" => tag.leadership = Some(id()?),
                "p" => tag.prev = Some(id()?),
                "x" => tag.lacks = Some(Point::parse(value)?),
                _ => {}
            }
        }
        Some(Self { committed: committed?, ..tag })
    }
}

impl fmt::Display for HistoryTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c={}", self.committed)?;
        for (key, id) in [("l", self.leadership), ("p", self.prev)] {
            if let Some(id) = id {
                write!(f, " {key}={id:x}")?;
            }
        }
        self.lacks.map_or(Ok(()), |point| write!(f, " x={point}"))
    }
}

/// Everything that arrives with a message and identifies its entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Provenance {
    /// `None` if the sender runs an older release.
    pub(crate) tag: Option<HistoryTag>,
    /// The ids in the no-ops of an append, by index.
    pub(crate) noops: BTreeMap<Index, LeadershipId>,
    /// The history of a snapshot.
    pub(crate) snapshot: Option<History>,
}

impl Provenance {
    pub(super) fn prev_point(&self, prev: EntryId) -> Point {
        Point { entry: prev, leadership: self.tag.and_then(|tag| tag.prev) }
    }

    /// The point of each entry of an append.
    pub(super) fn points(&self, prev: EntryId, entries: &[Head]) -> Vec<Point> {
        let mut point = self.prev_point(prev);
        let next = |head: &Head| {
            let index = point.entry.index + 1;
            if head.term != point.entry.term {
                point.leadership = Some(self.noops.get(&index).copied().unwrap_or(NO_ID));
            }
            point.entry = EntryId { term: head.term, index };
            point
        };
        entries.iter().map(next).collect()
    }

    pub(super) fn snapshot_history(&self, last: EntryId) -> History {
        self.snapshot.clone().unwrap_or_else(|| History::starting_at(last))
    }

    /// The leadership of a leader that has sent the message.
    pub(super) fn leadership(&self) -> LeadershipId {
        self.tag.and_then(|tag| tag.leadership).unwrap_or(NO_ID)
    }
}
