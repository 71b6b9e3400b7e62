//! Emulates the pragmas that only tune a local database file, such as `journal_mode`, for
//! `quorlite sqlite3`.
//!
//! Scripts often set these pragmas, but they must not affect the server. The client remembers each
//! value that a script sets, and replaces the pragma with a SELECT that prints what SQLite would
//! print.

use crate::engine::sql::class::statement as tokens;
use crate::engine::sql::pragmas::Pragma;

/// Each pragma's name, whether setting it prints the new value, and its keywords. For a pragma that
/// prints nothing when set, a keyword stands for its index in the list (SQLite: pragma.html).
const PRAGMAS: [(&str, bool, &str); 12] = [
    ("busy_timeout", true, ""),
    ("cache_size", false, ""),
    ("hard_heap_limit", true, ""),
    ("journal_mode", true, "delete truncate persist memory wal off"),
    ("journal_size_limit", true, ""),
    ("locking_mode", true, "normal exclusive"),
    ("mmap_size", true, ""),
    ("soft_heap_limit", true, ""),
    ("synchronous", false, "off normal full extra"),
    ("temp_store", false, "default file memory"),
    ("threads", true, ""),
    ("wal_autocheckpoint", true, ""),
];

/// The values that the script has set, as SQL literals in the order of [`PRAGMAS`].
#[derive(Default)]
pub(in crate::client::sql) struct Tuning([Option<String>; PRAGMAS.len()]);

impl Tuning {
    /// Returns the SQL to run in place of `sql`, which is empty if nothing should be printed.
    /// Returns `None` if `sql` is not one of these pragmas.
    pub(in crate::client::sql) fn answer(&mut self, sql: &str) -> Option<String> {
        let pragma = Pragma::parse(sql).filter(|pragma| pragma.is_exact)?;
        if pragma.name == "wal_checkpoint" {
            return Some("SELECT 0 AS busy, 0 AS log, 0 AS checkpointed".to_owned());
        }
        let index = PRAGMAS.iter().position(|entry| entry.0 == pragma.name)?;
        let ((name, prints, words), known) = (PRAGMAS[index], &mut self.0[index]);
        if let Some(value) = pragma.value {
            let mut value = value.to_ascii_lowercase();
            value.extend(
                tokens(sql).skip_while(|token| !token.is_sign("-")).nth(1).map(|token| token.text),
            );
            let literal = match words.split_whitespace().position(|word| word == value) {
                Some(_) if prints => Some(format!("'{value}'")),
                Some(number) => Some(number.to_string()),
                None if prints && !words.is_empty() => None,
                None => value.parse::<i64>().is_ok().then_some(value),
            };
            *known = literal.or(known.take());
            if !prints {
                return Some(String::new());
            }
        }
        // SQLite names the result column of `busy_timeout` just `timeout`.
        let column = name.trim_start_matches("busy_");
        Some(match known {
            Some(value) => format!("SELECT {value} AS {column}"),
            None => format!("PRAGMA {name}"),
        })
    }
}
