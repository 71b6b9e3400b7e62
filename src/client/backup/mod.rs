//! The client's `backup` and `dump` commands, which download the database from a node.
//!
//! A failed backup must never destroy the previous one or look complete. A backup is therefore
//! written to a temporary file next to the output path, verified, and only then renamed. Its
//! sidecar (the file `FILE.json`) records its hash and its position in the cluster's history, so
//! that later runs can tell whether it is safe to overwrite or prune. The final report describes
//! the file as it is on disk. Start reading at `run`.
//!
//! | file        | purpose                                                         |
//! |-------------|-----------------------------------------------------------------|
//! | options     | command-line options and their conflicts                        |
//! | source      | the format and the source node                                  |
//! | download    | checks of length, digest and first bytes                        |
//! | delta       | builds the backup from an old backup and the changed pages      |
//! | destination | the destination, its lock and the temporary file                |
//! | encryptor   | encrypts the backup                                             |
//! | preserve    | preserves files that must not be overwritten                    |
//! | leader      | distinguishes a lagging node from a cluster that lost writes    |
//! | recovery    | suggests commands that recover the rows of a preserved file     |
//! | aside       | copies a database that `mirror` or `restore` will overwrite     |
//! | publish     | renames the backup into place; recovers after a crash           |
//! | temp_names  | safe temporary names in shared directories                      |
//! | run         | the steps of one backup                                         |
//! | fetch       | the request and its retries                                     |
//! | headers     | what the source reports about a backup                          |
//! | local_file  | `--in`, which reads an application's file instead               |
//! | source_file | tells whether that file has been replaced                       |
//! | report      | the sidecar and the summary                                     |
//! | pattern     | file name patterns                                              |
//! | retention   | lists existing backups, and selects and prunes old ones         |

pub(super) mod aside;
mod delta;
mod destination;
mod download;
mod encryptor;
mod fetch;
mod headers;
mod leader;
mod local_file;
mod options;
mod pattern;
mod preserve;
mod publish;
mod recovery;
mod report;
mod retention;
mod run;
mod source;
mod source_file;
mod temp_names;

pub(super) use options::{BackupCommand, DumpCommand, to_file, to_plain_file};
pub(super) use preserve::{PreserveReason, PreservedFile, UNKNOWN_WAL_ENDING};
