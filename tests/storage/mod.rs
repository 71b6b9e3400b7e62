//! Tests the on-disk Raft log under truncation, bit flips, torn writes, full disks and random
//! operations.

mod damage;
mod format;
mod full;
mod inspection;
mod model;
mod power;
mod reading;
mod support;
