//! `/console/plan`: splits the text of the console's editor into statements, and plans the one
//! request that runs them. It runs nothing itself.
//!
//! A text with its own BEGIN and COMMIT becomes a request with the `transaction` parameter.
//! Otherwise the statements outside the text's transactions would still run after a failure. The
//! plan also applies the rules by which the node refuses a whole request, so that the page can name
//! the statement that breaks them.

use serde::Serialize;

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::sql::request_state;
use crate::engine::sql::class::{self, StatementClass};
use crate::engine::sql::lost_state::{LostState, NewRequestSettings};
use crate::engine::sql::pragmas::Pragma;
use crate::engine::sql::scan::disallowed_pragma;
use crate::engine::sql::splitter::Splitter;

/// The memory for planning one statement, without its text.
const STATEMENT_BYTES: usize = 512;

const NESTED: &str =
    "nothing was run, because it begins a transaction inside another. Commit first";
const NOT_BEGUN: &str =
    "nothing was run, because it ends a transaction, but none is open. Put \"BEGIN;\" before it";
const NOT_ENDED: &str =
    "nothing was run, because it begins a transaction that never ends. Add COMMIT";
const DISALLOWED: &str = "nothing was run, because the server manages its journal and connections \
    itself, and does not allow this pragma. Remove the statement";

#[derive(Debug, Serialize)]
struct Plan<'s> {
    statements: Vec<PlannedStatement<'s>>,
    /// Whether the request needs the parameter `transaction`.
    is_whole: bool,
    refusal: Option<Refusal>,
}

#[derive(Debug, Serialize)]
struct PlannedStatement<'s> {
    sql: &'s str,
    /// What the request has in place of `sql`.
    #[serde(skip_serializing_if = "Option::is_none")]
    sent: Option<String>,
    #[serde(rename = "kind", serialize_with = "serialize_kind")]
    class: StatementClass,
    /// Set if the statement's result alone would mislead.
    #[serde(skip_serializing_if = "Option::is_none")]
    remark: Option<&'static str>,
}

/// The reason why the text must not run, and the position of the statement that causes it.
#[derive(Debug, Serialize)]
struct Refusal {
    at: usize,
    reason: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde calls")]
fn serialize_kind<S: serde::Serializer>(class: &StatementClass, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(match class {
        _ if class.is_read() => "read",
        _ if class.is_pragma() => "pragma",
        _ if class.changes_rows() => "change",
        _ => "other",
    })
}

pub(in crate::api) fn plan(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.body()?;
    let text =
        str::from_utf8(&body.bytes).map_err(|_| reply::text(400, "the text is not UTF-8"))?;
    let count = text.matches(';').count() + 1;
    let _job = call.job((count * STATEMENT_BYTES + 2 * text.len()) as u64)?;
    let plan = Plan::new(text, request_state::new_request_settings(call.node));
    Ok(call.json(&plan))
}

impl<'s> Plan<'s> {
    fn new(text: &'s str, settings: NewRequestSettings) -> Self {
        let planned = |piece: &'s str| {
            let sql = piece.strip_suffix(';').unwrap_or(piece).trim_ascii();
            let class = StatementClass::from_sql(sql);
            let sets_keys = matches!(class, StatementClass::ForeignKeys(_));
            let remark = sets_keys.then_some("for this text only");
            PlannedStatement { sql, sent: None, class, remark }
        };
        let mut statements: Vec<_> = Splitter::pieces(text).into_iter().map(planned).collect();
        let is_whole = statements.iter().any(|next| next.class.is_control() || next.sets_keys());
        let checked = flatten(&mut statements).and_then(|()| check_state(&statements, settings));
        // Alone at `/db/execute`, this pragma would change the whole cluster.
        if let [only] = &mut statements[..]
            && only.class == StatementClass::ForeignKeys(true)
        {
            only.sent = Some("-- PRAGMA foreign_keys=ON".to_owned());
            only.remark = Some("already on for the whole cluster");
        }
        Self { statements, is_whole, refusal: checked.err() }
    }
}

impl PlannedStatement<'_> {
    fn sets_keys(&self) -> bool {
        matches!(self.class, StatementClass::ForeignKeys(_))
    }

    fn creates(&self, state: LostState) -> bool {
        match state {
            LostState::TemporaryObject => class::creates_temporary(self.sql),
            LostState::ForeignKeys(value) => self.class == StatementClass::ForeignKeys(value),
            LostState::Pragma(name, _) => Pragma::parse(self.sql)
                .is_some_and(|pragma| pragma.name == name && pragma.value.is_some()),
        }
    }
}

/// Replaces BEGIN, COMMIT and ROLLBACK with statements that work inside the request's transaction.
fn flatten(statements: &mut [PlannedStatement<'_>]) -> Result<(), Refusal> {
    // The node must know whether PRAGMA foreign_keys is inside one of the text's transactions.
    let keeps_brackets = statements.iter().any(PlannedStatement::sets_keys);
    // The position and name of each open savepoint. BEGIN has no name.
    let mut open: Vec<(usize, Option<String>)> = Vec::new();
    let refuse = |at, reason: &str| Err(Refusal { at, reason: reason.to_owned() });
    for at in 0..statements.len() {
        let PlannedStatement { sql, class, .. } = statements[at];
        let name = class.names_savepoint().then(|| class::savepoint(sql));
        let named = open.iter().rposition(|(_, other)| name.is_some() && *other == name);
        match (class, named) {
            (StatementClass::Begin | StatementClass::BeginToWrite, _) => {
                if !open.is_empty() {
                    return refuse(at, NESTED);
                }
                open.push((at, None));
                let sent = if keeps_brackets { "SAVEPOINT console_begin" } else { "-- BEGIN" };
                statements[at].sent = Some(sent.to_owned());
            }
            (StatementClass::Commit | StatementClass::Rollback, _) => {
                let Some((first, name)) = open.drain(..).next() else {
                    return refuse(at, NOT_BEGUN);
                };
                let releases = keeps_brackets && name.is_none();
                let mut sent = if releases { "RELEASE console_begin" } else { "-- COMMIT" };
                if class == StatementClass::Rollback {
                    let own = name.map_or_default(|_| format!("; {}", statements[first].sql));
                    statements[first].sent = Some(format!("SAVEPOINT console_begin{own}"));
                    sent = if releases {
                        "ROLLBACK TO console_begin; RELEASE console_begin"
                    } else {
                        "ROLLBACK TO console_begin"
                    };
                    mark_undone(&mut statements[first + 1..at]);
                }
                statements[at].sent = Some(sent.to_owned());
            }
            (StatementClass::Savepoint, _) => open.push((at, name)),
            (StatementClass::Release, Some(depth)) => open.truncate(depth),
            (StatementClass::RollbackTo, Some(depth)) => {
                open.truncate(depth + 1);
                mark_undone(&mut statements[open[depth].0 + 1..at]);
            }
            _ => {}
        }
    }
    open.first().map_or(Ok(()), |(at, _)| refuse(*at, NOT_ENDED))
}

fn mark_undone(statements: &mut [PlannedStatement<'_>]) {
    for statement in statements {
        statement.remark.get_or_insert("then rolled back");
    }
}

/// Refuses a disallowed pragma, and state that would end before a statement has used it.
fn check_state(
    statements: &[PlannedStatement<'_>],
    settings: NewRequestSettings,
) -> Result<(), Refusal> {
    if let Some(at) = statements.iter().position(|next| disallowed_pragma(next.sql)) {
        return Err(Refusal { at, reason: DISALLOWED.to_owned() });
    }
    let texts = statements.iter().map(|next| next.sent.as_deref().unwrap_or(next.sql));
    let Some(lost) = LostState::find(texts, settings, false) else { return Ok(()) };
    let at = statements.iter().rposition(|next| next.creates(lost)).unwrap_or_default();
    Err(Refusal { at, reason: request_state::describe(lost, None) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(text: &str, foreign_keys: bool) -> Plan<'_> {
        let foreign_keys = Some(foreign_keys);
        Plan::new(text, NewRequestSettings { foreign_keys, recursive_triggers: false })
    }

    #[test]
    fn transactions_of_the_text_are_flattened() {
        for (text, expected) in [
            ("BEGIN; DELETE FROM t; END;", "-- BEGIN|DELETE FROM t|-- COMMIT"),
            (
                "SAVEPOINT a; DELETE FROM t; ROLLBACK",
                "SAVEPOINT console_begin; SAVEPOINT a|DELETE FROM t|ROLLBACK TO console_begin",
            ),
            ("PRAGMA foreign_keys=ON", "-- PRAGMA foreign_keys=ON"),
        ] {
            let Plan { statements, is_whole, refusal } = plan(text, true);
            let sent = statements.iter().map(|next| next.sent.as_deref().unwrap_or(next.sql));
            assert_eq!(sent.collect::<Vec<_>>().join("|"), expected);
            assert!(is_whole && refusal.is_none(), "{text}");
        }
    }

    #[test]
    fn a_refusal_names_its_statement() {
        for (text, position, words) in [
            ("SELECT 1; SAVEPOINT a; BEGIN", 2, "inside another"),
            ("SAVEPOINT a; RELEASE A; COMMIT", 2, "none is open"),
            ("SELECT 1; SAVEPOINT a; ROLLBACK TO a", 1, "never ends"),
            ("SELECT 1; PRAGMA journal_mode=off; SELECT 2", 1, "not allow this pragma"),
            ("PRAGMA foreign_keys=ON", 0, "settings set fk true"),
            ("SELECT 1; PRAGMA recursive_triggers=1; PRAGMA cache_size=9", 1, "recursive"),
            ("SELECT 1; CREATE TEMP TABLE t (a); INSERT INTO t VALUES (1); SELECT 2", 9, ""),
            ("SELECT 1; CREATE TEMP TABLE t (a)", 1, "a temporary object"),
        ] {
            let Refusal { at, reason } =
                plan(text, false).refusal.unwrap_or(Refusal { at: 9, reason: String::new() });
            assert!(at == position && reason.contains(words), "{text}: {at} {reason}");
        }
    }
}
