//! The `query` command, which runs read-only SQL and prints the rows.
//!
//! The SQL normally runs on the cluster's current data. With `--in` it runs on a local backup file.
//! With `--at` or `--before` it runs on a historical state, which either a node serves from its
//! undo log or the client rebuilds locally from the archive (the log entries that are stored with
//! the backups). A local query produces the same response format as the server, so all cases share
//! the printing code.

use std::io::{self, Read as _, Write as _};
use std::panic::resume_unwind;
use std::path::PathBuf;

use super::level::ReadLevelOptions;
use super::parameters::ParameterOptions;
use super::printing::{self, PrintOptions};
use super::source;
use crate::api::query_file;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy, with_query};
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::input::local::LocalDatabase;
use crate::client::output::{ExportLoss, Printer, RowStyle};
use crate::client::point_in_time::{FoundState, NodeState, PointInTimeOptions};
use crate::client::sender::parts::ResponseParts;
use crate::client::sender::results::StatementReply;
use crate::client::sender::{CODES, PlainSender, SqlBatch, SqlReplies};
use crate::client::session::Session;
use crate::client::terminal::print_error;
use crate::common::os;

/// The stack size of the thread that queries a local file. It equals that of a main thread, because
/// SQLite recurses.
const STACK_BYTES: usize = 8 << 20;

/// Help text below the options.
const DETAILS: &str = "\
Options may come before or after the SQL. Put non-numeric arguments that begin with a dash after --.
The results of several statements are printed in order. PARAM requires a single statement.

  quorlite query 'SELECT name FROM users WHERE zip = ?' 01234
  quorlite query --named 'SELECT :a || :b' a=x b=y
  quorlite query --json-params 'SELECT ? IS NULL, hex(?)' null '[0,255]'
  quorlite query --at '5 minutes ago' 'SELECT count(*) FROM users'
  quorlite query --in backup.db.gz 'SELECT count(*) FROM users'
  echo 'SELECT * FROM users' | quorlite query --format csv > users.csv
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
#[command(group = clap::ArgGroup::new("local").args(["file", "at", "before", "from"]).multiple(true)
    .conflicts_with_all(["level", "freshness", "freshness_strict"]))]
pub(in crate::client) struct QueryCommand {
    /// The SQL; if omitted or -, it is read from standard input
    sql: Option<String>,
    /// Query this backup instead of a server: a SQLite file or a dump, optionally compressed
    #[arg(long = "in", value_name = "FILE", conflicts_with_all = ["from", "timeline", "at", "before"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    past: PointInTimeOptions,
    #[command(flatten)]
    parameters: ParameterOptions,
    #[command(flatten)]
    levels: ReadLevelOptions,
    #[command(flatten)]
    printing: PrintOptions,
}

impl QueryCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let style = self.printing.style(session)?;
        let mut url_parameters = self.levels.parameters()?;
        self.printing.add_to(&mut url_parameters);
        url_parameters.extend(self.parameters.url_parameter());
        let batch = batch(self.sql.as_deref(), &self.parameters)?;
        let count = batch.len();
        let to_replies = |parts| SqlReplies::from_parts(parts, count);
        // `false`: the cluster may be asked, because `query` has no `--offline`.
        let local = match (&self.file, self.past.locate(false, session)?) {
            (_, Some(FoundState::Node(state))) => {
                let failure =
                    match query_historical_state(session, batch.clone(), &state, &url_parameters) {
                        Ok(parts) => return print(session, &style, (to_replies(parts), count)),
                        Err(failure) => failure,
                    };
                // If the node's query failed, fall back to the archive. A user who can read the
                // archive needs no permission to query it.
                Some(LocalDatabase::historical(
                    &self.past.archived(&state, session).ok_or(failure)?,
                )?)
            }
            (_, Some(state)) => Some(state.open(session)?),
            (Some(file), None) => {
                Some(LocalDatabase::unverified(file, CheckedInput::from_argument, session)?)
            }
            (None, None) => None,
        };
        let replies = if let Some(file) = &local {
            to_replies(query_local_file(batch, file, &url_parameters)?)
        } else {
            PlainSender::default().query(session, batch, &url_parameters)?
        };
        print(session, &style, (replies, count))
    }
}

/// Sends the query to a node, to run on a historical state.
fn query_historical_state(
    session: &mut Session,
    batch: SqlBatch,
    state: &NodeState,
    parameters: &[String],
) -> Result<ResponseParts, Failure> {
    let parameters = [parameters, &[state.parameters(), CODES.to_owned()]].concat();
    let (target, body) = (with_query("db/query", &parameters), batch.into_body());
    let call = ClientCall::post(&target, CallBody::Json(&body), SideEffect::None)
        .with_timeout(TimeoutPolicy::Idle);
    Ok(ResponseParts::from_success(state.send(call, &mut session.client)?, SideEffect::None))
}

/// Runs the query on a local file in a new thread, and returns the response as it streams through a
/// pipe.
fn query_local_file(
    batch: SqlBatch,
    file: &LocalDatabase,
    parameters: &[String],
) -> Result<ResponseParts, Failure> {
    let (path, query, body) = (file.path.clone(), parameters.join("&"), batch.into_body());
    let failed = |error: io::Error| Failure::local("cannot run the query", &error);
    let (mut reader, mut writer) = io::pipe().map_err(failed)?;
    let run = move || query_file(&path, &query, &body, &mut writer);
    let mut thread = Some(os::spawn_with_stack("query", STACK_BYTES, run).map_err(failed)?);
    let name = file.name.clone();
    let source = move |buffer: &mut [u8]| {
        let count = reader.read(buffer).map_err(failed)?;
        if count > 0 {
            return Ok(count);
        }
        let Some(ended) = thread.take() else { return Ok(0) };
        let ran = ended.join().unwrap_or_else(|panic| resume_unwind(panic));
        ran.map(|()| 0).map_err(|error| Failure::bad_file(format!("{name}: {error}")))
    };
    Ok(ResponseParts::new(Box::new(source), SideEffect::None))
}

/// Prints the results of `count` statements, and each error with its statement number. If there is
/// only one statement, its error is returned instead.
fn print(
    session: &mut Session,
    style: &RowStyle,
    (replies, count): (SqlReplies, usize),
) -> Result<(), Failure> {
    let (mut printer, mut has_failed) = (Printer::default(), false);
    replies.read(&mut |index, reply| {
        match reply {
            StatementReply::Rows(rows) => {
                ExportLoss::check_texts(rows)?;
                printing::print_rows(session, &mut printer, style, rows)?;
            }
            StatementReply::WriteCounts(counts) => printing::print_seconds(session, counts.seconds),
            StatementReply::Failed(error) if count == 1 => {
                return Err(Failure::refused(printing::hinted(error)));
            }
            StatementReply::Failed(error) => {
                session.output.flush()?;
                print_error(format_args!("statement {}: {}", index + 1, printing::hinted(error)));
                has_failed = true;
            }
        }
        Ok(())
    })??;
    if has_failed { Err(Failure::silent(Status::Refused)) } else { Ok(()) }
}

/// Returns the batch for the given SQL and parameters.
pub(super) fn batch(sql: Option<&str>, parameters: &ParameterOptions) -> Result<SqlBatch, Failure> {
    let values = parameters.json()?;
    let statements = source::statements(sql)?;
    check_single(statements.len(), parameters)?;
    let mut batch = SqlBatch::default();
    for statement in &statements {
        parameters.check(&statement.sql)?;
        batch.push(&statement.sql, &values, 1);
    }
    Ok(batch)
}

/// Fails if parameters are given and there is more than one statement.
fn check_single(count: usize, parameters: &ParameterOptions) -> Result<(), Failure> {
    if count > 1 && !parameters.is_empty() {
        return Err(Failure::usage("parameters are for a single statement, and there are several"));
    }
    Ok(())
}
