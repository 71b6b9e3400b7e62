//! What all object stores share. `s3` and `gcs` add only their protocols.
//!
//! | file | purpose |
//! |---|---|
//! | `object_store` | a bucket as a backend; the names of objects |
//! | `transfer` | reading an object; reading a backup in parts, for an upload |
//! | `http_client`, `failure` | sending and retrying a request; its errors |

mod failure;
mod service;
#[cfg(test)]
pub(super) mod tests;
mod transfer;
mod wire;

pub(super) use failure::{Failure, Kind, printable};
pub(super) use service::{Keys, Page, Service};
pub(crate) use transfer::PART_BYTES;
pub(super) use transfer::{Rest, check_total, fill, reserve};
pub(crate) use wire::SILENCE_MAX;
pub(super) use wire::{ATTEMPTS_MAX, Answer, JOIN_MAX, Request, Wire};
