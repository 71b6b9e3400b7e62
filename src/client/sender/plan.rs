//! Chooses the statements of the next request, and their way. Does no I/O.
//!
//! Statements go to the session. A query that needs nothing of it goes outside, where it has a read
//! level and its rows are streamed.

use super::rules::{ErrorRule, PragmaRule, SendOptions};
use super::statement::InputStatement;
use super::stream::HranaStream;
use crate::db::class::StatementClass;

pub(super) enum Way {
    Session,
    /// A plain request that does what the session would.
    Request,
    /// A plain request with one text.
    Text,
    /// `PRAGMA foreign_keys` for all clients.
    Cluster,
    /// None: the statements need the session that the server lacks.
    NoSession,
    /// None: the transaction must be one request, and its end has not come.
    Unfinished,
    /// None: the same, because of the pragma on this line.
    LatePragma(u64),
}

/// Returns the way of the first statements, and their number.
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

/// The line of a `PRAGMA foreign_keys` that may act inside the transaction of `--transaction`.
/// A session ignores it there, and a DROP TABLE after an OFF could cascade.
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
    // At the end of the file, it has no statement to act on.
    let end = if is_complete {
        unsent.iter().rposition(|it| !it.class.is_control())?
    } else {
        unsent.len()
    };
    unsent[..end].iter().find(is_switch).map(|it| it.line)
}
