//! Reads the server's JSON responses into types.

use serde::Deserialize;
use serde_json::Value;

use crate::client::failure::Failure;

/// Deserialises a JSON response without consuming it, so that `--json` can print it unchanged.
pub(super) fn read<'a, T: Deserialize<'a>>(response: &'a Value) -> Result<T, Failure> {
    T::deserialize(response).map_err(|_| Failure::not_of_this_api())
}
