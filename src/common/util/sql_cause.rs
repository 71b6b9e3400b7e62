//! Classifies why an SQL statement has failed. This is the only module that inspects a statement's
//! error message for that purpose.
//!
//! A message may quote user-supplied names and values, and a trigger's `RAISE` can choose the whole
//! message. SQLite's result code is therefore checked first, and the start of the message is used
//! only to distinguish causes that share a code. Only an older server sends no code, and in that
//! case a trigger can imitate one of these messages.

use super::error_code::MEMORY_LIMIT;

/// The prefix of the error for a missing permission, whose name follows. Released clients search
/// for this text.
pub(crate) const NOT_PERMITTED: &str = "not authorized: this statement needs the permission";
pub(crate) const WRITE_IN_QUERY: &str = "attempt to change database via query operation";
pub(crate) const ROLLED_BACK: &str =
    "rolled back, because a later statement of its transaction has failed";

/// Each cause with its name in a response and the prefixes of its messages, in the order of
/// `SqlCause`. `*` stands for user-supplied text. The first match wins.
const CAUSES: [(SqlCause, &str, &[&str]); 14] = [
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
    (SqlCause::RolledBack, "rolled-back", &[ROLLED_BACK]),
];

/// A cause of failure that some caller needs to distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SqlCause {
    NotNull,
    /// The database has reached its size limit, or a table has no free row id.
    Full,
    MemoryLimit,
    /// The user does not have a required permission.
    NotPermitted,
    /// No user may do this.
    Forbidden,
    /// A write was sent where only reads run.
    ReadOnly,
    /// The text ends inside a statement.
    Incomplete,
    Syntax,
    NoTable,
    /// An INSERT lists a column that its table does not have.
    NoInsertColumn,
    /// The parent of a foreign key has no unique index on those columns.
    NoParentKey,
    /// A function, module, collation or tokenizer is missing.
    NoExtension,
    /// The statement does not match the schema in some other way.
    SchemaMismatch,
    /// The write had succeeded, and a later result has the error that ended its transaction.
    RolledBack,
}

impl SqlCause {
    /// Classifies an error. `code` is the name of SQLite's result code, if it is known.
    pub(crate) fn classify(code: Option<&str>, message: &str) -> Option<Self> {
        match code {
            Some("SQLITE_CONSTRAINT_NOTNULL") => Some(Self::NotNull),
            Some("SQLITE_FULL") => Some(Self::Full),
            Some("SQLITE_AUTH") => Self::from_message(message).or(Some(Self::Forbidden)),
            Some(code) if code.starts_with("SQLITE_CONSTRAINT") => None,
            Some(_) | None => Self::from_message(message),
        }
    }

    fn from_message(message: &str) -> Option<Self> {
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
    fn user_supplied_text_is_not_classified() {
        for (cause, name, patterns) in CAUSES {
            assert_eq!((cause.name(), SqlCause::parse(name)), (name, Some(cause)));
            assert!(include_str!("../../manual/api.md").contains(&format!("`{name}`")), "{name}");
            for words in patterns {
                assert_eq!(SqlCause::classify(None, words), Some(cause));
                assert_eq!(SqlCause::classify(Some("SQLITE_CONSTRAINT_TRIGGER"), words), None);
                assert_eq!(SqlCause::classify(None, &format!("bad JSON path: '{words}'")), None);
            }
        }
    }
}
