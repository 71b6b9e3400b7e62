//! The type `s3`: a bucket of any S3-compatible service.
//!
//! Permission to create objects is enough for backups. Checking uploads, reading the catalogue,
//! removing copies and aborting stale uploads happen only where the credentials allow it.
//!
//! | file | purpose |
//! |---|---|
//! | `settings`, `credentials` | the configuration; finding keys outside it |
//! | `service` | the operations on objects |
//! | `upload`, `parts` | uploading one copy; part sizes |
//! | `condition` | not replacing another writer's object |
//! | `copy` | copying inside the bucket |
//! | `client` | signing and sending a request |
//! | `failure`, `xml` | error responses; XML parsing |

mod client;
mod condition;
mod copy;
mod credentials;
mod failure;
#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
mod parts;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod upload;
mod xml;

pub(super) use client::Client;
