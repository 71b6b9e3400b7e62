//! Promise 4: a restore returns all writes that the target holds, or asks the user to choose
//! between diverged timelines.

mod boots;
mod protected_file;
mod takeovers;
mod targets;
