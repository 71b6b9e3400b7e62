//! What all object stores share. `s3` and `gcs` add only their protocols.
//!
//! | file | purpose |
//! |---|---|
//! | `keys` | the names of objects; listing objects |
//! | `transfer` | reading an object; reading a copy in parts, for an upload |
//! | `wire`, `failure` | sending and retrying a request; its errors |

mod failure;
mod keys;
#[cfg(test)]
pub(super) mod script;
mod transfer;
mod wire;

pub(super) use failure::{Failure, Kind, printable};
pub(super) use keys::{Keys, Page, list};
pub(super) use transfer::{Rest, check_total, download, fill, read_whole, reserve, whole_document};
pub(crate) use wire::SILENCE_MAX;
pub(super) use wire::{ATTEMPTS_MAX, Answer, JOIN_MAX, Request, Wire};
