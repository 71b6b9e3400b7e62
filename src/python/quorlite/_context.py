"""Tracks the state that a session carries from one transaction to the next.

The baton (Hrana's token for continuing a session) holds this state, and is also valid on a new
leader. A baton can be used only once, however, so a lost response can end a session. The pragmas
and the last row id are then passed to the next session. Temporary objects and counters such as
`changes()` cannot be restored, so statements that may depend on them are refused rather than
silently changing meaning.
"""

from __future__ import annotations

from collections.abc import Sequence

from ._errors import TEMPORARY_LOST, UNAVAILABLE, Failure
from ._hrana import Entry, Step
from ._sql import Kind, Statement

_ROWID = "LAST_INSERT_ROWID"


class TotalChanges:
    """A connection's `total_changes`, which must not restart when a session ends.

    Only the server counts the rows of triggers and foreign key actions. Until it has confirmed the
    value, the row counts of the statements themselves are added.
    """

    def __init__(self) -> None:
        self.value = 0
        self.is_stale = False
        self._before_session = 0

    def add(self, rows: int) -> None:
        self.value += rows
        self.is_stale = True

    def confirm(self, session_total: int) -> None:
        self.value, self.is_stale = max(self.value, self._before_session + session_total), False

    def end_session(self) -> None:
        self._before_session, self.is_stale = self.value, False


class Context:
    def __init__(self) -> None:
        self.pragmas: dict[str, Step] = {}
        self.last_rowid = 0
        # Whether a failed or unanswered INSERT may have set another row id.
        self._is_rowid_in_doubt = False
        self.total_changes = TotalChanges()
        # Whether there were temporary objects at the end of the last transaction.
        self.has_temporary = False
        self.is_temporary_in_doubt = False
        self._is_temporary_lost = False
        self._used_counters: set[str] = set()
        self._lost_counters: set[str] = set()

    def note(self, statement: Statement, result: Entry, is_in_transaction: bool) -> None:
        """Records the effects of a successful statement on the session state."""
        if result["last_insert_rowid"] is not None:
            self.last_rowid = int(result["last_insert_rowid"])
            self._is_rowid_in_doubt = False
        if statement.kind is Kind.WRITE or result["affected_row_count"]:
            self.total_changes.add(result["affected_row_count"])
        if statement.sets_counters:
            self._used_counters |= {"TOTAL_CHANGES", *statement.sets_counters}
            self._lost_counters -= statement.sets_counters
        elif statement.setting:
            # SQLite ignores this pragma in a transaction.
            if not (statement.setting == "FOREIGN_KEYS" and is_in_transaction):
                self.pragmas[statement.setting] = Step(statement)
        elif statement.may_create_temporary or (statement.verb == "DROP" and self.has_temporary):
            self.is_temporary_in_doubt = True
            self.has_temporary |= not is_in_transaction

    def note_failure(self, statement: Statement) -> None:
        """Records that a statement without a result may have changed rows, as with OR FAIL."""
        self.total_changes.is_stale |= statement.kind is Kind.WRITE
        self._is_rowid_in_doubt |= _ROWID in statement.sets_counters

    def assume_temporary(self) -> None:
        """Assumes that unconfirmed temporary objects exist, as the session cannot be queried."""
        self.has_temporary |= self.is_temporary_in_doubt
        self.is_temporary_in_doubt = False

    def end_session(self) -> None:
        self._is_temporary_lost = self.has_temporary
        self._lost_counters = self._used_counters - {_ROWID}
        if self._is_rowid_in_doubt:
            self._lost_counters.add(_ROWID)
        self.total_changes.end_session()

    def refusal(self, steps: Sequence[Step]) -> Failure | None:
        """Returns an error if the steps need state that was lost with an earlier session."""
        if self._is_temporary_lost:
            return TEMPORARY_LOST
        lost = self._lost_counters
        for statement, *_ in steps if lost else ():
            if names := statement.reads_counters & lost:
                message = f"the value of {min(names).lower()}() was lost with a broken connection"
                advice = "use the attribute lastrowid, rowcount or total_changes"
                return Failure(UNAVAILABLE, f"{message}: {advice}")
            lost = lost - statement.sets_counters
        return None
