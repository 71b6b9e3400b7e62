//! The reasons for which the authorizer refuses a statement, with the error messages that the
//! client receives.

use crate::common::util::sql_cause::WRITE_IN_QUERY;

/// Why a statement is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::engine) enum AuthorizerDenial {
    #[error("not authorized: ATTACH, DETACH and VACUUM INTO are not available")]
    Attach,
    #[error("disallowed pragma")]
    Pragma,
    #[error(
        "disallowed pragma: writable_schema (load a dump of the sqlite3 shell with \
         `quorlite restore`, or by /db/load)"
    )]
    WritableSchema,
    #[error("not authorized: this function is not available")]
    Function,
    #[error("not authorized: sqlite_dbpage is not available")]
    Internal,
    #[error("not authorized: COMMIT and ROLLBACK are not available here")]
    TransactionControl,
    #[error("{}", WRITE_IN_QUERY)]
    WriteInQuery,
    #[error("not authorized: a trigger may not modify a shadow table of a virtual table")]
    ShadowInTrigger,
    #[error(
        "disallowed pragma: case_sensitive_like would corrupt an index that uses LIKE; \
         use GLOB instead"
    )]
    LikeInIndex,
    #[error(
        "not authorized: this table holds the idempotency keys, and without them a repeated write \
         would run twice; to forget them all the same, DELETE its rows"
    )]
    DropKeys,
    /// A refusal by a rule that whoever opened the connection has added.
    #[error("{0}")]
    Added(&'static str),
    #[error("not authorized")]
    Unknown,
}
