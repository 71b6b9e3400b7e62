//! Lets the endpoint detect that the cluster has lost entries which it had already delivered.
//!
//! A cluster that runs from disk images cannot know what it sent after they were taken, and uses
//! the same indexes again. Only the endpoint remembers. Each election begins an *epoch* with a
//! random name, so every batch carries its own `epoch`, and in `epochs` the last index of each
//! recent epoch. If the endpoint's position lies beyond the end of its epoch, or that epoch is
//! missing, the events that it has applied are no longer in the log.

use serde_json::{Map, Value, json};

/// How many epochs are listed before that of the confirmed position. That position may have
/// advanced over entries without events, which the endpoint has not seen.
const EARLIER_EPOCHS: usize = 8;

/// Returns the JSON fields for a batch that covers the entries from `after` to `through`. `ends`
/// has the name and the last index of each epoch, oldest first.
pub(super) fn fields(mut ends: Vec<(String, u64)>, after: u64, through: u64) -> String {
    // The published state of the log may lag behind the outbox.
    if let Some((_, newest)) = ends.last_mut() {
        *newest = through.max(*newest);
    }
    let position_of = |index: u64| ends.partition_point(|(_, end)| *end < index);
    let listed = &ends[position_of(after).saturating_sub(EARLIER_EPOCHS)..];
    let epochs: Map<String, Value> =
        listed.iter().map(|(name, end)| (name.clone(), Value::from(*end))).collect();
    let epoch = ends.get(position_of(through)).map(|(name, _)| name);
    format!(r#""epoch":{},"epochs":{}"#, json!(epoch), json!(epochs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_names_its_epoch_and_the_end_of_each_recent_one() {
        let ends = || vec![("a".to_owned(), 9), ("b".to_owned(), 12)];
        assert_eq!(fields(ends(), 5, 9), r#""epoch":"a","epochs":{"a":9,"b":12}"#);
        assert_eq!(fields(ends(), 9, 13), r#""epoch":"b","epochs":{"a":9,"b":13}"#);
    }

    #[test]
    fn elections_since_the_confirmed_position_are_all_listed() {
        let ends = (0..=50_u64).map(|index| (index.to_string(), index)).collect();
        let batch: Value = serde_json::from_str(&format!("{{{}}}", fields(ends, 20, 50))).unwrap();
        assert_eq!(batch["epochs"].as_object().unwrap().len(), 31 + EARLIER_EPOCHS);
    }
}
