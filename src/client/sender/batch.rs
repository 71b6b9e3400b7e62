//! Builds and sends the JSON body of a request to rqlite's SQL routes, and remembers each
//! statement's line number for error messages.

use std::io::{self, Write};

use crate::client::connection::{ServerResponse, SideEffect, with_query};
use crate::client::failure::Failure;
use crate::client::session::Session;

/// The query parameter that requests error codes.
pub(in crate::client) const CODES: &str = "codes";

/// Builds a request body such as `[["SELECT 1"],["SELECT ?",2]]`.
#[derive(Clone, Debug, Default)]
pub(in crate::client) struct SqlBatch {
    body: Vec<u8>,
    /// The line of each statement in its file.
    lines: Vec<u64>,
}

impl SqlBatch {
    /// Adds a statement. `parameters` is the JSON of its values, each preceded by a comma.
    pub(in crate::client) fn push(&mut self, sql: &str, parameters: &str, line: u64) {
        // Reserve extra capacity, or the few bytes after a long statement would double the buffer.
        self.body.reserve(sql.len() + sql.len() / 8 + parameters.len());
        Self::write(&mut self.body, self.lines.len(), sql, parameters)
            .expect("a Vec takes everything");
        self.lines.push(line);
    }

    /// Writes the statement at `index` of a body. The caller must write `]` after the last one.
    pub(in crate::client) fn write(
        body: &mut dyn Write,
        index: usize,
        sql: &str,
        parameters: &str,
    ) -> io::Result<()> {
        body.write_all(if index == 0 { b"[[" } else { b",[" })?;
        serde_json::to_writer(&mut *body, sql)?;
        write!(body, "{parameters}]")
    }

    pub(in crate::client) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Number of statements.
    pub(in crate::client) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns the line of the statement at `index`, or of the last one if out of range.
    pub(in crate::client) fn line(&self, index: usize) -> u64 {
        self.lines.get(index).or(self.lines.last()).copied().unwrap_or(1)
    }

    pub(in crate::client) fn into_body(mut self) -> Vec<u8> {
        self.body.push(b']');
        self.body
    }

    /// Sends SQL that the client has generated itself. The line numbers stay available afterwards.
    pub(in crate::client) fn post(
        &mut self,
        session: &mut Session,
        path: &str,
        parameters: &[String],
        effect: SideEffect,
    ) -> Result<ServerResponse, Failure> {
        self.body.push(b']');
        let target = with_query(path, &[parameters, &[CODES.to_owned()]].concat());
        session.client.post(&target, &self.body, effect)
    }
}
