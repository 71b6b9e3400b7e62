//! The policies that a command gives to the sender.

use super::statement::InputStatement;

/// What follows the error of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum ErrorRule {
    /// The later statements do not run. The caller may send them again.
    Stop,
    /// The later statements run.
    Continue,
    /// The statements belong to one transaction, which fails whole. Only the error is reported.
    /// `is_complete` says whether they reach to its end.
    FailTransaction { is_complete: bool },
    /// The statements are one line of rqlite's shell, and one request. The error ends the line.
    /// Only the last result is reported.
    EndLine,
}

/// Where the SQL comes from, and so what its pragmas are meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum PragmaRule {
    /// An argument or a line at the prompt. As in rqlite, `foreign_keys` sets the cluster. Turning
    /// them off causes a warning.
    Typed,
    /// A file or a pipe. `foreign_keys=OFF` ends with it, unless it has nothing else. Pragmas that
    /// tune a local file are skipped.
    OfFile,
    /// A script for `sqlite3`. It relies on foreign keys being off at first, as when it drops a
    /// table to rebuild it. Nothing sets the cluster.
    AsSqlite3,
}

/// Where statements go outside the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum SqlRoute {
    /// For both kinds. The reads of a user who may not write go to `Query`.
    Request,
    Query,
    Execute,
}

#[derive(Clone, Copy)]
pub(in crate::client) struct SendOptions<'a> {
    pub(in crate::client) errors: ErrorRule,
    pub(in crate::client) route: SqlRoute,
    /// If false, a server without sessions gets the statements as plain requests.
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
        self == Self::OfFile && statement.tunes_file()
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
