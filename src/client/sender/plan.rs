//! Decides which statements go into the next request, and how that request is sent. Does no I/O.
//!
//! By default, statements go to the *session*, which keeps transactions and other state on the
//! server like a SQLite connection. A query that does not depend on that state is sent as a *plain
//! request* to rqlite's routes, where it has a read consistency level and its rows are streamed.

use super::rules::{ErrorRule, PragmaRule, SendOptions};
use super::statement::InputStatement;
use super::stream::HranaStream;
use crate::engine::db::class::StatementClass;

/// How the next request is sent, or why it cannot be.
pub(super) enum SendMethod {
    Session,
    /// A plain request that has the same effect as the session would.
    Request,
    /// A plain request with all statements joined into one SQL string.
    Text,
    /// A `PRAGMA foreign_keys` that applies to all clients of the cluster.
    Cluster,
    /// Cannot be sent: the statements need a session, which the server does not support.
    NoSession,
    /// Cannot be sent: the transaction must be a single request, but its end has not been read yet.
    Unfinished,
    /// Cannot be sent: the `PRAGMA foreign_keys` on this line needs the transaction to be a single
    /// request, which is not possible.
    LatePragma(u64),
}

/// Returns how to send the first statements of `unsent`, and how many of them to send.
pub(super) fn next_request(
    stream: &HranaStream,
    unsent: &[InputStatement],
    pragmas: PragmaRule,
    options: SendOptions<'_>,
) -> (SendMethod, usize) {
    let first = &unsent[0];
    match options.errors {
        ErrorRule::EndLine => (method_for_line(stream, unsent, pragmas), unsent.len()),
        ErrorRule::FailTransaction { is_complete } => {
            (method_for_transaction(stream, unsent, is_complete), unsent.len())
        }
        _ if stream.can_run_outside(first) => (SendMethod::Request, 1),
        _ if !stream.is_unsupported => {
            let shares =
                |stmt: &&InputStatement| first.class.begins() || !stream.can_run_outside(stmt);
            (SendMethod::Session, unsent.iter().take_while(shares).count())
        }
        _ if options.needs_sessions => (SendMethod::NoSession, 1),
        ErrorRule::Continue if stream.foreign_keys.is_none() => (
            SendMethod::Request,
            unsent.iter().take_while(|stmt| !stmt.class.is_pragma()).count().max(1),
        ),
        ErrorRule::Continue | ErrorRule::Stop => (SendMethod::Request, 1),
    }
}

fn method_for_line(
    stream: &HranaStream,
    line: &[InputStatement],
    pragmas: PragmaRule,
) -> SendMethod {
    match line {
        [InputStatement { class: StatementClass::ForeignKeys(_), .. }]
            if pragmas == PragmaRule::Typed && !stream.is_open =>
        {
            SendMethod::Cluster
        }
        [InputStatement { class: StatementClass::Blank, .. }] => SendMethod::Text,
        _ if line.iter().all(|stmt| stream.can_run_outside(stmt)) => SendMethod::Text,
        _ if stream.is_unsupported => SendMethod::NoSession,
        _ => SendMethod::Session,
    }
}

fn method_for_transaction(
    stream: &HranaStream,
    unsent: &[InputStatement],
    is_complete: bool,
) -> SendMethod {
    if stream.is_unsupported {
        return if is_complete { SendMethod::Request } else { SendMethod::Unfinished };
    }
    let commits = unsent.last().is_some_and(|stmt| stmt.class == StatementClass::Commit);
    let fits_request = is_complete && commits && !stream.is_open;
    let only_reads = |stmt: &InputStatement| stmt.is_begin_or_end() || stream.can_run_outside(stmt);
    match late_pragma_line(stream, unsent, is_complete) {
        Some(_) if fits_request => SendMethod::Request,
        Some(line) => SendMethod::LatePragma(line),
        None if fits_request && unsent.iter().all(only_reads) => SendMethod::Request,
        None => SendMethod::Session,
    }
}

/// Returns the line of a `PRAGMA foreign_keys` that is meant to take effect inside the transaction
/// that `--transaction` adds. A session would ignore the pragma there, so a DROP TABLE after an OFF
/// could cascade.
pub(super) fn late_pragma_line(
    stream: &HranaStream,
    unsent: &[InputStatement],
    is_complete: bool,
) -> Option<u64> {
    if !stream.is_wrapped {
        return None;
    }
    let is_switch = |stmt: &&InputStatement| match stmt.class {
        StatementClass::ForeignKeys(is_on) => stream.foreign_keys != Some(is_on),
        _ => false,
    };
    // A pragma at the end of the file is harmless, because no statement follows it.
    let end = if is_complete {
        unsent.iter().rposition(|stmt| !stmt.class.is_control())?
    } else {
        unsent.len()
    };
    unsent[..end].iter().find(is_switch).map(|stmt| stmt.line)
}
