"""Encodes requests and decodes responses of Hrana, the libSQL protocol for SQL over HTTP.

Queries use `/v3/cursor`, which streams results of any size. Everything else uses `/v3/pipeline`,
which also reports whether a transaction is open afterwards. Each response carries a baton, the
single-use token with which the next request continues the session.
"""

from __future__ import annotations

import json
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from . import _cells
from ._download import Download, cut
from ._errors import Failure
from ._http import Link
from ._sql import Statement

Entry = dict[str, Any]
Values = tuple[Any, ...]

STEP_END: Entry = {"type": "step_end"}

# A result up to this size is fully received before `execute()` returns.
_WHOLE_BYTES_MAX = 128 << 10

_CLOSED = cut("its cursor is closed")
_BROKEN_OFF = cut("an earlier fetch has failed")


class Step(NamedTuple):
    """A statement with its encoded values."""

    statement: Statement
    arguments: bytes = b""
    wants_rows: bool = False
    # The values for further runs of the statement, which must change rows.
    repeats: Sequence[bytes] = ()

    def encode(self) -> bytes:
        if self.repeats:
            values = b",".join([self.arguments, *self.repeats]) if self.arguments else b""
            sql, count = self.statement.json, 1 + len(self.repeats)
            return b'"many":{"sql":%b,"count":%d,"args":[%b]}' % (sql, count, values)
        parts = (self.statement.json, self.arguments, b"true" if self.wants_rows else b"false")
        return b'"stmt":{"sql":%b,"args":[%b],"want_rows":%b}' % parts


class Rows:
    """The rows of one statement, as tuples."""

    download: Download | None = None

    def __init__(self, columns: list[Entry], end: Entry | None = None) -> None:
        self.columns = columns
        # The entry after the last row, once it has been received.
        self.end = end
        # Whether one of the waiting rows may have a `StoredText`.
        self.has_stored_texts = False
        # For threads that share a cursor.
        self._lock = threading.Lock()
        self._rows: deque[Values] = deque()
        self._has_gap = False

    def add_values(self, values: list[Any]) -> None:
        self._rows.extend(zip(*[iter(values)] * len(self.columns)))

    def add_entries(self, entries: list[Any], lines: bytes) -> None:
        """Adds a cursor's entries that follow `step_begin`, and were decoded from `lines`."""
        self.has_stored_texts = b'"stored_texts":' in lines
        end = entries.pop() if isinstance(entries[-1], dict) else None
        self._rows.extend(map(tuple, entries))
        self.end = end

    def take(self) -> Values | None:
        """Returns the next row, or None once the server has reported the end of the result."""
        with self._lock:
            return self._rows.popleft() if self._rows or self._receive() else None

    def take_plain(self, count_max: int) -> list[Values]:
        """Returns some of the next rows, but none at the end or if one may have a `StoredText`."""
        with self._lock:
            rows = self._rows
            if not (rows or self._receive()) or self.has_stored_texts:
                return []
            if count_max < len(rows):
                return [rows.popleft() for _ in range(count_max)]
            self._rows = deque()
            return list(rows)

    def _receive(self) -> bool:
        """Waits for more rows, and returns False if the result is complete."""
        while not self._rows:
            if self.end:
                if self.end["type"] == "step_end":
                    return False
                raise _failure_of(self.end["error"]).exception()
            if self._has_gap or not self.download:
                raise _BROKEN_OFF.exception()
            # A KeyboardInterrupt between these lines drops a block.
            self._has_gap = True
            lines = self.download.take()
            self.add_entries(_cells.decode_lines(lines), lines)
            self._has_gap = False
        return True

    def __del__(self) -> None:
        if self.download:
            self.download.end(_CLOSED)


@dataclass
class Answer:
    baton: str | None
    # The result of each step that has succeeded, except for a cursor.
    results: Sequence[Entry] = ()
    # The error of the first failed step.
    failure: Failure | None = None
    # The counts of the runs that had succeeded in that step, if it has `repeats`.
    partial: Entry | None = None
    # The rows of the last step.
    rows: Rows | None = None
    # None for a cursor response, which does not report the transaction state.
    is_in_transaction: bool | None = None
    ticket: str | None = None
    # Whether the answer was rebuilt from the leader's log after a lost response. If so, it ends at
    # the request's last commit, and the session no longer exists.
    is_rebuilt: bool = False


def cursor_body(baton: str | None, step: Step) -> bytes:
    body = b'{"baton":%b,"plain_rows":true,"batch":{"steps":[{%b}]}}'
    return body % (json.dumps(baton).encode(), step.encode())


def pipeline_body(baton: str | None, steps: Sequence[Step], ticket: str | None = None) -> bytes:
    """Each step runs only if the one before it has succeeded."""
    encoded = [b"{%b}" % step.encode() for step in steps[:1]]
    for before, step in enumerate(steps[1:]):
        encoded.append(b'{"condition":{"type":"ok","step":%d},%b}' % (before, step.encode()))
    batch = b'"batch":{"steps":[%b]}' % b",".join(encoded)
    if ticket:
        return b'{"baton":%b,"ticket":"%b",%b}' % (
            json.dumps(baton).encode(),
            ticket.encode(),
            batch,
        )
    requests = b'[{"type":"batch",%b},{"type":"get_autocommit"}]' % batch
    return b'{"baton":%b,"wants_ticket":true,"requests":%b}' % (
        json.dumps(baton).encode(),
        requests,
    )


def opening_body(pragmas: Sequence[Step], last_rowid: int) -> bytes:
    """Begins a session with the state of a lost one."""
    return b'{"last_row_id":%d,%b' % (last_rowid, pipeline_body(None, pragmas)[1:])


def closing_body(baton: str) -> bytes:
    return b'{"baton":"%b","requests":[{"type":"close"}]}' % baton.encode()


def read_pipeline(link: Link) -> Answer:
    said = json.loads(b"".join(link.body()))
    batch, state = (result["response"] for result in said["results"])
    results = list(filter(None, batch["result"]["step_results"]))
    answer = Answer(said["baton"], results, is_in_transaction=not state["is_autocommit"])
    answer.ticket = said.get("ticket")
    if errors := list(filter(None, batch["result"]["step_errors"])):
        answer.failure = _failure_of(errors[-1])
        answer.partial = errors[-1] if "inserts_done" in errors[-1] else None
    elif results and results[-1]["cols"]:
        answer.rows = _rows_of(results[-1])
    return answer


def read_cursor(link: Link) -> Answer:
    """Reads a cursor response. For a large result, `rows.download` takes over the link."""
    blocks = _whole_lines(link.body())
    entries: list[Any] = []
    received, size, is_large = [], 0, False
    for block in blocks:
        entries += _cells.decode_lines(block)
        received.append(block)
        size += len(block)
        if is_large := size > _WHOLE_BYTES_MAX and isinstance(entries[-1], list):
            break
    baton, last = entries[0]["baton"], entries[-1]
    if not is_large:
        if isinstance(last, list):
            raise ValueError("its end is missing")
        if last["type"] != "step_end":
            return Answer(baton, failure=_failure_of(last["error"]))
    rows = Rows(entries[1]["cols"])
    rows.add_entries(entries[2:], b"".join(received))
    if is_large:
        rows.download = Download(link, blocks)
    return Answer(baton, rows=rows)


def _whole_lines(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Yields blocks of lines, without the last line break."""
    begun: list[bytes] = []
    for piece in pieces:
        lines, line_break, rest = piece.rpartition(b"\n")
        if line_break:
            block, begun = b"".join([*begun, lines]), []
            yield block
        begun.append(rest)


def _rows_of(result: Entry) -> Rows:
    rows = Rows(result["cols"], STEP_END)
    rows.has_stored_texts = "stored_texts" in result
    rows.add_values(_cells.decode_result(result))
    return rows


def _failure_of(error: Entry) -> Failure:
    return Failure(error["code"], error["message"], error.get("extended_code"))
