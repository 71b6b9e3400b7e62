//! The `schema` and `tables` commands, which print the CREATE statements and the table names from
//! `sqlite_schema`.

use std::io::Write as _;

use serde_json::value::RawValue;

use super::level::ReadLevelOptions;
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::output::{CellValue, LOSSLESS};
use crate::client::sender::SqlBatch;
use crate::client::sender::results::{ResponseBody, StatementReply};
use crate::client::session::Session;
use crate::engine::sql::raw_bytes::definition_text;
use crate::engine::sql::schema_sql::terminated;
use crate::engine::sql::virtual_module::ShadowTables;

/// Lists the schema without SQLite's internal objects.
const SCHEMA: &str = "SELECT sql, lower(name), lower(tbl_name) FROM sqlite_schema \
    WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid";

const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type = 'table' \
    AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY name";

const TABLES_AND_VIEWS: &str = "SELECT name FROM sqlite_schema WHERE type IN ('table', 'view')";

const TABLES_HELP: &str = "\
Example: quorlite tables --level none

The size of each table with its indexes, the largest first:
  quorlite query 'SELECT tbl_name, sum(pgsize) AS bytes FROM dbstat \
JOIN sqlite_schema USING (name) GROUP BY 1 ORDER BY 2 DESC'";

#[derive(Debug, clap::Args)]
pub(in crate::client) struct SchemaCommand {
    /// Print only these objects; a table includes its indexes and triggers
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    levels: ReadLevelOptions,
}

#[derive(Debug, clap::Args)]
#[command(after_help = TABLES_HELP)]
pub(in crate::client) struct TablesCommand {
    #[command(flatten)]
    levels: ReadLevelOptions,
}

impl SchemaCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let rows = query_as_text(session, SCHEMA, &self.levels)?;
        let wanted: Vec<String> = self.names.iter().map(|name| name.to_ascii_lowercase()).collect();
        let belongs = |row: &[String], name: &String| row[1..3].contains(name);
        // A virtual table creates its shadow tables, which must not be created twice.
        let shadows = ShadowTables::from_schema(rows.iter().map(|row| (&row[1], &row[0])));
        for (name, given) in wanted.iter().zip(&self.names) {
            if !rows.iter().any(|row| belongs(row, name)) {
                return Err(Failure::refused(format!(
                    "there is no table, index, view or trigger {given:?}"
                )));
            }
        }
        for row in &rows {
            let is_requested = wanted.iter().any(|name| belongs(row, name));
            if is_requested || (wanted.is_empty() && !shadows.has(&row[2])) {
                writeln!(session.output, "{}", terminated(&row[0]))?;
            }
        }
        Ok(())
    }
}

impl TablesCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        for row in query_as_text(session, TABLES, &self.levels)? {
            writeln!(session.output, "{}", row[0])?;
        }
        Ok(())
    }
}

/// Whether the connected node's own database has a table or view with this name. Needs no leader.
pub(in crate::client) fn has_table(name: &str, session: &mut Session) -> Result<bool, Failure> {
    let rows = query_as_text(session, TABLES_AND_VIEWS, &ReadLevelOptions::local())?;
    Ok(rows.iter().any(|row| row[0].eq_ignore_ascii_case(name)))
}

/// Returns the rows of a query about the schema, with all values as text.
pub(super) fn query_as_text(
    session: &mut Session,
    sql: &str,
    levels: &ReadLevelOptions,
) -> Result<Vec<Vec<String>>, Failure> {
    let mut batch = SqlBatch::default();
    batch.push(sql, "", 1);
    let mut parameters = levels.parameters()?;
    parameters.push(LOSSLESS.to_owned());
    let response = batch.post(session, "db/query", &parameters, SideEffect::None)?;
    let received = ResponseBody::from_response(response, SideEffect::None)?;
    let results = received.results_of(1)?;
    match results.results.first() {
        Some(StatementReply::Rows(rows)) => {
            let text = |raw: &&RawValue| match CellValue::from_json(raw) {
                CellValue::Text(text) => text.into_owned(),
                CellValue::Bytes(bytes) => definition_text(&bytes),
                _ => raw.to_string(),
            };
            Ok(rows.values.iter().map(|row| row.iter().map(text).collect()).collect())
        }
        Some(StatementReply::Failed(error)) => Err(Failure::refused(error)),
        Some(StatementReply::WriteCounts(_)) | None => Ok(Vec::new()),
    }
}
