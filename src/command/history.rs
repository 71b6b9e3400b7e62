//! Lists the statements of a log entry, as `quorlite history` prints them.

use std::collections::BTreeSet;
use std::ops::{Not, RangeInclusive};

use serde::{Deserialize, Serialize, de};
use serde_json::{Deserializer, Map, Value, json};

use super::pages::{Asked, split_json};
use super::sender::split_sender;
use super::{Command, HEAD_LENGTH, Work};

/// Stands for the statements behind the part of a request that an entry keeps.
pub(crate) const TRUNCATED: &str = " -- the log keeps only the beginning of this request";

/// Stands between queued requests that became one. To a JSON parser it is only a comma.
pub(crate) const REQUEST_SEPARATOR: &[u8] = b"\r,";

/// In an array of its own, it stands for the values that an entry does not keep. No request has
/// such a parameter, and older releases show it as one.
pub(crate) const LEFT_OUT: &str = "left out";

/// Stands for a script of which the entry keeps nothing.
const SCRIPT: &str = "-- a file of SQL was run";

/// An entry keeps the first 4 KiB of a script, without a mark. A letter that is cut there grows.
const SCRIPT_CUT_LENGTHS: RangeInclusive<usize> = 4096..=4098;

/// A node's history from an entry backwards, the entry before that, and whether the node may have it.
pub(crate) type HistoryPage = (Vec<LoggedStatement>, u64, bool);

/// One statement of an entry, as the history lists it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LoggedStatement {
    pub(crate) entry: u64,
    /// The number of its request, from 1, if the entry has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<usize>,
    pub(crate) unix_ms: i64,
    pub(crate) user: Option<String>,
    /// Whether the command `quorlite` has sent it without a user.
    #[serde(rename = "by_client", skip_serializing_if = "Not::not")]
    pub(crate) is_by_client: bool,
    /// The mark of the process that has sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sender: Option<String>,
    pub(crate) sql: String,
    #[serde(deserialize_with = "list_or_text")]
    pub(crate) parameters: Vec<Value>,
    /// Whether its parameters end with [`LEFT_OUT`].
    #[serde(rename = "left_out", skip_serializing_if = "Not::not")]
    pub(crate) lacks_values: bool,
    /// The different statements behind the cut of a long request, without their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rest: Option<Vec<String>>,
    /// Whether it was made of another's `rest`.
    #[serde(skip)]
    pub(crate) is_summarized: bool,
    /// `None` if it has failed, or if SQLite counts no rows for its kind.
    pub(crate) rows: Option<u64>,
    #[serde(rename = "failed")]
    pub(crate) has_failed: bool,
    #[serde(rename = "rolled_back", skip_serializing_if = "Not::not")]
    pub(crate) is_rolled_back: bool,
    /// Whether the writes of its entry have left every byte as it was.
    #[serde(rename = "unchanged", skip_serializing_if = "Not::not")]
    pub(crate) is_unchanged: bool,
    /// The keys of a newer release, which `--json` passes on.
    #[serde(flatten)]
    pub(crate) unknown: Map<String, Value>,
}

impl LoggedStatement {
    /// Takes the place of the entries that an archive lacks. It looks like a request that is cut.
    pub(crate) fn gap() -> Self {
        Self { sql: TRUNCATED.to_owned(), ..Self::default() }
    }

    pub(crate) fn is_gap(&self) -> bool {
        self.entry == 0
    }

    pub(crate) fn is_of_same_request(&self, other: &Self) -> bool {
        (self.entry, self.request) == (other.entry, other.request)
    }

    /// Its parameters as JSON.
    pub(crate) fn parameters_text(&self) -> String {
        serde_json::to_string(&self.parameters).expect("they were read from JSON")
    }
}

/// `/db/archive` gives the list as text.
fn list_or_text<'de, D: de::Deserializer<'de>>(from: D) -> Result<Vec<Value>, D::Error> {
    let list = match Value::deserialize(from)? {
        Value::String(text) => serde_json::from_str(&text),
        list => serde_json::from_value(list),
    };
    list.map_err(de::Error::custom)
}

/// Whether this SQL of a change may stand for more statements than it shows. A search must list it,
/// or it would point to an older statement than the one that is sought.
pub(crate) fn is_partial(sql: &str) -> bool {
    sql.ends_with(TRUNCATED) || sql == SCRIPT || SCRIPT_CUT_LENGTHS.contains(&sql.len())
}

/// Whether a change is one statement that has only read, or has counted no row.
pub(crate) fn is_no_op(change: &LoggedStatement) -> bool {
    let sql = change.sql.trim().to_ascii_lowercase();
    !sql.trim_end_matches(';').contains(';')
        && (change.rows == Some(0) || sql.starts_with("select"))
}

/// What `import --follow` sends with a key, so that the table of keys exists.
pub(crate) const IMPORT_START: &str = "SELECT NULL AS quorlite_import";

/// How its other statements begin. These parts have no value, because an entry may leave those out.
const BOOKKEEPING: [&str; 5] = [
    "INSERT INTO quorlite_keys(user, key, at, request, answer) VALUES(",
    "INSERT INTO quorlite_keys(key) SELECT NULL WHERE NOT EXISTS(",
    "UPDATE quorlite_keys SET answer = CASE WHEN answer + ",
    "UPDATE quorlite_keys SET request = nullif(",
    "UPDATE quorlite_keys SET at = unixepoch(), place = ",
];

/// Whether a change is one statement with which `import --follow` notes its progress.
pub(crate) fn is_bookkeeping(change: &LoggedStatement) -> bool {
    let sql = change.sql.as_str();
    let is_of_record = BOOKKEEPING.iter().any(|start| sql.starts_with(start));
    sql == IMPORT_START || (is_of_record && !sql.contains(';') && !is_partial(sql))
}

/// Notices a statement that has changed nothing once more. Those of a poller would fill any list.
#[derive(Debug, Default)]
pub(crate) struct RepeatFilter(BTreeSet<(String, String)>);

impl RepeatFilter {
    pub(crate) fn has_seen(&mut self, change: &LoggedStatement) -> bool {
        change.is_unchanged && !self.0.insert((change.sql.clone(), change.parameters_text()))
    }
}

/// Whether a change was made after `entry`, and not later than `time`.
pub(crate) fn is_between(change: &LoggedStatement, entry: u64, time: i64) -> bool {
    !change.is_unchanged && change.entry > entry && change.unix_ms <= time
}

/// Stands for the statements of a load.
pub(crate) const LOAD: &str = "-- a file replaced the whole database";

/// Returns one object for each statement of an entry, the last one first. Returns none for an entry
/// without a write. If its writes have left every byte as it was, each object has `unchanged`.
pub fn changes(index: u64, body: &[u8]) -> Vec<Value> {
    newest_first(index, body).iter().map(|it| json!(it)).collect()
}

/// The statements that [`changes`] describes.
pub(crate) fn newest_first(index: u64, body: &[u8]) -> Vec<LoggedStatement> {
    requests(index, body).into_iter().flatten().rev().filter(|it| !is_bookkeeping(it)).collect()
}

/// Like [`newest_first`], but in the order in which they ran, and with one list for each request.
pub(crate) fn requests(index: u64, body: &[u8]) -> Vec<Vec<LoggedStatement>> {
    let Ok(Command { stamp, work }) = Command::decode(body) else { return Vec::new() };
    let only = |payload: &[u8]| vec![Asked { payload: payload.to_vec(), outcomes: Vec::new() }];
    let is_unchanged = matches!(&work, Work::Pages(pages) if !pages.has_changes);
    let requests = match work {
        Work::Pages(_) => Command::requests(body).unwrap_or_default(),
        Work::Batch(_) => only(&body[HEAD_LENGTH..]),
        Work::Load { .. } => only(json!([LOAD]).to_string().as_bytes()),
        Work::Script { .. } => only(json!([SCRIPT]).to_string().as_bytes()),
        Work::Read | Work::Begin { .. } => Vec::new(),
    };
    let mut all = Vec::new();
    for Asked { payload, outcomes } in &requests {
        let mut changes = all.push_mut(Vec::new());
        let (payload, marks, user) = split_sender(payload);
        let (payload, summary) = split_json(payload);
        // A transaction ends at its first failure.
        let run = if outcomes.is_empty() { usize::MAX } else { outcomes.len() };
        let (statements, boundaries) = statements(payload);
        let marks = marks_of(marks, boundaries.len() + 1);
        let succeeded: Vec<bool> = outcomes.iter().map(Option::is_some).collect();
        let undone = rolled_back(&statements, &succeeded);
        for (position, (sql, parameters)) in statements.into_iter().take(run).enumerate() {
            let outcome = outcomes.get(position).copied();
            // A failure behind the cut may have undone the statements before it.
            let has_rest = sql.ends_with(TRUNCATED) && !succeeded.contains(&false);
            let mark = marks.get(boundaries.partition_point(|first| *first <= position));
            let name = user.filter(|name| !name.is_empty());
            let change = LoggedStatement {
                entry: index,
                unix_ms: stamp.unix_milliseconds,
                user: name.map(|name| String::from_utf8_lossy(name).into_owned()),
                is_by_client: user.is_some_and(<[u8]>::is_empty),
                sender: mark.filter(|it| !it.is_empty()).map(|it| (*it).to_owned()),
                lacks_values: parameters.last().is_some_and(|last| last[0] == LEFT_OUT),
                rest: if has_rest { summarized(summary, position) } else { None },
                rows: if counts_rows(&sql) { outcome.flatten() } else { None },
                has_failed: outcome == Some(None),
                is_rolled_back: undone[position],
                is_unchanged,
                sql,
                parameters,
                ..LoggedStatement::default()
            };
            if boundaries.binary_search(&position).is_ok() {
                changes = all.push_mut(Vec::new());
            }
            changes.push(change);
        }
    }
    if is_unchanged {
        all.retain(|request| has_write(request));
    }
    if all.len() > 1 {
        for (changes, request) in all.iter_mut().zip(1..) {
            changes.iter_mut().for_each(|change| change.request = Some(request));
        }
    }
    all
}

/// One mark for each request, or none. A client's own blanks may look like a [`REQUEST_SEPARATOR`].
fn marks_of(marks: Option<&str>, requests: usize) -> Vec<&str> {
    let marks: Vec<_> = marks.iter().flat_map(|it| it.split(',')).collect();
    if marks.len() == requests { marks } else { Vec::new() }
}

/// The different statements of a request from the text at `position` on, without their values.
fn summarized(summary: &[u8], position: usize) -> Option<Vec<String>> {
    let (first, all): (usize, Vec<(usize, String)>) =
        serde_json::from_slice(summary.get(1..)?).ok()?;
    let rest = all.into_iter().filter(|(last, sql)| *last >= position && !sql.is_empty());
    (first <= position).then(|| rest.map(|(_, sql)| sql).collect())
}

/// Whether a request has a write that was acknowledged.
fn has_write(request: &[LoggedStatement]) -> bool {
    // A failure at the end may have rolled back a transaction, whose values are left out then.
    let has_failed = request.last().is_some_and(|last| last.has_failed);
    request.iter().any(|change| {
        let is_undone = change.has_failed
            || change.is_rolled_back
            || has_failed && change.lacks_values && change.rows != Some(0);
        let sql = change.sql.as_str();
        !is_undone && (is_partial(sql) || without_comments(sql).split(';').any(is_write))
    })
}

fn is_write(statement: &str) -> bool {
    let sql = without_comments(statement).to_ascii_lowercase();
    let mut words = sql.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let writes_rows = |word| ["delete", "insert", "replace", "update"].contains(&word);
    match words.next().unwrap_or_default() {
        "with" => words.any(writes_rows),
        "pragma" => {
            sql.contains(['=', '('])
                && words.any(|it| ["user_version", "application_id"].contains(&it))
        }
        "create" | "drop" => true,
        first => writes_rows(first),
    }
}

/// Says for each statement of a request whether it is known to have been rolled back.
fn rolled_back(statements: &[(String, Vec<Value>)], succeeded: &[bool]) -> Vec<bool> {
    let mut undone = vec![false; statements.len()];
    // The open savepoints, each with the position behind it. BEGIN has no name.
    let mut open: Vec<(Option<String>, usize)> = Vec::new();
    for (position, ((sql, _), is_done)) in statements.iter().zip(succeeded).enumerate() {
        let sql = without_comments(sql).to_ascii_lowercase();
        let words = sql.split(|it: char| it.is_whitespace() || ";'\"`[]".contains(it));
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let find = |name: &str| open.iter().rposition(|(own, _)| own.as_deref() == Some(name));
        let ends = |word: &&str| ["commit", "end", "release", "rollback"].contains(word);
        let has_several = sql.trim_end().trim_end_matches(';').contains(';');
        match words[..] {
            _ if has_several && words.iter().any(ends) => open.clear(),
            _ if !is_done => {}
            ["begin", ..] => open = vec![(None, position + 1)],
            ["savepoint", name, ..] => open.push((Some(name.to_owned()), position + 1)),
            ["release", .., name] => open.truncate(find(name).unwrap_or(0)),
            ["rollback", .., name] if words.contains(&"to") => {
                let found = find(name);
                undone[found.map_or(position, |at| open[at].1)..position].fill(true);
                open.truncate(found.map_or(0, |at| at + 1));
            }
            ["rollback", ..] => {
                undone[open.first().map_or(position, |first| first.1)..position].fill(true);
                open.clear();
            }
            ["commit" | "end", ..] => open.clear(),
            _ => {}
        }
    }
    // A transaction that stays open fails the last statement. An earlier failure may have ended it.
    let is_whole = statements.last().is_some_and(|(sql, _)| !sql.ends_with(TRUNCATED));
    if let [earlier @ .., false] = succeeded
        && is_whole
        && !earlier.contains(&false)
    {
        let has_stopped = succeeded.len() < statements.len();
        let first = if has_stopped { Some(0) } else { open.first().map(|first| first.1) };
        undone[first.unwrap_or(statements.len())..].fill(true);
    } else if let (Some(false), Some((_, first))) = (succeeded.last(), open.first())
        && is_whole
    {
        // The writes of such a transaction fail with it.
        for (is_undone, is_done) in undone.iter_mut().zip(succeeded).skip(*first) {
            *is_undone |= !is_done;
        }
    }
    undone
}

/// Skips the comments before a statement.
fn without_comments(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start();
        let end = match sql.get(..2) {
            Some("--") => "\n",
            Some("/*") => "*/",
            _ => return sql,
        };
        sql = sql[2..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// For other statements, SQLite repeats the count of an earlier one.
fn counts_rows(sql: &str) -> bool {
    let first = sql.split(|letter: char| !letter.is_alphabetic()).find(|word| !word.is_empty());
    let verbs = ["delete", "insert", "replace", "update", "with"];
    first.is_some_and(|first| verbs.iter().any(|verb| first.eq_ignore_ascii_case(verb)))
}

/// Splits a JSON array of statements, which may be cut short, into SQL and parameters. Also returns
/// the positions at which another queued request begins.
fn statements(payload: &[u8]) -> (Vec<(String, Vec<Value>)>, Vec<usize>) {
    let (mut statements, mut boundaries) = (Vec::new(), Vec::new());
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
        let behind = &element[values.byte_offset()..];
        rest = behind.trim_ascii_start();
        if behind
            .get(..=behind.len() - rest.len())
            .is_some_and(|gap| gap.ends_with(REQUEST_SEPARATOR))
        {
            boundaries.push(statements.len());
        }
    }
    // The repeat of a write with a key is recorded without statements.
    if !rest.starts_with(b"]") && rest != b"[]" {
        let text = String::from_utf8_lossy(rest);
        let text = text.trim_start_matches(['[', ',', '"', ' ']);
        statements.push((format!("{text}{TRUNCATED}"), Vec::new()));
    }
    (statements, boundaries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_passed_on_as_it_came() {
        // Release 0.5.0 wrote all keys but the last.
        let sent = json!({
            "by_client": true, "entry": 7, "failed": false, "left_out": true,
            "parameters": [u64::MAX, 1.0, ["left out"]], "request": 2, "rest": [], "rolled_back": true,
            "rows": null, "sql": "a", "unchanged": true, "unix_ms": 9, "user": null, "newer": [1],
        });
        let mut of_archive = sent.clone();
        of_archive["parameters"] = sent["parameters"].to_string().into();
        for form in [&sent, &of_archive] {
            let read = LoggedStatement::deserialize(form).unwrap();
            assert_eq!((json!(read), read.unknown.len()), (sent.clone(), 1));
        }
    }

    #[test]
    fn queued_requests_are_told_apart() {
        let payload =
            [&b"[\"a\",\r\n\"b\" "[..], b"[\"c\"]", b"\"d\",\"e\"]"].join(REQUEST_SEPARATOR);
        assert_eq!(statements(&payload).1, [2, 3]);
    }

    #[test]
    fn a_request_that_is_cut_anywhere_says_so() {
        let payload = br#" ["a", "", ["b ?", 1], "c"]"#;
        let expected = json!([["a", []], ["b ?", [1]], ["c", []]]);
        assert_eq!(json!(statements(payload).0), expected);
        for length in 0..payload.len() {
            assert!(
                statements(&payload[..length]).0.pop().unwrap().0.ends_with(TRUNCATED),
                "{length}"
            );
        }
    }
}
