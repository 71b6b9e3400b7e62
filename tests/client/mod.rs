//! Black-box tests that run the `quorlite` program against real servers.

pub(crate) mod backup;
mod connection;
mod fake;
mod hashing;
mod long;
mod manual;
mod node;
pub(crate) mod program;
mod pseudo;
mod restore;
#[cfg(test)]
mod sessions;
mod shell;
#[cfg(test)]
mod shop;
mod sql;
mod transcript;
#[cfg(test)]
mod watch;
