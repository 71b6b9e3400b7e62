//! The client's `revert` command, which reverses the effect of a Raft log entry, of one request in
//! an entry, or of a range of entries, and keeps all later writes.
//!
//! The steps of a revert (plan, rehearse on a copy, apply) are implemented in `crate::recovery::revert`. The
//! leader normally runs them. The client runs them itself if it has to read an archive (the copy of
//! the log at a backup target). Both produce the same `RevertReport`, so the output is the same.
//!
//! | file           | purpose                                                 |
//! |----------------|---------------------------------------------------------|
//! | command        | the options; chooses where the steps run                |
//! | on_node        | runs the steps on the leader                            |
//! | from_archive   | runs the steps in the client, with an archive           |
//! | conflicts_file | the file of `--conflicts`                               |
//! | dialogue       | prints the report, and asks for confirmation            |
//! | last           | `revert last`: chooses a command, and reverts its parts |

mod command;
mod conflicts_file;
mod dialogue;
mod from_archive;
mod last;
mod on_node;

pub(super) use command::RevertCommand;
pub(super) use conflicts_file::{ConflictsFile, WaysOn};
pub(super) use from_archive::file_failure;
