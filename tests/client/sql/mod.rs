//! Tests of the client's SQL commands: `query`, `execute`, `script`, `schema`, `tables`, `import`
//! and `sqlite3`.

#[cfg(test)]
mod dumps;
mod error_codes;
mod exit_statuses;
mod followed_files;
mod foreign_keys;
mod imports;
#[cfg(test)]
mod interpreter;
#[cfg(test)]
mod large_input;
#[cfg(test)]
mod logs;
#[cfg(test)]
mod own_dumps;
#[cfg(test)]
mod pipes;
#[cfg(test)]
mod placeholder;
#[cfg(test)]
mod random_copies;
#[cfg(test)]
mod round_trips;
mod row_ids;
#[cfg(test)]
mod same_rows;
#[cfg(test)]
mod series;
#[cfg(test)]
mod shell_scripts;
#[cfg(test)]
mod untyped;
#[cfg(test)]
mod versus_sqlite3;

use std::path::Path;

use crate::client::transcript;
use crate::support::skipping::skip_if_missing;

/// Each transcript runs on its own server. Its first line describes the test.
const TRANSCRIPTS: [&str; 13] = [
    "every_format_has_its_form.txt",
    "execute_says_what_changed.txt",
    "imports_are_all_or_nothing.txt",
    "imports_ask_what_the_columns_hold.txt",
    "imports_name_titles_units_and_totals.txt",
    "imports_take_arrays_and_loose_names.txt",
    "json_lines_are_imported.txt",
    "parameters_keep_their_type.txt",
    "schema_and_tables.txt",
    "scripts_stop_where_they_fail.txt",
    "spreadsheets_are_read_as_they_are_saved.txt",
    "sql_comes_as_argument_or_input.txt",
    "transactions_in_scripts_are_whole.txt",
];

#[test]
fn sessions_print_what_the_transcripts_show() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/client/scripts");
    let can_run = |name: &&&str| **name != "schema_and_tables.txt" || !skip_if_missing("sqlite3");
    let differences: Vec<String> = TRANSCRIPTS
        .iter()
        .filter(can_run)
        .filter_map(|name| transcript::check(&dir.join(name)))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
