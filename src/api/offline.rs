//! Answers a request for `/db/query` from a file, without a node.
//!
//! The client calls this, so a query of a backup obeys the same rules and prints the same values as
//! a query of a server.

use std::path::Path;
use std::sync::Arc;

use super::params::Params;
use super::results::{self, Endpoint, Envelope};
use super::sql::form;
use crate::command::parse_statements;
use crate::db::readers::{Gone, QueryOptions, Readers};

/// Returns the response body for a query string and a request body. An error is a sentence.
pub(crate) fn query_file(path: &Path, query: &str, body: &[u8]) -> Result<Vec<u8>, String> {
    let params = Params::parse(query).map_err(|bad| bad.to_string())?;
    let form = form(Endpoint::Query, &params);
    let statements = match parse_statements(body) {
        Ok((statements, _)) => statements,
        Err(bad) => {
            let envelope = Envelope { error: Some(&bad.to_string()), ..Envelope::default() };
            return Ok(results::encode(&[], envelope, form));
        }
    };
    let never: Gone = Arc::new(|| false);
    let outcomes = Readers::of_closed(path).query(&statements, &QueryOptions::default(), &never);
    let outcomes = outcomes.map_err(|error| error.to_string())?;
    Ok(results::encode(&outcomes, Envelope::default(), form))
}
