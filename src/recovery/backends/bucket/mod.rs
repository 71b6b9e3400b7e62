//! The code that the object store backends share.
//!
//! Timeouts, retries, resumed downloads and paged listings work alike for S3 and Google Cloud
//! Storage. `s3` and `gcs` therefore implement only their wire protocols, as `ObjectStore`, and
//! this module turns any `ObjectStore` into a `StorageBackend`.
//!
//! | file | purpose |
//! |---|---|
//! | `object_store` | the trait, its `StorageBackend` implementation, and object keys |
//! | `transfer` | resumable downloads; reading an upload's source in parts |
//! | `http_client`, `failure` | sending a request; classifying its errors |
//! | `retry` | retrying a request; detecting an outage |
//! | `learned` | a service's clock offset, `Retry-After` and unsupported preconditions |

mod failure;
mod http_client;
mod learned;
mod object_store;
mod retry;
#[cfg(test)]
pub(super) mod tests;
mod transfer;

pub(super) use failure::{BucketError, BucketErrorKind, if_available, printable};
pub(crate) use http_client::IDLE_TIMEOUT;
pub(super) use http_client::{BucketHttpClient, BucketRequest, BucketResponse, COMPLETE_TIMEOUT};
pub(super) use learned::{LearnedService, SET_CLOCK, clock_skew_warning, http_seconds};
pub(super) use object_store::{
    ListingPage, ListingQuery, ObjectKeys, ObjectStore, SampleObjects, listed_time, storage_class,
};
pub(super) use retry::ATTEMPTS_MAX;
pub(crate) use transfer::PART_BYTES;
pub(super) use transfer::{ResumeRange, check_total, fill, reserve};
