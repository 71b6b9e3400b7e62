//! Promise 1: nothing destroys the last copy of a write, except a retention policy that the user
//! has set explicitly.

mod data_directory;
mod live_file;
mod protected_file;
mod replaced_database;
mod set_back;
mod targets;
