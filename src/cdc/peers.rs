//! Both sides of `POST /node/cdc`.
//!
//! Every answer has the node's confirmed position. A question with `after` also gets the next batch
//! or gap. A node that got a snapshot of the database lacks the events before it. If it leads, it
//! takes them from the others.

use std::io;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::storage::outbox::{Batch, Gap, Outbox, Position};

#[derive(Default, Serialize, Deserialize)]
struct CdcQuestion {
    after: Option<Position>,
    /// The most groups in the batch.
    count: Option<usize>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CdcAnswer {
    pub(super) delivered: Position,
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<String>>,
    /// The end of these groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    through: Option<Position>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gap: Option<Gap>,
}

impl CdcAnswer {
    /// An answer that cannot be read counts as none, so no event is given up because of it.
    pub(super) fn from_json(value: Value) -> Option<Self> {
        Self::deserialize(value).ok()
    }
}

/// Answers another node. A node without CDC has nothing to say.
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

/// How to get the events that this node's outbox lacks.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GapResolution {
    /// This node has the next groups.
    Found(String, Batch),
    /// This node may have them, but has not answered or is behind.
    Await(String),
    /// No voter has the start of the gap.
    Missing(Gap),
}

/// Evaluates the answers of the other voters, by id. It stops at the first useful one.
pub(super) fn resolve_gap(
    after: Position,
    mut gap: Gap,
    answers: impl Iterator<Item = (String, Option<Value>)>,
) -> GapResolution {
    // A silent node is no reason to wait for events from before capture began.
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
        let verdict = |second| {
            let first = Some(json!({ "gap": gap(6).to_json() }));
            resolve_gap(
                at(2),
                gap(9),
                [("a".to_owned(), first), ("b".to_owned(), second)].into_iter(),
            )
        };
        let found = |groups| {
            GapResolution::Found("b".into(), Batch { groups, through: at(4), is_full: true })
        };
        assert_eq!(verdict(Some(json!({}))), GapResolution::Missing(gap(6)));
        let before = Gap { is_loss: false, ..gap(9) };
        assert_eq!(
            resolve_gap(at(2), before, [("a".into(), None)].into_iter()),
            GapResolution::Missing(before)
        );
        assert_eq!(verdict(None), GapResolution::Await("b".into()));
        assert_eq!(verdict(Some(json!({"groups": 1}))), GapResolution::Await("b".into()));
        assert_eq!(
            verdict(Some(json!({"groups": [], "through": "2.0"}))),
            GapResolution::Await("b".into())
        );
        assert_eq!(
            verdict(Some(json!({"groups": ["x"], "through": "4.0"}))),
            found(vec!["x".into()])
        );
        assert_eq!(verdict(Some(json!({"delivered": "4.0"}))), found(Vec::new()));
    }
}
