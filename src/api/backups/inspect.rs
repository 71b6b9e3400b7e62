//! `/db/inspect`: checks and describes an uploaded database file or SQL script without loading it,
//! as `quorlite restore --dry-run` does.
//!
//! The upload is stored in the node's temporary directory, and a script is run there in an empty
//! database. The request is never forwarded to the leader.
//!
//! This is a separate route rather than a parameter of `/db/load`, because an older leader would
//! ignore the parameter and load the file.

use std::io::{self, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;

use super::load::peek;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::params::QueryFlag;
use crate::api::temp_db::{self, TempGuard};
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::engine::check::dump::{self, NotABackup};
use crate::engine::check::inventory::{self, Element, Form};
use crate::engine::check::load::{self, LoadError};
use crate::engine::check::rehearse::{self, RehearsalError};
use crate::engine::check::upload::{Kind, Room, Upload};
use crate::engine::run::instruction_limit::Interrupter;

/// An upload in the temporary directory, as a checked database.
pub(super) struct StagedUpload {
    pub(super) database: PathBuf,
    kind: Kind,
    is_packed: bool,
    warnings: Vec<String>,
    /// The file exists until this is dropped.
    _temp_guard: TempGuard,
}

#[derive(Serialize)]
pub(in crate::api) struct DescribedDatabase {
    pages: u64,
    page_bytes: u32,
    encoding: &'static str,
    user_version: i32,
    application_id: i32,
    sqlite_version: Option<String>,
    elements: Vec<Element>,
}

/// The response.
#[derive(Serialize)]
struct DescribedUpload<'a> {
    #[serde(flatten)]
    database: DescribedDatabase,
    kind: &'static str,
    compressed: bool,
    warnings: &'a [String],
}

/// With the parameter `start`, the body is only the start of a file, and the response only has its
/// kind.
pub(in crate::api) fn inspect(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let name_of = |kind| if kind == Kind::Database { "database" } else { "sql" };
    let mut start = Vec::new();
    if call.has(QueryFlag::Start) || call.has(QueryFlag::Replace) {
        start = peek(call.request, dump::START_BYTES)?;
        let kind = dump::classify(&start)?;
        if call.has(QueryFlag::Start) {
            return Ok(call.served(call.json(&json!({ "kind": name_of(kind) }))));
        }
    }
    let staged = stage(call, &start)?;
    let described = DescribedUpload {
        database: describe(&staged.database)?,
        kind: name_of(staged.kind),
        compressed: staged.is_packed,
        warnings: &staged.warnings,
    };
    Ok(call.served(call.json(&json!(described))))
}

/// Stores and checks the upload, of which `start` has been read. SQL text is run in an empty
/// database.
pub(super) fn stage(call: &mut RouteCall<'_, '_>, start: &[u8]) -> Result<StagedUpload, ApiError> {
    let (gone, stop, interrupter) = (call.gone(), Stop::default(), Interrupter::default());
    let cancellers = (stop.clone(), interrupter.clone());
    let halt = move || {
        cancellers.0.set();
        cancellers.1.interrupt();
    };
    let (dir, source) = (call.node.folder().to_owned(), temp_db::TempSource::External);
    let mut guard = call.api.temp_db.lock(call.params.timeout())?;
    let check = |temp_space: &Room| {
        let path = temp_space.folder.join("upload");
        let mut upload = Upload::new(start.chain(&mut call.request.body), temp_space.clone())?;
        store(&mut upload, &path)?;
        let (database, warnings) = match upload.kind() {
            Kind::Empty => return Err(NotABackup::Empty.into()),
            Kind::Database => (path.clone(), load::check(&path, move || !stop.is_set())?),
            Kind::Script => (run_script(&path, temp_space, interrupter)?, Vec::new()),
        };
        Ok((database, upload.kind(), upload.is_packed(), warnings))
    };
    let work = |temp_space: &Room| {
        check(temp_space).map_err(|error| source.with_advice(error, &temp_space.source, &dir))
    };
    let (database, kind, is_packed, warnings) = guard.fill(source, gone, halt, work)?;
    if let Some(large) = load::large_schema(&database)? {
        return Err(ApiError::MemoryLimit(large.to_string()));
    }
    if kind == Kind::Script && call.has(QueryFlag::Replace) {
        dump::check_has_schema(&inventory::elements(&database)?)?;
    }
    Ok(StagedUpload { database, kind, is_packed, warnings, _temp_guard: guard })
}

fn store(upload: &mut Upload<'_>, path: &Path) -> Result<(), ApiError> {
    let mut file = BufWriter::new(File::create(path).map_err(temp_db::failed)?);
    io::copy(upload, &mut file).map_err(|error| {
        if os::is_no_room(&error) { temp_db::failed(error) } else { LoadError::from(error).into() }
    })?;
    file.flush().map_err(temp_db::failed)
}

/// Runs an SQL script in an empty database, removes the script, and returns the database's path.
fn run_script(
    script: &Path,
    temp_space: &Room,
    interrupter: Interrupter,
) -> Result<PathBuf, ApiError> {
    let mut text = File::open(script).map_err(temp_db::failed)?;
    let free = os::free_bytes(&temp_space.folder).map_err(temp_db::failed)?;
    let (path, bytes_max) =
        (temp_space.folder.join("database"), free.saturating_sub(temp_space.reserve));
    match rehearse::rehearse(&mut text, &path, Some(bytes_max), interrupter) {
        Ok(()) => fs::remove_file(script).map(|()| path).map_err(temp_db::failed),
        Err(error) if error.is_full() => Err(temp_db::too_large(temp_space.reserve)),
        Err(RehearsalError::Failed(error)) => {
            Err(ApiError::Text(400, format!("the SQL fails in an empty database: {error}")))
        }
        Err(RehearsalError::Fault(fault)) => {
            Err(ApiError::Text(500, format!("cannot try the SQL: {fault}")))
        }
    }
}

/// Lists the header fields, the schema and the row counts of a database file.
pub(in crate::api) fn describe(path: &Path) -> Result<DescribedDatabase, ApiError> {
    let Form { pages, page_bytes, encoding, user_version, application_id, sqlite_version, .. } =
        inventory::form(path)?;
    let elements = inventory::elements(path)?;
    Ok(DescribedDatabase {
        pages,
        page_bytes,
        encoding,
        user_version,
        application_id,
        sqlite_version,
        elements,
    })
}

impl From<LoadError> for ApiError {
    fn from(error: LoadError) -> Self {
        let is_full = matches!(error, LoadError::NoSpace { .. });
        if is_full { Self::NoSpace(error.to_string()) } else { Self::Text(400, error.to_string()) }
    }
}

impl From<NotABackup> for ApiError {
    fn from(error: NotABackup) -> Self {
        match error {
            NotABackup::Invalid(error) => error.into(),
            NotABackup::NoSchema => {
                Self::Text(400, format!("{error}, so restoring it would only delete all data"))
            }
            NotABackup::Empty | NotABackup::OtherText => Self::Text(400, error.to_string()),
        }
    }
}
