//! What `script` and `sqlite3` take over from SQLite's own shell. `script` runs these parts.
//!
//! A failure of usage means that SQLite's shell could do it and we cannot. It ends the script,
//! because the next lines may rely on it.
//!
//! | file           | purpose                                         |
//! |----------------|-------------------------------------------------|
//! | `command_line` | the options of `sqlite3`                        |
//! | `placeholder`  | which file names mean the cluster               |
//! | `guessed_names` | the same without a placeholder; compatibility  |
//! | `words`        | the arguments of a dot-command                  |
//! | `context`      | what a dot-command can use                      |
//! | `redirect`     | `.output` and `.once`                           |
//! | `bindings`     | `.parameter`                                    |
//! | `tuning`       | answers the pragmas that only tune a local file |
//! | `copies`       | `.backup`, `VACUUM INTO` and `.restore`         |
//! | `modes`        | the formats of rows                             |
//! | `aligned`      | the mode `column`                               |
//! | `values`       | one value as text, CSV, JSON or SQL             |
//! | `reals`        | the digits of a real                            |
//! | `catalog`      | `.tables`, `.indexes` and `.schema`             |
//! | `dump`         | `.dump`                                         |
//! | `import`       | `.import`                                       |
//! | `records`      | reads the file of `.import`                     |

mod aligned;
pub(super) mod bindings;
pub(super) mod catalog;
pub(super) mod command_line;
pub(super) mod context;
pub(super) mod copies;
pub(super) mod dump;
pub(super) mod guessed_names;
pub(super) mod import;
pub(super) mod modes;
pub(super) mod placeholder;
mod reals;
mod records;
pub(super) mod redirect;
pub(super) mod tuning;
mod values;
pub(super) mod words;
