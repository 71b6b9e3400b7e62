"""A replacement for `sqlite3.Row`, which accepts only cursors of the `sqlite3` module."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any

# Libraries recognise a row by this base class, for example to encode it as JSON. All of its methods
# are replaced. It is hidden from type checkers, because our cursors have another class.
if TYPE_CHECKING:
    _Base: Any
else:
    _Base = sqlite3.Row

with closing(sqlite3.Connection(":memory:")) as _local:
    _BASE_CURSOR = _local.cursor()


class Described:
    """The part of a cursor that a row needs."""

    _description: tuple[tuple[Any, ...], ...] | None = None

    @property
    def description(self) -> Any:
        """A 7-tuple for each column, with only the name set, or None if there is no result."""
        return self._description


class Row(_Base):  # type: ignore[misc]
    """A row that is indexed by position or by column name, ignoring ASCII case."""

    __module__ = "quorlite"
    __slots__ = ("_description", "_values")

    _description: tuple[tuple[Any, ...], ...]
    _values: tuple[Any, ...]

    def __new__(cls, cursor: Described, values: tuple[Any, ...], /) -> Row:
        if not issubclass(type(cursor), Described) or not isinstance(values, tuple):
            raise TypeError("Row() takes a cursor and a tuple")
        row: Row = _Base.__new__(cls, _BASE_CURSOR, values)
        row._description, row._values = cursor.description or (), values
        return row

    def keys(self) -> list[str]:
        """The names of the columns."""
        return [column[0] for column in self._description]

    def __getitem__(self, key: int | str | slice) -> Any:
        if isinstance(key, str):
            lower = key.lower() if key.isascii() else None
            for column, value in zip(self._description, self._values):
                name = column[0]
                if name == key or (name.lower() == lower and name.isascii()):
                    return value
            raise IndexError(f"No item with key {key!r}")
        try:
            return self._values[key]
        except TypeError:
            raise IndexError("Index must be int or string") from None

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Row):
            # The base would compare its own description, which is empty.
            return False if isinstance(other, _Base) else NotImplemented
        return (self._description, self._values) == (other._description, other._values)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((self._description, self._values))
