"""The counterpart of `sqlite3.Cursor`."""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Iterable, Iterator, Sized
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from ._control import Batch, Control, Unwritten
from ._hrana import Rows, Step
from ._row import Described, Row
from ._sql import Kind, parse, split
from ._values import NULL, Columns, bind

if TYPE_CHECKING:
    from ._connection import Connection

AnyCursor = TypeVar("AnyCursor", bound="Cursor")

# Marks the end of the rows. None cannot be used, because a row factory may return it.
_END = object()

# This many rows of an iterator are sent one by one, so that after an error it has all its remaining
# rows, as with `sqlite3`. A longer iterator is a bulk load, for which that would be far too slow.
_SINGLE_ROWS = 16


class Cursor(Described):
    """Runs statements, and holds the rows of the last one."""

    __module__ = "quorlite"

    arraysize = 1
    row_factory: Callable[[Any, Any], Any] | None = None

    _connection: Connection | None = None
    _result: tuple[Columns, Rows] | None = None
    _rowcount = -1
    _lastrowid: int | None = None
    _is_closed = False

    def __init__(self, connection: Connection, /) -> None:
        if not hasattr(connection, "_usable"):
            raise TypeError(f"Cursor() takes a Connection, not {type(connection).__name__}")
        self._connection = connection

    @property
    def connection(self) -> Connection:
        if self._connection is None:
            raise sqlite3.ProgrammingError("Base Cursor.__init__ not called.")
        return self._connection

    @property
    def rowcount(self) -> int:
        """The number of rows changed by INSERT, UPDATE, DELETE or REPLACE, otherwise -1."""
        return self._rowcount

    @property
    def lastrowid(self) -> int | None:
        """The connection's last inserted row id, as of this cursor's last `execute()`."""
        return self._lastrowid

    def execute(self: AnyCursor, sql: str, parameters: Any = (), /) -> AnyCursor:
        """Runs one statement. The parameters are a sequence or a dict."""
        control = self._reset()
        statement = control.prepare(sql)
        step = Step(statement, bind(statement.parameters, parameters), True)
        if statement.kind is Kind.BLANK:
            return self
        with control.turn():
            answer = control.run([step], may_begin=True)
            self._lastrowid = control.session.context.last_rowid
        if statement.is_dml:
            self._rowcount = answer.results[0]["affected_row_count"]
        if answer.rows:
            columns = Columns(answer.rows.columns, self.connection._detect_types)
            self._description, self._result = columns.description, (columns, answer.rows)
        return self

    def executemany(self: AnyCursor, sql: str, parameters: Iterable[Any], /) -> AnyCursor:
        """Runs a write once for each set of parameters. Many of them share a request."""
        control = self._reset()
        statement = control.prepare(sql)
        if statement.kind is not Kind.WRITE:
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        begins = statement.is_dml and control.begins_before_changes
        is_iterator = isinstance(parameters, Iterator) or not isinstance(parameters, Sized)
        batch = Batch(control, may_begin=True)
        steps = (Step(statement, bind(statement.parameters, values)) for values in parameters)
        resumed = iter(control.take_unwritten(parameters, statement))
        control.skipped = ()
        try:
            try:
                for count, step in enumerate(itertools.chain(resumed, steps)):
                    batch.add(step)
                    # An autocommitted row is sent immediately, as a generator may block for hours.
                    if is_iterator and (count < _SINGLE_ROWS or not control.is_in_transaction):
                        batch.send()
            finally:
                # As in `sqlite3`, the rows before a bad one are written.
                batch.send()
        except sqlite3.Error:
            if is_iterator and not control.session.loss and (rest := [*control.skipped, *resumed]):
                control.unwritten = Unwritten(parameters, rest)
            raise
        with control.turn():
            # `sqlite3` begins a transaction even if there are no parameter sets.
            if begins and not control.is_in_transaction:
                control.run([Step(parse(f"BEGIN {control.isolation_level}"))], may_begin=False)
        if statement.is_dml:
            self._rowcount = batch.changed_rows
        return self

    def executescript(self: AnyCursor, script: str, /) -> AnyCursor:
        """Runs statements until one fails. Legacy transaction control commits first."""
        control = self._usable()
        if not isinstance(script, str):
            raise TypeError(f"the script must be str, not {type(script).__name__}")
        control.limits.check_text(script)
        if "\0" in script:
            raise ValueError("embedded null character")
        with control.turn():
            if control.is_legacy:
                control.commit()
            batch = Batch(control, may_begin=False)
            try:
                for statement in split(script):
                    if statement.setting:
                        # A pragma's effect depends on whether a transaction is open, which is only
                        # known between requests.
                        batch.send()
                    batch.add(Step(statement, b",".join([NULL] * len(statement.parameters))))
            finally:
                batch.send()
        return self

    def fetchone(self) -> Any:
        """Returns the next row, or None."""
        self._usable()
        row = self._take()
        return None if row is _END else row

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Returns up to `size` rows. The default is `arraysize`."""
        size = self.arraysize if size is None else size
        return self._take_many(range(size) if size >= 0 else itertools.count())

    def fetchall(self) -> list[Any]:
        """Returns the remaining rows."""
        return self._take_many(itertools.count())

    def close(self) -> None:
        """Drops the remaining rows."""
        self.connection._usable()
        self._is_closed, self._result = True, None

    def setinputsizes(self, sizes: object, /) -> None:
        """Does nothing, as in `sqlite3`."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Does nothing, as in `sqlite3`."""

    def __iter__(self: AnyCursor) -> AnyCursor:
        return self

    def __next__(self) -> Any:
        self._usable()
        row = self._take()
        if row is _END:
            raise StopIteration
        return row

    def _usable(self) -> Control:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        return self.connection._usable()

    def _reset(self) -> Control:
        control = self._usable()
        self._description, self._result, self._rowcount = None, None, -1
        return control

    def _take_many(self, turns: Iterable[int]) -> list[Any]:
        self._usable()
        rows = []
        for _ in turns:
            if (row := self._take()) is _END:
                break
            rows.append(row)
        return rows

    def _take(self) -> Any:
        if (result := self._result) is None:
            return _END
        columns, rows = result
        with rows.lock:
            entry = rows.take()
        if entry is None:
            self._result = None
            return _END
        values = columns.decode(entry, self.connection.text_factory)
        factory = self.row_factory
        if factory is None:
            return values
        return Row(self, values) if factory is sqlite3.Row else factory(self, values)
