//! Fetches the schema and the row counts of the live database, which `restore` shows in a dry run
//! and before it asks for confirmation.
//!
//! All tables are counted in one request, so the counts are from nearly the same point in time.

use serde_json::json;

use crate::client::connection::{Client, ClientCall, SideEffect};
use crate::client::failure::Failure;
use crate::client::sender::results::{Results, Rows, StatementReply};
use crate::engine::check::inventory::{Element, SCHEMA_SQL, count_sql, remove_shadows};

/// A summary of the live database.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct LiveSummary {
    /// The `host:port` of the node that responded.
    pub(super) node: String,
    /// The index that a backup taken now would have, if the server reports it.
    pub(super) raft_index: Option<u64>,
    pub(super) user_version: i64,
    pub(super) application_id: i64,
    pub(super) elements: Vec<Element>,
}

impl LiveSummary {
    /// The name of one of the user's tables, if there is any.
    pub(super) fn first_table(&self) -> Option<&str> {
        let table = self.elements.iter().find(|element| element.kind == "table");
        table.map(|table| table.name.as_str())
    }
}

/// Fetches the summary from the server.
pub(super) fn fetch_summary(client: &mut Client) -> Result<LiveSummary, Failure> {
    let raft_index = index(client);
    let statements = [SCHEMA_SQL, "PRAGMA user_version", "PRAGMA application_id"];
    let response = query(client, &statements)?;
    let parsed = Results::parse(&response)?;
    let mut results = parsed.results.iter();
    let bad_response = Failure::not_of_this_api;
    let elements: Option<Vec<_>> = rows_of(results.next())?.values.iter().map(element).collect();
    let mut elements = elements.ok_or_else(bad_response)?;
    let user_version = number(rows_of(results.next())?).ok_or_else(bad_response)?;
    let application_id = number(rows_of(results.next())?).ok_or_else(bad_response)?;
    remove_shadows(&mut elements);
    count(client, &mut elements)?;
    let node = client.node().to_owned();
    Ok(LiveSummary { node, raft_index, user_version, application_id, elements })
}

/// Reads the Raft index with `HEAD /db/backup`. Needs the backup permission.
fn index(client: &mut Client) -> Option<u64> {
    let call = ClientCall { method: "HEAD", ..ClientCall::get("db/backup") };
    let response = client.send(call).ok()?.successful().ok()?;
    response.header("x-quorlite-raft-index")?.parse().ok()
}

fn query(client: &mut Client, statements: &[impl serde::Serialize]) -> Result<Vec<u8>, Failure> {
    let body = json!(statements).to_string();
    client.post("db/query", body.as_bytes(), SideEffect::None)?.successful()?.bytes()
}

/// Counts the rows of each table on the server, and stores the counts in `elements`.
fn count(client: &mut Client, elements: &mut [Element]) -> Result<(), Failure> {
    let tables: Vec<&mut Element> =
        elements.iter_mut().filter(|element| element.kind == "table").collect();
    let statements: Vec<String> = tables.iter().map(|table| count_sql(&table.name)).collect();
    if statements.is_empty() {
        return Ok(());
    }
    let response = query(client, &statements)?;
    let counted = Results::parse(&response)?;
    for (table, outcome) in tables.into_iter().zip(&counted.results) {
        // An unreadable virtual table is listed without a count.
        let count = rows_of(Some(outcome)).ok().and_then(number);
        table.rows = count.and_then(|rows| u64::try_from(rows).ok());
    }
    Ok(())
}

fn rows_of<'r, 'a>(outcome: Option<&'r StatementReply<'a>>) -> Result<&'r Rows<'a>, Failure> {
    match outcome {
        Some(StatementReply::Rows(rows)) => Ok(rows),
        Some(StatementReply::Failed(error)) => Err(Failure::refused(error)),
        Some(StatementReply::WriteCounts(_)) | None => Err(Failure::not_of_this_api()),
    }
}

fn element(row: &[&serde_json::value::RawValue]) -> Option<Element> {
    let text = |column: usize| serde_json::from_str::<String>(row.get(column)?.get()).ok();
    Some(Element { kind: text(0)?, name: text(1)?, sql: text(3)?, rows: None })
}

fn number(rows: &Rows<'_>) -> Option<i64> {
    rows.values.iter().next()?.first()?.get().parse().ok()
}
