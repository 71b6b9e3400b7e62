"""SQLite's limits. A program may lower those that can be checked from the SQL text alone."""

from __future__ import annotations

import sqlite3

from ._errors import Failure
from ._sql import PARAMETERS_MAX

_SQL_LENGTH = 1
_VARIABLE_NUMBER = 9

# The server's values, by the numbers of SQLITE_LIMIT_*.
_OF_SERVER = {
    0: 256 << 20,  # LENGTH
    _SQL_LENGTH: 513 << 20,
    2: 2000,  # COLUMN
    3: 1000,  # EXPR_DEPTH
    4: 500,  # COMPOUND_SELECT
    5: 250_000_000,  # VDBE_OP
    6: 1000,  # FUNCTION_ARG
    7: 0,  # ATTACHED
    8: 10_000,  # LIKE_PATTERN_LENGTH
    _VARIABLE_NUMBER: PARAMETERS_MAX,
    10: 1000,  # TRIGGER_DEPTH
    11: 0,  # WORKER_THREADS
}


class Limits:
    def __init__(self) -> None:
        self._values = dict(_OF_SERVER)

    def replace(self, category: int, limit: int) -> int:
        """Sets a limit and returns the old value. A negative `limit` changes nothing."""
        if category not in _OF_SERVER:
            raise sqlite3.ProgrammingError("'category' is out of bounds")
        old = self._values[category]
        new = old if limit < 0 else min(limit, _OF_SERVER[category])
        if new != old and category not in (_SQL_LENGTH, _VARIABLE_NUMBER):
            raise sqlite3.NotSupportedError("setlimit() cannot change this limit of the server")
        self._values[category] = new
        return old

    def check_text(self, sql: str) -> None:
        if len(sql.encode()) > self._values[_SQL_LENGTH]:
            raise Failure("SQLITE_TOOBIG", "query string is too large").exception()

    def check_parameters(self, count: int) -> None:
        if count > self._values[_VARIABLE_NUMBER]:
            raise Failure("SQLITE_ERROR", "too many SQL variables").exception()
