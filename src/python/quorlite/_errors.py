"""Maps the server's error codes to `sqlite3` exceptions, and defines two new exceptions."""

from __future__ import annotations

import sqlite3
from typing import NamedTuple


class TransactionLost(sqlite3.OperationalError):
    """The transaction was not committed. Call `rollback()`, and retry the whole transaction."""

    __module__ = "quorlite"


class OutcomeUnknown(sqlite3.DatabaseError):
    """The write may have committed. Call `rollback()`, and check the data before retrying.

    This is not an `OperationalError`, because many programs retry a write after such an error.
    """

    __module__ = "quorlite"


LOST = "TRANSACTION_LOST"
UNKNOWN = "OUTCOME_UNKNOWN"
UNAVAILABLE = "UNAVAILABLE"
NOT_SUPPORTED = "NOT_SUPPORTED"
RESULT_LOST = "RESULT_LOST"

# Any other code is an OperationalError.
_CLASSES: dict[str, type[sqlite3.Error]] = {
    LOST: TransactionLost,
    "TRANSACTION_TIMEOUT": TransactionLost,
    UNKNOWN: OutcomeUnknown,
    NOT_SUPPORTED: sqlite3.NotSupportedError,
    RESULT_LOST: sqlite3.DatabaseError,
    "REQUEST_TOO_LARGE": sqlite3.DataError,
    "SQL_MANY_STATEMENTS": sqlite3.ProgrammingError,
    "SQLITE_AUTH": sqlite3.DatabaseError,
    "SQLITE_CONSTRAINT": sqlite3.IntegrityError,
    "SQLITE_CORRUPT": sqlite3.DatabaseError,
    "SQLITE_INTERNAL": sqlite3.InternalError,
    "SQLITE_MISMATCH": sqlite3.IntegrityError,
    "SQLITE_MISUSE": sqlite3.InterfaceError,
    "SQLITE_NOTADB": sqlite3.DatabaseError,
    "SQLITE_NOTFOUND": sqlite3.InternalError,
    "SQLITE_RANGE": sqlite3.ProgrammingError,
    "SQLITE_TOOBIG": sqlite3.DataError,
}

# The fallback number for an error code that this Python version does not define.
_SQLITE_ERROR = 1


class Failure(NamedTuple):
    """An error as data. A stored exception's traceback would keep the connection alive."""

    code: str
    message: str
    extended_code: str | None = None
    # Whether the response came from something other than a node, so the request may have run.
    is_from_proxy: bool = False

    @property
    def loses_transaction(self) -> bool:
        return self.code.startswith("TRANSACTION_")

    def exception(self) -> sqlite3.Error:
        error = _CLASSES.get(self.code, sqlite3.OperationalError)(self.message)
        name = self.extended_code or self.code
        number = getattr(sqlite3, name, getattr(sqlite3, self.code, _SQLITE_ERROR))
        vars(error).update(sqlite_errorname=name, sqlite_errorcode=number)
        return error


INTERRUPTED = Failure("SQLITE_INTERRUPT", "interrupted")
LOCKED = Failure("SQLITE_BUSY", "database is locked")
READ_ONLY = Failure("SQLITE_READONLY", "attempt to write a readonly database")
TEMPORARY_LOST = Failure(
    "STREAM_EXPIRED", "the temporary tables of this connection are lost: connect again"
)


def lost(why: str) -> Failure:
    return Failure(LOST, f"the transaction is lost: {why}. Call rollback(), and run it again")


def unknown(why: str) -> Failure:
    advice = "Call rollback(), and check the data before you repeat it"
    return Failure(UNKNOWN, f"the write may have committed: {why}. {advice}")


def cannot_open(why: str) -> sqlite3.Error:
    return Failure("SQLITE_CANTOPEN", why).exception()
