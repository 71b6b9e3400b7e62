"""The counterparts of `sqlite3.connect` and `sqlite3.Connection`."""

from __future__ import annotations

import importlib
import os
import sqlite3
import sys
import warnings
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, Literal, TypeVar, Union, overload

from . import _address, _backup, _settings
from ._control import LEGACY_TRANSACTION_CONTROL, Control
from ._cursor import AnyCursor, Cursor
from ._nodes import Nodes
from ._session import Session

# Libraries recognise SQLite by this base class. The base connection is always closed, so its own
# methods refuse to run. It is hidden from type checkers, because our cursors have another class.
if TYPE_CHECKING:
    _Base = object
else:
    _Base = sqlite3.Connection

AnyConnection = TypeVar("AnyConnection", bound="Connection")
Location = Union[str, bytes, os.PathLike[str], os.PathLike[bytes]]

# The position of `factory` among the arguments after the address.
_FACTORY_PLACE = 4

_NO_CALLBACKS = "the server runs the SQL, and cannot call Python"
_NO_EXTENSIONS = "the server loads extensions; see: quorlite help flags"


def connect(database: Location | None = None, *arguments: Any, **keywords: Any) -> Connection:
    """Opens a `Connection`, or calls `factory` with the same arguments if it is given."""
    factory: Callable[..., Connection] = keywords.get("factory", Connection)
    if len(arguments) > _FACTORY_PLACE:
        factory = arguments[_FACTORY_PLACE]
    bases = getattr(factory, "__mro__", ())
    if _Base in bases and Connection not in bases:
        raise TypeError("this factory would open a file: derive it from quorlite.Connection")
    return factory(database, *arguments, **keywords)


def _unsupported(name: str, why: str) -> Callable[..., None]:
    def refuse(self: Connection, /, *arguments: Any, **keywords: Any) -> None:
        self._usable()
        turns_off = bool(arguments) and (arguments[0] is None or arguments[0] is False)
        if not (turns_off and name.startswith(("set_", "enable_"))):
            raise sqlite3.NotSupportedError(f"{name}() is not supported: {why}")

    refuse.__doc__ = f"Raises NotSupportedError: {why}."
    return refuse


class Connection(_Base):
    """A connection to a cluster.

    `database` is an address such as `https://host1:4001,host2:4001` or `unix:/run/quorlite/socket`.
    Without it, the settings of the `quorlite` command apply. The options are `user`, `password`,
    `password_file`, `token`, `ca_cert`, `client_cert`, `client_key`, `insecure` and
    `failover_timeout`. They may also be given in the address's query string. `cached_statements`
    and `uri` have no effect.
    """

    __module__ = "quorlite"

    DatabaseError = sqlite3.DatabaseError
    DataError = sqlite3.DataError
    Error = sqlite3.Error
    IntegrityError = sqlite3.IntegrityError
    InterfaceError = sqlite3.InterfaceError
    InternalError = sqlite3.InternalError
    NotSupportedError = sqlite3.NotSupportedError
    OperationalError = sqlite3.OperationalError
    ProgrammingError = sqlite3.ProgrammingError
    Warning = sqlite3.Warning

    # These hide the base's slots, in which Python 3.9 collects no cycles.
    row_factory: Callable[[Any, Any], Any] | None = None
    text_factory: Callable[[bytes], Any] = str

    _control: Control | None = None

    def __new__(cls: type[AnyConnection], *arguments: Any, **keywords: Any) -> AnyConnection:
        self = _Base.__new__(cls)
        # With a base that was never opened, `sqlite3.Cursor(self)` would crash Python.
        base: Any = _Base
        base.__init__(self, ":memory:", check_same_thread=False)
        base.close(self)
        return self

    def __init__(
        self,
        database: Location | None = None,
        timeout: float = 5.0,
        detect_types: int = 0,
        isolation_level: str | None = "",
        check_same_thread: bool = True,
        factory: object = None,
        cached_statements: int = 128,
        uri: bool = False,
        *,
        autocommit: int = LEGACY_TRANSACTION_CONTROL,
        **options: Any,
    ) -> None:
        if self._control:
            self._control.close()
            self._control = None
        level, mode = _checked_level(isolation_level), _checked_mode(autocommit)
        address = _settings.load() if database is None else _address.parse(os.fsdecode(database))
        address.override(options)
        self._start(address, timeout, check_same_thread)
        self._detect_types = detect_types
        self._open().isolation_level = level
        self._open().set_autocommit(mode)

    def _start(self, address: _address.Address, timeout: float, check_same_thread: bool) -> None:
        self.row_factory, self.text_factory = None, str
        self._address, self._detect_types = address, 0
        session = Session(Nodes(address), timeout)
        # A wrong address or login fails here, as a wrong path does in `sqlite3`.
        session.run([])
        self._control = Control(session, timeout, check_same_thread)

    @overload
    def cursor(self) -> Cursor: ...
    @overload
    def cursor(self, factory: Callable[[Any], AnyCursor]) -> AnyCursor: ...
    def cursor(self, factory: Callable[[Any], Cursor] = Cursor) -> Cursor:
        """Returns a new cursor."""
        self._usable()
        cursor = factory(self)
        if not issubclass(type(cursor), Cursor):
            raise TypeError(f"factory must return a cursor, not {type(cursor).__name__}")
        if self.row_factory is not None:
            cursor.row_factory = self.row_factory
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Calls `execute()` of a new cursor."""
        return Connection.cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        """Calls `executemany()` of a new cursor."""
        return Connection.cursor(self).executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """Calls `executescript()` of a new cursor."""
        return Connection.cursor(self).executescript(script)

    def commit(self) -> None:
        """Commits, unless `autocommit` is True. Raises in any mode if the transaction is lost."""
        control = self._usable()
        if control.autocommit is not True or control.session.loss:
            control.commit()

    def rollback(self) -> None:
        """Rolls back, unless `autocommit` is True. Ends a lost transaction in any mode."""
        control = self._usable()
        if control.autocommit is not True or control.session.loss:
            control.rollback()

    def interrupt(self) -> None:
        """Aborts the running statement and its transaction. May be called from any thread."""
        control = self._open()
        control.notice_fork()
        control.session.interrupt()

    def close(self) -> None:
        """Rolls back, and closes the socket."""
        control = self._initialized()
        control.check_thread()
        control.close()

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. A lost transaction counts until `rollback()`."""
        return self._open().is_in_transaction

    @property
    def isolation_level(self) -> str | None:
        """The kind of implicit BEGIN before a write. Setting None commits and disables it."""
        return self._open().isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is None:
            Connection.commit(self)
        self._open().isolation_level = _checked_level(level)

    @property
    def autocommit(self) -> int:
        """True, False or `LEGACY_TRANSACTION_CONTROL`, as in Python 3.12."""
        return self._usable().autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        self._usable().set_autocommit(_checked_mode(mode))

    @property
    def total_changes(self) -> int:
        """The number of rows that the connection has changed. Any thread may read it."""
        control = self._open()
        total = control.session.context.total_changes
        # An event loop may read this, so the lock is avoided if there is nothing to ask.
        if total.is_stale:
            with control.turn():
                control.session.confirm_total_changes()
        return total.value

    def set_progress_handler(self, progress_handler: Callable[[], object] | None, n: int) -> None:
        """Sets a function that interrupts the running statement by returning a true value.

        It is called every 50 ms instead of every `n` instructions. None or `n` below 1 removes it.
        """
        self._usable().session.progress.handler = progress_handler if n > 0 else None

    def getlimit(self, category: int, /) -> int:
        """Returns a limit of the server's SQLite, or the lower one that was set."""
        return self._usable().limits.replace(category, -1)

    def setlimit(self, category: int, limit: int, /) -> int:
        """Sets the limit on SQL length or parameter count, and returns the old limit."""
        return self._usable().limits.replace(category, limit)

    def backup(
        self,
        target: sqlite3.Connection | Location,
        *,
        pages: int = -1,
        progress: Callable[[int, int, int], object] | None = None,
        name: str = "main",
        sleep: float = 0.25,
    ) -> None:
        """Verifies a backup, and only then writes it to a file or a `sqlite3` connection."""
        if isinstance(target, Connection):
            raise sqlite3.NotSupportedError(
                "the target must be a file name or a connection of sqlite3. To replace a "
                "cluster's database, see: quorlite help restore"
            )
        with ExitStack() as stack:
            with self._usable().turn():
                path = stack.enter_context(self._copy(name))
            if not isinstance(target, sqlite3.Connection):
                target = stack.enter_context(closing(sqlite3.connect(target)))
            with _backup.open_copy(path) as copy:
                copy.backup(target, pages=pages, progress=progress, sleep=sleep)

    def serialize(self, *, name: str = "main") -> bytes:
        """Returns the bytes of a verified backup."""
        with self._usable().turn(), self._copy(name) as path:
            return path.read_bytes()

    def iterdump(self, *, filter: str | None = None) -> Iterator[str]:
        """Yields the dump of `sqlite3`, from one snapshot. `filter` needs Python 3.13."""
        self._usable()
        return self._dump({} if filter is None else {"filter": filter})

    def create_function(
        self, name: str, narg: int, func: Callable[..., Any] | None, *, deterministic: bool = False
    ) -> None:
        """Registers the name, or removes it if `func` is None.

        A statement that uses the function raises NotSupportedError, unless it is one of peewee's.
        """
        control = self._usable()
        with control.turn():
            if func is None:
                control.callbacks.remove_function(name, narg)
            else:
                control.callbacks.add_function(name, narg, func)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Callable[[], Any]) -> None:
        """Registers the name. A statement that uses the aggregate raises NotSupportedError."""
        Connection.create_function(self, name, n_arg, aggregate_class)

    def create_window_function(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None, /
    ) -> None:
        """Like `create_aggregate()`."""
        Connection.create_function(self, name, num_params, aggregate_class)

    def create_collation(self, name: str, callback: Callable[[str, str], int] | None, /) -> None:
        """Registers the name, or removes it if `callback` is None.

        A statement that uses the collation raises NotSupportedError.
        """
        control = self._usable()
        with control.turn():
            if callback is None:
                control.callbacks.remove_collation(name)
            else:
                control.callbacks.add_collation(name)

    set_authorizer = _unsupported("set_authorizer", _NO_CALLBACKS)
    set_trace_callback = _unsupported("set_trace_callback", _NO_CALLBACKS)
    enable_load_extension = _unsupported("enable_load_extension", _NO_EXTENSIONS)
    load_extension = _unsupported("load_extension", _NO_EXTENSIONS)
    blobopen = _unsupported("blobopen", "read with substr(), and write with UPDATE")
    deserialize = _unsupported("deserialize", "to load a file, see: quorlite help restore")
    getconfig = _unsupported("getconfig", "use a pragma")
    setconfig = _unsupported("setconfig", "use a pragma")
    __call__ = _unsupported("__call__", "to compile a statement, run it with EXPLAIN")

    def __enter__(self: AnyConnection) -> AnyConnection:
        self._open()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Literal[False]:
        if kind is not None:
            Connection.rollback(self)
            return False
        try:
            Connection.commit(self)
        except BaseException:
            Connection.rollback(self)
            raise
        return False

    def __del__(self) -> None:
        if self._control and not self._control.is_closed:
            # Modules may be gone at interpreter exit. The server's timeouts still apply.
            with suppress(Exception):
                self._control.close()
            if sys.version_info >= (3, 13):
                warnings.warn(f"unclosed database in {self!r}", ResourceWarning, stacklevel=2)

    def _initialized(self) -> Control:
        if self._control is None:
            raise sqlite3.ProgrammingError("Base Connection.__init__ not called.")
        return self._control

    def _open(self) -> Control:
        control = self._control or self._initialized()
        if control.is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")
        return control

    def _usable(self) -> Control:
        control = self._open()
        control.check_thread()
        return control

    def _copy(self, name: str) -> AbstractContextManager[Path]:
        session = self._open().session
        if name != "main":
            raise sqlite3.OperationalError(f"unknown database {name}")
        if session.loss:
            raise session.loss.exception()
        if session.has_written:
            raise sqlite3.OperationalError("a copy would omit the open transaction: commit first")
        return _backup.verified_copy(session.nodes)

    def _dump(self, keywords: dict[str, str]) -> Iterator[str]:
        dump = importlib.import_module("sqlite3.dump")._iterdump
        if self.in_transaction:
            yield from dump(self, **keywords)
            return
        # Use a separate connection, because a transaction on this one would include whatever the
        # program writes during the dump.
        reader = Connection.__new__(Connection)
        reader._start(self._address, timeout=0, check_same_thread=False)
        with closing(reader):
            reader.text_factory = self.text_factory
            reader.execute("BEGIN")
            yield from dump(reader, **keywords)


def _checked_level(level: str | None) -> str | None:
    if level is None:
        return None
    if not isinstance(level, str):
        raise TypeError("isolation_level must be str or None")
    if str.upper(level) not in ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
        raise ValueError(
            "isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'"
        )
    return str.upper(level)


def _checked_mode(mode: int) -> int:
    if not isinstance(mode, bool) and mode != LEGACY_TRANSACTION_CONTROL:
        raise ValueError("autocommit must be True, False, or quorlite.LEGACY_TRANSACTION_CONTROL")
    return mode
