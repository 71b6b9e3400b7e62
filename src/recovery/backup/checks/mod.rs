//! The jobs that look for problems at a target, and the stop after a rollback. They report what
//! they find as events.
//!
//! | file | purpose |
//! |---|---|
//! | `lifecycle` | whether the lifecycle rules of a bucket agree with `keep` |
//! | `lookup` | whether the newest backup is still there |
//! | `pin_check` | noticing the loss of a pinned backup |
//! | `local_checks` | this host's access to the target |
//! | `daily_check` | detecting lost or changed files that restores depend on |
//! | `backup_check` | the same for a target without an archive |
//! | `restorable` | whether a default restore would return this cluster's data |
//! | `rollback` | stops a leader whose archive has writes that it lacks |

pub(super) mod backup_check;
pub(super) mod daily_check;
pub(super) mod lifecycle;
pub(super) mod local_checks;
pub(super) mod lookup;
pub(super) mod pin_check;
pub(super) mod restorable;
pub(in crate::recovery) mod rollback;

/// The text of a finding, and its fix.
pub(super) type Problem = (String, String);
