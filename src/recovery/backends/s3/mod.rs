//! The backend of type `s3`, which stores backups in a bucket of any S3-compatible service.
//!
//! `S3Client` implements `bucket::ObjectStore`; retries and other logic shared with Google Cloud
//! Storage are in `bucket`. Permission to create objects is enough for backups. Checking uploads,
//! reading the catalogue (the list of backups), removing backups and aborting stale uploads happen
//! only where the credentials allow it.
//!
//! With only `s3:PutObject`, `backups add` needs `--force`, and the node can neither check an
//! upload nor see whose backup it replaces. Without the two permissions for multipart uploads, a
//! lifecycle rule must delete the unfinished ones.
//!
//! | file | purpose |
//! |---|---|
//! | `settings` | the configuration |
//! | `credentials`, `credential_process` | finding keys in the environment; renewing temporary ones |
//! | `aws_file` | the syntax of AWS's files |
//! | `profile` | the region and the endpoint in AWS's variables and configuration file |
//! | `service` | the operations on objects |
//! | `upload` | conditional and multipart uploads; copying inside the bucket |
//! | `client` | signing and sending a request; error responses |
//! | `lifecycle` | how the bucket's lifecycle rules affect our files |
//! | `xml` | XML parsing |

mod aws_file;
mod client;
mod credential_process;
mod credentials;
#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
mod lifecycle;
mod profile;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod upload;
mod xml;

pub(super) use client::S3Client;
pub(crate) use credentials::long_term_s3_keys;
pub(super) use profile::AwsProfile;
pub(super) use service::is_cold_class;
pub(crate) use settings::{S3_REGION_DEFAULT, s3_region_in_environment};
