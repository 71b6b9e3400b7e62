//! Builds a batch from queued requests and reports its outcome to waiting clients.

use std::ops::Range;

use crossbeam_channel::Sender;

use super::deliver::FailedStatement;
use crate::api::Limits;
use crate::api::body::Submission;
use crate::api::encode::reply::status_for;
use crate::common::http::Reply;
use crate::common::memory::Reservation;
use crate::common::util::error_code::ErrorCode;
use crate::engine::history::REQUEST_SEPARATOR;
use crate::engine::sql::lexer::{Kind, Tokens};
use crate::engine::sql::scan::{contains, must_run_alone};
use crate::replication::command::sender::{CALLER_IDS_BYTES_MAX, WriteSender};
use crate::replication::command::{RecordedRequest, Statement, parse_statements};

/// A request in the queue.
pub(super) struct WriteQueueItem {
    pub(super) submission: Submission,
    /// The request's `Authorization`.
    pub(super) credentials: Option<String>,
    /// The id by which the client identifies itself in the history, or empty if it has sent none.
    pub(super) caller_id: String,
    /// Whether the request needs its own batch.
    pub(super) is_alone: bool,
    /// Receives the outcome, if the client is waiting.
    pub(super) waiter: Option<Sender<Result<(), QueuedWriteError>>>,
}

/// Whether the statements need their own batch. An open transaction, a pragma or a temporary table
/// lasts until the batch ends and would affect other requests, and a counter could be theirs.
pub(super) fn must_be_alone(statements: &[Statement]) -> bool {
    let reads_counter =
        |sql| ["last_insert_rowid", "changes"].iter().any(|name| contains(sql, name));
    statements
        .iter()
        .any(|Statement { sql, .. }| must_run_alone(sql) || is_temporary(sql) || reads_counter(sql))
}

/// Whether `sql` creates a temporary object or refers to the `temp` schema.
fn is_temporary(sql: &str) -> bool {
    let mut before = None;
    Tokens::of(sql).filter(|token| token.kind != Kind::Blank).any(|token| {
        let before = before.replace(token);
        before.is_some_and(|before| {
            let creates = before.is_word("CREATE");
            let names = before.name().is_some_and(|name| name.eq_ignore_ascii_case("temp"));
            (creates && (token.is_word("TEMP") || token.is_word("TEMPORARY")))
                || (names && token.is_sign("."))
        })
    })
}

/// The reason why a queued request was not confirmed as fully written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum QueuedWriteError {
    /// It may have been written.
    Unknown(String),
    /// It will never be written. Holds the HTTP status and the reason.
    Lost(u16, String),
    /// Like `Lost`, because a user has killed the batch at the statement with this index.
    Killed(usize, String),
    /// A statement failed, and this is its error.
    Failed(String),
}

impl QueuedWriteError {
    pub(super) fn reason(&self) -> &str {
        match self {
            Self::Unknown(reason)
            | Self::Lost(_, reason)
            | Self::Killed(_, reason)
            | Self::Failed(reason) => reason,
        }
    }

    /// Reflects the failure in the status or headers, for clients that ignore the body.
    pub(super) fn apply_to(&self, reply: Reply) -> Reply {
        match self {
            Self::Unknown(_) => reply.of_unknown_outcome(),
            Self::Lost(status, _) => Reply { status: *status, ..reply },
            Self::Killed(..) => Reply { status: status_for(ErrorCode::Killed), ..reply },
            // As for unqueued writes, an SQL error appears only in the body.
            Self::Failed(_) => reply,
        }
    }
}

/// A request whose client waits for the outcome.
pub(super) struct QueueWaiter {
    sender: Sender<Result<(), QueuedWriteError>>,
    /// The request's statements, as indexes into the batch.
    statements: Range<usize>,
}

impl QueueWaiter {
    /// Returns this request's outcome. `failures` must be in statement order.
    fn outcome(
        &self,
        failures: &[FailedStatement],
        is_transaction: bool,
    ) -> Result<(), QueuedWriteError> {
        let index = failures.partition_point(|failure| failure.statement < self.statements.start);
        let own_failure =
            failures.get(index).filter(|failure| failure.statement < self.statements.end);
        if let Some(failure) = own_failure {
            return Err(QueuedWriteError::Failed(failure.error.clone()));
        }
        match failures.first() {
            Some(FailedStatement { error: reason, .. })
                if is_transaction && !self.statements.is_empty() =>
            {
                let reason =
                    format!("the transaction shared with other queued writes was undone: {reason}");
                Err(QueuedWriteError::Failed(reason))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// A batch being collected. It becomes one log entry.
#[derive(Default)]
pub(super) struct QueuedBatch {
    /// The `Authorization` header shared by all its requests.
    pub(super) credentials: Option<String>,
    pub(super) statements: Vec<Statement>,
    /// The array so far, without its closing bracket; empty before the first statement.
    pub(super) payload: Vec<u8>,
    /// The requests' memory reservations, which now cover `payload`.
    pub(super) held: Vec<Reservation>,
    pub(super) waiters: Vec<QueueWaiter>,
    /// For each request: its range in `payload`, and whether its client waits.
    pub(super) requests: Vec<(Range<usize>, bool)>,
    /// The caller id of each request that has statements, separated by commas.
    pub(super) caller_ids: String,
    pub(super) has_caller_id: bool,
    /// Whether the batch holds a request that must run alone.
    pub(super) is_alone: bool,
}

impl QueuedBatch {
    /// Whether the batch would still be a valid single request after adding `item`.
    pub(super) fn accepts(&self, item: &WriteQueueItem, limits: &Limits) -> bool {
        let Submission { statements, payload, .. } = &item.submission;
        let count = self.statements.len() + statements.len();
        // The separator replaces the item's first bracket.
        let separator = if self.payload.is_empty() { 0 } else { REQUEST_SEPARATOR.len() - 1 };
        let bytes = (self.payload.len() + separator + payload.len()) as u64;
        // The log keeps only a prefix of a batch's JSON, and the history cannot show a request
        // beyond it. A batch with caller ids must therefore stay within that prefix.
        let keeps_caller_ids = !self.has_caller_id && item.caller_id.is_empty()
            || self.caller_ids.len() + item.caller_id.len() < CALLER_IDS_BYTES_MAX
                && bytes <= RecordedRequest::JSON_BYTES_MAX as u64;
        !(item.is_alone || self.is_alone)
            && keeps_caller_ids
            && item.credentials == self.credentials
            && count <= limits.statements_max
            && bytes <= limits.body_bytes_max.min(limits.held_bytes_max)
            && bytes <= limits.forwarded_bytes_max
    }

    pub(super) fn add(&mut self, mut item: WriteQueueItem) {
        self.is_alone |= item.is_alone;
        let (start, is_awaited) = (self.statements.len(), item.waiter.is_some());
        let statements = start..start + item.submission.statements.len();
        self.waiters.extend(item.waiter.take().map(|sender| QueueWaiter { sender, statements }));
        if item.submission.statements.is_empty() {
            return self.requests.push((0..0, is_awaited));
        }
        self.caller_ids.extend([if self.payload.is_empty() { "" } else { "," }, &item.caller_id]);
        self.has_caller_id |= !item.caller_id.is_empty();
        self.statements.append(&mut item.submission.statements);
        self.payload.extend_from_slice(if self.payload.is_empty() {
            b"["
        } else {
            REQUEST_SEPARATOR
        });
        let start = self.payload.len();
        self.payload.extend_from_slice(array_contents(&item.submission.payload));
        // A client's own whitespace must not look like a separator.
        self.payload[start..]
            .iter_mut()
            .filter(|byte| **byte == b'\r')
            .for_each(|byte| *byte = b' ');
        self.requests.push((start..self.payload.len(), is_awaited));
        self.held.push(item.submission.held);
    }

    /// Completes the payload, after which no request can be added.
    pub(super) fn close(&mut self) {
        self.payload.push(b']');
        let caller_ids = self.has_caller_id.then(|| self.caller_ids.clone());
        WriteSender { caller_ids, ..WriteSender::default() }.append_to(&mut self.payload);
    }

    /// Passes each request to `flush` as a separate batch.
    pub(super) fn one_by_one(self, mut flush: impl FnMut(Self)) {
        let (mut waiters, mut caller_ids) = (self.waiters.into_iter(), self.caller_ids.split(','));
        for (range, is_awaited) in self.requests {
            // A request without statements only waits for those before it.
            let is_empty = range.is_empty();
            let mut payload = [b"[", &self.payload[range], b"]"].concat();
            let read = || parse_statements(&payload).expect("it was read before").0;
            let statements = if is_empty { Vec::new() } else { read() };
            payload.pop();
            let waiter = if is_awaited { waiters.next() } else { None };
            let waiter =
                waiter.map(|waiter| QueueWaiter { statements: 0..statements.len(), ..waiter });
            let caller_id = if is_empty { "" } else { caller_ids.next().unwrap_or_default() };
            flush(Self {
                caller_ids: caller_id.to_owned(),
                has_caller_id: !caller_id.is_empty(),
                credentials: self.credentials.clone(),
                statements,
                payload,
                waiters: waiter.into_iter().collect(),
                ..Self::default()
            });
        }
    }

    /// Sends each waiting client the outcome of its own statements.
    pub(super) fn notify_waiters(
        self,
        result: &Result<Vec<FailedStatement>, QueuedWriteError>,
        is_transaction: bool,
    ) {
        for waiter in self.waiters {
            let outcome = match result {
                Ok(failures) => waiter.outcome(failures, is_transaction),
                Err(unwritten) => Err(unwritten.clone()),
            };
            // The client may have stopped waiting.
            drop(waiter.sender.try_send(outcome));
        }
    }
}

/// Returns a JSON array without its brackets.
pub(crate) fn array_contents(array: &[u8]) -> &[u8] {
    let start = array.iter().position(|byte| *byte == b'[').map_or(0, |position| position + 1);
    &array[start..array.len().saturating_sub(1).max(start)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::body::parse_json;
    use crate::api::encode::reply;

    fn item(body: &str) -> WriteQueueItem {
        let submission = parse_json(body.as_bytes().into(), &Limits::default()).ok();
        let submission = submission.unwrap();
        let is_alone = must_be_alone(&submission.statements);
        WriteQueueItem {
            submission,
            credentials: None,
            caller_id: String::new(),
            is_alone,
            waiter: None,
        }
    }

    #[test]
    fn a_batch_is_no_larger_than_a_request_may_be() {
        let accepts = |body_bytes_max, statements_max| {
            let limits = Limits { body_bytes_max, statements_max, ..Limits::default() };
            let mut pending = QueuedBatch::default();
            assert!(pending.accepts(&item("[\"a\"]"), &limits), "what was let in alone stays so");
            pending.add(item("[\"a\"]"));
            pending.accepts(&item("[\"b\",\"c\"]"), &limits)
        };
        assert_eq!("[\"a\"\r,\"b\",\"c\"]".len(), 14);
        assert!(accepts(14, 3) && !accepts(13, 3) && !accepts(14, 2));
    }

    #[test]
    fn request_that_affects_others_gets_its_own_batch() {
        let accepts = |first: &str, second: &str| {
            let mut pending = QueuedBatch::default();
            pending.add(item(first));
            pending.accepts(&item(second), &Limits::default())
        };
        let plain = "[\"INSERT INTO t(temp) VALUES('BEGIN')\"]";
        assert!(accepts(plain, plain) && accepts(plain, "[\"CREATE TABLE temp(a)\"]"));
        for sql in [
            "PRAGMA foreign_keys=ON",
            "DELETE FROM p; /* x */ pragma foreign_keys(1)",
            "BEGIN",
            "SAVEPOINT a",
            "COMMIT",
            "DELETE FROM p; end",
            "ROLLBACK",
            "CREATE /* x */ temp TABLE a(b)",
            "DELETE FROM p; CREATE TABLE Temp.a(b)",
        ] {
            let alone = format!("[\"DELETE FROM p\", \"{sql}\"]");
            assert!(!accepts(plain, &alone) && !accepts(&alone, plain), "{sql}");
        }
    }

    #[test]
    fn lost_and_unknown_writes_show_in_status_or_headers() {
        let reason = String::new;
        let lost = QueuedWriteError::Lost(503, reason()).apply_to(reply::empty(200));
        assert_eq!((lost.status, lost.is_of_unknown_outcome()), (503, false));
        let unknown = QueuedWriteError::Unknown(reason()).apply_to(reply::empty(200));
        assert_eq!((unknown.status, unknown.is_of_unknown_outcome()), (200, true));
        let failed = QueuedWriteError::Failed(reason()).apply_to(reply::empty(200));
        assert_eq!((failed.status, failed.is_of_unknown_outcome()), (200, false));
    }

    #[test]
    fn waiter_gets_the_first_error_of_its_own_statements() {
        let errors = |is_transaction, failures: &[usize]| {
            let mut pending = QueuedBatch::default();
            let bodies = ["[\"a\", \"b\"]", "[\"\"]", "[\"c\", \"d\", \"e\"]"];
            let receivers = bodies.map(|body| {
                let (sender, receiver) = crossbeam_channel::bounded(1);
                pending.add(WriteQueueItem { waiter: Some(sender), ..item(body) });
                receiver
            });
            let failure =
                |&statement: &usize| FailedStatement { statement, error: statement.to_string() };
            pending.notify_waiters(&Ok(failures.iter().map(failure).collect()), is_transaction);
            receivers.map(|receiver| match receiver.try_recv().unwrap() {
                Ok(()) => String::new(),
                Err(unwritten) => unwritten.reason().to_owned(),
            })
        };
        assert_eq!(errors(false, &[]), ["", "", ""]);
        assert_eq!(errors(false, &[1]), ["1", "", ""]);
        assert_eq!(errors(false, &[0, 1, 3, 4]), ["0", "", "3"]);
        let [first, empty, last] = errors(true, &[2]);
        assert!(first.ends_with("undone: 2") && empty.is_empty() && last == "2", "{first}");
    }

    #[test]
    fn a_batch_is_the_requests_arrays_joined() {
        let mut pending = QueuedBatch::default();
        for body in [" [\"a\"] tail", "[\"\"]", "[[\"b\", [1]], \"c\" ]"] {
            pending.add(item(body));
        }
        pending.payload.push(b']');
        assert_eq!(pending.payload, b"[\"a\"\r,[\"b\", [1]], \"c\" ]");
        assert_eq!(parse_statements(&pending.payload).unwrap().0, pending.statements);
        assert_eq!(pending.requests.len(), 3);
    }

    #[test]
    fn a_request_that_only_waits_survives_the_split_of_its_batch() {
        let write = parse_json(b"[\"a\"]"[..].into(), &Limits::default()).ok().unwrap();
        let (mut pending, mut counts) = (QueuedBatch::default(), Vec::new());
        for submission in
            [write, Submission::without_body(Vec::new(), crate::common::memory::work())]
        {
            pending.add(WriteQueueItem {
                submission,
                credentials: None,
                caller_id: String::new(),
                is_alone: false,
                waiter: None,
            });
        }
        pending.one_by_one(|single| counts.push(single.statements.len()));
        assert_eq!(counts, [1, 0]);
    }
}
