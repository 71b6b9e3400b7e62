//! Carries the cluster's users and settings over to a new cluster: stores them at each backup
//! target, and restores them from there.
//!
//! A backup holds only the database. Users, named settings and targets live in the cluster state (a
//! replicated map outside the database), and would otherwise be lost with the cluster. Unencrypted
//! targets get only the part that holds no secret.
//!
//! | file | purpose |
//! |---|---|
//! | `writer` | the task that keeps the settings file at a target up to date |
//! | `apply` | applying the settings of a lost cluster to a new one |
//! | `authority` | the certificate authorities that a cluster inherits from lost ones |
//! | `other_writer` | detecting that the old cluster still uses a target |

mod apply;
pub(super) mod authority;
mod other_writer;
pub(super) mod writer;
