//! `restore --table NAME --as NEW`: adds the old rows of a table to the live database as a new,
//! plain table, so that the user can merge them with ordinary SQL.
//!
//! The live table is never read, so nothing can conflict. The script runs in one transaction, and
//! its `CREATE TABLE` fails if the name has been taken in the meantime.

use std::io::{self, Read, Write as _};

use serde_json::json;

use super::upload;
use crate::client::application_file::{ApplicationFile, place_of};
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::input::CheckedInput;
use crate::client::input::inspect;
use crate::client::input::local::LocalDatabase;
use crate::client::sender::results::ResponseBody;
use crate::client::session::{self, Session};
use crate::common::util::words::counted;
use crate::engine::export::dump::TableCopy;
use crate::engine::export::snapshot::Snapshot;
use crate::recovery::revert::DroppedTables;

/// Prefixes of the names that SQLite and Quorlite use for their own tables.
const RESERVED_PREFIXES: [&str; 2] = ["sqlite_", "quorlite_"];

/// Whether the table is created after its preview.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Approval {
    DryRun,
    /// The user is asked, if there is a terminal.
    Ask,
    Given,
}

/// The table of `--as`, which receives the old rows of the table of `--table`.
pub(super) struct NewTable<'t> {
    name: &'t str,
    /// All values of `--table`. [`Self::check`] accepts only one.
    tables: &'t [String],
    /// `None` for the cluster.
    into: Option<&'t ApplicationFile>,
}

impl<'t> NewTable<'t> {
    pub(super) fn new(
        name: &'t str,
        tables: &'t [String],
        into: Option<&'t ApplicationFile>,
    ) -> Self {
        Self { name, tables, into }
    }

    /// Refuses a request that cannot succeed, before the old state is fetched.
    pub(super) fn check(&self, session: &mut Session) -> Result<(), Failure> {
        let Self { name, tables, into } = *self;
        if tables.len() > 1 {
            return Err(Failure::usage(
                "--as needs exactly one --table; run restore for each table",
            ));
        }
        let lower = name.to_ascii_lowercase();
        if name.is_empty() || RESERVED_PREFIXES.iter().any(|prefix| lower.starts_with(prefix)) {
            let text = "--as needs a name that does not begin with sqlite_ or quorlite_";
            return Err(Failure::usage(text));
        }
        match into.map_or_else(|| kind_in_cluster(&lower, session), |file| file.kind_of(name))? {
            Some(kind) => Err(Failure::refused(format!(
                "nothing was changed: the {kind} {name} already exists; give --as another name"
            ))),
            None => Ok(()),
        }
    }

    /// Creates the table with the rows that the old table has in `file`.
    pub(super) fn create(
        &self,
        file: &LocalDatabase,
        approval: Approval,
        prints_json: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (name, table, into) = (self.name, &self.tables[0], self.into);
        let unreadable = |error: io::Error| Failure::bad_file(format!("{}: {error}", file.name));
        let snapshot = Snapshot::open_immutable(&file.path, 0).map_err(unreadable)?;
        let Some(copy) = TableCopy::plan(snapshot, table, name).map_err(unreadable)? else {
            let text = format!("nothing was changed: {} has no table {table}", file.name);
            return Err(Failure::refused(text));
        };
        let (rows, definition) = (copy.rows, copy.definition());
        if prints_json {
            let line = json!({ "table": table, "as": name, "sql": definition, "rows": rows });
            writeln!(session.output, "{line}")?;
        } else {
            writeln!(session.output, "{definition};\n{}", counted(rows, "row"))?;
        }
        session.output.flush()?;
        if approval == Approval::DryRun {
            return Ok(());
        }
        let description =
            format!("{table} from {} as {name} {}", file.name, place_of(into, session));
        if approval == Approval::Ask && session::is_interactive()? {
            session::confirm(&format!("This restores {description}."))?;
        }
        let mut sql = copy.into_script().map_err(unreadable)?;
        let refusal = match into {
            Some(file) => file
                .apply(&mut sql, &DroppedTables::default(), session)?
                .err()
                .map(|error| error.to_string()),
            None => run_in_cluster(&mut sql, session)?,
        };
        if let Some(error) = refusal {
            return Err(Failure::refused(format!("nothing was changed: {error}")));
        }
        session.terminal.remark(format_args!("restored {description}"));
        Ok(())
    }
}

/// Returns the type of the table, index or view with this lower-case name.
fn kind_in_cluster(name: &str, session: &mut Session) -> Result<Option<String>, Failure> {
    let find = "SELECT type FROM sqlite_schema WHERE type <> 'trigger' AND lower(name) = ?";
    let body = json!([[find, name]]).to_string();
    let response = session.client.post("db/query", body.as_bytes(), SideEffect::None)?;
    Ok(response.successful()?.json()?["results"][0]["values"][0][0].as_str().map(str::to_owned))
}

/// Returns the error of the script, if it has failed.
fn run_in_cluster(sql: &mut dyn Read, session: &mut Session) -> Result<Option<String>, Failure> {
    let (mut output, script) = inspect::make_temp_file(&inspect::temp_file_dir())?;
    io::copy(sql, &mut output).map_err(|error| inspect::unwritable(&script, &error))?;
    let source = CheckedInput::from_argument(script.path(), session)?;
    let sent = upload::send(session, "db/load?keep_past", &source)?;
    let received = ResponseBody::from_success(sent.response, SideEffect::Some)?;
    Ok(received.results()?.failure().map(|(_, error)| error.to_owned()))
}
