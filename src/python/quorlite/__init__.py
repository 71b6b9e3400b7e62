"""The interface of `sqlite3` for a Quorlite cluster. `quorlite help python` is its manual.

    import quorlite as sqlite3
    db = sqlite3.connect("https://host1:4001,host2:4001,host3:4001")

| module        | job                                                       |
|---------------|-----------------------------------------------------------|
| `_connection` | `Connection`                                              |
| `_cursor`     | `Cursor`                                                  |
| `_many`       | `executemany()`                                           |
| `_row`        | `Row`                                                     |
| `_backup`     | downloads and verifies a copy of the database             |
| `_control`    | when transactions begin and end; batches and threads      |
| `_callbacks`  | refuses statements that use functions written in Python   |
| `_rewrite`    | replaces calls of such a function with equivalent SQL     |
| `_peewee`     | the SQL for the functions of peewee                       |
| `_progress`   | the handler of `set_progress_handler()`                   |
| `_session`    | retries, lost transactions and unknown outcomes           |
| `_tickets`    | asks the leader what an unanswered request has committed  |
| `_context`    | what a session carries from one transaction to the next   |
| `_hrana`      | the bodies of requests and responses                      |
| `_cells`      | the values in a response                                  |
| `_download`   | receives a large result while the program reads it        |
| `_values`     | parameters, adapters and converters                       |
| `_limits`     | `getlimit()` and `setlimit()`                             |
| `_sql`        | splits and classifies SQL statements                      |
| `_nodes`      | chooses the node, and ends running work                   |
| `_http`       | one HTTP connection                                       |
| `_settings`   | environment and configuration file of `quorlite`          |
| `_address`    | addresses and their options                               |
| `_errors`     | maps the server's codes to exceptions                     |
| `_patterns`   | translates the regular expressions of Python              |
| `_redirect`   | `redirect()`, for libraries that import `sqlite3`         |
| `aiosqlite`   | the interface of `aiosqlite`; cancellation                |
| `sqlalchemy`  | the dialect; `_sqlalchemy_async` has its async form       |
| `_alembic`    | runs each migration in one transaction                    |
| `django`      | the backend                                               |
"""

import sqlite3
import sys
import warnings
from contextlib import suppress
from sqlite3 import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    PrepareProtocol,
    ProgrammingError,
    Time,
    TimeFromTicks,
    TimestampFromTicks,
    Warning,
    adapt,
    adapters,
    apilevel,
    complete_statement,
    converters,
    enable_callback_tracebacks,
    paramstyle,
    register_adapter,
    register_converter,
)
from sqlite3.dbapi2 import Timestamp
from typing import Any

from ._connection import Connection, connect
from ._control import LEGACY_TRANSACTION_CONTROL
from ._cursor import Cursor
from ._errors import OutcomeUnknown, TransactionLost
from ._redirect import redirect
from ._row import Row

__all__ = [
    "Binary",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "LEGACY_TRANSACTION_CONTROL",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknown",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "PrepareProtocol",
    "ProgrammingError",
    "Row",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "TransactionLost",
    "Warning",
    "adapt",
    "adapters",
    "apilevel",
    "complete_statement",
    "connect",
    "converters",
    "enable_callback_tracebacks",
    "paramstyle",
    "redirect",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]

# Programs choose their SQL by this version, so it is the server's rather than the local one.
sqlite_version_info = (3, 55, 0)
sqlite_version = ".".join(map(str, sqlite_version_info))

# Threads may share connections and cursors.
threadsafety = 3

# For `from quorlite import dbapi2` and `import quorlite.dbapi2`.
dbapi2 = sys.modules[f"{__name__}.dbapi2"] = sys.modules[__name__]


def __getattr__(name: str) -> Any:
    """Returns the other names of `sqlite3`, which differ between the versions of Python."""
    if not name.startswith("_"):
        if name in vars(sqlite3):
            return getattr(sqlite3, name)
        with suppress(AttributeError):
            # Re-issue deprecation warnings for the caller. Python would otherwise attribute them to
            # this file and hide them.
            with warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always")
                value = getattr(sqlite3, name)
            for warning in caught:
                warnings.warn(warning.message, stacklevel=2)
            return value
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
