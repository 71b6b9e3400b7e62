//! The formats of the stored files, for their writers and their readers.
//!
//! | file | purpose |
//! |---|---|
//! | `backup_list` | reading and writing a long list of backups piece by piece |
//! | `catalogue`, `index`, `log_file` | the file formats |
//! | `file_fingerprint`, `loss` | how the daily check recognises a file; the losses it found |
//! | `settings_file` | the cluster's settings at a target |
//! | `label`, `zstd_label` | the metadata that is embedded in a gzip or zstd backup |
//! | `catalogue_sum` | the catalogue's checksum |
//! | `sightings` | when a protected file was seen unchanged, and when it was not watched |
//! | `sidecar` | `FILE.json`, the record of a backup that the client has written |
//! | `source_settings` | the settings that such a record holds |
//! | `pin_name` | the name of a pinned backup |

pub(super) mod backup_list;
pub(crate) mod catalogue;
pub(super) mod catalogue_sum;
pub(crate) mod file_fingerprint;
pub(crate) mod index;
pub(crate) mod label;
pub(crate) mod last_sign;
pub(crate) mod log_file;
pub(crate) mod loss;
pub(crate) mod pin_name;
pub(super) mod settings_file;
pub(crate) mod sidecar;
pub(crate) mod sightings;
pub(super) mod source_settings;
pub(crate) mod zstd_label;
