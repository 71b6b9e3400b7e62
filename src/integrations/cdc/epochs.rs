//! Lets the endpoint detect that the cluster has lost entries which it had already delivered.
//!
//! A cluster that runs from disk images cannot know what it sent after they were taken, and uses
//! the same indexes again. Only the endpoint remembers. Each election begins an *epoch* with a
//! random name, so every batch carries its own `epoch`, and in `epochs` the last index of each
//! recent epoch. If the endpoint's position lies beyond the end of its epoch, or that epoch is
//! missing, the events that it has applied are no longer in the log.

use serde_json::{Map, Value, json};

use crate::replication::raft::{Index, Leaderships, Point};

/// How many epochs are listed before that of the confirmed position. That position may have
/// advanced over entries without events, which the endpoint has not seen.
const EARLIER_EPOCHS: usize = 8;

/// Returns the JSON fields for a batch that covers the entries from `after` to `through`.
pub(super) fn fields(log: &Leaderships, after: Index, through: Index) -> String {
    let mut ends = log.run_ends();
    // The published state of the log may lag behind the outbox.
    if let Some(newest) = ends.last_mut() {
        newest.entry.index = newest.entry.index.max(through);
    }
    let position_of = |index| ends.partition_point(|end| end.entry.index < index);
    let name = |end: &Point| format!("{}-{:x}", end.entry.term, end.leadership.unwrap_or(0));
    let listed = &ends[position_of(after).saturating_sub(EARLIER_EPOCHS)..];
    let epochs: Map<String, Value> =
        listed.iter().map(|end| (name(end), end.entry.index.into())).collect();
    let epoch = ends.get(position_of(through)).map(name);
    format!(r#""epoch":{},"epochs":{}"#, json!(epoch), json!(epochs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::raft::EntryId;

    #[test]
    fn a_batch_names_its_epoch_and_the_end_of_each_recent_one() {
        let log = Leaderships::parse("1::1,2:a:2,4:b:10", EntryId { term: 4, index: 12 }).unwrap();
        assert_eq!(fields(&log, 5, 9), r#""epoch":"2-a","epochs":{"1-0":1,"2-a":9,"4-b":12}"#);
        assert_eq!(fields(&log, 9, 13), r#""epoch":"4-b","epochs":{"1-0":1,"2-a":9,"4-b":13}"#);
    }

    #[test]
    fn elections_since_the_confirmed_position_are_all_listed() {
        let mut log = Leaderships::default();
        (1..=50).for_each(|term| _ = log.push(term, 0xa));
        let batch: Value = serde_json::from_str(&format!("{{{}}}", fields(&log, 20, 50))).unwrap();
        assert_eq!(batch["epochs"].as_object().unwrap().len(), 31 + EARLIER_EPOCHS);
    }
}
