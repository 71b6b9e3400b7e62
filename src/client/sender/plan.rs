//! Decides which statements go into the next request, and how that request is sent. Does no I/O.
//!
//! By default, statements go to the *session*, which keeps transactions and other state on the
//! server like a SQLite connection. A query that does not depend on that state is sent as a *plain
//! request* to rqlite's routes, where it has a read consistency level and its rows are streamed.

use super::rules::{ErrorRule, PragmaRule, SendOptions};
use super::statement::InputStatement;
use super::stream::HranaStream;
use crate::db::class::StatementClass;

/// How the next request is sent, or why it cannot be.
pub(super) enum Way {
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
) -> (Way, usize) {
    let first = &unsent[0];
    match options.errors {
        ErrorRule::EndLine => (way_of_line(stream, unsent, pragmas), unsent.len()),
        ErrorRule::FailTransaction { is_complete } => {
            (way_of_transaction(stream, unsent, is_complete), unsent.len())
        }
        _ if stream.can_run_outside(first) => (Way::Request, 1),
        _ if !stream.is_unsupported => {
            let shares = |it: &&InputStatement| first.class.begins() || !stream.can_run_outside(it);
            (Way::Session, unsent.iter().take_while(shares).count())
        }
        _ if options.needs_sessions => (Way::NoSession, 1),
        ErrorRule::Continue if stream.foreign_keys.is_none() => {
            (Way::Request, unsent.iter().take_while(|it| !it.class.is_pragma()).count().max(1))
        }
        ErrorRule::Continue | ErrorRule::Stop => (Way::Request, 1),
    }
}

fn way_of_line(stream: &HranaStream, line: &[InputStatement], pragmas: PragmaRule) -> Way {
    match line {
        [InputStatement { class: StatementClass::ForeignKeys(_), .. }]
            if pragmas == PragmaRule::Typed && !stream.is_open =>
        {
            Way::Cluster
        }
        [InputStatement { class: StatementClass::Blank, .. }] => Way::Text,
        _ if line.iter().all(|it| stream.can_run_outside(it)) => Way::Text,
        _ if stream.is_unsupported => Way::NoSession,
        _ => Way::Session,
    }
}

fn way_of_transaction(stream: &HranaStream, unsent: &[InputStatement], is_complete: bool) -> Way {
    if stream.is_unsupported {
        return if is_complete { Way::Request } else { Way::Unfinished };
    }
    let commits = unsent.last().is_some_and(|it| it.class == StatementClass::Commit);
    let fits_request = is_complete && commits && !stream.is_open;
    let only_reads = |it: &InputStatement| it.is_begin_or_end() || stream.can_run_outside(it);
    match late_pragma_line(stream, unsent, is_complete) {
        Some(_) if fits_request => Way::Request,
        Some(line) => Way::LatePragma(line),
        None if fits_request && unsent.iter().all(only_reads) => Way::Request,
        None => Way::Session,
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
    let is_switch = |it: &&InputStatement| match it.class {
        StatementClass::ForeignKeys(is_on) => stream.foreign_keys != Some(is_on),
        _ => false,
    };
    // A pragma at the end of the file is harmless, because no statement follows it.
    let end = if is_complete {
        unsent.iter().rposition(|it| !it.class.is_control())?
    } else {
        unsent.len()
    };
    unsent[..end].iter().find(is_switch).map(|it| it.line)
}
