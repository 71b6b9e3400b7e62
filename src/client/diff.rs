//! The `diff` command, which prints the differences between two databases as text, JSON or SQL.
//!
//! Each side is a local file, the live database, or a historical state (the database at an earlier
//! point in time). If the leader has both sides, it compares them itself, which avoids a download.
//! Otherwise the client obtains both sides as local files and compares them with `compare`.

use std::io::Write;
use std::path::{Path, PathBuf};

use super::connection::{CallBody, ClientCall, ServerResponse, SideEffect, TimeoutPolicy};
use super::failure::{Failure, Status};
use super::input::local::{COPY_BYTES, LIVE, LocalDatabase, OnBrokenIndex, RESPONSE_TIMEOUT};
use super::input::sidecar::Sidecar;
use super::input::{SQLITE_MAGIC, inspect};
use super::point_in_time::{ArchiveOptions, FoundState};
use super::session::Session;
use crate::engine::compare::report::{DiffAnswer, DiffRequest};
use crate::engine::compare::{Comparison, DiffError};
use crate::engine::write::mirror::with_suffix;
use crate::recovery::restore::{Moment, Point};

pub(super) use crate::engine::compare::report::{json, write};

/// Help text below the options.
const DETAILS: &str = "\
A and B can each be a SQLite file, a dump, or the word live for the cluster's database. Files may be
compressed with gzip or zstd, or in use by an application. at:TIME and before:ENTRY select a point in
time, from the cluster or from the archive in --from. Without --exit-code, the status is 0 even if the
databases differ.

  quorlite diff monday.db live
  quorlite diff at:10:42 live
  quorlite diff at:10:42 app.db --from s3://bucket/app
  quorlite diff old.db new.db --sql --table users

More: quorlite help restore";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct DiffCommand {
    /// The database to start from
    #[arg(value_name = "A")]
    old: PathBuf,
    /// The database to compare it with
    #[arg(value_name = "B")]
    new: PathBuf,
    /// Compare only this table, with its indexes and triggers; may be repeated
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    /// Print the statements that turn A into B
    #[arg(long, conflicts_with = "json")]
    sql: bool,
    /// Print the differences as JSON
    #[arg(long)]
    json: bool,
    /// Exit with status 13 if the databases differ
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    origin: ArchiveOptions,
}

impl DiffCommand {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let old = DiffSide::from_argument(&self.old, &self.origin, session)?;
        let new = DiffSide::from_argument(&self.new, &self.origin, session)?;
        let is_historical = |side: &DiffSide<'_>| matches!(side, DiffSide::Historical(_));
        if self.origin.is_given() && !is_historical(&old) && !is_historical(&new) {
            return Err(Failure::usage(
                "--from and --timeline need a point in time as A or B, such as at:latest",
            ));
        }
        let is_equal = match self.compare_on_node([&old, &new], session)? {
            Some(response) => self.print(response, session)?,
            None => Some(self.compare_here([&old, &new], session)?),
        };
        session.output.flush()?;
        if self.exit_code && is_equal == Some(false) {
            Err(Failure::silent(Status::Different))
        } else {
            Ok(())
        }
    }

    /// Compares local copies and prints the result. Returns whether the databases are equal.
    fn compare_here(
        &self,
        [old, new]: [&DiffSide<'_>; 2],
        session: &mut Session,
    ) -> Result<bool, Failure> {
        let is_of_file = old.is_protected_file() || new.is_protected_file();
        let (old, new) = (old.open(is_of_file, session)?, new.open(is_of_file, session)?);
        let waiting = session.terminal.spinner("comparing");
        let comparison = Comparison::exact([&old.path, &new.path], &self.tables)
            .map_err(|error| failure(error, &format!("{} or {}", old.name, new.name)))?;
        drop(waiting);
        if self.sql {
            comparison.write_sql(&mut session.output)?;
        } else if self.json {
            writeln!(session.output, "{}", json(&comparison))?;
        } else if comparison.is_empty() {
            session.terminal.remark("no differences");
        } else {
            write(&comparison, &mut session.output)?;
        }
        Ok(comparison.is_empty())
    }

    /// Requests the comparison from the leader. Returns `None` if the client must compare instead,
    /// for example because the leader's undo log no longer has one of the states.
    fn compare_on_node(
        &self,
        sides: [&DiffSide<'_>; 2],
        session: &mut Session,
    ) -> Result<Option<ServerResponse>, Failure> {
        let [Some(old), Some(new)] = sides.map(DiffSide::name_on_node) else { return Ok(None) };
        // The server may be rqlite, unless locating a historical state has shown it to be a
        // quorlited.
        if old == LIVE && new == LIVE {
            return Ok(None);
        }
        // The leader's SQL does not report whether the databases are equal.
        if self.sql && self.exit_code {
            return Ok(None);
        }
        let _waiting = session.terminal.spinner("the node compares");
        let request = DiffRequest { old, new, tables: self.tables.clone(), sql: self.sql };
        let body = serde_json::json!(request).to_string().into_bytes();
        let call = ClientCall::post("db/archive/diff", CallBody::Json(&body), SideEffect::None)
            .with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT));
        let response = session.client.send(call)?;
        // Status 409 means that the node cannot make this comparison.
        if response.status == 409 { Ok(None) } else { response.successful().map(Some) }
    }

    /// Prints the leader's result. Returns whether the databases are equal, unless it is SQL.
    fn print(
        &self,
        response: ServerResponse,
        session: &mut Session,
    ) -> Result<Option<bool>, Failure> {
        if self.sql {
            let (mut read, mut buffer) = (response.into_source(), vec![0; COPY_BYTES]);
            while let count @ 1.. = read(&mut buffer)? {
                session.output.write_all(&buffer[..count])?;
            }
            return Ok(None);
        }
        let DiffAnswer::<Point> { diff, text, .. } =
            serde_json::from_value(response.json()?).map_err(|_| Failure::not_of_this_api())?;
        if self.json {
            writeln!(session.output, "{}", serde_json::json!(diff))?;
        } else if diff.is_equal {
            session.terminal.remark("no differences");
        } else {
            session.output.write_all(text.as_bytes())?;
        }
        Ok(Some(diff.is_equal))
    }
}

/// One of the two databases.
enum DiffSide<'a> {
    Live,
    Historical(FoundState),
    File(&'a Path),
}

impl<'a> DiffSide<'a> {
    /// Parses a command-line argument: `live`, `at:TIME`, `before:ENTRY`, or a file.
    fn from_argument(
        argument: &'a Path,
        origin: &ArchiveOptions,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        if argument.as_os_str() == LIVE {
            return Ok(Self::Live);
        }
        let moment = match argument.to_str().and_then(|text| text.split_once(':')) {
            Some(("at", time)) => Moment::parse(time),
            Some(("before", entry)) => entry.parse().map(Moment::Before).map_err(|_| {
                format!("\"{entry}\" is not an entry: quorlite history lists their numbers")
            }),
            _ => return Ok(Self::File(argument)),
        };
        FoundState::locate(origin, moment.map_err(Failure::usage)?, session).map(Self::Historical)
    }

    /// Returns the name of this side in a request, or `None` if the node does not have it.
    fn name_on_node(&self) -> Option<String> {
        match self {
            Self::Live => Some(LIVE.to_owned()),
            Self::Historical(FoundState::Node(state)) => {
                Some(format!("before:{}", state.point.entry.saturating_add(1)))
            }
            Self::Historical(FoundState::Archive(_)) | Self::File(_) => None,
        }
    }

    /// Whether this side is known to come from an application's file.
    fn is_protected_file(&self) -> bool {
        match self {
            Self::Historical(FoundState::Archive(state)) => state.archive.is_protected_file(),
            Self::File(path) => {
                Sidecar::read(path).is_some_and(|sidecar| sidecar.facts.settings.is_protected_file)
            }
            Self::Live | Self::Historical(FoundState::Node(_)) => false,
        }
    }

    /// If one side `is_of_file`, the other one belongs to the same application.
    fn open(&self, is_of_file: bool, session: &mut Session) -> Result<LocalDatabase, Failure> {
        match self {
            Self::File(path) if may_be_in_use(path, is_of_file) => {
                LocalDatabase::in_use(path, session.terminal)
            }
            Self::File(path) if is_of_file => LocalDatabase::intact(path, session),
            Self::Live => LocalDatabase::live(session),
            Self::Historical(state) => state.open(session),
            Self::File(path) => LocalDatabase::verified(path, OnBrokenIndex::Reindex, session),
        }
    }
}

/// Whether a program may write to this database. A backup is instead compared with its sidecar.
fn may_be_in_use(path: &Path, is_of_file: bool) -> bool {
    let Ok(real) = path.canonicalize() else { return false };
    let has_journal = ["-wal", "-journal"].iter().any(|ending| with_suffix(&real, ending).exists());
    let is_backup = Sidecar::read(&real).is_some_and(|Sidecar { facts, .. }| {
        let is_restored = facts.sequence == Some(0);
        !(is_restored && (has_journal || facts.placed_at.is_some()))
    });
    inspect::starts_with(&real, SQLITE_MAGIC) && (has_journal || is_of_file) && !is_backup
}

impl From<DiffError> for Failure {
    fn from(error: DiffError) -> Failure {
        match error {
            DiffError::NoTable { .. } => Failure::refused(error.to_string()),
            DiffError::Unreadable(reason) => Failure::bad_file(reason),
            DiffError::Output(error) => error.into(),
        }
    }
}

/// Converts a comparison error. `searched` names the files in which a selected table was expected.
pub(super) fn failure(error: DiffError, searched: &str) -> Failure {
    let DiffError::NoTable { name, choices } = error else { return error.into() };
    Failure::refused(format!("there is no table {name} in {searched}; {choices}"))
}
