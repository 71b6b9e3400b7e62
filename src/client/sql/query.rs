//! `query`: SQL that reads.

use std::path::PathBuf;

use super::batch::Batch;
use super::level::Levels;
use super::parameters::Parameters;
use super::printing::{self, Printing};
use super::source;
use crate::client::connection::Effect;
use crate::client::failure::Failure;
use crate::client::local::Local;
use crate::client::output::{Loss, Style};
use crate::client::point_in_time::Past;
use crate::client::results::Results;
use crate::client::session::Session;

/// Help text below the options.
const DETAILS: &str = "\
Options may come before or after the SQL. Put non-numeric arguments that begin with a dash after --.
Several statements are printed one after the other; PARAM is for a single one.

  quorlite query 'SELECT name FROM users WHERE zip = ?' 01234
  quorlite query --named 'SELECT :a || :b' a=x b=y
  quorlite query --json-params 'SELECT ? IS NULL, hex(?)' null '[0,255]'
  quorlite query --in backup.db.gz 'SELECT count(*) FROM users'
  echo 'SELECT * FROM users' | quorlite query --format csv > users.csv
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
#[command(group = clap::ArgGroup::new("local").args(["file", "at", "before"])
    .conflicts_with_all(["level", "freshness", "freshness_strict"]))]
pub(in crate::client) struct Query {
    /// The statement; - or nothing reads it from standard input
    sql: Option<String>,
    /// Query this backup instead of a server: a SQLite file or a dump, packed or not
    #[arg(long = "in", value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    past: Past,
    #[command(flatten)]
    parameters: Parameters,
    #[command(flatten)]
    levels: Levels,
    #[command(flatten)]
    printing: Printing,
}

impl Query {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let style = self.printing.style(session)?;
        let mut asked = self.levels.parameters()?;
        self.printing.add_to(&style, &mut asked);
        let (mut batch, _) = batch(self.sql.as_deref(), &self.parameters)?;
        let state = self.past.locate(session)?;
        let local = match (&self.file, &state) {
            (_, Some(state)) => Some(Local::past(state)?),
            (Some(file), None) => Some(Local::unverified(file, session)?),
            (None, None) => None,
        };
        let parts = match &local {
            Some(file) => batch.query(file, &asked)?,
            None => batch.stream(session, "db/query", &asked, Effect::None)?,
        };
        let check = |_: &mut Session, results: &Results<'_>| check_exact(&style, results);
        printing::print_all(session, &style, (parts, batch.len()), check, |session, _, done| {
            printing::print_seconds(session, done.seconds);
            Ok(())
        })
    }
}

/// Fails if the style promises the stored text, and the server has not given it.
pub(super) fn check_exact(style: &Style, results: &Results<'_>) -> Result<(), Failure> {
    let mut losses = results.rows().filter_map(|rows| Loss::of(style, rows));
    let Some(loss) = losses.find(|loss| matches!(loss, Loss::Bytes(_))) else { return Ok(()) };
    Err(results.place.explain(Failure::refused(loss.to_string())))
}

/// Returns the batch for the given SQL and parameters, and the individual statements.
pub(super) fn batch(
    sql: Option<&str>,
    parameters: &Parameters,
) -> Result<(Batch, Vec<String>), Failure> {
    let values = parameters.json()?;
    let statements = source::statements(sql)?;
    if statements.len() > 1 && !parameters.is_empty() {
        return Err(Failure::usage("parameters are for a single statement, and there are several"));
    }
    let mut batch = Batch::default();
    for statement in &statements {
        parameters.check(statement)?;
        batch.push(statement, &values, 1);
    }
    Ok((batch, statements))
}
