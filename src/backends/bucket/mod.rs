//! What all object stores share. `s3` and `gcs` add only their protocols.
//!
//! | file | purpose |
//! |---|---|
//! | `object_store` | a bucket as a backend; the names of objects |
//! | `transfer` | reading an object; reading a backup in parts, for an upload |
//! | `http_client`, `failure` | sending and retrying a request; its errors |

mod failure;
mod http_client;
mod object_store;
#[cfg(test)]
pub(super) mod tests;
mod transfer;

pub(super) use failure::{BucketError, BucketErrorKind, printable};
pub(crate) use http_client::IDLE_TIMEOUT;
pub(super) use http_client::{
    ATTEMPTS_MAX, BucketHttpClient, BucketRequest, BucketResponse, COMPLETE_TIMEOUT,
};
pub(super) use object_store::{ListingPage, ObjectKeys, ObjectStore};
pub(crate) use transfer::PART_BYTES;
pub(super) use transfer::{ResumeRange, check_total, fill, reserve};
