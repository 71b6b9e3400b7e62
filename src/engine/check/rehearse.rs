//! Dry-runs ("rehearses") a SQL script in a temporary database, which is either new or a copy of an
//! existing one.
//!
//! The only way to verify a dump is to run it. The dry run uses the server's load code, so that it
//! fails with the same errors as a real load.

use std::io::{Cursor, Read};
use std::path::{Path, PathBuf};

use crate::common::os;
use crate::common::util::sql_cause::SqlCause;
use crate::common::util::streams;
use crate::engine::files::wal;
use crate::engine::run::connection::WriterSettings;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::outcome::StatementResult;
use crate::engine::sql::row;
use crate::engine::sql::splitter::{LengthCheck, Splitter, Statements};
use crate::engine::write::apply::Applier;
use crate::engine::write::draft::unless_files_fail;
use crate::replication::command::{BLOCK_BYTES, Stamp};

/// Why a dry run failed.
#[derive(Debug, thiserror::Error)]
pub enum RehearsalError {
    /// The script is invalid. Holds the server's error message, with the statement number.
    #[error("{0}")]
    Failed(String),
    /// Reading the script or writing the temporary database failed.
    #[error(transparent)]
    Fault(#[from] Fault),
}

impl RehearsalError {
    /// Whether the database outgrew its size limit or the disk. If so, the script may still be
    /// valid.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            Self::Failed(message) => SqlCause::classify(None, message) == Some(SqlCause::Full),
            Self::Fault(fault) => fault.kind == FaultKind::DiskFull,
        }
    }
}

/// Lists the files that a dry run at `path` may create, so the caller can remove them.
pub fn files(path: &Path) -> [PathBuf; 4] {
    let mut journal = path.as_os_str().to_owned();
    journal.push("-journal");
    [path.to_owned(), wal::path_of(path), wal::shared_memory_of(path), PathBuf::from(journal)]
}

/// Runs a script in one transaction in a new database at `path`. Leaves a single unsynced file
/// without a WAL. Fails if the database outgrows `bytes_max` or the caller interrupts. On error,
/// discard the file.
pub fn rehearse(
    source: &mut dyn Read,
    path: &Path,
    bytes_max: Option<u64>,
    interrupter: Interrupter,
) -> Result<(), RehearsalError> {
    run(
        open_with(path, WriterSettings::default(), interrupter)?,
        Statements::new(source),
        bytes_max,
    )
}

/// Runs a user's SQL text in a new temporary database at `path`. On error, discard all its
/// [`files`].
pub(crate) fn rehearse_limited(
    source: &mut dyn Read,
    path: &Path,
    limit: LengthCheck,
) -> Result<(), RehearsalError> {
    run(without_wal(Applier::open_private(path)?)?, Statements::new(source).with_limit(limit), None)
}

/// Thins out a script for a quick dry run, by dropping most of the INSERTs that directly follow an
/// INSERT into the same table.
pub(crate) fn with_few_rows(source: &mut dyn Read, limit: LengthCheck) -> impl Read {
    let mut statements = Statements::new(source).with_limit(limit);
    let mut kept = Cursor::new(String::new());
    streams::from_fn(move |buffer| {
        if kept.position() == kept.get_ref().len() as u64 {
            kept = Cursor::new(statements.next()?.unwrap_or_default());
            if let Some((head, _)) = row::split_head(kept.get_ref().trim_ascii_start()) {
                let (mut rest, mut count) = (statements.ahead(), 0);
                let mut splitter = Splitter::new();
                while let Some(values) = rest.trim_ascii_start().strip_prefix(head.as_bytes())
                    && let Some(end) = splitter.find_end(values)
                {
                    (rest, count) = (&values[end + 1..], count + 1);
                }
                let bytes = statements.ahead().len() - rest.len();
                statements.skip(count, bytes);
            }
        }
        kept.read(buffer)
    })
}

/// Opens a temporary database without a WAL, so that it is a single file after each commit.
pub(crate) fn open_temp_database(path: &Path, foreign_keys: bool) -> Result<Applier, Fault> {
    open_with(path, WriterSettings { foreign_keys }, Interrupter::default())
}

fn open_with(
    path: &Path,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<Applier, Fault> {
    without_wal(Applier::open(path, settings, interrupter)?)
}

fn without_wal(mut applier: Applier) -> Result<Applier, Fault> {
    // Few existing pages change, so the journal stays small. A WAL would write everything twice.
    applier
        .as_trusted(|connection| connection.query_row("PRAGMA journal_mode=MEMORY", [], |_| Ok(())))
        .map_err(|error| Fault::from_sqlite(&error))?;
    Ok(applier)
}

/// Runs a script in a temporary copy of a database. Discard all its [`files`] afterwards.
pub fn rehearse_on_copy(source: &mut dyn Read, path: &Path) -> Result<(), RehearsalError> {
    let applier = Applier::open(path, WriterSettings::default(), Interrupter::default())?;
    run(applier, Statements::new(source), None)
}

fn run(
    mut applier: Applier,
    mut statements: Statements<'_>,
    bytes_max: Option<u64>,
) -> Result<(), RehearsalError> {
    let stamp = Stamp {
        unix_milliseconds: os::unix_milliseconds(),
        seed: os::random_u64(),
        database_blocks_max: bytes_max.map_or(0, |bytes| (bytes / BLOCK_BYTES).max(1)),
    };
    statements.names_line = true;
    // Skip the cleanup, because it replaces the connection, which would re-enable the WAL.
    match unless_files_fail(|| applier.apply_script_without_cleanup(stamp, statements))?.result {
        // The public error type has no field for an error code, so callers infer the cause from the
        // message. Add a prefix so that a trigger's message is not mistaken for one of SQLite's.
        StatementResult::Failed(message)
            if applier.writer().authorizer.cause(&message).is_none()
                && SqlCause::classify(None, &message).is_some() =>
        {
            Err(RehearsalError::Failed(format!("a trigger says: {message}")))
        }
        StatementResult::Failed(message) => Err(RehearsalError::Failed(message)),
        StatementResult::Written { .. } | StatementResult::Rows(_) => Ok(()),
    }
}
