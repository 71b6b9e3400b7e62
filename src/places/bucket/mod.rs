//! What all object stores share. `s3` and `gcs` add only their protocols.
//!
//! | file | purpose |
//! |---|---|
//! | `keys` | the names of objects |
//! | `download` | reading an object |
//! | `listing` | listing objects |
//! | `buffer` | reading a copy in parts, for an upload |
//! | `wire`, `failure` | sending and retrying a request; its errors |

mod buffer;
mod download;
mod failure;
mod keys;
mod listing;
#[cfg(test)]
pub(super) mod script;
mod wire;

pub(super) use buffer::{check_total, fill, reserve, whole_document};
pub(super) use download::{Rest, download, read_whole};
pub(super) use failure::{Failure, Kind, printable};
pub(super) use keys::Keys;
pub(super) use listing::{Page, list};
pub(crate) use wire::SILENCE_MAX;
pub(super) use wire::{ATTEMPTS_MAX, Answer, JOIN_MAX, Request, Wire};
