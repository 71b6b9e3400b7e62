"""Encodes requests and decodes responses of Hrana, the libSQL protocol for SQL over HTTP.

Queries use `/v3/cursor`, which streams results of any size. Everything else uses `/v3/pipeline`,
which also reports whether a transaction is open afterwards. Each response carries a baton, the
single-use token with which the next request continues the session.
"""

from __future__ import annotations

import json
import threading
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._download import Download, cut
from ._errors import Failure
from ._http import Link
from ._sql import Statement

Entry = dict[str, Any]

# A result up to this size is fully received before `execute()` returns. Decoded, it needs ten times
# as much memory.
_WHOLE_BYTES_MAX = 128 << 10

_CLOSED = cut("its cursor is closed")
_BROKEN_OFF = cut("an earlier fetch has failed")


class Step(NamedTuple):
    """A statement with its encoded values."""

    statement: Statement
    arguments: bytes = b""
    wants_rows: bool = False

    def encode(self) -> bytes:
        parts = (self.statement.json, self.arguments, b"true" if self.wants_rows else b"false")
        return b'"stmt":{"sql":%b,"args":[%b],"want_rows":%b}' % parts


class Rows:
    """The rows of one statement, in the form of a cursor's entries."""

    download: Download | None = None

    def __init__(self, columns: list[Entry], entries: Iterable[Entry]) -> None:
        self.columns = columns
        # For threads that share a cursor.
        self.lock = threading.Lock()
        self._entries = deque(entries)
        self._has_gap = False

    def take(self) -> Entry | None:
        """Returns the next row, or None once the server has reported the end of the result."""
        if not self._entries:
            if self._has_gap or not self.download:
                raise _BROKEN_OFF.exception()
            # A KeyboardInterrupt between these lines drops a block.
            self._has_gap = True
            self._entries.extend(_entries_of(self.download.take()))
            self._has_gap = False
        entry = self._entries[0]
        if entry["type"] == "row":
            return self._entries.popleft()
        if entry["type"] == "step_end":
            return None
        raise _failure_of(entry["error"]).exception()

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
    # The rows of the last step.
    rows: Rows | None = None
    # None for a cursor response, which does not report the transaction state.
    is_in_transaction: bool | None = None
    ticket: str | None = None
    # Whether the answer was rebuilt from the leader's log after a lost response. If so, it ends at
    # the request's last commit, and the session no longer exists.
    is_rebuilt: bool = False


def cursor_body(baton: str | None, step: Step) -> bytes:
    return b'{"baton":%b,"batch":{"steps":[{%b}]}}' % (json.dumps(baton).encode(), step.encode())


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
    elif results and results[-1]["cols"]:
        answer.rows = _rows_of(results[-1])
    return answer


def read_cursor(link: Link) -> Answer:
    """Reads a cursor response. For a large result, `rows.download` takes over the link."""
    blocks = _whole_lines(link.body())
    entries: list[Entry] = []
    size = 0
    for block in blocks:
        entries += _entries_of(block)
        size += len(block)
        if size > _WHOLE_BYTES_MAX and entries[-1].get("type") == "row":
            rows = Rows(entries[1]["cols"], entries[2:])
            rows.download = Download(link, blocks)
            return Answer(entries[0]["baton"], rows=rows)
    if entries[-1]["type"] == "step_end":
        return Answer(entries[0]["baton"], rows=Rows(entries[1]["cols"], entries[2:]))
    return Answer(entries[0]["baton"], failure=_failure_of(entries[-1]["error"]))


def _whole_lines(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Yields blocks of lines, without the last line break."""
    begun: list[bytes] = []
    for piece in pieces:
        lines, line_break, rest = piece.rpartition(b"\n")
        if line_break:
            block, begun = b"".join([*begun, lines]), []
            yield block
        begun.append(rest)


def _entries_of(block: bytes) -> list[Entry]:
    entries: list[Entry] = json.loads("[" + block.replace(b"\n", b",").decode() + "]")
    return entries


def _rows_of(result: Entry) -> Rows:
    entries: list[Entry] = [{"type": "row", "row": row} for row in result["rows"]]
    for index, text in result.get("stored_texts", ()):
        row, column = divmod(index, len(result["cols"]))
        entries[row].setdefault("stored_texts", []).append((column, text))
    return Rows(result["cols"], [*entries, {"type": "step_end"}])


def _failure_of(error: Entry) -> Failure:
    return Failure(error["code"], error["message"], error.get("extended_code"))
