//! Black-box tests of `quorlited`: real processes on loopback, seen through HTTP and signals.

#[path = "../support/rot.rs"]
mod rot;
#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "each test program uses its own part")]
mod support;
#[path = "../support/writes.rs"]
mod writes;

mod abuse;
mod backup;
mod backup_http;
mod bad_bodies;
mod bad_files;
mod bad_requests;
mod crash_loop;
mod damage;
mod digest;
mod disk_full;
mod filling;
mod framing;
mod golden;
mod hosts;
mod injected;
mod installing;
mod long_answers;
mod members;
mod memory;
mod observe;
mod overload;
mod power_cut;
mod process;
mod queued;
mod room;
mod same_log;
mod scrub;
mod seams;
mod small_box;
mod sqlite;
mod supervised;
mod users;
mod written;
