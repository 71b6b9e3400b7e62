//! `/db/inspect`: checks and describes an uploaded database file or SQL script without loading it,
//! as `quorlite restore --dry-run` does.
//!
//! The upload is stored in the node's temporary directory, and a script is run there in an empty
//! database. The request is never forwarded to the leader.
//!
//! This is a separate route rather than a parameter of `/db/load`, because an older leader would
//! ignore the parameter and load the file.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Read, Seek as _, Write as _};
use std::path::Path;

use serde_json::{Value, json};

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::temp_db;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;
use crate::engine::db::inventory::{self, Element};
use crate::engine::db::lexer::{self, Token, Tokens};
use crate::engine::db::load::{self, LoadError};
use crate::engine::db::rehearse::{self, RehearsalError};
use crate::engine::db::splitter::Statements;
use crate::engine::db::upload::{Kind, Room, Upload};
use crate::engine::db::work::Interrupter;

/// The limit on the total length of the names that a script drops or rewrites, which are held in
/// memory. No real schema comes close to it.
const NAMES_BYTES_MAX: usize = 256 << 10;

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
    match rehearse::rehearse_within(&mut script, &path, Some(bytes_max), interrupter) {
        Ok(()) => {
            let mut described = describe_upload(&path)?;
            script.rewind().map_err(temp_db::failed)?;
            described["risks"] = list_destructive(&mut script)?;
            Ok(described)
        }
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

/// Lists the objects that a script drops or rewrites, since running it in an empty database does
/// not reveal them.
fn list_destructive(script: &mut dyn Read) -> Result<Value, ApiError> {
    let (mut statements, mut targets, mut bytes) = (Statements::new(script), BTreeSet::new(), 0);
    while let Some(sql) = statements.next().map_err(temp_db::failed)? {
        let Some(risk) = destructive_target(&sql).filter(|risk| !targets.contains(risk)) else {
            continue;
        };
        bytes += risk.1.len();
        if bytes > NAMES_BYTES_MAX {
            let message = "the SQL drops or changes too many tables to list: check it in parts";
            return Err(ApiError::Text(400, message.to_owned()));
        }
        targets.insert(risk);
    }
    Ok(targets.iter().map(|(verb, name)| json!({ "verb": verb, "name": name })).collect())
}

/// Returns the verb and the object name of a statement that can destroy data, or `None` for other
/// statements. `sql` must be valid.
fn destructive_target(sql: &str) -> Option<(&'static str, String)> {
    let is_in = |token: &Token<'_>, words: &[&str]| words.iter().any(|word| token.is_word(word));
    let mut depth = 0;
    let outside_brackets = Tokens::of(sql).filter(|token| {
        depth += i32::from(token.is_sign("(")) - i32::from(token.is_sign(")"));
        depth == 0 && token.kind != lexer::Kind::Blank
    });
    let mut tokens = outside_brackets.peekable();
    if tokens.peek()?.is_word("WITH") {
        let verbs = ["SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE"];
        while tokens.next_if(|token| !is_in(token, &verbs)).is_some() {}
    }
    let first = tokens.find(|token| !is_in(token, &["INSERT", "OR"]))?;
    let verbs = ["ALTER", "DELETE", "DROP", "REPLACE", "UPDATE"];
    let verb = verbs.into_iter().find(|verb| first.is_word(verb))?;
    if verb != "UPDATE" {
        tokens.next();
    }
    if tokens.next_if(|token| is_in(token, &["IF", "OR"])).is_some() {
        tokens.next();
    }
    let mut object = tokens.next()?;
    if tokens.next_if(|token| token.is_sign(".")).is_some() {
        object = tokens.next()?;
    }
    let name = match object.text.get(..1) {
        Some(quote @ ("\"" | "'" | "`")) => object.name()?.replace(&quote.repeat(2), quote),
        _ => object.name()?.to_owned(),
    };
    Some((verb, name))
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
