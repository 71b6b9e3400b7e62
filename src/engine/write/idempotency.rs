//! Idempotency keys: a request that is sent again with the same key runs only once, and gets the
//! stored response (its *answer*).
//!
//! The keys are rows of a table in the database, see [`keys`]. The leader writes the row together
//! with the request's changes, so both are in one log entry. A repeated request also gets an entry,
//! which changes nothing, so that it is answered only after the original has committed.
//!
//! The table is bounded by counting *slots*. A row's `place` is the previous maximum plus the
//! number of slots that its answer needs.
//!
//! The result codes of failed statements have a row of their own (see `codes_key`), because a
//! leader of release 0.8.0 could not decode an answer that contained them. That row comes first, so
//! it never outlives its key.

use std::sync::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rusqlite::{CachedStatement, Connection, OptionalExtension as _};
use serde::{Deserialize, Serialize};

use super::runner::StatementRunner;
use crate::common::os;
use crate::engine::keys::{self, gathering};
use crate::engine::run::connection::WriteConnection;
use crate::engine::run::fault::{self, Fault, FaultKind};
use crate::engine::run::outcome::{KeptChanges, Outcome, Rows, StatementResult};
use crate::replication::command::Value;

/// A key is kept at least this long, so that a script can repeat its request the next morning.
pub(crate) const AGE_SECONDS: i64 = 24 * 3600;

/// The bytes of an answer per slot. An ordinary answer needs one slot.
const SLOT_BYTES: usize = 256;

/// The slots of all keys together: enough for eleven keys a second for a day, in about 200 MB.
pub(crate) const SLOTS_MAX: i64 = 1_000_000;

/// This many of the newest slots are kept regardless of age, because the clock may jump when set.
const SLOTS_KEPT: i64 = 1000;

/// The size limit of a stored answer, which is enough for the counts of about 50,000 statements.
pub(crate) const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The number of expired keys that each new key deletes. More than one lets the table shrink, and a
/// small number keeps the cost low.
const EXPIRED_PER_INSERT: i64 = 4;

/// In these statements, `KEYS` stands for the table.
const FIND: &str = "SELECT request, answer FROM main.KEYS WHERE user = ?1 AND key = ?2";

/// A row whose `request` has eight bytes stores the read position of an import that follows a file,
/// and never expires.
const IS_FULL: &str = "SELECT (SELECT max(place) FROM main.KEYS) - place >= ?1 \
    AND at >= ?2 FROM main.KEYS WHERE length(request) != 8 ORDER BY place LIMIT 1";

/// Deletes those of the `?1` oldest keys that are older than `?2` and at least `?3` slots behind
/// the newest.
const FORGET: &str = "DELETE FROM main.KEYS \
    WHERE place IN (SELECT place FROM main.KEYS WHERE length(request) != 8 ORDER BY place LIMIT ?1) \
    AND at < ?2 AND place <= (SELECT max(place) FROM main.KEYS) - ?3";

const INSERT: &str = "INSERT INTO main.KEYS(place, user, key, at, request, answer) \
    VALUES((SELECT ifnull(max(place), 0) FROM main.KEYS) + ?1, ?2, ?3, ?4, ?5, ?6)";

pub(crate) const KEY_RULE: &str = "a key has 1 to 255 printable ASCII characters";

/// Whether `name` is a valid key. The length limit is the usual one in other APIs.
pub(crate) fn is_key(name: &str) -> bool {
    (1..=255).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// The key of a request.
#[derive(Debug)]
pub(crate) struct IdempotencyKey {
    /// Empty if anonymous clients may write.
    pub(crate) user: String,
    pub(crate) name: String,
    /// The SHA-256 of everything that determines what the request does.
    pub(crate) request: [u8; 32],
    /// Set by each run: the reason why the request was skipped, or `None` if it ran.
    pub(crate) skip_reason: Mutex<Option<SkipReason>>,
}

/// Why a request with a key has changed nothing.
#[derive(Debug, PartialEq)]
pub(crate) enum SkipReason {
    /// The request has run before, with these outcomes.
    Repeat(Vec<Outcome>),
    /// The key was already used for a different request.
    OtherRequest,
    TableFull,
    AnswerTooLarge,
    /// SQLite's error message about a user table that has the key table's name.
    BadTable(String),
}

/// A statement's result as the table stores it, in JSON.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredResult {
    /// The last inserted row id, and the number of affected rows.
    Written(i64, u64),
    Failed(String),
    PartlyFailed {
        error: String,
        kept: KeptChanges,
    },
    Rows {
        columns: Vec<String>,
        types: Vec<String>,
        values: Vec<StoredValue>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredValue {
    Null,
    Integer(i64),
    Text(String),
    /// Stored as text, because JSON has no infinity.
    Real {
        real: String,
    },
    Blob {
        blob: String,
    },
}

/// A request's outcomes, encoded for the table.
pub(super) struct StoredAnswer {
    results: String,
    codes: Option<String>,
}

impl IdempotencyKey {
    /// Looks up the key, and sets `skip_reason`. Returns whether the request must run.
    pub(super) fn admits(&self, connection: &Connection, now: i64) -> Result<bool, Fault> {
        let skip_reason = find(connection, self, now).or_else(bad_table)?;
        let is_new = skip_reason.is_none();
        *os::lock(&self.skip_reason) = skip_reason;
        Ok(is_new)
    }

    /// Encodes the request's outcomes, or refuses the request if they are too large.
    pub(super) fn answer(&self, outcomes: &[Outcome]) -> Result<StoredAnswer, Fault> {
        let codes = encode_codes(outcomes.iter());
        let results =
            encode(outcomes.iter()).ok_or_else(|| self.refuse(SkipReason::AnswerTooLarge))?;
        Ok(StoredAnswer { results, codes })
    }

    /// Stores the key in a transaction of its own. Returns the reason if that is impossible.
    pub(super) fn store(
        &self,
        runner: &mut StatementRunner,
        now: i64,
        answer: &StoredAnswer,
    ) -> Result<Option<SkipReason>, Fault> {
        // A key may grow the database beyond its size limit, because a DELETE with a key could
        // otherwise fail.
        runner.limit_growth(0)?;
        runner.begin()?;
        let WriteConnection { connection, authorizer, .. } = runner.writer();
        let codes = answer.codes.as_ref().map(|codes| (codes_key(self), codes));
        let keep = || {
            let table = gathering::gather(connection, authorizer, keys::HIDDEN)?;
            for (name, text) in codes.into_iter().chain([(self.name.clone(), &answer.results)]) {
                let slots = i64::try_from(text.len().div_ceil(SLOT_BYTES)).unwrap_or(SLOTS_MAX);
                let old = (EXPIRED_PER_INSERT.max(slots), now - AGE_SECONDS, SLOTS_KEPT);
                prepare(connection, FORGET, table)?.execute(old)?;
                let row = (slots, &self.user, name, now, self.request, text.as_str());
                prepare(connection, INSERT, table)?.execute(row)?;
            }
            runner.commit()
        };
        let skip_reason = keep().map(|()| None).or_else(bad_table)?;
        runner.rollback().map(|()| skip_reason)
    }

    /// Notes why the key cannot be stored, and returns the fault that discards its request.
    pub(super) fn refuse(&self, reason: SkipReason) -> Fault {
        *os::lock(&self.skip_reason) = Some(reason);
        Fault::new(FaultKind::Unavailable, "its key cannot be kept".to_owned())
    }
}

fn prepare<'c>(
    connection: &'c Connection,
    sql: &str,
    table: &str,
) -> rusqlite::Result<CachedStatement<'c>> {
    connection.prepare_cached(&sql.replace("KEYS", table))
}

/// Whether `table` has the columns of a key table. Release 0.4.0 also stored keys in a table that a
/// user had altered or rebuilt.
fn may_hold_keys(connection: &Connection, table: &str) -> rusqlite::Result<bool> {
    ["place", "user", "key", "at", "request", "answer"].into_iter().try_fold(true, |all, column| {
        Ok(all && connection.column_exists(Some("main"), table, column)?)
    })
}

/// Looks up a key. Returns the reason to skip its request, or `None` if the request should run.
fn find(
    connection: &Connection,
    key: &IdempotencyKey,
    now: i64,
) -> rusqlite::Result<Option<SkipReason>> {
    let read = |row: &rusqlite::Row<'_>| Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, String>(1)?));
    let mut is_full = false;
    for table in keys::NAMES {
        if !may_hold_keys(connection, table)? {
            continue;
        }
        let stored = prepare(connection, FIND, table)?.query_row((&key.user, &key.name), read);
        if let Some((request, answer)) = stored.optional()? {
            if request != key.request {
                return Ok(Some(SkipReason::OtherRequest));
            }
            let changed = || SkipReason::BadTable("the answer of this key was changed".to_owned());
            let codes =
                prepare(connection, FIND, table)?.query_row((&key.user, codes_key(key)), read);
            let codes = codes.optional()?.map_or_default(|(_, codes)| codes);
            let outcomes = decode(&answer).map(|outcomes| with_codes(outcomes, &codes));
            return Ok(Some(outcomes.map_or_else(changed, SkipReason::Repeat)));
        }
        let limits = (SLOTS_MAX, now - AGE_SECONDS);
        let answer = prepare(connection, IS_FULL, table)?.query_row(limits, |row| row.get(0));
        is_full |= answer.optional()? == Some(true);
    }
    Ok(is_full.then_some(SkipReason::TableFull))
}

#[expect(clippy::needless_pass_by_value, reason = "it is given to `or_else`")]
fn bad_table(error: rusqlite::Error) -> Result<Option<SkipReason>, Fault> {
    fault::classify(&error).map(|message| Some(SkipReason::BadTable(message)))
}

/// Encodes an answer as JSON. Returns `None` if it is too large to store.
fn encode<'o>(outcomes: impl Iterator<Item = &'o Outcome> + Clone) -> Option<String> {
    let value = |value: &Value| match value {
        Value::Null => StoredValue::Null,
        Value::Integer(integer) => StoredValue::Integer(*integer),
        Value::Real(real) => StoredValue::Real { real: format!("{real:?}") },
        Value::Text(text) => StoredValue::Text(text.clone()),
        Value::Blob(bytes) => StoredValue::Blob { blob: STANDARD.encode(bytes) },
    };
    let result = |outcome: &Outcome| match &outcome.result {
        StatementResult::Written { last_insert_id, rows_affected } => {
            StoredResult::Written(*last_insert_id, *rows_affected)
        }
        StatementResult::Failed(message) => outcome.kept.map_or_else(
            || StoredResult::Failed(message.clone()),
            |kept| StoredResult::PartlyFailed { error: message.clone(), kept },
        ),
        StatementResult::Rows(Rows { columns, declared, values, .. }) => {
            let values = values.iter().map(value).collect();
            StoredResult::Rows { columns: columns.clone(), types: declared.clone(), values }
        }
    };
    // The JSON would be copied twice more, so an answer that is far too large is not even encoded.
    if outcomes.clone().map(Outcome::bytes).sum::<u64>() > 4 * ANSWER_BYTES_MAX as u64 {
        return None;
    }
    let answer = serde_json::to_string(&outcomes.map(result).collect::<Vec<_>>());
    answer.ok().filter(|answer| answer.len() <= ANSWER_BYTES_MAX)
}

/// The name of the row with the result codes of a key. No client's key has a control character.
fn codes_key(key: &IdempotencyKey) -> String {
    format!("{}\tcodes", key.name)
}

/// Encodes the position and the code of each outcome that has a code. Returns `None` if none has.
fn encode_codes<'o>(outcomes: impl Iterator<Item = &'o Outcome>) -> Option<String> {
    let codes = outcomes.enumerate().filter_map(|(at, outcome)| Some((at, outcome.code?)));
    let codes: Vec<_> = codes.collect();
    (!codes.is_empty()).then(|| serde_json::json!(codes).to_string())
}

fn with_codes(mut outcomes: Vec<Outcome>, codes: &str) -> Vec<Outcome> {
    for (at, code) in serde_json::from_str::<Vec<(usize, i32)>>(codes).unwrap_or_default() {
        if let Some(outcome) = outcomes.get_mut(at) {
            outcome.code = Some(code);
        }
    }
    outcomes
}

fn decode(answer: &str) -> Option<Vec<Outcome>> {
    let value = |stored| match stored {
        StoredValue::Null => Some(Value::Null),
        StoredValue::Integer(integer) => Some(Value::Integer(integer)),
        StoredValue::Text(text) => Some(Value::Text(text)),
        StoredValue::Real { real } => real.parse().ok().map(Value::Real),
        StoredValue::Blob { blob } => STANDARD.decode(blob).ok().map(Value::Blob),
    };
    let outcome = |stored| {
        let result = match stored {
            StoredResult::Written(last_insert_id, rows_affected) => {
                StatementResult::Written { last_insert_id, rows_affected }
            }
            StoredResult::Failed(message) => StatementResult::Failed(message),
            StoredResult::PartlyFailed { error, kept } => {
                let failed = Outcome::new(StatementResult::Failed(error), None);
                return Some(Outcome { kept: Some(kept), ..failed });
            }
            StoredResult::Rows { columns, types, values } => {
                let values: Vec<_> = values.into_iter().map(value).collect::<Option<_>>()?;
                let is_whole = values.len().is_multiple_of(columns.len());
                if !is_whole || types.len() != columns.len() {
                    return None;
                }
                StatementResult::Rows(Rows { columns, declared: types, values, ..Rows::default() })
            }
        };
        Some(Outcome::new(result, None))
    };
    serde_json::from_str::<Vec<StoredResult>>(answer).ok()?.into_iter().map(outcome).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_result_round_trips() {
        let values = vec![
            Value::Null,
            Value::Integer(i64::MIN),
            Value::Real(2.0),
            Value::Real(f64::NEG_INFINITY),
            Value::Real(5e-324),
            Value::Text("a\0\"\u{fc}".to_owned()),
            Value::Blob(vec![0, 255]),
        ];
        let rows = Rows {
            columns: vec!["a".to_owned()],
            declared: vec![String::new()],
            values,
            ..Rows::default()
        };
        let outcomes = [
            StatementResult::Written { last_insert_id: -1, rows_affected: u64::MAX },
            StatementResult::Failed("no such table".to_owned()),
            StatementResult::Rows(rows),
        ];
        let mut outcomes = outcomes.map(|result| Outcome::new(result, None)).to_vec();
        for kept in [KeptChanges::Rows(2), KeptChanges::Unknown] {
            outcomes.push(Outcome { kept: Some(kept), ..outcomes[1].clone() });
        }
        assert_eq!(decode(&encode(outcomes.iter()).unwrap()).unwrap(), outcomes);
        assert_eq!(decode(r#"[{"columns":[],"types":[],"values":[1]}]"#), None);
    }
}
