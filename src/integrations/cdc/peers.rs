//! Both sides of `POST /node/cdc`, with which nodes exchange the progress of change data capture.
//!
//! Every response contains the position up to which the endpoint has confirmed events. A request
//! with `after` also gets the next batch of events, or the gap (the range that the responding node
//! does not have).
//!
//! Gaps arise because a node that received a snapshot of the database does not have the events
//! before it. If such a node becomes the leader, it fetches them from the other voters.

use std::io;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::replication::storage::outbox::{Batch, Gap, Outbox, Position};

#[derive(Default, Serialize, Deserialize)]
struct CdcQuestion {
    after: Option<Position>,
    /// The maximum number of event groups in the batch.
    count: Option<usize>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CdcAnswer {
    /// The position up to which the endpoint has confirmed events.
    pub(super) delivered: Position,
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<String>>,
    /// The position at which `groups` ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    through: Option<Position>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gap: Option<Gap>,
}

impl CdcAnswer {
    /// Returns `None` for an unreadable response. That counts as no response, so no event is
    /// dropped because of it.
    pub(super) fn from_json(value: Value) -> Option<Self> {
        Self::deserialize(value).ok()
    }
}

/// Handles another node's request. A node without change data capture returns an empty object.
pub(crate) fn answer(outbox: Option<&Outbox>, question: &Value) -> io::Result<Value> {
    let Some(outbox) = outbox else { return Ok(json!({})) };
    let CdcQuestion { after, count } = CdcQuestion::deserialize(question).unwrap_or_default();
    let mut answer = CdcAnswer::default();
    match after.map(|after| outbox.read(after, count.unwrap_or(1))).transpose()? {
        Some(Ok(batch)) => {
            (answer.groups, answer.through) = (Some(batch.groups), Some(batch.through));
        }
        Some(Err(gap)) => answer.gap = Some(gap),
        None => {}
    }
    answer.delivered = outbox.backlog().delivered;
    Ok(json!(answer))
}

pub(super) fn question(after: Position, count: usize) -> Value {
    json!(CdcQuestion { after: Some(after), count: Some(count) })
}

/// How to get the events that are missing from this node's outbox (its queue of undelivered
/// events).
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GapResolution {
    /// The node with this id has supplied the next batch.
    Found(String, Batch),
    /// The node with this id may have the events, but has not responded or is behind.
    Await(String),
    /// No voter has the start of the gap.
    Missing(Gap),
}

/// Evaluates the responses of the other voters, each paired with its id, and stops at the first
/// useful one.
pub(super) fn resolve_gap(
    after: Position,
    mut gap: Gap,
    answers: impl Iterator<Item = (String, Option<Value>)>,
) -> GapResolution {
    // Do not wait for an unresponsive node if the gap only covers the time before capture began.
    let (mut awaited, is_loss) = (None, gap.is_loss);
    for (id, answer) in answers {
        let Some(answer) = answer.and_then(CdcAnswer::from_json) else {
            awaited = Some(id);
            continue;
        };
        let confirmed = (answer.delivered > after).then_some((Vec::new(), answer.delivered));
        match confirmed.or(answer.groups.zip(answer.through)) {
            Some((groups, through)) if through > after => {
                return GapResolution::Found(id, Batch { groups, through, is_full: true });
            }
            Some(_) => awaited = Some(id),
            None => {
                let is_shorter = |other: &Gap| other.last > after && other.last < gap.last;
                gap = answer.gap.filter(is_shorter).unwrap_or(gap);
            }
        }
    }
    match awaited {
        Some(id) if is_loss => GapResolution::Await(id),
        Some(_) | None => GapResolution::Missing(gap),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_given_up_only_when_every_voter_lacks_them() {
        let at = |index| Position { index, part: 0 };
        let gap = |last| Gap { after: at(1), last: at(last), is_loss: true };
        let resolve = |second| {
            let first = Some(json!({ "gap": gap(6) }));
            resolve_gap(
                at(2),
                gap(9),
                [("a".to_owned(), first), ("b".to_owned(), second)].into_iter(),
            )
        };
        let found = |groups| {
            GapResolution::Found("b".into(), Batch { groups, through: at(4), is_full: true })
        };
        assert_eq!(resolve(Some(json!({}))), GapResolution::Missing(gap(6)));
        let before = Gap { is_loss: false, ..gap(9) };
        assert_eq!(
            resolve_gap(at(2), before, [("a".into(), None)].into_iter()),
            GapResolution::Missing(before)
        );
        assert_eq!(resolve(None), GapResolution::Await("b".into()));
        assert_eq!(resolve(Some(json!({"groups": 1}))), GapResolution::Await("b".into()));
        assert_eq!(
            resolve(Some(json!({"groups": [], "through": "2.0"}))),
            GapResolution::Await("b".into())
        );
        assert_eq!(
            resolve(Some(json!({"groups": ["x"], "through": "4.0"}))),
            found(vec!["x".into()])
        );
        assert_eq!(resolve(Some(json!({"delivered": "4.0"}))), found(Vec::new()));
    }
}
