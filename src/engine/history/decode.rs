//! Decodes the requests stored in a log entry into `LoggedStatement`s, for `history` and `revert`.
//!
//! Each stored request is a JSON array of *texts* (SQL strings with their parameters), which may be
//! truncated. It is stored with its sender and with the *record*, in which the leader's writer
//! thread has noted the outcome of each statement. Entries of releases up to 0.6.0 have no record,
//! so `inference` derives their outcomes from the SQL.

use serde_json::{Deserializer, Value};

use super::{LEFT_OUT, LOAD, LoggedStatement, REQUEST_SEPARATOR, SCRIPT, TRUNCATED, inference};
use crate::engine::generated_scripts::REVERT_COMMENT;
use crate::engine::sql::class::StatementClass;
use crate::replication::command::record::{
    RequestRecord, StatementOutcome, StatementRecord, WriteOrigin,
};
use crate::replication::command::sender::{
    WriteSender, find_indirect_writes, find_record, split_sender,
};
use crate::replication::command::{Command, HEAD_LENGTH, RecordedRequest, Work, split_json};

/// The parsed JSON of a request.
struct RequestTexts {
    /// The SQL of each text, and its parameters.
    texts: Vec<(String, Vec<Value>)>,
    /// The positions at which another queued request begins.
    boundaries: Vec<usize>,
    /// Whether the request is truncated, in which case the last text represents the omitted part.
    is_cut: bool,
}

/// Returns the texts of an entry, the last one first. An entry without a write has none.
pub(crate) fn newest_first(index: u64, body: &[u8]) -> Vec<LoggedStatement> {
    let texts = requests(index, body).into_iter().flatten().rev();
    texts.filter(|text| !text.is_bookkeeping()).collect()
}

/// Whether a page entry holds uploaded SQL text that counts as a restore. All such text does,
/// except a revert and text that its sender has declared a plain write, such as an import.
pub(crate) fn is_sql_restore(body: &[u8]) -> bool {
    // Uploaded text is the only request of its entry.
    let Some(request) = Command::first_request(body) else { return false };
    let record = find_record(request).and_then(RequestRecord::parse);
    let is_revert = || {
        request.strip_prefix(b"[\"").is_some_and(|sql| sql.starts_with(REVERT_COMMENT.as_bytes()))
    };
    record.is_some_and(|record| record.origin == WriteOrigin::Script)
        && !Command::is_plain_write(body)
        && !is_revert()
}

/// Like [`newest_first`], but in the order in which they ran, and with one list for each request.
pub(crate) fn requests(index: u64, body: &[u8]) -> Vec<Vec<LoggedStatement>> {
    let Ok(Command { stamp, work }) = Command::decode(body) else { return Vec::new() };
    let is_unchanged = matches!(&work, Work::Pages(pages) if !pages.has_changes);
    let (entry, unix_ms) = (index, stamp.unix_milliseconds);
    let is_sql_restore = !is_unchanged && is_sql_restore(body);
    let common = LoggedStatement {
        entry,
        unix_ms,
        is_unchanged,
        is_sql_restore,
        ..LoggedStatement::default()
    };
    let stored = match work {
        Work::Pages(_) => Command::requests(body).unwrap_or_default(),
        Work::Batch(_) => {
            vec![RecordedRequest { payload: body[HEAD_LENGTH..].to_vec(), outcomes: Vec::new() }]
        }
        Work::Load { .. } => return vec![vec![load(common, Command::load_sender(body))]],
        Work::Script { .. } => {
            return vec![vec![LoggedStatement { sql: SCRIPT.to_owned(), ..common }]];
        }
        Work::Read | Work::State(_) | Work::Begin { .. } => Vec::new(),
    };
    let has_records = Command::has_records(body);
    let mut all: Vec<_> =
        stored.iter().flat_map(|request| decode_request(request, has_records, &common)).collect();
    let mut writes = Vec::new();
    for request in &mut all {
        if !is_unchanged || has_write(request) {
            writes.push(request);
        } else {
            request.clear();
        }
    }
    if writes.len() > 1 {
        for (request, number) in writes.into_iter().zip(1..) {
            request.iter_mut().for_each(|text| text.request = Some(number));
        }
    }
    all.retain(|request| !is_unchanged || !request.is_empty());
    all
}

/// Builds the placeholder for a load, in which an uploaded file replaced the database.
fn load(common: LoggedStatement, sender: WriteSender) -> LoggedStatement {
    LoggedStatement {
        sql: LOAD.to_owned(),
        origin: Some(WriteOrigin::File),
        outcomes: vec![StatementRecord { outcome: StatementOutcome::Changed, rows: None }],
        is_by_client: sender.name.as_deref() == Some(""),
        user: sender.name.filter(|name| !name.is_empty()),
        sender: sender.caller_ids,
        restored: sender.file_name,
        ..common
    }
}

/// Returns the texts of one request, or of several if the payload is a batch of queued writes.
fn decode_request(
    RecordedRequest { payload, outcomes: counts }: &RecordedRequest,
    has_records: bool,
    common: &LoggedStatement,
) -> Vec<Vec<LoggedStatement>> {
    let mut record = match find_record(payload) {
        _ if !has_records => None,
        Some(text) => RequestRecord::parse(text),
        None => Some(RequestRecord::default()),
    };
    let indirect_writes = find_indirect_writes(payload);
    let (payload, caller_ids, user) = split_sender(payload);
    let (json, summary) = split_json(payload);
    let RequestTexts { texts, mut boundaries, is_cut } = split_texts(json);
    if record.as_ref().is_some_and(|record| record.origin != WriteOrigin::Queue) {
        boundaries.clear();
    }
    let caller_ids = split_caller_ids(caller_ids, boundaries.len() + 1);
    let succeeded: Vec<bool> = counts.iter().map(Option::is_some).collect();
    let undone =
        if record.is_some() { Vec::new() } else { inference::rolled_back(&texts, &succeeded) };
    let cut_position = is_cut.then(|| texts.len() - 1);
    let name = user.filter(|name| !name.is_empty()).map(String::from_utf8_lossy);
    let mut requests = Vec::new();
    let mut request = requests.push_mut(Vec::new());
    // A transaction ends at its first failure.
    let executed = if counts.is_empty() { usize::MAX } else { counts.len() };
    for (position, (sql, parameters)) in texts.into_iter().take(executed).enumerate() {
        let (count, is_cut) = (counts.get(position).copied(), cut_position == Some(position));
        // A failure in the omitted part may have rolled back the earlier statements.
        let has_rest = is_cut && !succeeded.contains(&false);
        let caller_id = caller_ids.get(boundaries.partition_point(|first| *first <= position));
        let class = StatementClass::from_sql(&sql);
        let mut text = LoggedStatement {
            user: name.as_deref().map(str::to_owned),
            is_by_client: user.is_some_and(<[u8]>::is_empty),
            sender: caller_id.filter(|id| !id.is_empty()).map(|id| (*id).to_owned()),
            lacks_values: parameters.last().is_some_and(|last| last[0] == LEFT_OUT),
            rest: if has_rest { summarized(summary, position) } else { None },
            // For other statements, releases up to 0.8.0 recorded the count of an earlier one.
            rows: count.flatten().filter(|_| class.changes_rows()),
            has_failed: count == Some(None),
            is_rolled_back: undone.get(position) == Some(&true),
            indirect_tables: indirect_writes.tables_at(position),
            is_cut,
            sql,
            parameters,
            ..common.clone()
        };
        if let Some(record) = &mut record {
            apply_record(&mut text, class, position, record);
        }
        if boundaries.binary_search(&position).is_ok() {
            request = requests.push_mut(Vec::new());
        }
        request.push(text);
    }
    requests
}

/// Moves the recorded facts about the text at `position` from `record` into `text`.
fn apply_record(
    text: &mut LoggedStatement,
    class: StatementClass,
    position: usize,
    record: &mut RequestRecord,
) {
    text.origin = Some(record.origin);
    text.is_cut |= record.is_script_truncated;
    if text.is_cut {
        text.is_rolled_back = record.undone_from.is_some_and(|first| first <= position);
    } else if record.origin != WriteOrigin::Script {
        let outcome =
            if class.is_control() { StatementOutcome::Read } else { StatementOutcome::Changed };
        let ordinary = || vec![StatementRecord { outcome, rows: None }];
        text.outcomes = record.texts.remove(&position).unwrap_or_else(ordinary);
        for statement in &mut text.outcomes {
            if statement.outcome == StatementOutcome::Aborted && !text.is_unchanged {
                statement.outcome = StatementOutcome::Unknown;
            }
        }
        let outcomes = || text.outcomes.iter().map(|statement| statement.outcome);
        text.is_rolled_back = outcomes().any(|outcome| outcome == StatementOutcome::RolledBack)
            && outcomes().all(|outcome| outcome.is_undone() || outcome == StatementOutcome::Read);
    }
}

/// Whether a request has a write that was committed.
fn has_write(request: &[LoggedStatement]) -> bool {
    let is_write = |text: &LoggedStatement| text.has_outcome(StatementOutcome::is_write);
    request.iter().any(|text| is_write(text) && !inference::failed_with_request(text, request))
}

/// Splits the list into one caller id per request, or returns none if the counts differ. They can
/// differ in an entry without a record, where a client's own whitespace may look like a
/// [`REQUEST_SEPARATOR`].
fn split_caller_ids(list: Option<&str>, requests: usize) -> Vec<&str> {
    let ids: Vec<_> = list.iter().flat_map(|ids| ids.split(',')).collect();
    if ids.len() == requests { ids } else { Vec::new() }
}

/// Returns the distinct statements of a request from the text at `position` onwards, without their
/// values. Returns `None` if the summary is absent or starts after `position`.
fn summarized(summary: &[u8], position: usize) -> Option<Vec<String>> {
    let (first, all): (usize, Vec<(usize, String)>) =
        serde_json::from_slice(summary.get(1..)?).ok()?;
    let rest = all.into_iter().filter(|(last, sql)| *last >= position && !sql.is_empty());
    (first <= position).then(|| rest.map(|(_, sql)| sql).collect())
}

/// Splits a JSON array of statements, which may be truncated.
fn split_texts(payload: &[u8]) -> RequestTexts {
    let (mut texts, mut boundaries) = (Vec::new(), Vec::new());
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
            texts.push((sql.clone(), parameters.to_vec()));
        }
        let after = &element[values.byte_offset()..];
        rest = after.trim_ascii_start();
        if after
            .get(..=after.len() - rest.len())
            .is_some_and(|gap| gap.ends_with(REQUEST_SEPARATOR))
        {
            boundaries.push(texts.len());
        }
    }
    // A repeated write with an idempotency key is logged without statements, as `[]`.
    let is_cut = !rest.starts_with(b"]") && rest != b"[]";
    if is_cut {
        let text = String::from_utf8_lossy(rest);
        let text = text.trim_start_matches(['[', ',', '"', ' ']);
        texts.push((format!("{text}{TRUNCATED}"), Vec::new()));
    }
    RequestTexts { texts, boundaries, is_cut }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn queued_requests_are_separated() {
        let payload =
            [&b"[\"a\",\r\n\"b\" "[..], b"[\"c\"]", b"\"d\",\"e\"]"].join(REQUEST_SEPARATOR);
        assert_eq!(split_texts(&payload).boundaries, [2, 3]);
    }

    #[test]
    fn truncation_is_detected_at_every_length() {
        let payload = br#" ["a", "", ["b ?", 1], "c"]"#;
        let expected = json!([["a", []], ["b ?", [1]], ["c", []]]);
        assert_eq!(json!(split_texts(payload).texts), expected);
        for length in 0..payload.len() {
            assert!(
                split_texts(&payload[..length]).texts.pop().unwrap().0.ends_with(TRUNCATED),
                "{length}"
            );
        }
    }
}
