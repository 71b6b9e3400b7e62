//! Splits the change data capture (CDC) events of one log entry into the JSON groups that the
//! endpoint receives.
//!
//! Most entries produce one group. A large entry produces several, which carry the fields `part`
//! and `more`.

use std::io::{self, BufRead};

use serde_json::json;

/// A group ends once it reaches this many bytes. Nodes report delivery progress to each other as a
/// number of groups, so all releases must split at the same positions.
const GROUP_BYTES: usize = 256 << 10;

/// Reads one event per line, and calls `emit` with the part number and the JSON of each group.
pub fn split(
    (index, unix_milliseconds): (u64, i64),
    lines: &mut dyn BufRead,
    mut emit: impl FnMut(u32, String) -> io::Result<()>,
) -> io::Result<()> {
    let (mut events, mut part) = (String::new(), 0);
    while lines.read_line(&mut events)? > 0 {
        events.pop();
        let has_more = !lines.fill_buf()?.is_empty();
        if has_more && events.len() < GROUP_BYTES {
            events.push(',');
            continue;
        }
        let mut group = format!(r#"{{"index":{index},"commit_timestamp":{unix_milliseconds},"#);
        if has_more || part > 0 {
            group += &format!(r#""part":{part},"more":{has_more},"#);
        }
        group.extend([r#""events":["#, &events, "]}"]);
        emit(part, group)?;
        events.clear();
        part += 1;
    }
    Ok(())
}

/// Builds the group that informs the endpoint that the events of an entry are missing.
pub fn notice((index, unix_milliseconds): (u64, i64), reason: &str) -> String {
    let event = json!({ "op": "UNKNOWN", "error": reason });
    json!({ "index": index, "commit_timestamp": unix_milliseconds, "events": [event] }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(lines: &str) -> Vec<String> {
        let mut groups = Vec::new();
        let emit = |_, group: String| {
            groups.push(group.replace(' ', ""));
            Ok(())
        };
        split((7, 9), &mut lines.as_bytes(), emit).unwrap();
        groups
    }

    #[test]
    fn only_a_large_entry_has_parts() {
        assert!(groups("").is_empty());
        assert_eq!(groups("1\n2\n"), [r#"{"index":7,"commit_timestamp":9,"events":[1,2]}"#]);
        let parts = [
            r#"{"index":7,"commit_timestamp":9,"part":0,"more":true,"events":[1,2]}"#,
            r#"{"index":7,"commit_timestamp":9,"part":1,"more":false,"events":[3]}"#,
        ];
        assert_eq!(groups(&format!("1\n2{}\n3\n", " ".repeat(262_141))), parts);
    }
}
