//! The history of the database: the statements in each log entry, and their outcomes.
//!
//! `quorlite history` prints the history, and `revert` uses it to find the later writes that must
//! be preserved. Next to its changed pages, an entry stores the requests that changed them. A
//! request is a list of *texts*, and each text may hold several SQL statements. Long requests are
//! stored truncated.
//!
//! The leader's writer thread also stores a *record* (`RequestRecord`) of each statement's outcome.
//! Where there is no record, the outcome is inferred from the SQL. Callers get these facts from
//! [`LoggedStatement`], and never derive them from the SQL text themselves.
//!
//! | file | purpose |
//! |---|---|
//! | `decode` | decodes the requests of an entry, with the writer's record of each |
//! | `inference` | derives the same facts for entries of releases up to 0.6.0, which have no record |
//! | `later_writes` | counts the writes that `quorlite undo` would discard |
//! | `search` | finds a text or the name of a table in a statement |

mod decode;
mod inference;
pub(crate) mod later_writes;
mod search;

use std::collections::BTreeSet;
use std::ops::Not;

use serde::{Deserialize, Serialize, de};
use serde_json::{Map, Value};

pub(crate) use self::decode::{is_sql_restore, newest_first, requests};
use super::generated_scripts;
use super::sql::splitter::Splitter;
use crate::replication::command::record::{StatementOutcome, StatementRecord, WriteOrigin};

/// The suffix that replaces the omitted statements of a truncated request.
pub(crate) const TRUNCATED: &str = " -- the log keeps only the beginning of this request";

/// Separates the requests in a batch of queued writes. To a JSON parser it is only a comma.
pub(crate) const REQUEST_SEPARATOR: &[u8] = b"\r,";

/// Wrapped in an array, this string replaces the parameter values that an entry omits. No real
/// request has such a parameter, and older releases display it as an ordinary one.
pub(crate) const LEFT_OUT: &str = "left out";

/// The placeholder SQL for a load, in which an uploaded file replaced the database.
pub(crate) const LOAD: &str = "-- a file replaced the whole database";

/// The placeholder SQL for a script whose text is not stored in the entry.
const SCRIPT: &str = "-- a file of SQL was run";

/// One page of a node's history: the statements (newest first), the index of the entry at which the
/// next page starts, and whether the node may still have that entry.
pub(crate) type HistoryPage = (Vec<LoggedStatement>, u64, bool);

/// One SQL text of a request, as the history lists it. A text may hold several SQL statements.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LoggedStatement {
    /// The index of the log entry, or 0 in the placeholder for a gap.
    pub(crate) entry: u64,
    /// The number of the request within the entry, from 1, if the entry has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<usize>,
    pub(crate) unix_ms: i64,
    /// The source of the write, or `None` if the entry has no record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<WriteOrigin>,
    /// The recorded outcome of each SQL statement, if any. Use [`Self::statements`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) outcomes: Vec<StatementRecord>,
    /// The tables that the text may have written through triggers, foreign key actions or views.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) indirect_tables: BTreeSet<String>,
    /// Whether the entry stores only the beginning of the text. Use [`Self::is_partial`].
    #[serde(rename = "cut", skip_serializing_if = "Not::not")]
    pub(crate) is_cut: bool,
    pub(crate) user: Option<String>,
    /// Whether the `quorlite` command sent the request without a user name.
    #[serde(rename = "by_client", skip_serializing_if = "Not::not")]
    pub(crate) is_by_client: bool,
    /// The caller id of the process that sent the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sender: Option<String>,
    pub(crate) sql: String,
    #[serde(deserialize_with = "list_or_text")]
    pub(crate) parameters: Vec<Value>,
    /// Whether values were omitted, in which case the parameters end with [`LEFT_OUT`].
    #[serde(rename = "left_out", skip_serializing_if = "Not::not")]
    pub(crate) lacks_values: bool,
    /// The distinct statements in the omitted part of a truncated request, without their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rest: Option<Vec<String>>,
    /// Whether this statement was built from the `rest` of another statement.
    #[serde(skip)]
    pub(crate) is_summarized: bool,
    /// The number of changed rows. `None` if the text failed, or if SQLite counts no rows for its
    /// kind of statement.
    pub(crate) rows: Option<u64>,
    #[serde(rename = "failed")]
    pub(crate) has_failed: bool,
    #[serde(rename = "rolled_back", skip_serializing_if = "Not::not")]
    pub(crate) is_rolled_back: bool,
    /// Whether the entry's writes left every byte of the database unchanged.
    #[serde(rename = "unchanged", skip_serializing_if = "Not::not")]
    pub(crate) is_unchanged: bool,
    /// Whether the entry is a restore of SQL text. See [`is_sql_restore`].
    #[serde(skip)]
    pub(crate) is_sql_restore: bool,
    /// The name of the file, backup or state that has replaced the database, if it was recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restored: Option<String>,
    /// JSON keys added by a newer release, which `--json` passes through.
    #[serde(flatten)]
    pub(crate) unknown: Map<String, Value>,
}

/// One SQL statement of a text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExecutedStatement<'t> {
    pub(crate) sql: &'t str,
    pub(crate) outcome: StatementOutcome,
}

impl LoggedStatement {
    /// A placeholder for entries that are missing from an archive. It looks like a truncated
    /// request.
    pub(crate) fn gap() -> Self {
        Self { sql: TRUNCATED.to_owned(), ..Self::default() }
    }

    pub(crate) fn is_gap(&self) -> bool {
        self.entry == 0
    }

    pub(crate) fn is_in_same_request(&self, other: &Self) -> bool {
        (self.entry, self.request) == (other.entry, other.request)
    }

    /// The parameters as JSON.
    pub(crate) fn parameters_text(&self) -> String {
        serde_json::to_string(&self.parameters).expect("they were read from JSON")
    }

    /// Whether the entry has the writer's record. Otherwise the facts are inferred from the SQL.
    pub(crate) fn is_recorded(&self) -> bool {
        self.origin.is_some()
    }

    /// Whether the text may represent more statements than it shows. A search must list such a
    /// text, because it could otherwise report an older statement than the one that is sought.
    pub(crate) fn is_partial(&self) -> bool {
        if self.is_recorded() { self.is_cut } else { inference::is_partial(&self.sql) }
    }

    /// Whether this is the placeholder for a file that replaced the database.
    pub(crate) fn is_load(&self) -> bool {
        self.sql == LOAD && self.origin.is_none_or(|origin| origin == WriteOrigin::File)
    }

    /// The comment that identifies the script of a revert, or of a restore of tables. Returns
    /// `None` for an ordinary request, even if it contains the same comment.
    pub(crate) fn script_comment(&self) -> Option<&str> {
        let may_be_script = self.origin.is_none_or(|origin| origin == WriteOrigin::Script);
        generated_scripts::script_comment(&self.sql).filter(|_| may_be_script)
    }

    /// The SQL statements of the text in order, each with its outcome.
    pub(crate) fn statements(&self) -> Vec<ExecutedStatement<'_>> {
        let pieces = Splitter::pieces(&self.sql);
        // The record of a text ends with the statement that failed.
        let stopped_early = self.has_failed && (1..pieces.len()).contains(&self.outcomes.len());
        if self.outcomes.len() != pieces.len() && !stopped_early {
            return inference::statements(self, &pieces);
        }
        let recorded = self.outcomes.iter().map(|record| record.outcome);
        let outcomes = recorded.chain(std::iter::repeat(StatementOutcome::Failed));
        let statement = |(sql, outcome)| ExecutedStatement { sql, outcome };
        pieces.into_iter().zip(outcomes).map(statement).collect()
    }

    /// Whether the outcome of any statement satisfies `is_wanted`. An omitted part counts as
    /// `Unknown`, and so does the script of a revert or a restore, which writes through temporary
    /// tables.
    pub(crate) fn has_outcome(&self, is_wanted: impl Fn(StatementOutcome) -> bool) -> bool {
        if self.outcomes.is_empty() {
            let has_unknown_part = (self.is_partial() || self.script_comment().is_some())
                && !inference::is_undone_as_a_whole(self);
            has_unknown_part && is_wanted(StatementOutcome::Unknown)
                || self.statements().iter().any(|statement| is_wanted(statement.outcome))
        } else {
            self.outcomes.iter().any(|record| is_wanted(record.outcome))
        }
    }

    /// Whether the text may have made a committed change to a row or to the schema.
    pub(crate) fn may_have_changed(&self) -> bool {
        self.has_outcome(StatementOutcome::may_have_changed)
    }

    /// Whether this is one of the statements with which `import --follow` records its progress.
    pub(crate) fn is_bookkeeping(&self) -> bool {
        let sql = self.sql.as_str();
        let writes_keys = BOOKKEEPING.iter().any(|start| sql.starts_with(start));
        sql == IMPORT_START || writes_keys && !self.is_partial() && Splitter::pieces(sql).len() == 1
    }
}

/// Deserialises a list that is either a JSON array or, as `/db/archive` returns it, a string
/// containing one.
fn list_or_text<'de, D: de::Deserializer<'de>>(deserializer: D) -> Result<Vec<Value>, D::Error> {
    let list = match Value::deserialize(deserializer)? {
        Value::String(text) => serde_json::from_str(&text),
        list => serde_json::from_value(list),
    };
    list.map_err(de::Error::custom)
}

/// The statement that `import --follow` sends with an idempotency key, so that the table of keys is
/// created.
pub(crate) const IMPORT_START: &str = "SELECT NULL AS quorlite_import";

/// The prefixes of the other statements that `import --follow` sends. They contain no values,
/// because an entry may omit values.
const BOOKKEEPING: [&str; 5] = [
    "INSERT INTO quorlite_keys(user, key, at, request, answer) VALUES(",
    "INSERT INTO quorlite_keys(key) SELECT NULL WHERE NOT EXISTS(",
    "UPDATE quorlite_keys SET answer = CASE WHEN answer + ",
    "UPDATE quorlite_keys SET request = nullif(",
    "UPDATE quorlite_keys SET at = unixepoch(), place = ",
];

/// Detects repeats of a statement that changed nothing, so that a polling client does not flood a
/// listing.
#[derive(Debug, Default)]
pub(crate) struct RepeatFilter(BTreeSet<(String, String)>);

impl RepeatFilter {
    /// Whether `change` changed nothing and repeats an earlier such statement. Remembers it for
    /// later calls.
    pub(crate) fn has_seen(&mut self, change: &LoggedStatement) -> bool {
        change.is_unchanged && !self.0.insert((change.sql.clone(), change.parameters_text()))
    }
}

/// Whether the statement's entry changed the database, comes after `entry` and is not later than
/// `time` (Unix milliseconds).
pub(crate) fn is_between(change: &LoggedStatement, entry: u64, time: i64) -> bool {
    !change.is_unchanged && change.entry > entry && change.unix_ms <= time
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_statement_survives_a_json_round_trip() {
        // Release 0.5.0 wrote all keys but the last.
        let sent = json!({
            "by_client": true, "entry": 7, "failed": false, "left_out": true,
            "parameters": [u64::MAX, 1.0, ["left out"]], "request": 2, "rest": [], "rolled_back": true,
            "rows": null, "sql": "a", "unchanged": true, "unix_ms": 9, "user": null, "newer": [1],
        });
        let mut archived = sent.clone();
        archived["parameters"] = sent["parameters"].to_string().into();
        for form in [&sent, &archived] {
            let read = LoggedStatement::deserialize(form).unwrap();
            assert_eq!((json!(read), read.unknown.len()), (sent.clone(), 1));
        }
    }
}
