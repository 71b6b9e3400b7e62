//! Promise 1: nothing destroys the last copy of a write, except a retention that the user has stated.

mod data_directory;
mod live_file;
mod replaced_database;
mod set_back;
mod targets;
