//! Both sides of `POST /node/cdc`.
//!
//! Every answer has the node's confirmed position. A question with `after` also gets the next batch
//! or gap. A node that got a snapshot of the database lacks the events before it. If it leads, it
//! takes them from the others.

use std::io;

use serde_json::{Value, json};

use crate::storage::outbox::{Batch, Gap, Outbox, Position};

/// Answers another node. A node without CDC has nothing to say.
pub(crate) fn answer(outbox: Option<&Outbox>, question: &Value) -> io::Result<Value> {
    let Some(outbox) = outbox else { return Ok(json!({})) };
    let count = question["count"].as_u64().and_then(|count| usize::try_from(count).ok());
    let read = position(&question["after"]).map(|after| outbox.read(after, count.unwrap_or(1)));
    let mut answer = match read.transpose()? {
        Some(Ok(batch)) => json!({ "groups": batch.groups, "through": batch.through.to_string() }),
        Some(Err(gap)) => json!({ "gap": gap.to_json() }),
        None => json!({}),
    };
    answer["delivered"] = outbox.backlog().delivered.to_string().into();
    Ok(answer)
}

pub(super) fn question(after: Position, count: usize) -> Value {
    json!({ "after": after.to_string(), "count": count })
}

pub(super) fn delivered(answer: &Value) -> Position {
    position(&answer["delivered"]).unwrap_or_default()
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
        let Some(answer) = answer else {
            awaited = Some(id);
            continue;
        };
        let through = delivered(&answer);
        let confirmed = Batch { groups: Vec::new(), through, is_full: true };
        match if through > after { Some(confirmed) } else { batch(&answer) } {
            Some(batch) if batch.through > after => return GapResolution::Found(id, batch),
            Some(_) => awaited = Some(id),
            None => {
                let is_shorter = |other: &Gap| other.last > after && other.last < gap.last;
                gap = Gap::from_json(&answer["gap"]).filter(is_shorter).unwrap_or(gap);
            }
        }
    }
    match awaited {
        Some(id) if is_loss => GapResolution::Await(id),
        Some(_) | None => GapResolution::Missing(gap),
    }
}

fn batch(answer: &Value) -> Option<Batch> {
    let groups = answer["groups"].as_array()?.iter().map(|group| group.as_str().map(str::to_owned));
    let through = position(&answer["through"])?;
    Some(Batch { groups: groups.collect::<Option<_>>()?, through, is_full: true })
}

fn position(value: &Value) -> Option<Position> {
    Position::parse(value.as_str()?)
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
