//! Black-box tests of `quorlited`. They start real processes on loopback, and drive them through
//! HTTP and signals.

mod abuse;
mod alter_column;
mod backup;
mod backup_http;
mod bad_bodies;
mod bad_files;
mod bad_requests;
mod connection_state;
mod crash_loop;
mod damage;
mod data_version;
mod digest;
#[cfg(test)]
mod disk_fills;
mod disk_full;
mod disk_guards;
mod disk_space;
mod framing;
mod golden;
mod held_checkpoint;
mod hosts;
mod hrana;
mod injected;
mod installing;
mod interactions;
mod long_responses;
mod lost_pages;
mod many_backups;
mod members;
mod memory;
#[cfg(test)]
mod monitoring;
pub(crate) mod moving;
mod observe;
mod one_program;
mod overload;
mod parameters;
mod power_cut;
mod process;
mod queued;
mod released;
mod same_log;
mod scrub;
mod secrets;
mod service_disks;
mod small_box;
mod sqlite;
mod supervised;
mod temporary_files;
mod undo_log;
mod users;
mod waits;
#[cfg(test)]
mod wget;
mod written;
