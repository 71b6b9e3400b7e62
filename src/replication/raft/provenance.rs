//! The information that accompanies a Raft message so that the receiver can detect a forked log.
//!
//! After a disk is restored from an image, two leaders can have the same term. Each leader
//! therefore has a random *leadership id* (see `history`). The types here carry those ids and the
//! sender's last committed entry, and `forks` evaluates them.
//!
//! They are not part of [`super::Message`], because they travel in an HTTP header and not in its
//! frame.

use std::collections::BTreeMap;
use std::fmt;

use super::history::{LeadershipId, Leaderships, NO_ID, Point};
use super::message::Head;
use super::types::{EntryId, Index};

/// A summary of the sender's log history, attached to every message.
///
/// The text form consists of words such as `c=7:5f0c:120`. Unknown words are ignored, so that later
/// releases can add more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProvenanceTag {
    /// The sender's last committed entry.
    pub(super) committed: Point,
    /// The leadership id of the message's term, if the sender knows it.
    pub(super) leadership: Option<LeadershipId>,
    /// In an append: the leadership id of the entry that precedes the appended entries.
    pub(super) prev: Option<LeadershipId>,
    /// From a leader: an entry that the receiver has committed, but that is not in the leader's
    /// log.
    pub(super) lacks: Option<Point>,
}

impl ProvenanceTag {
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

impl fmt::Display for ProvenanceTag {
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
    pub(crate) tag: ProvenanceTag,
    /// The leadership ids in the no-ops of an append, by index.
    pub(crate) noops: BTreeMap<Index, LeadershipId>,
    /// The history of a snapshot.
    pub(crate) snapshot: Option<Leaderships>,
}

impl Provenance {
    pub(super) fn prev_point(&self, prev: EntryId) -> Point {
        Point { entry: prev, leadership: self.tag.prev }
    }

    /// Returns the term, index and leadership id of each entry of an append.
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

    pub(super) fn snapshot_history(&self, last: EntryId) -> Leaderships {
        self.snapshot.clone().unwrap_or_else(|| Leaderships::starting_at(last))
    }

    /// The leadership id of the sender, for a message from a leader. `NO_ID` if the sender did not
    /// specify one.
    pub(super) fn leadership(&self) -> LeadershipId {
        self.tag.leadership.unwrap_or(NO_ID)
    }
}
