//! The commands that wait for a target. They run on the thread of their request.
//!
//! | file | purpose |
//! |---|---|
//! | `on_demand` | `quorlite backups now` |
//! | `pinning` | named backups that retention never removes |
//! | `sync` | waiting until the targets have all writes; reading a backup back |
//! | `answers` | the JSON messages for the client and for other members |
//! | `acceptance` | starting at a new, emptied or swapped target |
//! | `stored_settings` | waiting until a target has the cluster's settings |

pub(super) mod acceptance;
pub(in crate::recovery) mod answers;
pub(super) mod on_demand;
pub(super) mod pinning;
pub(in crate::recovery) mod stored_settings;
pub(super) mod sync;
