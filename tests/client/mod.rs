//! Black-box tests that run the `quorlite` program against real servers.

pub(crate) mod backup;
#[cfg(test)]
mod common_errors;
#[cfg(test)]
mod conflicts;
mod connection;
#[cfg(test)]
mod conventions;
#[cfg(test)]
mod doctor;
#[cfg(test)]
mod drills;
mod fake;
mod findings;
#[cfg(test)]
#[cfg(test)]
pub(crate) mod guides;
mod hashing;
mod key_table;
mod large_results;
#[cfg(test)]
mod locks;
mod manual;
#[cfg(test)]
mod mirrors;
mod node;
#[cfg(test)]
mod once;
pub(crate) mod program;
pub(crate) mod pty;
mod restore;
mod revert;
#[cfg(test)]
mod revert_forms;
#[cfg(test)]
mod revert_oracle;
#[cfg(test)]
mod revert_replay;
#[cfg(test)]
mod sessions;
#[cfg(test)]
mod settings;
mod shell;
#[cfg(test)]
mod shop;
#[cfg(test)]
mod socket;
mod sql;
mod transcript;
#[cfg(test)]
mod units;
#[cfg(test)]
mod watch;
