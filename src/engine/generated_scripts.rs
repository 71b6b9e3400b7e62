//! The comments that identify the SQL scripts that Quorlite generates itself.
//!
//! Log entries store these comments, so they must never change.

/// Begins the script of a revert. The number of the entry follows.
pub(crate) const REVERT_COMMENT: &str = "/* revert of entry ";

/// Begins the script of a restore of tables.
pub(crate) const RESTORE_COMMENT: &str = "/* restore of tables */";

/// Whether `sql` is the start of a generated script for a revert, or for a restore of tables.
pub(crate) fn is_generated_script(sql: &str) -> bool {
    sql.starts_with(REVERT_COMMENT) || sql.starts_with(RESTORE_COMMENT)
}

/// The comment that begins a generated script. It is displayed instead of the statements, which are
/// of no use to the user.
pub(crate) fn script_comment(sql: &str) -> Option<&str> {
    if is_generated_script(sql) { sql.split_inclusive("*/").next() } else { None }
}
