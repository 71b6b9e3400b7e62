//! `/db/inspect`: checks and describes an uploaded database file or SQL script without loading it,
//! as `quorlite restore --dry-run` does.
//!
//! The upload is stored in the node's temporary directory, and a script is run there in an empty
//! database. The request is never forwarded to the leader.
//!
//! This is a separate route rather than a parameter of `/db/load`, because an older leader would
//! ignore the parameter and load the file.

use std::io::{self, BufWriter, Read, Write as _};
use std::path::Path;

use serde_json::{Value, json};

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::temp_db;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;
use crate::engine::check::inventory::{self, Element};
use crate::engine::check::load::{self, LoadError};
use crate::engine::check::rehearse::{self, RehearsalError};
use crate::engine::check::upload::{Kind, Room, Upload};
use crate::engine::run::instruction_limit::Interrupter;

pub(in crate::api) fn inspect(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (gone, stop, interrupter) = (call.gone(), Stop::default(), Interrupter::default());
    let cancellers = (stop.clone(), interrupter.clone());
    let halt = move || {
        cancellers.0.set();
        cancellers.1.interrupt();
    };
    let (dir, source) = (call.node.folder().to_owned(), temp_db::TempSource::External);
    let work = |temp_space: &Room| {
        inspect_upload(&mut call.request.body, temp_space, stop, interrupter)
            .map_err(|error| source.with_advice(error, &dir))
    };
    let described = call.api.temp_db.lock(call.params.timeout())?.fill(source, gone, halt, work)?;
    Ok(call.served(call.json(&described)))
}

/// Stores the upload in a temporary file, validates it, and returns its description.
fn inspect_upload(
    body: &mut dyn Read,
    temp_space: &Room,
    stop: Stop,
    interrupter: Interrupter,
) -> Result<Value, ApiError> {
    let path = temp_space.folder.join("upload");
    let mut upload = Upload::new(body, temp_space.clone())?;
    let mut file = BufWriter::new(File::create(&path).map_err(temp_db::failed)?);
    io::copy(&mut upload, &mut file).map_err(|error| {
        if os::is_no_room(&error) { temp_db::failed(error) } else { LoadError::from(error).into() }
    })?;
    file.flush().map_err(temp_db::failed)?;
    let (kind, warnings, mut described) = match upload.kind() {
        Kind::Empty => return Err(ApiError::Text(400, "the file is empty".to_owned())),
        Kind::Database => {
            ("database", load::check(&path, move || !stop.is_set())?, describe_upload(&path)?)
        }
        Kind::Script => ("sql", Vec::new(), describe_script(&path, temp_space, interrupter)?),
    };
    described["kind"] = json!(kind);
    described["compressed"] = json!(upload.is_packed());
    described["warnings"] = json!(warnings);
    Ok(described)
}

/// Runs an SQL script in an empty database, and describes the resulting database.
fn describe_script(
    script: &Path,
    temp_space: &Room,
    interrupter: Interrupter,
) -> Result<Value, ApiError> {
    let mut script = File::open(script).map_err(temp_db::failed)?;
    let free = os::free_bytes(&temp_space.folder).map_err(temp_db::failed)?;
    let (path, bytes_max) =
        (temp_space.folder.join("database"), free.saturating_sub(temp_space.reserve));
    match rehearse::rehearse(&mut script, &path, Some(bytes_max), interrupter) {
        Ok(()) => describe_upload(&path),
        Err(error) if error.is_full() => Err(temp_db::too_large(temp_space.reserve)),
        Err(RehearsalError::Failed(error)) => {
            Err(ApiError::Text(400, format!("the SQL fails in an empty database: {error}")))
        }
        Err(RehearsalError::Fault(fault)) => {
            Err(ApiError::Text(500, format!("cannot try the SQL: {fault}")))
        }
    }
}

fn describe_upload(path: &Path) -> Result<Value, ApiError> {
    match load::large_schema(path)? {
        Some(large) => Err(ApiError::MemoryLimit(large.to_string())),
        None => describe(path),
    }
}

/// Lists the header fields, the schema and the row counts of a database file.
pub(in crate::api) fn describe(path: &Path) -> Result<Value, ApiError> {
    let form = inventory::form(path)?;
    let elements = inventory::elements(path)?.into_iter().map(|element| {
        let Element { kind, name, sql, rows } = element;
        json!({ "kind": kind, "name": name, "sql": sql, "rows": rows })
    });
    Ok(json!({
        "pages": form.pages,
        "page_bytes": form.page_bytes,
        "encoding": form.encoding,
        "user_version": form.user_version,
        "application_id": form.application_id,
        "sqlite_version": form.sqlite_version,
        "elements": elements.collect::<Value>(),
    }))
}

impl From<LoadError> for ApiError {
    fn from(error: LoadError) -> Self {
        let is_full = matches!(error, LoadError::NoSpace { .. });
        if is_full { Self::NoSpace(error.to_string()) } else { Self::Text(400, error.to_string()) }
    }
}
