//! Connects a node with the backup library, which knows nothing of nodes.
//!
//! | file | purpose |
//! |---|---|
//! | `source` | presents the node as the source of its backups |
//! | `startup` | the targets before the node runs |
//! | `fingerprint`, `reload` | detecting and applying changes of the configuration |
//! | `tasks` | starts and stops the tasks of all targets |
//! | `carry` | storing the cluster's settings at a target, and applying them after a restore |
//! | `auto_restore` | loading a backup into a new cluster |
//! | `page_repair` | replacing corrupt pages from the backups and the archive |
//! | `tail` | the end of the archives, for a node that may have lost the end of its log |

mod auto_restore;
mod carry;
mod fingerprint;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod page_repair;
mod reload;
mod source;
mod startup;
mod tail;
mod tasks;

pub use auto_restore::{Installing, Restore};
pub(crate) use carry::authority::InheritedAuthorities;
pub(crate) use page_repair::{offer_file, offer_targets};
pub(crate) use reload::ReloadingBackups;
pub(crate) use startup::StartingBackups;
pub(crate) use tasks::BackupTasks;
