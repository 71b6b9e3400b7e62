//! Describes the statements of a log entry for people.

use serde_json::{Deserializer, Value, json};

use super::pages::{Asked, split_user};
use super::{Command, HEAD_LENGTH, Work};

/// Stands for the statements behind the part of a request that an entry keeps.
const CUT: &str = " -- the log keeps only the beginning of this request";

/// Returns one object for each statement of an entry, the last one first. Returns none for an entry
/// that changed nothing.
pub fn changes(index: u64, body: &[u8]) -> Vec<Value> {
    let Ok(Command { stamp, work }) = Command::decode(body) else { return Vec::new() };
    let only = |payload: &[u8]| vec![Asked { payload: payload.to_vec(), outcomes: Vec::new() }];
    let requests = match work {
        Work::Pages(pages) if pages.has_changes => Command::requests(body).unwrap_or_default(),
        Work::Batch(_) => only(&body[HEAD_LENGTH..]),
        Work::Load { .. } => only(br#"["-- a file replaced the whole database"]"#),
        Work::Script { .. } => only(br#"["-- a file of SQL was run"]"#),
        Work::Pages(_) | Work::Read | Work::Begin { .. } => Vec::new(),
    };
    let mut changes = Vec::new();
    for Asked { payload, outcomes } in &requests {
        let (payload, user) = split_user(payload);
        // A transaction ends at its first failure.
        let run = if outcomes.is_empty() { usize::MAX } else { outcomes.len() };
        for (place, (sql, parameters)) in statements(payload).into_iter().take(run).enumerate() {
            changes.push(json!({
                "entry": index,
                "unix_ms": stamp.unix_milliseconds,
                "user": user.map(String::from_utf8_lossy),
                "rows": outcomes.get(place).filter(|_| counts_rows(&sql)),
                "failed": outcomes.get(place) == Some(&None),
                "sql": sql,
                "parameters": parameters,
            }));
        }
    }
    changes.reverse();
    changes
}

/// For other statements, SQLite repeats the count of an earlier one.
fn counts_rows(sql: &str) -> bool {
    let first = sql.split(|letter: char| !letter.is_alphabetic()).find(|word| !word.is_empty());
    let verbs = ["delete", "insert", "replace", "update", "with"];
    first.is_some_and(|first| verbs.iter().any(|verb| first.eq_ignore_ascii_case(verb)))
}

/// Splits a JSON array of statements, which may be cut short, into SQL and parameters.
fn statements(payload: &[u8]) -> Vec<(String, Vec<Value>)> {
    let mut statements = Vec::new();
    let mut rest = payload.trim_ascii_start();
    while let [b'[' | b',', element @ ..] = rest {
        let mut values = Deserializer::from_slice(element).into_iter();
        let parts = match values.next() {
            Some(Ok(Value::Array(parts))) => parts,
            Some(Ok(sql)) => vec![sql],
            Some(Err(_)) | None => break,
        };
        if let [Value::String(sql), parameters @ ..] = parts.as_slice()
            && !sql.is_empty()
        {
            statements.push((sql.clone(), parameters.to_vec()));
        }
        rest = element[values.byte_offset()..].trim_ascii_start();
    }
    if !rest.starts_with(b"]") {
        let text = String::from_utf8_lossy(rest);
        let text = text.trim_start_matches(['[', ',', '"', ' ']);
        statements.push((format!("{text}{CUT}"), Vec::new()));
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_cut_anywhere_says_so() {
        let payload = br#" ["a", "", ["b ?", 1], "c"]"#;
        let expected = json!([["a", []], ["b ?", [1]], ["c", []]]);
        assert_eq!(json!(statements(payload)), expected);
        for length in 0..payload.len() {
            assert!(statements(&payload[..length]).pop().unwrap().0.ends_with(CUT), "{length}");
        }
    }
}
