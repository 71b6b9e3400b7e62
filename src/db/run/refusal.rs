//! Why the guard refuses a statement, and what the client is told.

use crate::db::legacy::rules;

/// Why a statement is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(in crate::db) enum Refusal {
    Attach = 1,
    Pragma,
    WritableSchema,
    Function,
    Internal,
    TransactionControl,
    WriteInQuery,
    NotUpgraded,
    ShadowInTrigger,
    LikeInIndex,
    Unknown,
}

impl Refusal {
    pub(super) const ALL: [Self; 11] = [
        Self::Attach,
        Self::Pragma,
        Self::WritableSchema,
        Self::Function,
        Self::Internal,
        Self::TransactionControl,
        Self::WriteInQuery,
        Self::NotUpgraded,
        Self::ShadowInTrigger,
        Self::LikeInIndex,
        Self::Unknown,
    ];

    /// The error message for the client.
    pub(in crate::db) fn sentence(self) -> &'static str {
        match self {
            Self::Attach => "not authorized: ATTACH, DETACH and VACUUM INTO are not available",
            Self::Pragma => "disallowed pragma",
            Self::WritableSchema => {
                "disallowed pragma: writable_schema (load a dump of the sqlite3 shell with \
                 `quorlite restore`, or by /db/load)"
            }
            Self::Function => "not authorized: this function is not available",
            Self::Internal => "not authorized: sqlite_dbpage is not available",
            Self::TransactionControl => {
                "not authorized: COMMIT and ROLLBACK are not available here"
            }
            Self::WriteInQuery => "attempt to change database via query operation",
            Self::NotUpgraded => rules::REFUSAL,
            Self::ShadowInTrigger => {
                "not authorized: a trigger may not modify a shadow table of a virtual table"
            }
            Self::LikeInIndex => {
                "disallowed pragma: case_sensitive_like would corrupt an index that uses LIKE; \
                 use GLOB instead"
            }
            Self::Unknown => "not authorized",
        }
    }
}
