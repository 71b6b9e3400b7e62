//! Operating system services: named threads, locks, clocks, processes, memory, files and disk
//! space.
//!
//! Platform differences and all clock access are kept here, so that they are easy to find and a
//! simulation can replace them. This is a bottom layer, which does not depend on nodes or requests.

mod clock;
mod disk_space;
pub(crate) mod events;
mod files;
pub(crate) mod fs;
mod guest;
pub(crate) mod in_use;
mod machine;
mod memory;
mod mounts;
pub(crate) mod network;
mod openers;
mod parallel;
mod process;
pub(crate) mod process_tree;
mod random;
mod send_window;
#[cfg(test)]
#[path = "../../../tests/node_simulation/simulated.rs"]
pub(crate) mod simulated;
pub(crate) mod socket_file;
mod spin;
mod threads;
mod worker;

pub(crate) use clock::{
    SET_SINCE, backoff, milliseconds, poll_pause, run_queue_time, thread_time, unix_milliseconds,
};
pub use clock::{now, patience, since, wall_clock};
pub use disk_space::SpaceSource;
pub(crate) use disk_space::{SpaceManager, SpaceNeed, device_of, unnamed_bytes};
pub(crate) use files::{
    FreeMargin, MOVE_DATA, SET_TMPDIR, allocate, disk_bytes, file_clock_nanoseconds, is_locked,
    is_write_locked, lock_first, lock_shared, lock_whole, margin, parent_dir, start_write_out,
    unlock, write_out,
};
pub use files::{folder_bytes, free_bytes, is_no_room, outlive_file_limits, raise_files_max};
pub(crate) use guest::Guest;
pub(crate) use machine::MachineMemory;
pub use memory::{keep_little_free_memory, memory_bytes, return_memory, share_memory_if_little};
pub(crate) use memory::{limit_arenas_for, release_unused_stack, reuse_blocks_up_to};
pub(crate) use mounts::{MountTable, is_unmounted};
pub(crate) use openers::{FileOpener, has_other_opener, visible_openers};
pub(crate) use parallel::{for_each_parallel, join};
pub use process::{ask_to_stop, die, die_of_disk, is_ignored};
pub(crate) use process::{become_user, exec, notify_supervisor};
pub use random::{RANDOM_NAME_BYTES, fill_random, random_name, random_u64};
pub(crate) use send_window::SendWindow;
pub(crate) use spin::{SharedSpinWait, SpinWait};
pub use threads::{
    Activity, lock, lower_priority, spawn, spawn_owner, spawn_with_stack, thread_id, yield_priority,
};
pub(crate) use threads::{spawn_small, wake_promptly, wake_without_preempting};
pub(crate) use worker::{BackgroundQueue, BackgroundTask, Gate, Sleeper, Worker};
