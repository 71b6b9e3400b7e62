//! Why a statement has failed. This is the only place that reads the message to find out.
//!
//! A message may quote names and values, and a trigger's `RAISE` chooses all of it. So SQLite's
//! result code decides first. Where one code has several causes, the first words tell them apart.
//! Only an older server sends no code. Its trigger can then imitate those words.

use super::error_code::MEMORY_LIMIT;

/// The name of the permission follows. Released clients look for these words.
pub(crate) const NOT_PERMITTED: &str = "not authorized: this statement needs the permission";
pub(crate) const WRITE_IN_QUERY: &str = "attempt to change database via query operation";

/// Each cause, its name in a response, and how its messages begin. `*` stands for a user's text.
/// The first match counts.
const CAUSES: [(SqlCause, &str, &[&str]); 13] = [
    (SqlCause::NotNull, "not-null", &["NOT NULL constraint failed"]),
    (SqlCause::Full, "full", &["database or disk is full"]),
    (SqlCause::MemoryLimit, "memory-limit", &[MEMORY_LIMIT]),
    (SqlCause::NotPermitted, "not-permitted", &[NOT_PERMITTED]),
    (SqlCause::Forbidden, "forbidden", &["not authorized: ", "not authorized to use function"]),
    (SqlCause::ReadOnly, "read-only", &[WRITE_IN_QUERY, "attempt to write a readonly database"]),
    (SqlCause::Incomplete, "incomplete", &["incomplete input"]),
    (SqlCause::Syntax, "syntax", &["near \"*\": syntax error", "unrecognized token"]),
    (SqlCause::NoTable, "no-table", &["no such table"]),
    (SqlCause::NoInsertColumn, "no-insert-column", &["table * has no column named "]),
    (SqlCause::NoParentKey, "no-parent-key", &["foreign key mismatch"]),
    (
        SqlCause::NoExtension,
        "no-extension",
        &[
            "no such function",
            "unknown function",
            "no such module",
            "no such collation",
            "no such tokenizer",
        ],
    ),
    (
        SqlCause::SchemaMismatch,
        "schema-mismatch",
        &["no such column: ", "cannot modify ", "table * values were supplied"],
    ),
];

/// A cause on which some caller decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SqlCause {
    NotNull,
    /// The database has reached its size limit, or a table has no free row id.
    Full,
    MemoryLimit,
    /// The user lacks a permission.
    NotPermitted,
    /// No user may do this.
    Forbidden,
    /// A write was sent where only reads run.
    ReadOnly,
    /// The text ends inside a statement.
    Incomplete,
    Syntax,
    NoTable,
    /// An INSERT lists a column that its table lacks.
    NoInsertColumn,
    /// The parent of a foreign key has no unique index on those columns.
    NoParentKey,
    /// A function, module, collation or tokenizer is missing.
    NoExtension,
    /// The statement does not fit its tables in another way.
    SchemaMismatch,
}

impl SqlCause {
    /// `code` is the name of SQLite's result code, if that is known.
    pub(crate) fn of(code: Option<&str>, message: &str) -> Option<Self> {
        match code {
            Some("SQLITE_CONSTRAINT_NOTNULL") => Some(Self::NotNull),
            Some("SQLITE_FULL") => Some(Self::Full),
            Some("SQLITE_AUTH") => Self::of_first_words(message).or(Some(Self::Forbidden)),
            Some(code) if code.starts_with("SQLITE_CONSTRAINT") => None,
            Some(_) | None => Self::of_first_words(message),
        }
    }

    fn of_first_words(message: &str) -> Option<Self> {
        let fits = |pattern: &&str| {
            let (first, later) = pattern.split_once('*').unwrap_or((pattern, ""));
            message.strip_prefix(first).is_some_and(|rest| rest.contains(later))
        };
        CAUSES.iter().find(|(.., patterns)| patterns.iter().any(fits)).map(|(cause, ..)| *cause)
    }

    pub(crate) fn name(self) -> &'static str {
        CAUSES[self as usize].1
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        CAUSES.iter().find(|(_, known, _)| *known == name).map(|(cause, ..)| *cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_count_only_where_no_user_can_choose_them() {
        for (cause, name, patterns) in CAUSES {
            assert_eq!((cause.name(), SqlCause::parse(name)), (name, Some(cause)));
            assert!(include_str!("../manual/api.md").contains(&format!("`{name}`")), "{name}");
            for words in patterns {
                assert_eq!(SqlCause::of(None, words), Some(cause));
                assert_eq!(SqlCause::of(Some("SQLITE_CONSTRAINT_TRIGGER"), words), None);
                assert_eq!(SqlCause::of(None, &format!("bad JSON path: '{words}'")), None);
            }
        }
    }
}
