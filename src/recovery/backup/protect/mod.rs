//! Continuous backups of SQLite files that other programs write, for `quorlite protect`.
//!
//! Each file is a `Source` like a node. `engine::follow` finds its changed pages, this module turns
//! them into log entries, and the ordinary tasks of each target store the full backups and the log.
//! Nothing that reads a target can therefore tell it from a cluster's.
//!
//! A *root* is a file or a directory that the user has named. No copy of a database is kept: the
//! root's *state directory* holds a checksum of each page and the latest entries. An idle file has
//! no thread and is not polled, so one process can protect thousands.
//!
//! | file | purpose |
//! |---|---|
//! | `options`, `config` | the user's options, and the file that lists them for several roots |
//! | `supervisor`, `notice` | opens the roots, and starts and ends their keepers; its messages |
//! | `overview`, `pulse` | the status and the commands of a running process; its heartbeat |
//! | `root`, `destination` | what the files of a root share; one of its targets |
//! | `state_dir`, `known_file` | the lock and the records of a root; those of a file in a directory |
//! | `tree`, `discovery` | the files of a root; finds the databases in a directory |
//! | `keeper`, `deletion` | the life of one file: waiting, running or deleted |
//! | `census` | whether the other files allow an absence to count as a deletion |
//! | `start` | whether the file may continue the backups at its targets |
//! | `running`, `schedule` | the polls and the rounds of a file, and their times |
//! | `uploads`, `confirmation` | the tasks of its targets; whether a restore would give the file |
//! | `vigil` | when the file was seen, and when it was out of sight |
//! | `source` | presents the file to those tasks |
//! | `recorder` | captures the changes, as a difference or as a whole copy |
//! | `judge`, `verdict` | keep a corrupt, earlier or emptied file out of the backups |
//! | `past_states` | the fingerprints by which an earlier file is recognised |
//! | `entries`, `journal` | builds the log entries; stores them until they are uploaded |
//! | `error` | why a file is not protected, and how that is logged |

mod census;
mod config;
mod confirmation;
mod deletion;
mod destination;
mod discovery;
mod entries;
mod error;
mod journal;
mod judge;
mod keeper;
mod known_file;
mod notice;
mod options;
mod overview;
mod past_states;
mod pulse;
mod recorder;
mod root;
mod running;
mod schedule;
mod source;
mod start;
mod state_dir;
mod supervisor;
mod tree;
mod uploads;
mod verdict;
mod vigil;

pub(crate) use self::config::ProtectConfig;
pub(crate) use self::discovery::has_database;
pub(crate) use self::error::ProtectError;
pub(crate) use self::options::{RootOptions, Superseding, restore_advice};
pub(crate) use self::overview::{FileCommand, FileStatus, Overview};
pub(crate) use self::state_dir::{Completeness, check_recorded_disk, default_parent};
pub(crate) use self::supervisor::{Milestone, Supervisor};
