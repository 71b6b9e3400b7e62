//! Emulates the dot-commands and output modes of SQLite's shell, `sqlite3`, so that existing
//! scripts can run against the cluster. The runner in `script` calls these modules, for both
//! `quorlite script` and `quorlite sqlite3`.
//!
//! Such a script passes the name of a database file. The user configures a *placeholder*, a text
//! file whose name makes the script run on the cluster instead of on a local database.
//!
//! Here, a usage failure (`Failure::usage`) means that SQLite's shell supports something that
//! Quorlite does not. Such a failure ends the script, because the following lines may rely on it.
//!
//! | file            | purpose                                                       |
//! |-----------------|---------------------------------------------------------------|
//! | `command_line`  | parses the options of `sqlite3`                               |
//! | `placeholder`   | decides whether a file name stands for the cluster            |
//! | `time_zone`     | refuses `'localtime'` if the server has another zone          |
//! | `words`         | parses the arguments of a dot-command                         |
//! | `context`       | a dot-command's access to the session and the output          |
//! | `redirect`      | `.output` and `.once`                                         |
//! | `bindings`      | `.parameter`                                                  |
//! | `tuning`        | answers the pragmas that only tune a local file               |
//! | `copies`        | `.backup`, `VACUUM INTO` and `.restore`                       |
//! | `modes`         | the output modes                                              |
//! | `aligned`       | the output mode `column`                                      |
//! | `values`        | formats one value as text, CSV, JSON or SQL                   |
//! | `reals`         | formats floating-point numbers                                |
//! | `catalog`       | `.tables`, `.indexes` and `.schema`                           |
//! | `dump`          | `.dump`                                                       |
//! | `import`        | `.import`                                                     |
//! | `records`       | parses the input of `.import`                                 |
//!
//! Some differences from `sqlite3` are deliberate. A dump with virtual tables loads completely or
//! not at all. `.dump`, `.import` and `.mode insert` keep the text after a NUL character, write
//! text that is not UTF-8 as a `CAST` of its bytes, and keep the sign of `-0.0`.

mod aligned;
pub(super) mod bindings;
pub(super) mod catalog;
pub(super) mod command_line;
pub(super) mod context;
pub(super) mod copies;
pub(super) mod dump;
pub(super) mod import;
pub(super) mod modes;
pub(super) mod placeholder;
mod reals;
mod records;
pub(super) mod redirect;
pub(super) mod time_zone;
pub(super) mod tuning;
mod values;
pub(super) mod words;
