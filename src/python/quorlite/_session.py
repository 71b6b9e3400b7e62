"""Runs statements in a server session, and decides which failed requests are safe to retry.

A baton is the single-use token with which a request continues its session. A ticket identifies a
request that may commit, so that its outcome can be looked up if the response is lost.

| the request            | outside a transaction | inside one                               |
|------------------------|-----------------------|------------------------------------------|
| has not run            | is sent again         | is sent again                            |
| may have run           | is sent again         | is sent again: a used baton runs nothing |
| may have committed     | is looked up          | is looked up                             |
| cannot be looked up    | `OutcomeUnknown`      | `OutcomeUnknown` until `rollback()`      |
| finds its session gone | gets a new session    | `TransactionLost` until `rollback()`     |

The lookup (`_tickets`) gives either the results of the request or the certainty that it has not
committed, in which case it is sent again.

The caller holds the connection's lock, except for `interrupt`.
"""

from __future__ import annotations

import sqlite3
import threading
import time
import weakref
from collections.abc import Sequence
from contextlib import suppress
from typing import Callable

from . import _errors, _hrana, _tickets
from ._context import Context
from ._download import Download, cut
from ._errors import INTERRUPTED, LOCKED, LOST, UNAVAILABLE, UNKNOWN, Failure
from ._hrana import Answer, Entry, Step
from ._nodes import PAUSE_SECONDS, Attempts, Nodes, Unserved
from ._progress import Progress
from ._sql import Kind, Statement

_REUSED = "BATON_REUSED"
_SESSION_GONE = ("BATON_INVALID", _REUSED, "STREAM_EXPIRED", LOST)

# A kill is repeated because it misses a request that is still in transit. The attempts are limited
# because a signal handler cannot wait for the request to end.
_KILLS_MAX = 20

_ROLLBACK = Step(Statement("ROLLBACK"))
_COUNT_CHANGES = Step(Statement("SELECT total_changes()"), wants_rows=True)
# The count of the current session is wanted, even if it has restarted.
_COUNT_CHANGES.statement.reads_counters = set()
_FIND_TEMPORARY = Step(
    Statement("SELECT 1 FROM temp.sqlite_schema WHERE name != 'sqlite_sequence' LIMIT 1"),
    wants_rows=True,
)


class _InDoubt(Unserved):
    """A request may have committed, and no leader has reported its outcome."""


class Session:
    """Invariant: while `loss` is set, `is_in_transaction` is true and no statement is sent."""

    def __init__(self, nodes: Nodes, connect_seconds: float) -> None:
        self.nodes = nodes
        self.context = Context()
        self.progress = Progress()
        self.is_in_transaction = False
        self.has_written = False
        self.loss: Failure | None = None
        # Whether a COMMIT has reported the loss, so that the program knows the transaction is over.
        self.has_commit_failed = False
        self._connect_seconds = min(connect_seconds, nodes.failover_seconds)
        self._baton: str | None = None
        self._tickets = _tickets.Tickets(nodes)
        # Whether BEGIN has opened the transaction, so that no RELEASE commits it.
        self._has_begin = False
        self._running: Sequence[Step] | None = None
        self._interrupted: Sequence[Step] | None = None
        self._downloads: list[weakref.ref[Download]] = []

    def run(self, steps: Sequence[Step]) -> Answer:
        """Runs steps until one fails. Returns a step's error in the answer, and raises others."""
        if self.loss:
            raise self.loss.exception()
        answer = self._exchange(steps, self.nodes.failover_seconds)
        while answer.is_rebuilt and not answer.failure and (rest := steps[len(answer.results) :]):
            if self._interrupted:
                answer.failure = INTERRUPTED
                break
            # These steps began outside a transaction, and have committed nothing.
            results, answer = answer.results, self._exchange(rest, self.nodes.failover_seconds)
            answer.results = [*results, *answer.results]
        if self.context.is_temporary_in_doubt and not self.is_in_transaction:
            self._look_for_temporary()
        return answer

    def confirm_total_changes(self) -> None:
        """Asks the server for its count, which includes the rows of triggers."""
        total = self.context.total_changes
        if self._baton and not self.loss:
            # An error here would make a program believe that its last write has failed.
            with suppress(sqlite3.Error):
                rows = self._exchange([_COUNT_CHANGES], 0).rows
                if rows and (row := rows.take()):
                    total.confirm(row[0])

    def begin_within(self, begin: Step, seconds: float) -> Answer:
        """Runs a BEGIN that takes the write lock. Raises SQLITE_BUSY after `seconds`."""
        steps, has_ended = [begin], threading.Event()

        def watch() -> None:
            while not has_ended.wait(seconds):
                self._kill(steps)

        timer = threading.Thread(target=watch, name="quorlite-timeout", daemon=True)
        timer.start()
        try:
            answer = self.run(steps)
        finally:
            has_ended.set()
            timer.join()
        if self._interrupted is steps:
            self.rollback()
            raise LOCKED.exception()
        return answer

    def rollback(self) -> None:
        """Rolls back. Works with no node reachable, because only a COMMIT could commit."""
        self._check_idle()
        if self.is_in_transaction and self._baton:
            with suppress(sqlite3.Error):
                self._exchange([_ROLLBACK], 0)
            if self.is_in_transaction:
                self._abandon()
        self.loss = None
        self.is_in_transaction = self.has_written = self.has_commit_failed = False

    def restore_loss(self, loss: Failure) -> None:
        """Undoes the `rollback()` of a transaction whose commit had reported this loss."""
        self._lose(loss)
        self.has_commit_failed = True

    def interrupt(self) -> None:
        self._end_downloads(INTERRUPTED)
        if steps := self._running:
            self._kill(steps)

    def leave_to_parent(self) -> None:
        """Drops the session in a forked child, without sending anything on the parent's socket."""
        self._running = None
        self._tickets.discard()
        self._forget()
        if self.is_in_transaction:
            self._lose(_errors.lost("it belongs to the parent process"))

    def close(self) -> None:
        """Releases the write lock and temporary tables, the only state that the leader holds."""
        self._end_downloads(cut("its connection is closed"))
        if self._running is not None:
            self.interrupt()
        elif self._baton and (self.is_in_transaction or self.context.has_temporary):
            body, attempts = _hrana.closing_body(self._baton), Attempts(self.nodes)
            while True:
                with suppress(Unserved):
                    self.nodes.call("v3/pipeline", body, lambda link: list(link.body()), False)
                    break
                if not attempts.wait_for_next(0):
                    break
        self.nodes.close()

    def _check_idle(self) -> None:
        if self._running is not None:
            message = "a signal handler or a finalizer cannot use a connection amid a statement"
            raise sqlite3.ProgrammingError(message)

    def _exchange(self, steps: Sequence[Step], seconds: float) -> Answer:
        self._check_idle()
        if self._interrupted:
            # The kill for the interrupted request may still be in transit, so change the tag.
            self._interrupted = None
            self.nodes.renew_tag()
        was_open, may_commit = self.is_in_transaction, self._may_commit(steps)
        try:
            self._running = steps
            self.nodes.on_wait = self._check_progress if self.progress.handler else None
            answer = self._send(steps, may_commit, seconds)
            self._accept(steps, answer)
            if answer.is_rebuilt:
                self.context.assume_temporary()
                self._abandon()
            return answer
        except Unserved as unserved:
            is_in_doubt = isinstance(unserved, _InDoubt)
            raise self._give_up(
                steps, unserved.failure, was_open, is_in_doubt
            ).exception() from None
        except BaseException as error:
            failure = Failure(UNKNOWN, f"{type(error).__name__} has interrupted a request")
            self._give_up(steps, failure, was_open, may_commit)
            raise
        finally:
            self._running = self.nodes.on_wait = None

    def _check_progress(self) -> None:
        # The kill is repeated, because it misses a request that is still in transit.
        if self._interrupted is self._running or self.progress.says_stop():
            self._interrupted = self._running
            self.nodes.kill(self.nodes.tag)

    def _may_commit(self, steps: Sequence[Step]) -> bool:
        is_open, has_written = self.is_in_transaction, self.has_written
        has_begin = is_open and self._has_begin
        for statement, *_ in steps:
            kind = statement.kind
            if kind is Kind.WRITE:
                if not is_open:
                    return True
                has_written = True
            elif kind is Kind.BEGIN:
                is_open = True
            elif kind is Kind.ROLLBACK:
                is_open = has_begin = has_written = False
            elif kind is Kind.COMMIT and not (has_begin and statement.verb == "RELEASE"):
                if has_written:
                    return True
                is_open = has_begin = False
        return False

    def _send(self, steps: Sequence[Step], may_commit: bool, seconds: float) -> Answer:
        """Repeats a request as long as that is safe."""
        attempts, may_have_run, was_refused = Attempts(self.nodes), False, False

        def may_try_again() -> bool:
            patience = seconds if self.nodes.has_answered else self._connect_seconds
            return self._interrupted is not steps and attempts.wait_for_next(patience)

        while True:
            if refusal := self.context.refusal(steps):
                return Answer(self._baton, failure=refusal)
            ticket = None
            try:
                ticket = self._prepare(steps, may_commit)
                return self._attempt(steps, may_commit, ticket)
            except Unserved as unserved:
                failure = unserved.failure
            code = failure.code
            may_have_run |= code in (UNKNOWN, _tickets.USED)
            # A proxy may have passed on the request that it has refused.
            is_in_doubt = failure.is_from_proxy or code in (UNKNOWN, _tickets.USED)
            if ticket and (is_in_doubt or code == _tickets.EXPIRED):
                if outcome := self._find_commit(ticket, failure, may_try_again):
                    return self._tickets.rebuild_answer(self._baton, steps, outcome)
                # A new leader refuses each connection's first ticket, which is no failure.
                if code == _tickets.EXPIRED and not was_refused and self._interrupted is not steps:
                    was_refused = True
                    continue
                if failure.is_from_proxy:
                    raise Unserved(failure)
                failure = failure._replace(code=UNAVAILABLE)
            elif code in _SESSION_GONE and not self.is_in_transaction:
                self._abandon()
            elif code not in (UNAVAILABLE, UNKNOWN):
                raise Unserved(failure)
            if not may_try_again():
                # An earlier attempt may have used the baton, and may hold the write lock.
                raise Unserved(failure._replace(code=UNKNOWN) if may_have_run else failure)

    def _find_commit(
        self, ticket: str, failure: Failure, may_try_again: Callable[[], bool]
    ) -> Entry | None:
        """Returns what a request has committed, or None if it has not and never will commit."""
        while True:
            try:
                outcome = self._tickets.outcome(ticket)
                if outcome["type"] == "committed":
                    return outcome
                if outcome["type"] == "not_committed":
                    return None
                why = "the leader cannot look it up in its log"
                break
            except Unserved as unserved:
                why = unserved.failure.message
                if unserved.failure.code not in (UNAVAILABLE, UNKNOWN) or not may_try_again():
                    break
        if failure.code == _tickets.EXPIRED:
            # The request was refused. It has run only if a proxy has also sent it elsewhere.
            return None
        raise _InDoubt(Failure(UNKNOWN, f"{failure.message}, and then: {why}"))

    def _prepare(self, steps: Sequence[Step], may_commit: bool) -> str | None:
        """Opens a session if there is none, and returns the ticket for the steps."""
        try:
            if self._baton is None and steps:
                self._open()
            return self._tickets.take() if may_commit else None
        except Unserved as unserved:
            raise Unserved(_without_doubt(unserved.failure)) from None

    def _attempt(self, steps: Sequence[Step], may_commit: bool, ticket: str | None) -> Answer:
        if len(steps) != 1 or steps[0].statement.kind is not Kind.QUERY or not steps[0].wants_rows:
            return self._call_pipeline(_hrana.pipeline_body(self._baton, steps, ticket), may_commit)
        body = _hrana.cursor_body(self._baton, steps[0])
        answer = self.nodes.call("v3/cursor", body, _hrana.read_cursor, False)
        if answer.rows and answer.rows.download:
            answer.rows.download.progress = self.progress
            self.nodes.detach()
            alive = [it for it in self._downloads if it()]
            self._downloads = [*alive, weakref.ref(answer.rows.download)]
        elif answer.failure and answer.failure.code in (UNAVAILABLE, UNKNOWN):
            self._baton = answer.baton
            raise Unserved(answer.failure)
        return answer

    def _call_pipeline(self, body: bytes, may_commit: bool) -> Answer:
        answer = self.nodes.call("v3/pipeline", body, _hrana.read_pipeline, may_commit)
        if answer.ticket:
            self._tickets.keep(answer.ticket)
        return answer

    def _open(self) -> None:
        """Begins a session with the pragmas and the row id of the last one."""
        body = _hrana.opening_body(list(self.context.pragmas.values()), self.context.last_rowid)
        answer = self._call_pipeline(body, False)
        if answer.failure:
            raise Unserved(answer.failure)
        self._baton = answer.baton

    def _accept(self, steps: Sequence[Step], answer: Answer) -> None:
        self._baton = answer.baton
        # Whether a transaction was surely open before the step that has failed.
        was_open = self.is_in_transaction
        results = [*answer.results, answer.partial] if answer.partial else answer.results
        for (statement, *_), result in zip(steps, results):
            self.context.note(statement, result, was_open)
            if statement.kind is Kind.WRITE:
                self.has_written = True
            elif statement.kind is Kind.BEGIN and not was_open:
                was_open, self._has_begin = True, statement.verb == "BEGIN"
            elif statement.kind in (Kind.COMMIT, Kind.ROLLBACK):
                was_open = self._has_begin = self._has_begin and statement.verb == "RELEASE"
        if answer.is_in_transaction is not None:
            self.is_in_transaction = answer.is_in_transaction
        if answer.failure:
            self._accept_failure(steps[len(answer.results)].statement, answer.failure, was_open)
            if self._interrupted is steps and answer.failure.code.endswith("KILLED"):
                answer.failure = INTERRUPTED
        if not self.is_in_transaction:
            self.has_written = self._has_begin = False

    def _accept_failure(self, statement: Statement, failure: Failure, was_open: bool) -> None:
        # With OR FAIL, a statement keeps the rows before its error.
        self.has_written |= statement.kind is Kind.WRITE
        self.context.note_failure(statement)
        # With OR ROLLBACK, the program itself requested the rollback.
        is_asked_for = failure.code == "SQLITE_CONSTRAINT" and statement.kind is Kind.WRITE
        if statement.kind is Kind.ROLLBACK or not (was_open or self.is_in_transaction):
            return
        if failure.loses_transaction or failure.code == UNKNOWN:
            self._lose(failure)
        elif not self.is_in_transaction and not is_asked_for:
            self._lose(_errors.lost(failure.message))

    def _give_up(
        self, steps: Sequence[Step], failure: Failure, was_open: bool, may_commit: bool
    ) -> Failure:
        """Updates the state after a request without a result, and returns the error to raise."""
        may_have_run = failure.code == UNKNOWN
        for step in steps:
            self.context.note_failure(step.statement)
        self.is_in_transaction = was_open
        if may_have_run and may_commit:
            failure = _errors.unknown(failure.message)
            if was_open or any(step.statement.kind is Kind.BEGIN for step in steps):
                self._lose(failure)
        elif was_open:
            is_reused = failure.code == _REUSED
            loss = _errors.lost("a response has not arrived" if is_reused else failure.message)
            self._lose(loss)
            # Retrying does not help with errors such as a full disk or a wrong password.
            if failure.code in (UNKNOWN, UNAVAILABLE, *_SESSION_GONE):
                failure = loss
        else:
            failure = _without_doubt(failure)
        if was_open or may_have_run:
            self._abandon()
        return failure

    def _lose(self, loss: Failure) -> None:
        self.loss, self.is_in_transaction = loss, True

    def _abandon(self) -> None:
        """Drops the session and kills its transaction, which would block other writers."""
        tag, had_session = self.nodes.tag, self._baton is not None
        self._forget()
        if had_session:
            self.nodes.kill(tag)

    def _forget(self) -> None:
        self._baton = None
        self.context.end_session()
        self.nodes.close()
        self.nodes.renew_tag()

    def _look_for_temporary(self) -> None:
        self.context.has_temporary, self.context.is_temporary_in_doubt = True, False
        # The program's own statement has succeeded, so this one must not raise.
        with suppress(sqlite3.Error):
            if rows := self._exchange([_FIND_TEMPORARY], self.nodes.failover_seconds).rows:
                self.context.has_temporary = rows.take() is not None

    def _kill(self, steps: Sequence[Step]) -> None:
        tag = self.nodes.tag
        self._interrupted = steps
        for _ in range(_KILLS_MAX):
            if self._running is not steps or self.nodes.kill(tag):
                return
            time.sleep(PAUSE_SECONDS)

    def _end_downloads(self, failure: Failure) -> None:
        for reference in self._downloads:
            if download := reference():
                download.end(failure)


def _without_doubt(failure: Failure) -> Failure:
    """Turns `UNKNOWN` into `UNAVAILABLE`, for a request that cannot have committed anything."""
    return failure._replace(code=UNAVAILABLE) if failure.code == UNKNOWN else failure
