//! `quorlited log DIR`: prints a node's Raft log for diagnosis, including torn and damaged records.
//!
//! The command only reads, so it is safe on a running node. Each record is one line of text or JSON
//! (the first example is wrapped here):
//!
//! ```text
//! 0000000001-00000000000000000001.log 128 entry 3@2 execute 2026-11-21T03:04:05.678Z seed=1f
//! ["INSERT ..."]
//! {"file":"...","offset":112,"condition":"good","kind":"entry","index":3,"term":2,...}
//! ```

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use serde_json::{Value, json};

use crate::common::util::utc;
use crate::replication::command::{Command, RecordedRequest, split_user};
use crate::replication::raft::EntryKind;
use crate::replication::storage::Kind;
use crate::replication::storage::inspect::{self, Condition, Piece, Record};

/// Maximum number of characters of a request in text output. JSON output is not truncated.
const REQUEST_CHARACTERS_MAX: usize = 200;

/// Exit code for a damaged log, with which the node would refuse to start.
const DAMAGED: u8 = 3;

/// How records are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One line of text per record.
    Text,
    /// One line of JSON per record.
    Json,
}

/// Prints all log records in a data directory. The exit code is 0, or 3 if any is damaged. Fails if
/// the log is missing or unreadable, or the output cannot be written.
pub fn print(directory: &Path, form: Form, output: &mut impl Write) -> io::Result<ExitCode> {
    let log_dir = directory.join("raft");
    if !log_dir.is_dir() {
        let text = format!("{}: no Raft log here; give a node's data directory", log_dir.display());
        return Err(io::Error::new(io::ErrorKind::NotFound, text));
    }
    let mut is_damaged = false;
    for part in inspect::inspect(&log_dir)? {
        let part = part?;
        is_damaged |= matches!(part.condition, Condition::Damaged(_));
        let line = match form {
            Form::Text => format_text(&part),
            Form::Json => format_json(&part).to_string(),
        };
        writeln!(output, "{line}")?;
    }
    output.flush()?;
    Ok(if is_damaged { ExitCode::from(DAMAGED) } else { ExitCode::SUCCESS })
}

fn format_text(part: &Piece) -> String {
    let file = part.path.file_name().unwrap_or_default().to_string_lossy();
    let mut line = format!("{file} {}", part.offset);
    match part.condition {
        Condition::Good => {}
        Condition::Torn(flaw) => line.push_str(&format!(" TORN ({flaw})")),
        Condition::Damaged(flaw) => line.push_str(&format!(" DAMAGED ({flaw})")),
    }
    let Some(record) = &part.record else { return format!("{line} {} bytes", part.bytes) };
    line.push_str(&format!(" {}", kind_name(record.kind)));
    if record.kind == Kind::HardState {
        line.push_str(&format!(" term {}", record.id.term));
    } else {
        line.push_str(&format!(" {}@{}", record.id.index, record.id.term));
    }
    if let Some(content) = describe_body(record) {
        let visible = |character: char| if character.is_control() { ' ' } else { character };
        let clipped: String = content.chars().take(REQUEST_CHARACTERS_MAX).map(visible).collect();
        let ellipsis =
            if content.chars().nth(REQUEST_CHARACTERS_MAX).is_some() { "..." } else { "" };
        line.push_str(&format!(" {clipped}{ellipsis}"));
    }
    line
}

/// Describes a record's body as text. Returns `None` if there is no printable content.
fn describe_body(record: &Record) -> Option<String> {
    let body = record.body.as_deref()?;
    if record.kind == Kind::Entry(EntryKind::Command) {
        return Some(match Command::outline(body) {
            Ok(outline) => {
                let requests = Command::requests(body).unwrap_or_default();
                let payloads: Vec<&[u8]> = match requests.len() {
                    0 | 1 => vec![outline.payload],
                    _ => requests.iter().map(|request| split_user(&request.payload).0).collect(),
                };
                format!(
                    "{} {} seed={:x} {}",
                    outline.kind,
                    rfc3339(outline.stamp.unix_milliseconds),
                    outline.stamp.seed,
                    String::from_utf8_lossy(&payloads.join(&b' '))
                )
            }
            Err(error) => format!("unreadable: {error}"),
        });
    }
    let text = String::from_utf8_lossy(body);
    let is_text = text.chars().all(|character| !character.is_control());
    (is_text && !text.is_empty()).then(|| text.into_owned())
}

fn format_json(part: &Piece) -> Value {
    let mut object = json!({});
    let (condition, flaw) = match part.condition {
        Condition::Good => ("good", None),
        Condition::Torn(flaw) => ("torn", Some(flaw)),
        Condition::Damaged(flaw) => ("damaged", Some(flaw)),
    };
    object["file"] = json!(part.path.display().to_string());
    object["offset"] = json!(part.offset);
    object["bytes"] = json!(part.bytes);
    object["condition"] = json!(condition);
    if let Some(flaw) = flaw {
        object["flaw"] = json!(flaw.to_string());
    }
    let Some(record) = &part.record else { return object };
    object["kind"] = json!(kind_name(record.kind));
    object["index"] = json!(record.id.index);
    object["term"] = json!(record.id.term);
    let Some(body) = record.body.as_deref() else { return object };
    if record.kind == Kind::Entry(EntryKind::Command) {
        if let Ok(outline) = Command::outline(body) {
            object["request"] = json!(outline.kind);
            object["time"] = json!(rfc3339(outline.stamp.unix_milliseconds));
            object["seed"] = json!(outline.stamp.seed);
            if Command::records_transaction(body) {
                object["transaction"] = json!(outline.transaction);
            }
            object["payload"] = json_or_text(&String::from_utf8_lossy(outline.payload));
            let requests = Command::requests(body).unwrap_or_default();
            if !requests.is_empty() {
                // An entry may hold many requests. `payload` shows only the first.
                object["requests"] = requests.iter().map(request_to_json).collect();
            }
        }
    } else if let Some(text) = describe_body(record) {
        object["payload"] = json_or_text(&text);
    }
    object
}

/// Converts a request to JSON, with the number of rows that each statement changed. The number is
/// null for a statement that failed.
fn request_to_json(request: &RecordedRequest) -> Value {
    let payload = json_or_text(&String::from_utf8_lossy(split_user(&request.payload).0));
    json!({ "payload": payload, "rows": request.outcomes })
}

fn json_or_text(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| json!(text))
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Entry(EntryKind::Noop) => "noop",
        Kind::Entry(EntryKind::Command) => "entry",
        Kind::Entry(EntryKind::Membership) => "membership",
        Kind::HardState => "hard-state",
        Kind::Head => "head",
        Kind::Truncate => "truncate",
        Kind::Compact => "compact",
        Kind::Reset => "reset",
    }
}

fn rfc3339(unix_milliseconds: i64) -> String {
    utc::rfc3339(i128::from(unix_milliseconds) * 1_000_000)
        .unwrap_or_else(|| format!("{unix_milliseconds} ms"))
}
