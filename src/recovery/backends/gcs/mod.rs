//! The backend of type `gcs`, which stores backups in a Google Cloud Storage bucket through the
//! JSON API.
//!
//! `GcsClient` implements `bucket::ObjectStore`; retries and other logic shared with S3 are in
//! `bucket`. The only supported credential is the key of a service account. Requests go only to
//! `endpoint` and to the key's `token_uri`, never to a metadata server.
//!
//! Google allows one write per second to an object, so `log` must be at least `1s`. This backend
//! has run against a mock and `gcp-storage-emulator`, but not against Google's service.
//!
//! | file | purpose |
//! |---|---|
//! | `settings` | the configuration and the URLs |
//! | `client` | sending authenticated requests; the key file and access tokens |
//! | `service` | the operations on objects |
//! | `upload` | uploading one object |
//! | `lifecycle` | how the bucket's lifecycle rules affect our files |
//! | `failure` | classifying error responses |

mod client;
pub(super) mod failure;
mod lifecycle;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod upload;

pub(super) use client::GcsClient;
