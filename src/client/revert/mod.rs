//! `revert`: takes back an entry, a request or a range, and keeps all that was written since.
//!
//! The steps are in `crate::revert`. Whoever runs them, they give the same report.
//!
//! | file         | purpose                                   |
//! |--------------|-------------------------------------------|
//! | command      | the options; chooses who runs the steps   |
//! | on_node      | has the leader run them                   |
//! | from_archive | runs them here, with an archive           |
//! | conflicts_file | the file of `--conflicts`               |
//! | dialogue     | prints the report, and asks the question  |
//! | parts        | a last command that other writes split    |
//! | candidates   | commands for the writes `last` may mean   |

mod candidates;
mod command;
mod conflicts_file;
mod dialogue;
mod from_archive;
mod on_node;
mod parts;

pub(super) use command::RevertCommand;
pub(super) use conflicts_file::ConflictsFile;
pub(super) use from_archive::unusable;
