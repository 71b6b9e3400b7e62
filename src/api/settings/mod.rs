//! The HTTP routes that read and change the cluster state: the replicated map of users, backup
//! targets and named settings.
//!
//! A node may also have users, targets and settings in its own files and flags. Only the leader
//! changes the cluster state, with one log entry per change.
//!
//! | module | purpose |
//! |---|---|
//! | `change` | authorises, forwards and commits a change, for all routes |
//! | `members` | asks all members about their own users and values |
//! | `users`, `targets`, `values` | the routes for users, backup targets and named settings |
//! | `rollout` | tests a new backup target on all members, and makes them reload their targets |
//! | `import` | copies one host's configuration into the cluster state |
//! | `founder` | keeps the cluster state in step with the host that ran `init` |
//! | `restore` | restores settings from a backup target |
//! | `accepted` | accepts a finding of `doctor` |
//! | `forget` | erases deleted data on all members |

pub(super) mod accepted;
mod change;
pub(super) mod forget;
pub(super) mod founder;
pub(super) mod import;
pub(super) mod members;
pub(super) mod restore;
pub(super) mod rollout;
pub(super) mod targets;
pub(super) mod users;
pub(super) mod values;
