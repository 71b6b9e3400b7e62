//! The policies with which a command tells `StatementSender` how to send its SQL: what happens
//! after an error, what pragmas apply to, and which route to use.

use super::statement::InputStatement;

/// What happens after a statement fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum ErrorRule {
    /// The later statements do not run. The caller may send them again.
    Stop,
    /// The later statements run.
    Continue,
    /// The statements belong to one transaction, which fails as a whole. Only the error is
    /// reported. `is_complete` is true if the statements include the end of the transaction.
    FailTransaction { is_complete: bool },
    /// The statements are one input line, sent as one request as in rqlite's shell. An error skips
    /// the rest of the line. Only the last result is reported.
    EndLine,
}

/// The source of the SQL, which determines what its pragmas apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum PragmaRule {
    /// A command-line argument, or a line at the prompt. As in rqlite, `PRAGMA foreign_keys`
    /// applies to the whole cluster. Turning it off causes a warning.
    Typed,
    /// A file or a pipe. `PRAGMA foreign_keys=OFF` lasts until the end of the input, unless the
    /// input contains nothing else. Pragmas that tune a local database file are skipped.
    FromFile,
    /// A script for `sqlite3`. Such a script relies on foreign keys being off initially, for
    /// example when it drops a table to rebuild it. No pragma affects the cluster.
    AsSqlite3,
}

/// The route for statements that are sent outside a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum SqlRoute {
    /// For both reads and writes. The reads of a user who may not write fall back to `Query`.
    Request,
    Query,
    Execute,
}

#[derive(Clone, Copy)]
pub(in crate::client) struct SendOptions<'a> {
    pub(in crate::client) errors: ErrorRule,
    pub(in crate::client) route: SqlRoute,
    /// If false, the statements are sent as ordinary requests when the server has no sessions.
    pub(in crate::client) needs_sessions: bool,
    pub(in crate::client) url_parameters: &'a [String],
}

impl ErrorRule {
    pub(in crate::client) const ALL_OR_NOTHING: Self = Self::FailTransaction { is_complete: true };

    pub(super) fn is_transaction(self) -> bool {
        matches!(self, Self::FailTransaction { .. })
    }
}

impl PragmaRule {
    pub(in crate::client) fn skips(self, statement: &InputStatement) -> bool {
        self == Self::FromFile && statement.tunes_file()
    }
}

impl SqlRoute {
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Request => "db/request",
            Self::Query => "db/query",
            Self::Execute => "db/execute",
        }
    }
}

impl<'a> SendOptions<'a> {
    pub(in crate::client) fn new(
        errors: ErrorRule,
        route: SqlRoute,
        url_parameters: &'a [String],
    ) -> Self {
        Self { errors, route, needs_sessions: false, url_parameters }
    }
}
