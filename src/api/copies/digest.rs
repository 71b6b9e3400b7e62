//! `/db/digest`: a hash of the database content, identical on every node.
//!
//! The request is never forwarded. To compare nodes, stop writing and ask each for the same index.

use serde_json::json;

use crate::api::Api;
use crate::api::cluster::members;
use crate::api::encode::errors::Failure;
use crate::api::params::Params;
use crate::http::{Reply, Request};
use crate::node::DigestError;

/// Returns the digest at the requested index or a later one.
pub(in crate::api) fn digest(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let digest = match api.node.digest(params.index, params.timeout) {
        Ok(digest) => digest,
        Err(error) => return api.fail(failure(error, params.index), request, params),
    };
    let answer = json!({
        "index": digest.id.index,
        "term": digest.id.term,
        "digest": digest.sha256,
        "bytes": digest.bytes,
    });
    api.served(members::json_reply(&answer, params))
}

fn failure(error: DigestError, index: u64) -> Failure {
    match error {
        DigestError::TooEarly { applied } => {
            let text = format!(
                "entry {index} was not applied in time: this node has applied {applied}; ask again, or with a longer timeout"
            );
            Failure::Text(503, text)
        }
        DigestError::Stopped => Failure::Text(503, "node is stopping".to_owned()),
        DigestError::Backup(error) => error.into(),
    }
}
