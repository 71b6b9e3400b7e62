//! The history of the database: the statements of each log entry, and what became of them.
//!
//! `quorlite history` prints it, and `revert` uses it to find the writes that must survive. Callers
//! ask [`LoggedStatement`] for the facts, and never derive them from the SQL text themselves.
//!
//! | file | purpose |
//! |---|---|
//! | `decode` | reads the requests of an entry, with the writer's record of each |
//! | `inference` | derives the same facts for entries of releases up to 0.6.0, which have no record |
//! | `later_writes` | counts the writes that an undo discards |

mod decode;
mod inference;
pub(crate) mod later_writes;

use std::collections::BTreeSet;
use std::ops::Not;

use serde::{Deserialize, Serialize, de};
use serde_json::{Map, Value};

pub(crate) use self::decode::{Listing, list, newest_first, requests};
use super::sql::part;
use super::sql::splitter::Splitter;
use crate::command::record::{StatementOutcome, StatementRecord, WriteOrigin};

/// Stands for the statements behind the part of a request that an entry keeps.
pub(crate) const TRUNCATED: &str = " -- the log keeps only the beginning of this request";

/// Separates the requests in a batch of the queue. To a JSON parser it is only a comma.
pub(crate) const REQUEST_SEPARATOR: &[u8] = b"\r,";

/// In an array of its own, it stands for the values that an entry does not keep. No request has
/// such a parameter, and older releases show it as one.
pub(crate) const LEFT_OUT: &str = "left out";

/// Stands for the statements of a load.
pub(crate) const LOAD: &str = "-- a file replaced the whole database";

/// Stands for a script of which the entry keeps nothing.
const SCRIPT: &str = "-- a file of SQL was run";

/// A node's history from an entry backwards, the entry before that, and whether the node may have it.
pub(crate) type HistoryPage = (Vec<LoggedStatement>, u64, bool);

/// One text of a request, as the history lists it. It may hold several SQL statements.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LoggedStatement {
    pub(crate) entry: u64,
    /// The number of its request, from 1, if the entry has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<usize>,
    /// The position of a request that has no number, because it is not a write.
    #[serde(skip)]
    pub(crate) attempt: Option<usize>,
    pub(crate) unix_ms: i64,
    /// `None` if the entry has no record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<WriteOrigin>,
    /// What became of each SQL statement, if the record says so. Use [`Self::statements`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) outcomes: Vec<StatementRecord>,
    /// Whether the entry keeps only the beginning. Use [`Self::is_partial`].
    #[serde(rename = "cut", skip_serializing_if = "Not::not")]
    pub(crate) is_cut: bool,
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

/// One SQL statement of a text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExecutedStatement<'t> {
    pub(crate) sql: &'t str,
    pub(crate) outcome: StatementOutcome,
    /// The rows that it counted, if that is known.
    pub(crate) rows: Option<u64>,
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
        (self.entry, self.request, self.attempt) == (other.entry, other.request, other.attempt)
    }

    /// Its parameters as JSON.
    pub(crate) fn parameters_text(&self) -> String {
        serde_json::to_string(&self.parameters).expect("they were read from JSON")
    }

    /// Whether the writer recorded its facts. Otherwise they are inferred from the SQL.
    pub(crate) fn is_recorded(&self) -> bool {
        self.origin.is_some()
    }

    /// Whether it may stand for more statements than it shows. A search must list it, or it would
    /// point to an older statement than the one that is sought.
    pub(crate) fn is_partial(&self) -> bool {
        if self.is_recorded() { self.is_cut } else { inference::is_partial(&self.sql) }
    }

    /// Whether it stands for a file that replaced the database.
    pub(crate) fn is_load(&self) -> bool {
        self.sql == LOAD && self.origin.is_none_or(|origin| origin == WriteOrigin::File)
    }

    /// The comment that identifies the script of a revert, or of a restore of tables. The same
    /// words in an ordinary request are only a comment.
    pub(crate) fn own_comment(&self) -> Option<&str> {
        let may_be_script = self.origin.is_none_or(|origin| origin == WriteOrigin::Script);
        part::own_comment(&self.sql).filter(|_| may_be_script)
    }

    /// Its SQL statements in order, each with its outcome.
    pub(crate) fn statements(&self) -> Vec<ExecutedStatement<'_>> {
        let pieces = Splitter::pieces(&self.sql);
        // The record of a text ends with the statement that failed.
        let stopped_early = self.has_failed && (1..pieces.len()).contains(&self.outcomes.len());
        if self.outcomes.len() != pieces.len() && !stopped_early {
            return inference::statements(self, &pieces);
        }
        let never_ran = StatementRecord { outcome: StatementOutcome::Failed, rows: None };
        let records = self.outcomes.iter().copied().chain(std::iter::repeat(never_ran));
        let text_rows = self.rows.filter(|_| pieces.len() == 1);
        let statement = |(sql, StatementRecord { outcome, rows })| ExecutedStatement {
            sql,
            outcome,
            rows: rows.map(u64::from).or(text_rows),
        };
        pieces.into_iter().zip(records).map(statement).collect()
    }

    /// Whether one of its statements has such an outcome. A missing part counts as unknown, and so
    /// does the script of a revert or a restore, which writes through temporary tables.
    pub(crate) fn has_outcome(&self, is_wanted: impl Fn(StatementOutcome) -> bool) -> bool {
        if self.outcomes.is_empty() {
            let lacks_part = (self.is_partial() || self.own_comment().is_some())
                && !inference::is_undone_as_a_whole(self);
            lacks_part && is_wanted(StatementOutcome::Unknown)
                || self.statements().iter().any(|statement| is_wanted(statement.outcome))
        } else {
            self.outcomes.iter().any(|record| is_wanted(record.outcome))
        }
    }

    /// Whether it may have changed a row or a definition for good.
    pub(crate) fn may_have_changed(&self) -> bool {
        self.has_outcome(StatementOutcome::may_have_changed)
    }

    /// Whether it is a statement with which `import --follow` notes its progress.
    pub(crate) fn is_bookkeeping(&self) -> bool {
        let sql = self.sql.as_str();
        let is_of_keys = BOOKKEEPING.iter().any(|start| sql.starts_with(start));
        sql == IMPORT_START || is_of_keys && !self.is_partial() && Splitter::pieces(sql).len() == 1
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

#[cfg(test)]
mod tests {
    use serde_json::json;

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
}
