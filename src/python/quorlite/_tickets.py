"""Finds out what a request has committed after its response was lost.

A request that may commit carries a ticket from the previous response. The leader records the
ticket in its log, with the row count and the row id. Any later leader can then report the outcome.
The answer is final, because the request cannot commit once its ticket has been looked up.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ._errors import RESULT_LOST, Failure
from ._hrana import STEP_END, Answer, Entry, Rows, Step
from ._http import Link
from ._nodes import Nodes, Unserved

EXPIRED = "TICKET_EXPIRED"
USED = "TICKET_USED"

# The leader searches its log from where the ticket was issued, and it deletes old entries. A ticket
# of this age is therefore replaced before it is used.
_RENEWAL_SECONDS = 5.0

_ROWS_LOST = {
    "code": RESULT_LOST,
    "message": "the write has committed, but the response with its rows was lost: do not repeat it",
}
_MESSAGE_LOST = "the statement has failed with {}, and the response with the details was lost"


class Tickets:
    """Holds the ticket for a connection's next commit."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._ticket: str | None = None
        self._received_at = 0.0

    def keep(self, ticket: str) -> None:
        self._ticket, self._received_at = ticket, time.monotonic()

    def discard(self) -> None:
        self._ticket = None

    def take(self) -> str:
        """Returns an unused ticket."""
        ticket, self._ticket = self._ticket, None
        if ticket and time.monotonic() - self._received_at <= _RENEWAL_SECONDS:
            return ticket
        return str(self._call({"requests": [], "wants_ticket": True}, "ticket")[0])

    def outcome(self, ticket: str) -> Entry:
        """Looks up a ticket once. The type is `committed`, `not_committed` or `unknown`."""
        outcome, fresh = self._call({"requests": [], "outcome_of": ticket}, "outcome", "ticket")
        self.keep(fresh)
        return dict(outcome)

    def rebuild_answer(self, baton: str | None, steps: Sequence[Step], outcome: Entry) -> Answer:
        """Returns the answer to the steps up to the request's last commit."""
        results: list[Entry] = [{"affected_row_count": 0, "last_insert_rowid": None}]
        results *= outcome["steps"]
        answer = Answer(baton, results, is_in_transaction=False, is_rebuilt=True)
        if results:
            # The outcome has the total of all steps, which is all that a cursor reports.
            results[-1] = outcome
        if error := outcome["error"]:
            message = _MESSAGE_LOST.format(error["extended_code"] or error["code"])
            answer.failure = Failure(error["code"], message, error["extended_code"])
            if not results and steps[0].repeats:
                answer.partial = outcome
        elif outcome["has_columns"]:
            answer.rows = self._rebuild_rows(steps[len(results) - 1], outcome["values"])
        return answer

    def _rebuild_rows(self, step: Step, values: list[str] | None) -> Rows:
        columns: list[Entry] = []
        with suppress(Unserved, LookupError):
            request = {"type": "describe", "sql": step.statement.text}
            (results,) = self._call({"requests": [request]}, "results")
            columns = results[0]["response"]["result"]["cols"]
        if values is None or not columns or len(values) % len(columns):
            return Rows(columns, {"type": "step_error", "error": _ROWS_LOST})
        rows = Rows(columns, STEP_END)
        rows.add_values(list(map(int, values)))
        return rows

    def _call(self, body: Entry, *keys: str) -> list[Any]:
        """Sends a request that needs no session, and returns these fields of the response."""

        def read(link: Link) -> list[Any]:
            response = json.loads(b"".join(link.body()))
            return [response[key] for key in keys]

        return self._nodes.call("v3/pipeline", json.dumps(body).encode(), read, False)
