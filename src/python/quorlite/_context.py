"""What a session carries from one transaction to the next.

The server's baton holds all of it, and works on a new leader. But a baton works only once, so a
lost response can end a session. The next one then gets the pragmas again. What it cannot get is
refused, because a statement would silently mean something else.
"""

from __future__ import annotations

from collections.abc import Sequence

from ._errors import TEMPORARY_LOST, UNAVAILABLE, Failure
from ._hrana import Entry, Step
from ._sql import Statement


class Context:
    def __init__(self) -> None:
        self.pragmas: dict[str, Step] = {}
        self.last_rowid = 0
        # Whether there were temporary objects at the end of the last transaction.
        self.has_temporary = False
        self.is_temporary_in_doubt = False
        self._is_temporary_lost = False
        self._used_counters: set[str] = set()
        self._lost_counters: set[str] = set()

    def note(self, statement: Statement, result: Entry, is_in_transaction: bool) -> None:
        """Follows a statement that has succeeded."""
        if result["last_insert_rowid"] is not None:
            self.last_rowid = int(result["last_insert_rowid"])
        if statement.sets_counters:
            self._used_counters |= statement.sets_counters
            self._lost_counters -= statement.sets_counters
        elif statement.setting:
            # SQLite ignores this one in a transaction.
            if not (statement.setting == "FOREIGN_KEYS" and is_in_transaction):
                self.pragmas[statement.setting] = Step(statement)
        elif statement.may_create_temporary or (statement.verb == "DROP" and self.has_temporary):
            self.is_temporary_in_doubt = True
            self.has_temporary |= not is_in_transaction

    def assume_temporary(self) -> None:
        """Settles a doubt about temporary objects when their session can no longer be asked."""
        self.has_temporary |= self.is_temporary_in_doubt
        self.is_temporary_in_doubt = False

    def end_session(self) -> None:
        self._is_temporary_lost = self.has_temporary
        self._lost_counters = set(self._used_counters)

    def refusal(self, steps: Sequence[Step]) -> Failure | None:
        """Says why the steps cannot run, if they need what has ended with a session."""
        if self._is_temporary_lost:
            return TEMPORARY_LOST
        lost = self._lost_counters
        for statement, _, _ in steps if lost else ():
            if names := statement.reads_counters & lost:
                message = f"the value of {min(names).lower()}() was lost with a broken connection"
                return Failure(UNAVAILABLE, f"{message}: use the cursor's lastrowid or rowcount")
            lost = lost - statement.sets_counters
        return None
