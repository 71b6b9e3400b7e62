//! `query`: SQL that reads.

use std::path::PathBuf;

use super::batch::SqlBatch;
use super::level::ReadLevelOptions;
use super::parameters::ParameterOptions;
use super::printing::{self, PrintOptions};
use super::source;
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::local::LocalDatabase;
use crate::client::output::{ExportLoss, RowStyle};
use crate::client::parts::ResponseParts;
use crate::client::point_in_time::{FoundState, PastStateOptions};
use crate::client::results::Results;
use crate::client::session::Session;

/// Help text below the options.
const DETAILS: &str = "\
Options may come before or after the SQL. Put non-numeric arguments that begin with a dash after --.
Several statements are printed one after the other; PARAM is for a single one.

  quorlite query 'SELECT name FROM users WHERE zip = ?' 01234
  quorlite query --named 'SELECT :a || :b' a=x b=y
  quorlite query --json-params 'SELECT ? IS NULL, hex(?)' null '[0,255]'
  quorlite query --at '5 minutes ago' 'SELECT count(*) FROM users'
  quorlite query --in backup.db.gz 'SELECT count(*) FROM users'
  echo 'SELECT * FROM users' | quorlite query --format csv > users.csv
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
#[command(group = clap::ArgGroup::new("local").args(["file", "at", "before"])
    .conflicts_with_all(["level", "freshness", "freshness_strict"]))]
pub(in crate::client) struct QueryCommand {
    /// The statement; - or nothing reads it from standard input
    sql: Option<String>,
    /// Query this backup instead of a server: a SQLite file or a dump, packed or not
    #[arg(long = "in", value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    past: PastStateOptions,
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
        self.printing.add_to(&style, &mut url_parameters);
        let (mut batch, _) = batch(self.sql.as_deref(), &self.parameters)?;
        let count = batch.len();
        let local = match (&self.file, self.past.locate(false, session)?) {
            (_, Some(FoundState::Node(state))) => {
                let failure = match batch.stream_past(session, &state, &url_parameters) {
                    Ok(parts) => return print(session, &style, (parts, count)),
                    Err(failure) => failure,
                };
                // Whoever can read the archive needs no permission to query it.
                Some(LocalDatabase::past(&self.past.archived(&state, session).ok_or(failure)?)?)
            }
            (_, Some(state)) => Some(state.open(session)?),
            (Some(file), None) => Some(LocalDatabase::unverified(file, session)?),
            (None, None) => None,
        };
        let parts = match &local {
            Some(file) => batch.query(file, &url_parameters)?,
            None => batch.stream(session, "db/query", &url_parameters, SideEffect::None)?,
        };
        print(session, &style, (parts, count))
    }
}

fn print(
    session: &mut Session,
    style: &RowStyle,
    results: (ResponseParts, usize),
) -> Result<(), Failure> {
    let check = |_: &mut Session, results: &Results<'_>| check_exact(style, results);
    printing::print_all(session, style, results, check, |session, _, done| {
        printing::print_seconds(session, done.seconds);
        Ok(())
    })
}

/// Fails if the style promises the stored text, and the server has not given it.
pub(super) fn check_exact(style: &RowStyle, results: &Results<'_>) -> Result<(), Failure> {
    let mut losses = results.rows().filter_map(|rows| ExportLoss::of(style, rows));
    let Some(loss) = losses.find(|loss| matches!(loss, ExportLoss::Bytes(_))) else {
        return Ok(());
    };
    Err(results.position.explain(Failure::refused(loss.to_string())))
}

/// Returns the batch for the given SQL and parameters, and the individual statements.
pub(super) fn batch(
    sql: Option<&str>,
    parameters: &ParameterOptions,
) -> Result<(SqlBatch, Vec<String>), Failure> {
    let values = parameters.json()?;
    let statements = source::statements(sql)?;
    if statements.len() > 1 && !parameters.is_empty() {
        return Err(Failure::usage("parameters are for a single statement, and there are several"));
    }
    let mut batch = SqlBatch::default();
    for statement in &statements {
        parameters.check(statement)?;
        batch.push(statement, &values, 1);
    }
    Ok((batch, statements))
}
